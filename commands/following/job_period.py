"""A job's one duration, which every command and the page show."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from records.compat import NamedTuple
from records.units import format_duration, format_precisely

if TYPE_CHECKING:
    from cluster.core import Core


class JobPeriod(NamedTuple):
    """From a job's add to its last delivery; to the present while tasks are left."""

    start: float
    end: float
    has_ended: bool

    @property
    def seconds(self) -> float:
        """The job's duration."""
        return round(self.end - self.start, 3)

    @property
    def text(self) -> str:
        """The duration as it is shown."""
        shown = format_precisely if self.has_ended else format_duration
        return shown(self.seconds)


def period_of(core: Core, label: str) -> JobPeriod:
    """Return the period of a job. One that has just been cleaned has no length."""
    jobs = core.scheduler.jobs
    now = time.time()
    if label not in jobs.counts:
        return JobPeriod(now, now, True)
    start = core.queue.records[jobs.first_of(label)[1]].added
    has_ended = jobs.open_of(label) is None
    end = jobs.end_of(label) if has_ended else now
    return JobPeriod(start, max(end, start), has_ended)
