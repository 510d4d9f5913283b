"""The names of a mirror: listings and rows, asked for as the kernel looks them up."""

from __future__ import annotations

import os
from functools import partial
from itertools import islice
from typing import Callable, Collection, Iterable, Iterator, Mapping, NoReturn, Sequence

from leoronic.shared.credentials import is_at_or_below
from node.packed_json import OverLimit
from node.view import entries, places
from node.view.entries import (
    AWAY,
    FOLDER,
    LOOKUPS_MAX,
    TOO_LARGE,
    WITHHELD,
    Denied,
    FileRow,
    Folder,
)
from node.view.server import local_programs
from node.view.server.mirror_requests import MirrorRequests, Unanswered
from node.view.view_frames import Head
from records.checks import sequence, string
from records.compat import Protocol

SUBFOLDERS_MAX = 40  # that are listed because one of them is needed
NAMES_MAX = 400  # in a folder whose subfolders probably belong together
PACKAGE_DEPTH = 4  # Folders above this, as in /usr/share, are large and unrelated.
EXAMINED_STEP, EXAMINED_MAX = 16, 4096  # names; 200,000 take 160 requests


class MirrorNames:
    """The known listings of one tree, and what the kernel has been told of them.

    `points` are directories that must exist, because they are mounted on. `prepare`
    gets each row before the kernel does, and returns the row that the kernel is to get.
    """

    def __init__(
        self,
        requests: MirrorRequests,
        points: Collection[str],
        folders: Mapping[str, Folder],
        prepare: Callable[[str, FileRow | None], FileRow | None],
    ) -> None:
        self._requests = requests
        self._prepare = prepare
        self.points = points
        self.folders = dict(folders)
        self.seen: dict[str, FileRow | None] = {}  # what the kernel has looked up
        self.listed: dict[str, list[tuple[str, FileRow]]] = {}  # what it has listed
        self.used_folders: set[str] = set()  # since the last footprint
        # By huge or withheld folder: how many more names are looked up one by one.
        self._lookups_left: dict[str, int] = {}
        self._examining: dict[str, int] = {}  # by folder: the size of the next batch
        # An earlier job's listings. Their names are confirmed, but not their rows.
        self._inherited: set[str] = set()
        self._invented: set[str] = set()  # the points that the caller does not have

    def row(self, path: str) -> FileRow | None:
        """Return what is at a path."""
        if path in self._invented:
            return FOLDER
        if path in self.seen:
            return self.seen[path]
        try:
            row = self._look_up(path)
        except Denied:
            if path not in self.points:
                raise
            return FOLDER  # It may well exist, so its entries are still asked for.
        if row is None and path in self.points:
            self._invented.add(path)
            return FOLDER
        row = self._prepare(path, row)
        if os.path.dirname(path) not in self._invented:
            self.seen[path] = row
        return row

    def _look_up(self, path: str) -> FileRow | None:
        parent, name = os.path.split(path)
        try:
            return self._entry(parent, name)
        except Denied as denial:
            trace = self._requests.source.trace
            if denial.why != AWAY or trace is None or not trace.knows(path):
                raise Denied(denial.why, path) from None
            return trace.row(path)

    def _entry(self, parent: str, name: str) -> FileRow | None:
        path = places.child_of(parent, name)
        if path + "/" in self._requests.denied:
            raise self._requests.denied[path + "/"]
        if path + "/" in self._requests.asked:
            raise Unanswered
        if self._lookups_left.get(parent) and not (
            parent in self.folders or path in self.points
        ):
            self._lookups_left[parent] -= 1
            request = {"ask": "look up", "name": name}
            self._ask_about(
                path, request, lambda f: self.seen.update({path: f.get(name)})
            )
        if parent in self._inherited and name in self.folders.get(parent, ()):
            del self.folders[parent]
            self._inherited.remove(parent)
        folder = self._folder(parent)
        if name not in folder and places.is_within_any(
            parent, self._requests.source.scope.caseless
        ):
            # Not for a folder: `mv Trip trip` would move it into itself.
            files = (n for n, row in folder.items() if not row.is_directory)
            name = next((n for n in files if n.lower() == name.lower()), name)
        row = folder.get(name)
        if row is None or row not in entries.UNEXAMINED:
            return row
        is_mount = row == entries.SOME_MOUNT  # It may hang, so it is examined alone.
        if is_mount and path in self.points:
            raise Denied(entries.UNFOLLOWED, path)  # `row` can do without it.
        if parent not in self._examining:  # Other jobs may have the same listing.
            folder = self.folders[parent] = dict(folder)
        batch = 0 if is_mount else self._examining.get(parent, 0)
        self._examining[parent] = min(batch + EXAMINED_STEP, EXAMINED_MAX)
        names = [name, *islice((n for n, r in folder.items() if r is row), batch)]
        suffix = "/" if row.is_directory else ""
        self._ask_about(
            path,
            {"ask": "examine", "names": [name + suffix for name in names]},
            lambda found: folder.update((n, found.get(n, entries.GONE)) for n in names),
        )

    def _ask_about(
        self, path: str, request: Head, then: Callable[[Folder], None]
    ) -> NoReturn:
        """Ask for the part of a listing that has a path, and raise Unanswered."""
        key = path + "/"  # The path itself stands for its own listing.

        def on_answer(head: Head, body: bytes) -> None:
            self._requests.asked.discard(key)
            if "denied" in head:
                self._requests.denied[key] = Denied(string(head["denied"]), path)
            else:
                then(entries.parse_folder(entries.unpack(body)))

        self._requests.asked.add(key)
        self._requests.source.ask({**request, "path": os.path.dirname(path)}, on_answer)
        raise Unanswered

    def listing(self, path: str) -> Sequence[tuple[str, FileRow]]:
        """Return a directory's entries, with those for itself and its parent."""
        if path not in self.listed:
            self.listed[path] = [
                (".", FOLDER),
                ("..", FOLDER),
                *self._folder(path).items(),
            ]
        return self.listed[path]

    def _folder(self, path: str) -> Folder:
        self.used_folders.add(path)
        if path in self.folders or path in self._invented:
            return self.folders.get(path, {})
        if path in self._requests.denied:
            denial = self._requests.denied[path]
            trace = self._requests.source.trace
            folder = trace.listing(path) if trace and denial.why == AWAY else None
            if folder is None and self._requests.may_use_own(denial):
                folder = local_programs.listing(path, self.seen.get(path))
            if folder is None:
                raise denial
            return self.folders.setdefault(path, folder)
        if path not in self._requests.asked:
            is_package = path.count(
                "/"
            ) >= PACKAGE_DEPTH and self._requests.is_installed(path)
            self._list(path, levels=1 if is_package else 0)
            if is_package:
                self._list_below(os.path.dirname(path), 1)
        raise Unanswered

    def expect(self, folders: Iterable[str]) -> None:
        """Ask for the listings of some folders, all at once."""
        for path in sorted(folders):
            self._list(path, 0)

    def _list(self, path: str, levels: int) -> None:
        """Ask for a listing, and then for those of so many levels below it."""
        if not (
            path in self.folders
            or path in self._requests.asked
            or path in self._invented
        ):
            self._requests.asked.add(path)
            request = {
                "ask": "list",
                "path": path,
                "is_small": self._requests.is_installed(path),
                "unless_huge": path not in self._lookups_left,
            }
            self._requests.source.ask(request, partial(self._on_list, path, levels))

    def _list_below(self, path: str, levels: int) -> None:
        parent, name = os.path.split(path)
        own = self.folders.get(parent, {}).get(name)
        rows = self.folders.get(path, {})
        if own is None or path.count("/") < PACKAGE_DEPTH - 1 or len(rows) > NAMES_MAX:
            return
        # Another file system may hang, and would hold up the requests beside it.
        below = [
            n for n, r in rows.items() if r.is_directory and r.device == own.device
        ]
        if len(below) <= SUBFOLDERS_MAX and self._requests.is_installed(path):
            for name in below:
                self._list(f"{path}/{name}", levels)

    def _on_list(self, path: str, levels: int, head: Head, body: bytes) -> None:
        self._requests.asked.discard(path)
        if "denied" in head:
            self._requests.denied[path] = Denied(string(head["denied"]), path)
            if head["denied"] == WITHHELD:
                self._lookups_left[path] = LOOKUPS_MAX
            return
        if "lookups" in head:
            self._lookups_left[path] = entries.whole(head["lookups"])
            return
        try:
            listing = entries.unpack(body, is_own=self._requests.source.is_local)
            self.folders[path] = entries.parse_folder(listing)
        except OverLimit:
            self._requests.denied[path] = Denied(TOO_LARGE, path)
        if levels:
            self._list_below(path, levels - 1)

    # --- passing them on to a later job -----------------------------------------------

    def hand_over(self) -> tuple[dict[str, dict[str, str]], dict[str, str]]:
        """Keep the listings that the new job may use, and return what to confirm.

        That is the stamp of each row by its folder, and a hash of each listing's names.
        """
        source = self._requests.source
        folders = {*self.folders, *map(parent_of, self.seen)}
        system = set(filter(source.scope.is_system, folders))
        kept = () if source.has_label else system  # A trace must have current rows.
        self.folders = {p: rows for p, rows in self.folders.items() if p in kept}
        self._inherited = set(self.folders)
        stamps: dict[str, dict[str, str]] = {folder: {} for folder in folders}
        for path, row in self.seen.items():
            parent, _, name = path.rpartition("/")
            if row is not None or parent not in system:
                stamps[parent or "/"][name] = entries.stamp(*row[:5]) if row else ""
        listed = {
            path: entries.hash_of_names(name for name, _ in rows[2:])
            for path, rows in self.listed.items()
            if path not in self._invented
        }
        return stamps, listed

    def forget(self, answer: Head, points: Collection[str]) -> set[str]:
        """Forget what was not confirmed; return the paths to withdraw."""
        tops, renewed = (
            set(map(string, sequence(answer[n]))) for n in ("changed", "renewed")
        )
        if renewed:
            tops.update(
                p for p, row in self.seen.items() if not row and parent_of(p) in renewed
            )
        for folder in renewed.union(map(parent_of, tops)):
            self.folders.pop(folder, None)
        moved = set(points).symmetric_difference(self.points)
        tops.update(path for path in moved if not self.seen.get(path))
        self.points = points
        self._invented = {p for p in self._invented if not is_at_or_below(p, tops)}
        remove_below(tops, self.seen, self.listed, self.folders)
        self._inherited.intersection_update(self.folders)
        return tops


class _ByPath(Protocol):
    def __iter__(self) -> Iterator[str]: ...

    def __delitem__(self, path: str) -> None: ...


def remove_below(tops: Collection[str], *tables: _ByPath) -> None:
    """Remove from tables the paths that are at or below any of `tops`."""
    for table in tables if tops else ():
        for path in [path for path in table if is_at_or_below(path, tops)]:
            del table[path]


def parent_of(path: str) -> str:
    """Return the folder of an absolute path. It is faster than os.path.dirname."""
    return path.rpartition("/")[0] or "/"
