"""Which contents the unfinished tasks need. Pure (D6).

A task's inputs are its own files and, once it is ready to run, the results that it
receives from earlier tasks. A task with large inputs is *bulky*: it runs only on a node
that has them, and placement.py decides where they are copied.
"""

from __future__ import annotations

from collections import Counter
from typing import Callable, Iterable

from cluster.contents.inheritance import Chains, parents_of
from records.digests import is_in_place
from records.needs import File
from records.record import SMALL_BYTES, UNFINISHED, Record, State


def is_large(file: File) -> bool:
    """Return whether an input is copied by plan, and not to all comrades at once."""
    return file.size > SMALL_BYTES or is_in_place(file.digest)


class InputDemand:
    """An index of the inputs of all unfinished tasks."""

    def __init__(self, chains: Chains) -> None:
        self.users: Counter[str] = Counter()  # digest -> the tasks that need it
        self.bulky: dict[str, tuple[File, ...]] = {}  # task -> its large inputs
        # Called with a task whose large inputs are new or have changed.
        self.bulky_listeners: list[Callable[[str], None]] = []
        # Called with a digest that no unfinished task needs any more.
        self.unneeded_listeners: list[Callable[[str], None]] = []
        # The inputs that a run has read in parts -> whether any has read most of it.
        self.is_mostly_read: dict[str, bool] = {}
        self._chains = chains
        self._inherited: dict[str, list[File]] = {}  # task -> large results it receives

    def on_change(self, record: Record, old: State | None, new: State | None) -> None:
        """Follow one change of the queue."""
        if not record.needs.files and record.needs.workspace is None:
            return
        if new in UNFINISHED and old not in UNFINISHED:
            self._acquire(record.needs.files)
            self._index(record, [])
        elif old in UNFINISHED and new not in UNFINISHED:
            self.bulky.pop(record.key, None)
            self._release([*record.needs.files, *self._inherited.pop(record.key, ())])
        if new is State.RUNNING and old is not new:
            self.inherit(record)
        for digest in record.needs.data.divisible:
            for run in record.runs.values():
                if "whole" in run.detail and digest in self.users:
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
            self._acquire(inherited)
            self._index(record, inherited)
            self._release(before)

    def _index(self, record: Record, inherited: list[File]) -> None:
        large = {f.digest: f for f in (*record.needs.files, *inherited) if is_large(f)}
        if not large:
            self.bulky.pop(record.key, None)
            return
        self.bulky[record.key] = tuple(large.values())
        for listener in self.bulky_listeners:
            listener(record.key)

    def _acquire(self, files: Iterable[File]) -> None:
        for file in files:
            self.users[file.digest] += 1

    def _release(self, files: Iterable[File]) -> None:
        for file in files:
            self.users[file.digest] -= 1
            if not self.users[file.digest]:
                del self.users[file.digest]
                self.is_mostly_read.pop(file.digest, None)
                for listener in self.unneeded_listeners:
                    listener(file.digest)
