"""Which machines are fetching inputs or programs, and how much they have so far.

A worker reports one count of bytes for all that it fetches, so an amount is always a
machine's, never a task's.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Iterable, Sequence

from commands.port.wording import amount, counted
from records.record import Record, State

if TYPE_CHECKING:
    from cluster.core import Core
    from cluster.scheduling.capacity import Worker

NAMES_MAX = 3  # More machines are only counted.


def is_fetching(worker: Worker) -> bool:
    """Return whether a worker fetches, for a run or ahead of a grant."""
    return bool(worker.fetched) or any(key in worker.runs for key in worker.fetching)


def fetcher_of(core: Core, record: Record) -> Worker | None:
    """Return the worker of a running task, if the run waits for the caller's files."""
    if record.state is not State.RUNNING:
        return None
    run_key = record.telling_run() or ""
    worker = core.scheduler.workers.get(record.runs[run_key].worker)
    return worker if worker is not None and run_key in worker.fetching else None


def fetchers_for(core: Core, records: Iterable[Record]) -> list[Worker]:
    """Return the workers that fetch for some tasks, or that could run a waiting one."""
    scheduler = core.scheduler
    workers = list(filter(is_fetching, scheduler.workers.values()))
    if not workers:
        return []
    of_runs = set()
    ready = {}
    for record in records:
        if record.state is State.RUNNING:
            of_runs.add(fetcher_of(core, record))
        elif record.group_shape:
            ready[id(record.group_shape)] = record

    def prepares(worker: Worker) -> bool:
        is_ahead = worker.is_open and not worker.fetching
        return is_ahead and any(scheduler.fits(worker, x) for x in ready.values())

    found = (worker for worker in workers if worker in of_runs or prepares(worker))
    return sorted(found, key=lambda worker: worker.name)


def activity(workers: Sequence[Worker], is_brief: bool = False) -> str:
    """Return "fetching files (48M so far)", or "fetching 48M"."""
    size = sum(worker.fetched for worker in workers)
    if not size:
        return "fetching" if is_brief else "fetching files"
    shown = amount(size)
    return f"fetching {shown}" if is_brief else f"fetching files ({shown} so far)"


def sentence(workers: Sequence[Worker], is_brief: bool = False) -> str:
    """Return "old2 is fetching files (48M so far)", or "" without workers."""
    if not workers:
        return ""
    who = ", ".join(worker.name for worker in workers)
    if len(workers) > NAMES_MAX:
        who = counted(len(workers), "machine")
    verb = "" if is_brief else " are" if workers[1:] else " is"
    return f"{who}{verb} {activity(workers, is_brief)}"
