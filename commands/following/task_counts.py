"""Counting the tasks of one wait by state, as the queue changes."""

from __future__ import annotations

from collections import Counter, deque
from itertools import islice
from typing import TYPE_CHECKING

from cluster.scheduling.jobs.job_index import FEW, JobId, job_id
from commands.following import reasons, time_left
from commands.following.task_list import TaskList
from records.record import UNFINISHED, Home, Record, State

if TYPE_CHECKING:
    from cluster.core import Core

PACKED_SHARE = 20  # The list is packed whenever a twentieth of its tasks have ended.


class TaskCounts:
    """A context in which some tasks are followed, each until `drop` is called."""

    def __init__(self, core: Core, tasks: TaskList) -> None:
        self.tasks = tasks
        self.total = len(tasks)
        self.open: dict[str, None] = {}  # the unfinished ones, in the order of the list
        self.running: set[str] = set()
        self.failed: set[str] = set()
        self.ended: deque[Record] = deque(maxlen=time_left.SAMPLE_TASKS)  # the latest
        self.jobs: Counter[JobId] = Counter()  # of the unfinished ones
        self._core = core
        self._ends = 0  # since the list was last packed
        self._over: set[str] = set()  # They may have to run again.
        self._away: dict[Home, dict[str, int]] = {}  # bytes of results on their way
        self._away_bytes: Counter[Home] = Counter()
        records = core.queue.records
        for index, key in enumerate(tasks.keys):
            self._over.add(key)
            if key in records.live or key in core.deliveries.away:
                self._on_change(records[key], None, records.head(key)[2])
            elif tasks.head(index)[2] is State.FAILED:
                self.failed.add(key)

    def __enter__(self) -> TaskCounts:
        self._core.listeners.append(self._on_change)
        return self

    def __exit__(self, *problem: object) -> None:
        self._core.listeners.remove(self._on_change)

    def add_failed(self, earlier: TaskList) -> None:
        """Count the failures among some tasks that are no longer followed."""
        states = zip(earlier.keys, earlier.states())
        self.failed.update(key for key, state in states if state is State.FAILED)

    def pack_if_due(self) -> None:
        """Pack the list's finished tasks. Thousands may await delivery or printing."""
        if PACKED_SHARE * self._ends >= len(self.tasks):
            self.tasks.pack_finished()
            self._ends = 0

    def drop(self, key: str) -> None:
        """Stop following a task that has succeeded, or that is no longer awaited."""
        record = self._core.queue.records.get(key) if key not in self._over else None
        if record is not None:
            self._on_change(record, None, None)
        for home in list(self._away):
            self._note_result(home, key, None)
        self._over.discard(key)

    def replace_last(self, retry: Record) -> None:
        """Follow a retry in place of the list's last task, which has failed."""
        key = self.tasks.keys[-1]
        self.drop(key)
        self.failed.discard(key)
        self.tasks.drop_last()
        self.tasks.append(retry)
        self._over.add(retry.key)
        self._on_change(retry, None, retry.state)

    def _on_change(self, record: Record, old: State | None, new: State | None) -> None:
        key = record.key
        was_open = key in self.open
        if not (was_open or key in self._over):
            return
        (self.running.add if new is State.RUNNING else self.running.discard)(key)
        if new is State.FAILED:
            self.failed.add(key)
        elif new is not None:
            self.failed.discard(key)
        is_due = record.awaits_disk or not record.undelivered
        is_coming = new is not None and record.is_away and is_due
        self._note_result(record.home, key, record if is_coming else None)
        if was_open == (new in UNFINISHED):
            return
        job = job_id(record)
        self.jobs[job] += -1 if was_open else 1
        if was_open:
            del self.open[key]
            self._over.add(key)
            self.ended.append(record)
            self._ends += 1
            if not self.jobs[job]:
                del self.jobs[job]
        else:
            self._over.remove(key)
            self.open[key] = None

    def _note_result(self, home: Home, key: str, coming: Record | None) -> None:
        if coming is None and home not in self._away:
            return
        sizes = self._away.setdefault(home, {})
        self._away_bytes[home] -= sizes.pop(key, 0)
        if coming is not None:
            sizes[key] = _result_bytes(coming)
            self._away_bytes[home] += sizes[key]
        elif not sizes:
            del self._away[home]

    def coming(self) -> tuple[int, int]:
        """Return how many results this comrade is going to deliver, and their bytes."""
        is_coming = self._core.deliveries.is_coming
        homes = [h for h, sizes in self._away.items() if is_coming(next(iter(sizes)))]
        count = sum(len(self._away[home]) for home in homes)
        return count, sum(self._away_bytes[home] for home in homes)

    @property
    def are_many(self) -> bool:
        """Whether `samples` leaves some out."""
        return len(self.open) > FEW

    def samples(self) -> list[Record]:
        """Return the next unfinished tasks, and then the samples of their jobs."""
        scheduler = self._core.scheduler
        live = self._core.queue.records.live
        found = {key: live[key] for key in islice(self.open, FEW)}
        for job in self.jobs if self.are_many else ():
            samples = scheduler.jobs.open[job].samples()
            found.update((each.key, each) for each in samples if each.key in self.open)
        return list(found.values())


def _result_bytes(record: Record) -> int:
    large = reasons.detail(record).get("large", ())
    return record.result_manifest().size + sum(file.size for file in large)
