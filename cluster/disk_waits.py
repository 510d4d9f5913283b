"""Which disk holds a task's job up, and for how long that has lasted (D25). Pure (D6).

The job itself waits without a limit. A script and a notification do not.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Iterator

from records.noted_disks import FULL, REACHABLE
from records.record import UNFINISHED, Record

if TYPE_CHECKING:
    from cluster.core import Core

PATIENCE_S = 30.0
UNSEEN_S = 15.0  # An obstacle that nobody has looked at for so long may be a new one.
EARLIER_MAX = 50  # jobs that are searched along --after


def obstacle_of(core: Core, record: Record) -> str:
    """Say what is wrong with a disk that a task's job or result waits for, or ''."""
    if record.state not in UNFINISHED:
        return core.deliveries.obstacle_of(record) if record.awaits_disk else ""
    ready = (each for each in _with_earlier(core, record) if each.group_shape)
    return next(filter(None, (_of_job(core, each) for each in ready)), "")


def _of_job(core: Core, record: Record) -> str:
    caller = core.scheduler.caller_of(record)
    faults = dict(caller.disk_faults) if caller else {}
    if record.disks and not (caller and caller.is_open):  # Others may share its disks.
        for worker in core.scheduler.workers.values():
            faults.update(worker.disk_faults)
    was_missed = core.scheduler.disks.was_missed(record)
    for disk in filter(faults.__contains__, record.disks):
        if was_missed or disk.use > REACHABLE or faults[disk] == FULL:
            return disk.shown(faults[disk])
    return core.deliveries.obstacle_of(record)


def _with_earlier(core: Core, record: Record) -> Iterator[Record]:
    """Yield a task, and one of each job that it still waits for."""
    tasks = [record]
    for task in tasks:
        yield task
        for condition in task.needs.queue_conditions[: EARLIER_MAX - len(tasks)]:
            if not core.scheduler.is_met(condition, task):
                search = core.scheduler.search_of(condition)
                root = next(iter(search.roots), "") if search else condition.argument
                tasks += filter(None, [core.queue.newest(root)])


class DiskPatience:
    """Measures how long one observer has seen jobs wait for disks."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._seen: dict[object, tuple[float, float]] = {}  # first and last, by job

    def is_over(self, record: Record) -> bool:
        """Return whether a task has waited too long. Ask this every few seconds."""
        core = self._core
        job = record.home, record.label
        if not obstacle_of(core, record):
            if self._seen and not _of_job(core, record):
                self._seen.pop(job, None)
            return False
        self._seen = {j: s for j, s in self._seen.items() if s[1] + UNSEEN_S > core.now}
        since, _ = self._seen.get(job, (core.now, 0.0))
        self._seen[job] = since, core.now
        return core.now >= since + PATIENCE_S and not core.deliveries.is_trying(record)
