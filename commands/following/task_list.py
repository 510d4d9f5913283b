"""The tasks of one command, in a form that costs almost no memory.

An unpacked record takes 2.5 KB, and a job may have 100,000. Keys alone would not do,
because a task may be purged before the command has come to it.
"""

from __future__ import annotations

from copy import copy
from typing import Container, Iterable, Iterator

from records.encoding import string_field
from records.folding import FoldedRecord
from records.record import Record, State
from records.table import Records


class TaskList:
    """Records in some order. A packed one is unpacked anew whenever it is used.

    It shares each with the queue: a live record follows its task until that has
    finished, and a packed one stays as it was.
    """

    def __init__(self, table: Records, records: Iterable[Record] = ()) -> None:
        self.keys: list[str] = []
        self._held: list[Record | bytes] = []
        self._table = table
        self._reader = copy(table)  # It has what unpacking needs, and one record.
        self._reader.live = {}
        self._reader.packed = {}
        for record in records:
            self.append(record)

    def __len__(self) -> int:
        return len(self.keys)

    def __getitem__(self, index: int) -> Record:
        held = self._held[index]
        if isinstance(held, Record):
            return held
        self._reader.packed = {self.keys[index]: held}
        return self._reader[self.keys[index]]

    def __iter__(self) -> Iterator[Record]:
        return map(self.__getitem__, range(len(self)))

    def head(self, index: int) -> tuple[int, str, State]:
        """Return a task's order, key and state, without unpacking it."""
        held = self._held[index]
        if isinstance(held, Record):
            return held.order, held.key, held.state
        self._reader.packed = {self.keys[index]: held}
        return next(self._reader.heads())

    def has_home(self, index: int, home: str) -> bool:
        """Return whether a task's results go to a place, without unpacking it."""
        held = self._held[index]
        if isinstance(held, Record):
            return held.home == home
        return string_field(self._text(index, held), "home") == home

    def line(self, index: int) -> tuple[str, str]:
        """Return a task's command and value, without unpacking it."""
        held = self._held[index]
        if isinstance(held, Record) and not isinstance(held, FoldedRecord):
            return held.command, held.value
        text = held.text if isinstance(held, Record) else self._text(index, held)
        return string_field(text, "c"), string_field(text, "val")

    def _text(self, index: int, packed: bytes) -> str:
        self._reader.packed = {self.keys[index]: packed}
        return self._reader.text(self.keys[index])

    def states(self) -> Iterator[State]:
        """Yield the state of each task."""
        return (self.head(index)[2] for index in range(len(self)))

    def among(self, *key_sets: Container[str]) -> Iterator[Record]:
        """Yield the tasks whose keys are in any of some sets."""
        for index, key in enumerate(self.keys):
            for keys in key_sets:
                if key in keys:
                    yield self[index]
                    break

    def append(self, record: Record) -> None:
        """Add a task, whether or not the queue still has it."""
        self.keys.append(record.key)
        self._held.append(self._table.packed.get(record.key, record))

    def add_keys(self, keys: Iterable[str]) -> TaskList:
        """Add those of some tasks that the queue has; return the list."""
        live = self._table.live
        packed = self._table.packed
        for key in keys:
            if key in self._table:
                self.keys.append(key)
                self._held.append(live[key] if key in live else packed[key])
        return self

    def add_from(
        self, other: TaskList, indexes: Iterable[int] | None = None
    ) -> TaskList:
        """Add the tasks of another list, or some of them; return this list."""
        for index in range(len(other)) if indexes is None else indexes:
            self.keys.append(other.keys[index])
            self._held.append(other._held[index])
        return self

    def chosen(self, indexes: Iterable[int]) -> TaskList:
        """Return a new list of some of its tasks."""
        return TaskList(self._table).add_from(self, indexes)

    def by_age(self) -> TaskList:
        """Return a new list of its tasks, oldest first."""
        indexes = sorted(range(len(self)), key=self.keys.__getitem__)
        indexes.sort(key=lambda index: self.head(index)[0])
        return self.chosen(indexes)

    def distinct(self) -> TaskList:
        """Return a new list with the first mention of each task."""
        unseen = set(self.keys)
        indexes = []
        for index, key in enumerate(self.keys):
            if key in unseen:
                unseen.remove(key)
                indexes.append(index)
        return self.chosen(indexes)

    def pack_finished(self) -> None:
        """Keep only the packed form of the tasks that have finished in this list."""
        table = self._table
        for index, held in enumerate(self._held):
            if isinstance(held, Record) and held.key in table.packed:
                _, _, state = table.head(held.key)
                if state is held.state:  # A later deletion must not hide its outcome.
                    self._held[index] = table.packed[held.key]

    def reverse(self) -> None:
        """Reverse the order."""
        self.keys.reverse()
        self._held.reverse()

    def drop_last(self) -> None:
        """Remove the last task."""
        del self.keys[-1], self._held[-1]
