"""Finding what a task changed in its workspace.

A file counts as untouched if its signature is the same, which includes the time of its
last status change. No program can set that time. It proves nothing, however, if the
file system's clock has not ticked between our writing the file and the task's start,
or if the disk hides edits. Such files are compared by content. Any other
untouched file costs one look at its status, and is then left out of all further work.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from itertools import chain
from typing import Callable, Container, Iterable, Iterator

from leoronic.shared.file_status import (
    COARSEST_NS,
    Signature,
    has_size_and_time,
    is_coarse,
    proves_untouched,
    signature,
)
from node.contents import permissions, sqlite_files
from node.contents.filesystem import outline, set_mode, status_of
from node.contents.hashing import digest_of_all, pieces_of
from node.contents.manifest import UNKNOWN_MODE, Entry, InodeFate, Kind, check_path
from node.contents.repositories import is_store
from node.errors import words
from node.workspace.inodes import compare_inode
from node.workspace.link_replacements import LinkReplacements
from records.compat import NamedTuple
from records.digests import is_in_place

KINDS = {stat.S_IFREG: Kind.FILE, stat.S_IFDIR: Kind.DIRECTORY, stat.S_IFLNK: Kind.LINK}


class PlacedEntry(NamedTuple):
    """An entry that is in the workspace, and how it looked before the run."""

    entry: Entry
    signature: Signature
    generation: bytes = b""  # see inodes.py
    # For a file of a view's lower layer: what became of its inode, and its path there.
    inode: InodeFate | None = None
    lower: str = ""


class Changes(NamedTuple):
    """What a run did to its workspace. Files have no digest yet."""

    entries: list[Entry]
    special: list[str]  # paths of sockets, FIFOs and devices
    problems: list[str]  # what could not be examined
    present: dict[str, os.stat_result]  # every path but the certainly untouched files
    gone: list[str]  # the paths that were there before the run, and are not now
    # Unchanged directories that not everyone may read. Results in them need the modes.
    closed: dict[str, Entry]
    gone_bytes: int = 0  # the size of the files among `gone`


class Baseline(NamedTuple):
    """A workspace as it was when a run began."""

    placed: dict[str, PlacedEntry]
    time_ns: int  # by the file system's clock
    has_modes: bool  # FAT and some file servers do not store them
    stand_ins: LinkReplacements
    read: Callable[[str], Iterator[bytes]]  # a content, by its digest
    dummies: Container[str] = ()  # their paths; a run that has used one is void
    lent: Iterable[Entry] = ()  # further inputs, of which results may be copies
    is_live: bool = False  # The run goes on, so nothing in it may be changed.


class Comparison:
    """Compares the workspace at `top` with its state at the start of a run.

    `now_ns` reads the clock of its file system.
    """

    def __init__(self, top: str, start: Baseline, now_ns: Callable[[], int]) -> None:
        self._top = top
        self._now_ns = now_ns
        self._group = -1  # of the workspace, and so of new files in it
        self._placed = start.placed
        self._started_ns = start.time_ns
        self._has_modes = start.has_modes
        self._stand_ins = start.stand_ins
        self._dummies = start.dummies
        self._lent = start.lent
        self._is_live = start.is_live
        self._read = start.read
        self._untouched: set[str] = set()  # files that have their old signatures
        self._below_replaced: set[str] = set()  # paths in stand-ins that are gone

    def changes(self) -> Changes:
        """Return the differences. The task must be gone, or at rest."""
        changes = Changes(
            entries=[], special=[], problems=[], present={}, gone=[], closed={}
        )
        changes.present.update(self._scan(changes.problems))
        if not self._is_live:
            self._fold_logs(changes.present)
        ended_ns = 0
        inputs = (each.entry for each in self._placed.values())
        audiences = permissions.Audiences(chain(inputs, self._lent))
        for path, status in sorted(changes.present.items()):
            if stat.S_IFMT(status.st_mode) not in KINDS:
                changes.special.append(path)
                continue
            placed = None if path in self._below_replaced else self._placed.get(path)
            try:
                if placed is not None and self._is_untouched(placed, status):
                    _note_if_closed(placed.entry, changes.closed)
                    continue
                entry = self._change(path, status, placed)
            except OSError as error:
                changes.problems.append(f"{path}: {words(error)}")
                continue
            ended_ns = ended_ns or self._now_ns()
            slack = COARSEST_NS if is_coarse(ended_ns) else 0
            is_fresh = self._started_ns - slack <= entry.time_ns <= ended_ns + slack
            entry = audiences.mark(entry, placed.entry if placed else None)
            changes.entries.append(entry._replace(is_fresh=is_fresh))
        doubtful = self._placed.keys() - self._untouched
        changes.gone.extend(sorted(doubtful.difference(changes.present)))
        for path in changes.gone:
            gone = self._placed[path].entry
            reach = self._stand_ins.reach(gone)
            changes.entries.append(
                Entry(path, Kind.REMOVED, base=gone.version, reach=reach)
            )
        if changes.gone:
            changes.entries.extend(list(self._other_spellings(changes)))
        size = sum(self._placed[path].entry.size for path in changes.gone)
        return changes._replace(gone_bytes=size)

    def _other_spellings(self, changes: Changes) -> Iterator[Entry]:
        """Yield the unchanged inputs that may be the same file at home as one removed.

        From a disk that ignores case, `mv a.JPG a.jpg` is sent both names. Its result
        must list the one that remains, or the removal would take the only copy.
        """

        def look(entry: Entry) -> tuple[str, int, int]:
            return outline(entry.path), entry.size, entry.time_ns

        gone = {look(self._placed[path].entry) for path in changes.gone}
        changed = {entry.path for entry in changes.entries}.union(changes.special)
        for path, placed in self._placed.items():
            given = placed.entry
            if given.kind is Kind.FILE and path not in changed and look(given) in gone:
                yield self._change(path, os.lstat(self._full(path)), placed)

    def _fold_logs(self, present: dict[str, os.stat_result]) -> None:
        """Make one file of each database that the task left with a log."""
        databases = {sqlite_files.database_of(path) for path in present}
        for end in sqlite_files.LOGS:
            databases.update(path for path in present if path + end in self._untouched)
        for database in databases:
            full = self._full(database)
            is_file = database in present and stat.S_ISREG(present[database].st_mode)
            if (is_file or database in self._untouched) and sqlite_files.has_log(full):
                with suppress(OSError):  # If it is damaged, it goes home as it is.
                    self._fold(database, present)

    def _fold(self, database: str, present: dict[str, os.stat_result]) -> None:
        group = {database + end for end in ("", *sqlite_files.COMPANIONS)}
        given = self._placed
        found = [path for path in group if path in present]
        if all(p in given and self._is_untouched(given[p], present[p]) for p in found):
            return
        sqlite_files.fold(self._full(database))
        self._untouched -= group
        for path in found:
            del present[path]
        present[database] = os.lstat(self._full(database))

    def _scan(self, problems: list[str]) -> Iterator[tuple[str, os.stat_result]]:
        """Yield every path that may have changed, and make it readable for us."""
        top = status_of(self._top)
        if top is None or not stat.S_ISDIR(top.st_mode):
            return  # The task removed it.
        self._group = top.st_gid
        pending = [("", top, True)]
        while pending:
            prefix, status, is_given = pending.pop()
            if status.st_mode & 0o700 != 0o700 and not self._is_live:
                set_mode(self._full(prefix), status.st_mode & 0o777 | 0o700)
            for path, status in self._scan_directory(prefix, is_given, problems):
                yield path, status
                if not is_given:
                    self._below_replaced.add(path)
                if stat.S_ISDIR(status.st_mode):
                    is_kept = is_given and not self._is_replaced_stand_in(path, status)
                    pending.append((path + "/", status, is_kept))

    def _scan_directory(
        self, prefix: str, is_given: bool, problems: list[str]
    ) -> Iterator[tuple[str, os.stat_result]]:
        directory = self._full(prefix)
        names = []
        try:
            names = os.listdir(directory)
        except OSError as error:
            problems.append(f"{prefix:.100}: {words(error)}")
        for name in names:
            path = prefix + name
            if path in self._dummies:
                continue
            try:
                status = os.lstat(directory + name)
                placed = self._placed.get(path) if is_given else None
                if placed is not None and self._proves_untouched(placed, status):
                    self._untouched.add(path)
                elif not (self._is_live and stat.S_ISCHR(status.st_mode)):  # a whiteout
                    yield check_path(path), status
            except (OSError, ValueError) as error:
                problems.append(f"{path:.100}: {words(error)}")

    def _is_replaced_stand_in(self, path: str, status: os.stat_result) -> bool:
        placed = self._placed.get(path)
        if placed is None or not placed.entry.stands_in:
            return False
        return status.st_ino != placed.signature.inode

    def _proves_untouched(self, placed: PlacedEntry, status: os.stat_result) -> bool:
        """Return whether a status shows a file that has not been touched."""
        return placed.entry.kind is Kind.FILE and proves_untouched(
            status, placed.signature, self._started_ns
        )

    def _change(
        self, path: str, status: os.stat_result, placed: PlacedEntry | None
    ) -> Entry:
        """Describe a path that differs from what was placed there."""
        kind = KINDS[stat.S_IFMT(status.st_mode)]
        entry = Entry(path, kind, status.st_mode & 0o777, status.st_mtime_ns)
        if kind is Kind.LINK:
            entry = entry._replace(target=self._link_target(path))
        elif kind is Kind.FILE:
            entry = entry._replace(size=status.st_size)
            if not (status.st_mode & 0o400 or self._is_live):
                set_mode(self._full(path), 0o600)
        if placed is not None and status.st_mode == placed.signature.mode:
            entry = entry._replace(mode=placed.entry.mode)
        elif not self._has_modes:
            entry = entry._replace(mode=permissions.safest_mode(self._full(path), kind))
        elif kind is not Kind.LINK:
            mode = permissions.plain_mode(self._full(path), status, self._group)
            entry = entry._replace(mode=mode)
        if placed is None:
            return entry
        given = placed.entry
        if kind is Kind.FILE and given.kind is kind:
            inode = placed.inode or compare_inode(
                self._full(path), status, placed.signature.inode, placed.generation
            )
            entry = entry._replace(inode=inode)
        return entry._replace(
            base=given.version,
            base_mode=given.mode if given.kind is kind else UNKNOWN_MODE,
            is_recreated=status.st_ino != placed.signature.inode,
            reach=self._stand_ins.reach(given),
        )

    def _link_target(self, path: str) -> str:
        """Return a link's target. One made from $PWD must outlive the workspace."""
        target = os.readlink(self._full(path))
        for top in (self._top, os.path.realpath(self._top)):
            if (target + "/").startswith(top + "/"):
                return os.path.relpath(target, os.path.dirname(f"{top}/{path}"))
        return target

    def _is_untouched(self, placed: PlacedEntry, status: os.stat_result) -> bool:
        before = placed.signature
        now = signature(status)
        full = self._full(placed.entry.path)
        # With links at home, an equal file may have come from a second name of itself.
        is_replaced = self._stand_ins.are_present and now.inode != before.inode
        if now.mode != before.mode or is_replaced:
            return False
        if placed.entry.kind is Kind.DIRECTORY:
            return now.inode == before.inode or not is_store(placed.entry.path)
        if placed.entry.kind is Kind.LINK:
            return os.readlink(full) == placed.entry.target
        if not has_size_and_time(status, before.size, before.modified_ns):
            return False
        return digest_of_all(pieces_of(full)) == self._hash_of(placed)

    def _hash_of(self, placed: PlacedEntry) -> str:
        digest = placed.entry.digest
        if not is_in_place(digest):
            return digest
        return digest_of_all(
            pieces_of(placed.lower) if placed.lower else self._read(digest)
        )

    def _full(self, path: str) -> str:
        return f"{self._top}/{path}"


def _note_if_closed(entry: Entry, closed: dict[str, Entry]) -> None:
    if entry.kind is Kind.DIRECTORY and entry.mode & 0o055 != 0o055:
        closed[entry.path] = entry._replace(
            base=entry.version, base_mode=entry.mode, is_fresh=True, stands_in=False
        )
