"""A finished job's report for the page, which asks for it again and again.

Reading a job unpacks all its tasks, so the lines are kept until one of those changes.
"""

from __future__ import annotations

from commands.overview.job_outcome import JobOutcome
from commands.overview.job_report import report_on
from commands.port.call import Call
from node import advice
from records.compat import NamedTuple

KEPT_MAX = 16  # jobs
REST_FACTOR = 10  # While results arrive, reading takes at most a tenth of the time.


class _KeptReport(NamedTuple):
    """A report, and what it was made from."""

    lines: list[str]
    changes: int  # of the job's records
    rests_until: float


_kept: dict[tuple[str, int], _KeptReport] = {}  # by a job's label and number of records


async def report_of(call: Call, label: str) -> list[str]:
    """Return the lines that leoronic_why has for a finished job."""
    job = label, len(call.core.queue.labels[label])
    changes = call.core.scheduler.jobs.counts[label].changes
    kept = _kept.get(job)
    began = call.core.now
    if kept and (kept.changes == changes or began < kept.rests_until):
        return kept.lines
    outcome = await JobOutcome.read(call, label)
    outcome.when = ""  # The page says that itself, in the browser's time zone.
    lines = await report_on(call, outcome)
    lines = [advice.in_message(line, advice.COMMAND) for line in lines]
    rest_s = REST_FACTOR * (call.core.now - began)
    _kept[job] = _KeptReport(lines, changes, began + rest_s)
    if len(_kept) > KEPT_MAX:
        del _kept[next(iter(_kept))]
    return lines
