"""Adding a list of tasks: all or none, a slice in each turn. Pure (D6).

The records are first written to this disk in one transaction, while no other node knows
of them. Only then do they join the queue, so a failed write leaves nothing behind.
"""

from __future__ import annotations

from itertools import count
from typing import Callable, Collection, Iterator

from cluster.owner import Owner
from cluster.replication.coverage import KnownTasks
from cluster.replication.persistence import Persistence
from records.checks import canonical
from records.encoding import LazyText, text_of
from records.keys import hash64, split_key
from records.needs import NEEDS_BYTES_MAX, text_of_needs
from records.record import NewTask, Record
from records.spans import NO_SPANS, Spans, include
from taskqueue import Queue

SLICE = 250  # tasks handled in one turn: a few ms
SERIALS_SLICE = 2000  # tasks that are numbered in one turn
RECORD_BYTES_MAX = 900000  # in a frame of 1 MiB, which leaves room for its runs
TEXTS_BYTES = 4 << 20  # of a list's records are encoded only once, and kept meanwhile
TOO_LONG = "CONDITIONS and names in FILES are too long for one task; split it"
DISK_IS_SILENT = "this node's disk doesn't answer"

# Receives the keys of the tasks, whether all of them are new, and any error.
OnAdded = Callable[["list[str]", bool, "ValueError | None"], None]


class IdConflict(ValueError):
    """A new task's own id belongs to a different task, in the queue or being added."""


