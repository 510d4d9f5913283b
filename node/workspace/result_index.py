"""The results of earlier tasks by path, for all the tasks that receive them.

Thousands of tasks may run after thousands of others, and name one result each. The
index lets each of them look only at the paths that concern it. In a chain, a step's
index extends that of the step before. Nothing here touches a disk, and an index never
changes, so threads can share it.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from fnmatch import fnmatchcase
from typing import Iterable, Iterator, Sequence

from node.contents.manifest import (
    DIRECTORY_VERSION,
    NUMBER_MAX,
    Entry,
    Item,
    Kind,
    Manifest,
    parents,
)
from records.compat import NamedTuple

GLOB_SIGN = re.compile(r"[*?[]")


class EarlierResult(NamedTuple):
    """The result of a task that another one runs after."""

    manifest: Manifest
    newer_from_ns: int = NUMBER_MAX  # An input that was modified later is newer.
    # If one of the two tasks was added in a subdirectory of the other: its path.
    earlier_within: str = ""
    later_within: str = ""
    is_confined: bool = False  # its links may not lead out of the workspace


class EarlierWrite(NamedTuple):
    """What one earlier task did at one path."""

    number: int  # Writes apply in this order.
    item: Item
    result: EarlierResult


class Names:
    """The paths and patterns that a command names."""

    def __init__(self, named: Sequence[str]) -> None:
        self.parents = {parent for name in named for parent in parents(name)}
        self._paths = set(named)
        self._patterns = [name.split("/") for name in named if GLOB_SIGN.search(name)]

    def match(self, path: str) -> bool:
        """Return whether a path is named, or lies in a directory that is."""
        if not self._paths.isdisjoint((".", path, *parents(path))):
            return True
        parts = path.split("/")
        return any(
            len(parts) >= len(pattern) and all(map(fnmatchcase, parts, pattern))
            for pattern in self._patterns
        )

    def prefixes(self) -> set[str]:
        """Return texts with one of which every matching path begins."""
        return {"" if n == "." else GLOB_SIGN.split(n)[0] for n in self._paths}


class ResultIndex:
    """Some results, oldest first. It builds on any of `others` that has the first ones.

    A result that lies above the later task's directory keeps its path, unless that
    begins with a name in `taken`.
    """

    def __init__(
        self,
        results: list[EarlierResult],
        others: Iterable[ResultIndex] = (),
        taken: frozenset[str] = frozenset(),
    ) -> None:
        self.results = results
        self._taken = taken
        self.writes: dict[str, list[EarlierWrite]] = {}  # by path, in order
        self.latest: dict[str, Entry] = {}  # within the directory, removals too
        self.present: dict[str, Entry] = {}  # the same without the removals
        self.confined: set[tuple[str, str]] = set()  # such results' links and targets
        self._unchecked: set[str] = set()  # the paths of those links
        self._from_above: set[str] = set()  # the first parts of such results' paths
        self._not_directories: set[str] = set()  # paths that at some time were none
        self._paths: list[str] = []  # sorted
        self._count = 0
        self._variant: ResultIndex | None = None
        bases = [
            each for each in others if each.results == results[: len(each.results)]
        ]
        base = max(bases, key=lambda each: len(each.results), default=None)
        if base is not None:
            self._copy(base)
        self._extend(results[len(base.results) if base else 0 :])

    def beside(self, inputs: Iterable[str]) -> ResultIndex:
        """Return the index for a task that has inputs at these paths."""
        taken = frozenset(self._from_above.intersection(inputs))
        if not taken:
            return self
        variant = self._variant
        if variant is None or variant._taken != taken:
            variant = self._variant = ResultIndex(self.results, (), taken)
        return variant

    def matching(self, names: Names) -> set[str]:
        """Return the paths that some names match."""
        paths = (p for prefix in names.prefixes() for p in self._beginning_with(prefix))
        return set(filter(names.match, paths))

    def writes_at(self, paths: Iterable[str]) -> list[EarlierWrite]:
        """Return the writes at some distinct paths, in order."""
        return sorted([write for path in paths for write in self.writes.get(path, ())])

    def _beginning_with(self, prefix: str) -> Iterator[str]:
        for index in range(bisect_left(self._paths, prefix), len(self._paths)):
            if not self._paths[index].startswith(prefix):
                break
            yield self._paths[index]

    # --- building it ------------------------------------------------------------------

    def _copy(self, base: ResultIndex) -> None:
        self.writes = base.writes.copy()
        self._paths = base._paths
        self.latest = base.latest.copy()
        self.present = base.present.copy()
        self.confined = base.confined.copy()
        self._unchecked = base._unchecked.copy()
        self._from_above = base._from_above.copy()
        self._not_directories = base._not_directories.copy()
        self._count = base._count

    def _extend(self, results: Sequence[EarlierResult]) -> None:
        changed: dict[str, list[EarlierWrite]] = {}
        for result in results:
            manifest = self._relocated(result)
            for path, entry in manifest.entries.items():
                if path not in changed:
                    changed[path] = list(self.writes.get(path, ()))
                self._count += 1
                self._add(
                    changed[path],
                    EarlierWrite(self._count, Item(entry, manifest), result),
                )
        new = [path for path in changed if path not in self.writes]
        self._paths = sorted(self._paths + new)
        self.writes.update(changed)

    def _add(self, writes: list[EarlierWrite], write: EarlierWrite) -> None:
        entry = write.item.entry
        path = entry.path
        if entry.kind is not Kind.DIRECTORY:
            self._not_directories.add(path)
        elif len(writes) > 1 and self._is_repetition(writes[-1].item.entry):
            writes.pop()
        writes.append(write)
        if write.result.is_confined and entry.target:
            self.confined.add((path, entry.target))
            self._unchecked.add(path)
        self.latest.pop(path, None)
        self.present.pop(path, None)
        # Of a confined result's links, only those that a layout has checked may appear.
        if path not in self._unchecked:
            self.latest[path] = entry
            if entry.kind is not Kind.REMOVED:
                self.present[path] = entry

    def _is_repetition(self, entry: Entry) -> bool:
        """Return whether an entry between two others only makes a directory again.

        Every task of a map may do that, and the first and the last stand for all.
        """
        if entry.is_recreated or entry.base not in ("", DIRECTORY_VERSION):
            return False
        return self._not_directories.isdisjoint((entry.path, *parents(entry.path)))

    def _relocated(self, result: EarlierResult) -> Manifest:
        """Give a result the paths that it has at home, seen from the later task."""
        entries = result.manifest.entries
        if result.earlier_within:
            moved = {f"{result.earlier_within}/{p}": e for p, e in entries.items()}
        elif result.later_within:
            prefix = result.later_within + "/"
            moved = {
                p[len(prefix) :]: e for p, e in entries.items() if p.startswith(prefix)
            }
            taken = {path.partition("/")[0] for path in (prefix, *moved)}
            for path, entry in entries.items():
                first = path.partition("/")[0]
                is_taken = first in taken or first in self._taken
                if entry.kind is not Kind.REMOVED and not is_taken:
                    moved[path] = entry
                    self._from_above.add(first)
        else:
            return result.manifest
        entries = {path: entry._replace(path=path) for path, entry in moved.items()}
        return result.manifest._replace(entries=entries)
