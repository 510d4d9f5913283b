"""Which contents the unfinished tasks need. Pure (D6).

A task's inputs are its own files and, once it is ready to run, the results that it
receives from earlier tasks. A task with large inputs is *bulky*: it runs only on a node
that has them, and placement.py decides where they are copied.
"""

from __future__ import annotations

from typing import Callable, Iterable

from cluster.contents.inheritance import Chains, parents_of
from cluster.contents.inventory import Inventory, Places
from cluster.contents.job_inputs import JobInputs
from records.digests import is_in_place
from records.needs import File
from records.record import SMALL_BYTES, UNFINISHED, Record, State

REMEMBERED_MAX = 2000  # tasks whose large inputs stay listed; a leader scans 500


def is_large(file: File) -> bool:
    """Return whether an input is copied by plan, and not to all comrades at once."""
    return file.size > SMALL_BYTES or is_in_place(file.digest)


class _SharedInput:
    """An input that has, or has had, several users."""

    __slots__ = "size", "uses", "count"

    def __init__(self, size: int) -> None:
        self.size = size
        self.uses: dict[str, int] = {}  # by label
        self.count = 0  # their sum


class InputDemand:
    """An index of the inputs of all unfinished tasks."""

    def __init__(self, chains: Chains, inventory: Inventory) -> None:
        self.jobs: dict[str, JobInputs] = {}  # by label; '' has all tasks without one
        # Called with a task whose large inputs are new or have changed.
        self.bulky_listeners: list[Callable[[str], None]] = []
        # Called with a digest that no unfinished task needs any more.
        self.unneeded_listeners: list[Callable[[str], None]] = []
        # The inputs that a run has read in parts -> whether any has read most of it.
        self.is_mostly_read: dict[str, bool] = {}
        self._chains = chains
        self._inventory = inventory
        # By the hash of a digest, which takes less memory: its only task, or its users.
        self._users: dict[int, Record | _SharedInput] = {}
        self._inherited: dict[str, list[File]] = {}  # task -> large results it receives
        self._large: dict[str, tuple[File, ...]] = {}  # see `large_of`
        inventory.on_moved = self._on_moved

    def is_needed(self, digest: str) -> bool:
        """Return whether an unfinished task needs a content. Any thread may ask."""
        return hash(digest) in self._users

    def users_of(self, digest: str) -> int:
        """Return how many unfinished tasks need a content."""
        users = self._users.get(hash(digest))
        return users.count if isinstance(users, _SharedInput) else int(bool(users))

    def large_of(self, record: Record) -> tuple[File, ...]:
        """Return the large inputs of a task, or none if it has finished."""
        if record.state not in UNFINISHED:
            return ()
        large = self._large.get(record.key)
        if large is None:
            if len(self._large) >= REMEMBERED_MAX:
                self._large = {}
            files = (*record.needs.files, *self._inherited.get(record.key, ()))
            large = tuple({f.digest: f for f in files if is_large(f)}.values())
            if large and record.key:  # A task that has not been added has no key.
                self._large[record.key] = large
        return large

    def spared_of(self, record: Record) -> tuple[File, ...]:
        """Return the large inputs that may be copied as a precaution (D26)."""
        large = () if record.needs.keeper else self.large_of(record)
        if record.key not in self._inherited:
            return large
        staying = self._chains.inheritance(parents_of(record)).staying
        own = record.needs.files
        return tuple(f for f in large if f.digest not in staying or f in own)

    def of_job(self, record: Record) -> JobInputs:
        """Return the large inputs of a task's job, or its own if it has no label."""
        if record.label:
            return self.jobs.get(record.label) or JobInputs()
        own = JobInputs()
        for file in self.large_of(record):
            own.count(self._inventory.places(file.digest), file.size, 1, 1)
        return own

    def on_change(self, record: Record, old: State | None, new: State | None) -> None:
        """Follow one change of the queue."""
        if not record.needs.files and record.needs.workspace is None:
            return
        if new in UNFINISHED and old not in UNFINISHED:
            self._acquire(record, _own_inputs(record))
        elif old in UNFINISHED and new not in UNFINISHED:
            inherited = self._inherited.pop(record.key, ())
            self._release(record, [*_own_inputs(record), *inherited])
        if new is State.RUNNING and old is not new:
            self.inherit(record)
        for digest in record.needs.data.divisible:
            for run in record.runs.values():
                if "whole" in run.detail and self.is_needed(digest):
                    self.is_mostly_read.setdefault(digest, False)
                    self.is_mostly_read[digest] |= digest in run.detail["whole"]

    def inherit(self, record: Record) -> None:
        """Count earlier tasks' results among the inputs of a task that is ready."""
        workspace = record.needs.workspace
        if workspace is None or not record.needs.conditions:
            return
        inheritance = self._chains.inheritance(parents_of(record))
        inherited = list(filter(is_large, inheritance.large_inputs(workspace.named)))
        # These are probably the delivered results. If not, its worker fetches those.
        own = {(f.name, f.size) for f in record.needs.files if is_in_place(f.digest)}
        inherited = [file for file in inherited if (file.name, file.size) not in own]
        before = self._inherited.get(record.key, [])
        if inherited != before:
            self._inherited[record.key] = inherited
            self._acquire(record, inherited)
            self._release(record, before)

    def _acquire(self, record: Record, files: Iterable[File]) -> None:
        self._large.pop(record.key, None)
        label = record.label
        is_bulky = False
        for file in files:
            users = self._users.get(hash(file.digest))
            is_new = True
            if users is None:
                self._users[hash(file.digest)] = record
            else:
                shared = self._shared(file, users)
                is_new = label not in shared.uses
                shared.uses[label] = shared.uses.get(label, 0) + 1
                shared.count += 1
                file = file if file.size == shared.size else _resized(file, shared)
            if is_large(file):
                is_bulky = True
                self._count(label, file, int(is_new), 1)
        for listener in self.bulky_listeners if is_bulky else ():
            listener(record.key)

    def _shared(self, file: File, users: Record | _SharedInput) -> _SharedInput:
        if isinstance(users, _SharedInput):
            return users
        size = self._size_for(users, file.digest)
        shared = self._users[hash(file.digest)] = _SharedInput(size)
        shared.uses[users.label] = shared.count = 1
        return shared

    def _size_for(self, record: Record, digest: str) -> int:
        files = (*record.needs.files, *self._inherited.get(record.key, ()))
        return next((file.size for file in files if file.digest == digest), 0)

    def _release(self, record: Record, files: Iterable[File]) -> None:
        self._large.pop(record.key, None)
        label = record.label
        for file in files:
            users = self._users[hash(file.digest)]
            is_last = is_unneeded = True
            if isinstance(users, _SharedInput):
                users.uses[label] -= 1
                users.count -= 1
                is_last, is_unneeded = not users.uses[label], not users.count
                if is_last:
                    del users.uses[label]
                file = file if file.size == users.size else _resized(file, users)
            if is_large(file):
                self._count(label, file, -is_last, -1)
            if is_unneeded:
                del self._users[hash(file.digest)]
                self.is_mostly_read.pop(file.digest, None)
                for listener in self.unneeded_listeners:
                    listener(file.digest)
        if not self._users:
            self._users.clear()  # Only this gives the dictionary's memory back.

    def _count(self, label: str, file: File, inputs: int, uses: int) -> None:
        if label not in self.jobs:
            self.jobs[label] = JobInputs()
        job = self.jobs[label]
        job.count(self._inventory.places(file.digest), file.size, inputs, uses)
        if not job.uses:
            del self.jobs[label]

    def _on_moved(self, digest: str, before: Places, after: Places) -> None:
        users = self._users.get(hash(digest))
        if users is None:
            return
        if isinstance(users, _SharedInput):
            size, uses = users.size, users.uses
        else:
            size, uses = self._size_for(users, digest), {users.label: 1}
        if is_large(File("", digest, size, 0)):
            for label, count in uses.items():
                self.jobs[label].move(before, after, size, count)


def _own_inputs(record: Record) -> tuple[File, ...]:
    """The small files nearby must stay stored, but no copy of them is planned."""
    files, nearby = record.needs.files, record.needs.nearby
    return (*files, nearby._replace(size=0)) if nearby else files


def _resized(file: File, shared: _SharedInput) -> File:
    """The sums must stay right even if two records disagree about a size (D9)."""
    return file._replace(size=shared.size)
