"""Listing each task's targets; see records/targets.py. Blocks on the disk."""

from __future__ import annotations

import os
from collections import Counter
from functools import lru_cache
from itertools import islice, product
from typing import Callable, Container, Iterable, Iterator, Optional, Sequence, Tuple

from commands.bash.mentions import Extent, Mention
from commands.inputs.outside_paths import PATH_CHARS_MAX
from leoronic.shared.tree import real_path
from node.delivery.journal import journal_of
from node.view import places
from records.compat import NamedTuple
from records.targets import TARGETS_MAX, OutsideTarget, Sharing

SHARED_NAMES_MAX = 5  # of the files that all tasks name, those that they may copy

# The mentions of a row, and a function that returns the files inside that they name.
SpelledRow = Tuple[Sequence[Mention], Callable[[], Sequence[str]]]
# Yields the rows after a portion. Given names, it may omit rows that have none of them.
LaterRows = Callable[[Optional[Container[str]]], Iterable[SpelledRow]]


class _Spelled(NamedTuple):
    """The outside paths in a part of a line, and the files inside that it names."""

    paths: dict[str, Mention]  # by their real paths
    named: Sequence[str]


class TargetCollector:
    """Finds the targets of a call's tasks.

    `resolve` returns the absolute path for a word that leads outside, and otherwise ''.
    """

    def __init__(self, resolve: Callable[[str], str]) -> None:
        self._resolve = resolve
        self._real_folder = lru_cache(maxsize=1000)(_real_folder)
        self._made_folders: set[str] = set()  # as by mkdir
        self._shared = _Spelled({}, ())
        # For each row: its paths, each with how it is shared if several rows have it.
        self._rows: list[Sequence[tuple[str, Sharing]]] = []
        self._repeated: set[str] = set()  # paths that another portion may have too
        self._latest: Sequence[str] = ()  # the paths of the portion, for `_repeated`
        self._has_seen_all = False  # `_repeated` is complete.

    def add_shared(self, mentions: Iterable[Mention], named: Iterable[str]) -> None:
        """Take in what all tasks name."""
        names = list(islice(named, SHARED_NAMES_MAX))
        self._shared = _Spelled(self._outside(mentions), names)

    def begin_portion(self, is_repeat: bool) -> None:
        """Begin the next portion of a map, or the same again if a disk was away."""
        if is_repeat:
            self._has_seen_all = False
        else:
            self._repeated.update(self._latest)
        self._rows = []
        self._latest = ()

    def add_row(self, mentions: Iterable[Mention], named: Sequence[str]) -> None:
        """Take in what the next row names."""
        self._rows.append(tuple(self._of_row(mentions, lambda: named).items()))

    def _of_row(
        self, mentions: Iterable[Mention], named: Callable[[], Sequence[str]]
    ) -> dict[str, Sharing]:
        paths = {**self._shared.paths, **self._outside(mentions)}
        if not paths:
            return {}
        spelled = _Spelled(paths, [*named(), *self._shared.named])
        return dict(islice(self._candidates(spelled), TARGETS_MAX))

    def _outside(self, mentions: Iterable[Mention]) -> dict[str, Mention]:
        paths: dict[str, Mention] = {}
        for mention in mentions:
            full = "" if mention.is_pattern else self._resolve(mention.path)
            if not full or mention.is_code:
                continue
            folder, name = os.path.split(full)
            path = places.child_of(self._real_folder(folder), name)
            if mention.extent is Extent.ENTRY and path not in paths:
                self._made_folders.add(path)
            if mention.extent is Extent.WHOLE or path not in paths:
                paths[path] = mention
        return paths

    def _candidates(self, spelled: _Spelled) -> Iterator[tuple[str, Sharing]]:
        """Yield the paths themselves, and those that `cp FILE FOLDER` would write."""
        inside = dict.fromkeys(map(os.path.basename, spelled.named))
        names = Counter([*inside, *map(os.path.basename, spelled.paths)])
        folders = []
        for path, mention in spelled.paths.items():
            exists = os.path.isdir(path)
            if exists or path in self._made_folders or mention.path.endswith("/"):
                folders += [path] if mention.extent is Extent.WHOLE else []
                names[os.path.basename(path)] -= 1
            if not exists and _may_hold_result(path):
                is_copy = names[os.path.basename(path)] > 1
                yield path, Sharing.UNKNOWN if is_copy else Sharing.COMMON
        for folder, name in product(folders, +names):
            path = places.child_of(self._real_folder(folder), name)
            if name.strip(".") and _may_hold_result(path):
                yield path, Sharing.UNKNOWN

    def finish(
        self, state: str, is_map: bool, later: LaterRows | None = None
    ) -> list[Sequence[OutsideTarget]]:
        """Return the targets by row; nothing if no row has any.

        `later` is given if the map has other portions.
        """
        rows = self._rows
        self._rows = []
        counts = Counter(path for row in rows for path, _ in row)
        if later is not None:
            for path in self._in_other_portions(counts, later):
                counts[path] += 1
        results = set(filter(journal_of(state).is_outside_result, counts))

        def target(path: str, sharing: Sharing) -> OutsideTarget:
            if counts[path] == 1:
                is_own = is_map and path not in self._shared.paths
                sharing = Sharing.OWN if is_own else Sharing.UNKNOWN
            return OutsideTarget(path, sharing, path in results)

        return [[target(*each) for each in row] for row in rows] if counts else []

    def _in_other_portions(self, counts: Counter[str], later: LaterRows) -> set[str]:
        """Return those of a portion's paths that other rows have, if that matters.

        The first tasks wait for this, so at first only rows with equal names count.
        """
        found = self._repeated.intersection(counts)
        if self._has_seen_all:
            return found
        single = {path for path, count in counts.items() if count == 1} - found
        self._has_seen_all = bool(single and self._repeated)
        self._latest = list(counts)
        names = None if self._has_seen_all else set(map(os.path.basename, single))
        seen: set[int] = set()  # Hashes take less memory.
        for row in later(names) if single else ():
            for path in self._of_row(*row):
                if path in single:
                    found.add(path)
                elif hash(path) in seen:
                    self._repeated.add(path)
                seen.add(hash(path))
        return found


def _real_folder(folder: str) -> str:
    return "/" + real_path(folder).lstrip("/")


def _may_hold_result(path: str) -> bool:
    """Rule out each machine's scratch files, and words such as the `/x/d` of sed."""
    scratch = next((top for top in places.SCRATCH if places.is_within(path, top)), "")
    if len(path) > PATH_CHARS_MAX or places.is_nodes(path):
        return False
    first, _, rest = path[len(scratch) + 1 :].partition("/")
    return bool(rest) and os.path.isdir(f"{scratch}/{first}")