class Adder:
    """Adds lists of new tasks to one comrade's disk and queue."""

    def __init__(
        self,
        queue: Queue,
        coverage: KnownTasks,
        disk: Persistence,
        writer: str,
        name: str,
        owner: Owner,
    ) -> None:
        self.count = 0  # how many keys this process has made (D8)
        self._queue = queue
        self._coverage = coverage
        self._disk = disk
        self._owner = owner
        self._writer = writer
        # Serials have a writer of their own, so that generated ids skip no numbers.
        self._serial_writer = "%016x" % hash64("serials of " + writer)
        self._serials = 0
        self._name = name
        self._lists: list[Iterator[bool]] = []
        self._reserved: dict[str, str] = {}  # own ids in those lists -> their keys
        self._growing: list[str] = []  # see `hold`

    def add(
        self, tasks: list[NewTask], wall: float, account: str, then: OnAdded
    ) -> None:
        """Start adding tasks. The list is emptied, which saves 10 MiB for 100,000."""
        job = (tasks[0].label or tasks[0].key) if tasks else ""

        def on_added(keys: list[str], are_new: bool, error: ValueError | None) -> None:
            self.release(job)
            then(keys, are_new, error)

        self.hold(job)
        self._lists.append(self._add(tasks, wall, account, on_added))

    def reserve(self, amount: int) -> list[str]:
        """Return unused keys, for tasks that are about to be added."""
        first = self.count + 1
        self.count += amount
        return ["%d-%s" % (first + n, self._writer) for n in range(amount)]

    def hold(self, job: str) -> None:
        """Note that a job is getting tasks; `job` is its label, or its first key."""
        self._growing.append(job)

    def release(self, job: str) -> None:
        """Undo one `hold`."""
        self._growing.remove(job)

    def is_growing(self, job: str) -> bool:
        """Return whether this comrade is adding tasks to a job, or is about to."""
        return job in self._growing

    @property
    def is_adding(self) -> bool:
        """Whether any tasks are on their way into the queue."""
        return bool(self._lists)

    def is_reserved(self, name: str) -> bool:
        """Return whether a task with this id is in one of the lists."""
        return name in self._reserved

    def step(self) -> None:
        """Advance each list by one slice."""
        for steps in list(self._lists):
            has_more = next(steps, None)
            if has_more is None:
                self._lists.remove(steps)
            elif has_more:
                self._owner.turn_by(self._owner.now)

    def _add(
        self, tasks: list[NewTask], wall: float, account: str, then: OnAdded
    ) -> Iterator[bool]:
        """Yield True after each slice, and False while waiting for the disk."""
        keys: list[str] = []
        new: dict[str, Record] = {}
        job_key = "%d-%s" % (self.count + 1, self._writer)
        try:
            for task in self._with_keys(tasks):
                record = self._make_record(task, job_key, wall)
                record.account = account
                keys.append(record.key)
                if record.key not in new and record.key not in self._queue.records:
                    new[record.key] = record
                    self._reserved[record.name] = record.key
                if len(keys) % SLICE == 0:
                    yield True
            yield from self._relate(new.values())
            yield from self._write(new)
        except ValueError as problem:
            then([], False, problem)
        else:
            for number, record in enumerate(new.values(), 1):
                self._queue.join(record, record.text)
                # A row with an own id stays dirty: a failed add of that id may drop it.
                if not record.name:
                    self._disk.dirty.pop(record.key, None)
                if number % SLICE == 0:
                    yield True
            then(keys, len(new) == len(keys), None)
        for record in new.values():
            self._reserved.pop(record.name, None)

    def _with_keys(self, tasks: list[NewTask]) -> Iterator[NewTask]:
        """Use up a list. Its keys form one range, even if others are being added."""
        numbers = count(self.count + 1)
        self.count += sum(not (task.name or task.key) for task in tasks)
        tasks.reverse()
        while tasks:
            task = tasks.pop()
            if not (task.name or task.key):
                task = task._replace(key=f"{next(numbers)}-{self._writer}")
            yield task

    def _relate(self, records: Collection[Record]) -> Iterator[bool]:
        """Write into each record of a list which tasks belong with it and before it."""
        numbers = count(self._serials + 1)
        self._serials += sum(bool(record.name) for record in records)
        ranges: dict[str, list[list[int]]] = {}
        for done, record in enumerate(records, 1):
            if record.name:
                record.serial = f"{next(numbers)}-{self._serial_writer}"
            number, writer = split_key(record.own_serial)
            include(ranges.setdefault(writer, []), number)
            if done % SERIALS_SLICE == 0:
                yield True
        own = Spans.of((w, low, high) for w in ranges for low, high in ranges[w])
        for record in records if len(records) > 1 else ():
            record.siblings = own if record.label else NO_SPANS
        steps = (record for record in records if record.needs.queue_conditions)
        yield from self._coverage.note_awaited(steps, own)

    def _write(self, new: dict[str, Record]) -> Iterator[bool]:
        """Write new records in one transaction, or raise ValueError."""
        answers: list[str] = []
        rows: dict[str, LazyText] = {}
        size = 0
        for key, record in new.items():
            text = _checked_text(record)
            size += len(text)
            record.text = text if size < TEXTS_BYTES else ""
            rows[key] = LazyText(record)
            if len(rows) % SLICE == 0:
                yield True
        began = self._owner.now
        self._disk.write(rows, answers.append, size)
        while not (answers or self._disk.is_late(began)):
            yield False
        error = answers[0] if answers else DISK_IS_SILENT
        if error:
            self._disk.save(new, lambda _: None)  # Drop them, if they arrive after all.
            raise ValueError(error)

    def _make_record(self, task: NewTask, job_key: str, wall: float) -> Record:
        """Make the record of a new task, or raise ValueError with a message."""
        first_try = self._queue.records.get(task.origin) if task.origin else None
        if first_try is not None and first_try.label:
            task = task._replace(label=first_try.label)
        elif task.label and "/" not in task.label:
            task = task._replace(label=f"{task.label}/{job_key}")
        if task.name:
            key = self._queue.named_key(task)
            reserved = self._reserved.get(task.name, key)
            if key not in (self._queue.names.get(task.name) or [reserved]):
                text = "ID is %s; it belongs to another task; choose another"
                raise IdConflict(text % task.name)
        else:
            key = task.key
        split_key(key)  # A misbehaving peer may have used up all numbers.
        return self._queue.new(key, task, self._name, wall)


def _checked_text(record: Record) -> str:
    """Return a record's text; raise ValueError if no frame can carry it."""
    text = text_of(record)
    if len(text) > NEEDS_BYTES_MAX // 2 and (  # A frame may double its length.
        len(text_of_needs(record.needs)) > NEEDS_BYTES_MAX
        or len(canonical(text)) > RECORD_BYTES_MAX
    ):
        raise ValueError(TOO_LONG)
    return text
