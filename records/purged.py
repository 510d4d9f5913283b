"""The keys of tasks that were forgotten for good, as intervals. Pure (D6)."""

from __future__ import annotations

from bisect import bisect_right
from typing import Iterable, Iterator, Sequence

from records.keys import NUMBER_MAX, split_key, writer_of
from records.spans import outside, united


class Purged:
    """For each writer, the purged task numbers as sorted, disjoint [low, high]."""

    def __init__(self) -> None:
        self.intervals: dict[str, list[list[int]]] = {}
        self.changes = 0
        self._changed: dict[str, int] = {}  # writer -> its last change, oldest first

    def covers(self, key: str) -> bool:
        """Return whether a task's key is purged."""
        known = self.intervals.get(writer_of(key))
        if known is None:
            return False
        n, _ = split_key(key)
        i = bisect_right(known, [n, NUMBER_MAX])
        return i > 0 and n <= known[i - 1][1]

    def gaps(self, writer: str, some: Iterable[Sequence[int]]) -> list[tuple[int, int]]:
        """Return the parts of some intervals of a writer that are not purged."""
        return outside(self.intervals.get(writer, []), some)

    def add(self, writer: str, added: Iterable[Sequence[int]]) -> None:
        """Add intervals of a writer; those that touch become one."""
        before = self.intervals.get(writer, [])
        whole = united([*before, *added])
        if whole != before:
            self.intervals[writer] = whole
            self.changes += 1
            self._changed.pop(writer, None)
            self._changed[writer] = self.changes

    def add_keys(self, keys: Iterable[str]) -> None:
        """Add single tasks."""
        covered: dict[str, list[tuple[int, int]]] = {}
        for number, writer in map(split_key, keys):
            covered.setdefault(writer, []).append((number, number))
        for writer, intervals in covered.items():
            self.add(writer, intervals)

    def since(self, change: int) -> Iterator[tuple[int, str]]:
        """Return the number and the writer of each later change, oldest first."""
        return ((n, writer) for writer, n in self._changed.items() if n > change)
