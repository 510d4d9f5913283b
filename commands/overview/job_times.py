"""When a finished job ran, and how long its own machine would have needed alone.

A *round* is the tasks of one add, retry or --resume. The time between rounds is the
user's, and is left out of the comparison. The estimate deals the successful runs out to
that machine's cores; those from elsewhere get the mean time of those that ran there.
"""

from __future__ import annotations

import heapq
import time
from array import array
from bisect import bisect
from typing import TYPE_CHECKING, Iterator, Sequence

from commands.following import reasons
from commands.following.job_period import JobPeriod
from commands.port.wording import counted
from records.record import Record, State
from records.units import format_precisely

if TYPE_CHECKING:
    from cluster.core import Core

SAMPLE_MIN = 3  # runs on one machine, from which its usual time follows
ERROR_SHARE_MAX = 0.3  # the standard error of the estimate, as a part of it
OUTLIER_FACTOR = 2.0  # A run that stands out this much more than any at home is larger.
SLOWER_FACTOR = 3.0  # Beyond it, a slow machine cannot be told from a large task.
GAIN_MIN = 1.1  # A smaller gain is within the estimate's error.
START_S = 60.0  # A round that began later was held back, as by --at or other jobs.
CLOCK_SLACK_S = 2.0  # between two clocks that are both right


class JobTimes:
    """The runs of one job, whose oldest task is `first`."""

    def __init__(self, core: Core, first: Record) -> None:
        workers = core.scheduler.workers.values()
        self.home = first.owner.partition("@")[2]
        self._worker = core.scheduler.caller_of(first) or next(
            (w for w in workers if w.node_id == first.home.node or w.name == self.home),
            None,
        )
        self._first = first
        # By round and machine.
        self._spans: dict[tuple[float, str], tuple[float, float]] = {}
        self._took: dict[str, array[float]] = {}  # of the successes, by machine
        self._has_failures = False
        self._starts, self._ends = array("d"), array("d")  # of the runs at home

    def machine_of(self, record: Record) -> str:
        """Return where a task ran. A namesake's arrival changes a machine's name."""
        name = reasons.detail(record).get("node", "?")
        return self.home if self._worker and self._worker.name == name else name

    def note(self, record: Record) -> None:
        """Take in any try of a task."""
        run = reasons.detail(record)
        if "end" not in run:
            return
        machine = self.machine_of(record)
        end = run["end"]
        at = run.get("at", end)
        took = run.get("took", end - at)
        span = self._spans.get((record.added, machine), (at, end))
        self._spans[record.added, machine] = min(span[0], at), max(span[1], end)
        if record.state is State.DONE:
            own_s = max(took - run.get("waited", 0.0), 0.001)
            self._took.setdefault(machine, array("d")).append(own_s)
        else:
            self._has_failures = True
        if machine == self.home:
            self._starts.append(at)
            self._ends.append(end)

    def when(self, period: JobPeriod) -> str:
        """Say how long the job took, and when."""
        return f"lasted {period.text}, {_dates(period.start, period.end)}"

    def gain(self, period: JobPeriod) -> str:
        """Say what the cluster gained, or return "" if no task has succeeded."""
        if not (self._took and self.home):
            return ""
        rounds = self._rounds()
        if len(rounds) == 1 and rounds[0][0] == period.start:
            return self._comparison(period.seconds, "")
        seconds = last = 0.0
        for at, end in rounds:
            seconds += max(end - max(at, last), 0.0)
            last = max(last, end)
        return self._comparison(seconds, " as the job without its pauses")

    def _rounds(self) -> list[tuple[float, float]]:
        rounds: dict[float, tuple[float, float]] = {}
        for (added, _), (at, end) in self._spans.items():
            if at < added - CLOCK_SLACK_S or end > time.time() + CLOCK_SLACK_S:
                at, end = added, added + end - at  # That machine's clock is wrong.
            at = added if at < added + START_S else at
            known = rounds.get(added, (at, end))
            rounds[added] = min(known[0], at), max(known[1], end)
        return sorted(rounds.values())

    def _comparison(self, seconds: float, measure: str) -> str:
        home = self.home
        own = self._took.get(home, array("d"))
        if self._took.keys() == {home}:
            what = "all that succeeded" if self._has_failures else "all of it"
            return f"{home} alone did {what}, so the cluster did not help"
        if not _is_enough(own, sum(map(len, self._took.values()))):
            return f"too few tasks ran on {home} to compare it with the cluster"
        slots = [0.0] * self._slots()
        for took in self._as_at_home(own):
            heapq.heapreplace(slots, slots[0] + took)
        alone = max(slots)
        text = f"{home} alone would have taken about {format_precisely(alone)}"
        text += f" on {counted(len(slots) * self._first.needs.cores, 'core')}"
        text += " for the tasks that succeeded" if self._has_failures else ""
        few = (max(x) for x in self._took.values() if len(x) < SAMPLE_MIN)
        if max(few, default=0.0) > SLOWER_FACTOR * max(own):
            text = "if all tasks are alike, " + text
        if alone < GAIN_MIN * seconds or not seconds:
            return text + ", so the cluster did not help"
        return f"{text}, {alone / seconds:.1f} times as long{measure}"

    def _as_at_home(self, own: Sequence[float]) -> Iterator[float]:
        """Yield how long each success would have taken at home."""
        mean = sum(own) / len(own)
        usual = _median(own)
        longest = OUTLIER_FACTOR * max(own)
        yield from own
        for machine, times in self._took.items():
            if machine != self.home:
                scale = usual / _median(times)
                yield from (x * scale if x * scale > longest else mean for x in times)

    def _slots(self) -> int:
        """Return how many of the tasks can run at home at once."""
        needs = self._first.needs
        worker = self._worker
        if worker is None or needs.resources or not needs.concurrency:
            ends = sorted(self._ends)  # Then it is the most that did.
            starts = enumerate(sorted(self._starts), 1)
            return max(1, *(count - bisect(ends, at) for count, at in starts))
        slots = min(worker.cores // needs.cores, worker.memory // (needs.memory or 1))
        return max(min(slots, needs.at_most or slots), 1)


def _is_enough(sample: Sequence[float], total: int) -> bool:
    """Return whether some times say enough about the sum of `total` such times."""
    count = len(sample)
    if count < SAMPLE_MIN:
        return False
    mean = sum(sample) / count
    variance = sum((x - mean) ** 2 for x in sample) / (count - 1)
    return variance / count * (1 - count / total) <= (ERROR_SHARE_MAX * mean) ** 2


def _median(times: Sequence[float]) -> float:
    return sorted(times)[(len(times) - 1) // 2]


def _dates(first: float, last: float) -> str:
    start, end = time.localtime(first), time.localtime(last)
    day = "%a %-d %b "
    until = time.strftime(("" if start[:3] == end[:3] else day) + "%H:%M %Z", end)
    return f"from {time.strftime(day + '%H:%M', start)} to {until}"
