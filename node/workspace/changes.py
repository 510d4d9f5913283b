"""Finding what a task changed in its workspace.

A file counts as untouched if its signature is the same, which includes the time of its
last status change. No program can set that time. It proves nothing, however, if the
file system's clock has not ticked between our writing the file and the task's start,
or if the file system has coarse times. Such files are compared by content.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import os
import stat
from contextlib import contextmanager, suppress
from typing import Callable, Container, Iterator

from node.contents import permissions, sqlite_files
from node.contents.content_store import digest_of_all, pieces_of
from node.contents.filesystem import (
    COARSE_NS,
    COARSEST_NS,
    Signature,
    set_mode,
    signature,
    status_of,
)
from node.contents.manifest import UNKNOWN_MODE, Entry, Kind, check_path, parents
from node.errors import words
from node.workspace.stand_ins import StandIns
from records.compat import NamedTuple

KINDS = {stat.S_IFREG: Kind.FILE, stat.S_IFDIR: Kind.DIRECTORY, stat.S_IFLNK: Kind.LINK}


class Placed(NamedTuple):
    """An entry that is in the workspace, and how it looked before the run."""

    entry: Entry
    signature: Signature


class Changes(NamedTuple):
    """What a run did to its workspace. Files have no digest yet."""

    entries: list[Entry]
    special: list[str]  # paths of sockets, FIFOs and devices
    problems: list[str]  # what could not be examined
    present: dict[str, os.stat_result]  # every path in the workspace
    # Unchanged directories that are closed to some, for the results that lie in them.
    closed: dict[str, Entry]


class Baseline(NamedTuple):
    """A workspace as it was when a run began."""

    placed: dict[str, Placed]
    time_ns: int  # by the file system's clock
    has_modes: bool  # FAT and some file servers do not store them
    stand_ins: StandIns
    placeholders: Container[str] = ()  # unused, or the run would be void


class Comparison:
    """Of the workspace at `top` with its start. `now_ns` is its file system's clock."""

    def __init__(self, top: str, start: Baseline, now_ns: Callable[[], int]) -> None:
        self._top, self._now_ns = top, now_ns
        self._group = -1  # of the workspace, and so of new files in it
        self._placed, self._started_ns, self._has_modes, self._stand_ins = start[:4]
        self._placeholders = start.placeholders

    def changes(self) -> Changes:
        """Return the differences. The task must be gone."""
        changes = Changes([], [], [], {}, {})
        changes.present.update(self._scan(changes.problems))
        self._fold_logs(changes.present)
        ended_ns = 0
        given = self._given(changes.present)
        audiences = permissions.Audiences(each.entry for each in self._placed.values())
        for path, status in sorted(changes.present.items()):
            if stat.S_IFMT(status.st_mode) not in KINDS:
                changes.special.append(path)
                continue
            placed = given.get(path)
            try:
                if placed is not None and self._is_untouched(placed, status):
                    _note_if_closed(placed.entry, changes.closed)
                    continue
                entry = self._change(path, status, placed)
            except OSError as error:
                changes.problems.append(f"{path}: {words(error)}")
                continue
            ended_ns = ended_ns or self._now_ns()
            slack = 0 if ended_ns % COARSE_NS else COARSEST_NS
            is_fresh = self._started_ns - slack <= entry.time_ns <= ended_ns + slack
            entry = audiences.mark(entry, placed.entry if placed else None)
            changes.entries.append(entry._replace(is_fresh=is_fresh))
        for path in sorted(self._placed.keys() - changes.present.keys()):
            gone = self._placed[path].entry
            reach = self._stand_ins.reach(gone)
            changes.entries.append(
                Entry(path, Kind.REMOVED, base=gone.version, reach=reach)
            )
        return changes

    def _fold_logs(self, present: dict[str, os.stat_result]) -> None:
        """Make one file of each database that the task left with a log."""
        for database in {sqlite_files.database_of(path) for path in present}:
            full = self._full(database)
            is_file = database in present and stat.S_ISREG(present[database].st_mode)
            if is_file and sqlite_files.has_log(full):
                with suppress(OSError):  # If it is damaged, it goes home as it is.
                    self._fold(database, present)

    def _fold(self, database: str, present: dict[str, os.stat_result]) -> None:
        group = {
            database + end for end in ("", *sqlite_files.COMPANIONS)
        } & present.keys()
        given = self._placed
        if all(p in given and self._is_untouched(given[p], present[p]) for p in group):
            return
        sqlite_files.fold(self._full(database))
        for path in group:
            del present[path]
        present[database] = os.lstat(self._full(database))

    def _given(self, present: dict[str, os.stat_result]) -> dict[str, Placed]:
        """Return the inputs, without the contents of stand-ins that are gone."""
        gone = {
            path
            for path, placed in self._placed.items()
            if placed.entry.stands_in
            and path in present
            and present[path].st_ino != placed.signature.inode
        }
        if not gone:
            return self._placed
        return {p: it for p, it in self._placed.items() if gone.isdisjoint(parents(p))}

    def _scan(self, problems: list[str]) -> Iterator[tuple[str, os.stat_result]]:
        """Yield every path in the workspace, and make it readable for us."""
        top = status_of(self._top)
        if top is None or not stat.S_ISDIR(top.st_mode):
            return  # The task removed it.
        self._group = top.st_gid
        pending = [("", top)]
        while pending:
            prefix, status = pending.pop()
            directory = self._full(prefix)
            if status.st_mode & 0o700 != 0o700:
                set_mode(directory, status.st_mode & 0o777 | 0o700)
            names = []
            with _noting(problems, prefix):
                names = os.listdir(directory)
            for name in names:
                if prefix + name in self._placeholders:
                    continue
                with _noting(problems, prefix + name):
                    status = os.lstat(directory + name)
                    yield check_path(prefix + name), status
                    if stat.S_ISDIR(status.st_mode):
                        pending.append((f"{prefix}{name}/", status))

    def _change(
        self, path: str, status: os.stat_result, placed: Placed | None
    ) -> Entry:
        """Describe a path that differs from what was placed there."""
        kind = KINDS[stat.S_IFMT(status.st_mode)]
        entry = Entry(path, kind, status.st_mode & 0o777, status.st_mtime_ns)
        if kind is Kind.LINK:
            entry = entry._replace(target=self._link_target(path))
        elif kind is Kind.FILE:
            entry = entry._replace(size=status.st_size)
            if not status.st_mode & 0o400:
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

    def _is_untouched(self, placed: Placed, status: os.stat_result) -> bool:
        before, now = placed.signature, signature(status)
        full = self._full(placed.entry.path)
        # With links at home, an equal file may have come from a second name of itself.
        is_replaced = self._stand_ins.are_present and now.inode != before.inode
        if now.mode != before.mode or is_replaced:
            return False
        if placed.entry.kind is Kind.DIRECTORY:
            return True
        if placed.entry.kind is Kind.LINK:
            return os.readlink(full) == placed.entry.target
        if (now.size, now.modified_ns) != (before.size, before.modified_ns):
            return False
        is_proof = now.changed_ns < self._started_ns and now.changed_ns % COARSE_NS != 0
        if now == before and is_proof:
            return True
        return digest_of_all(pieces_of(full)) == placed.entry.digest

    def _full(self, path: str) -> str:
        return f"{self._top}/{path}"


@contextmanager
def _noting(problems: list[str], path: str) -> Iterator[None]:
    try:
        yield
    except (OSError, ValueError) as error:
        problems.append(f"{path:.100}: {words(error)}")


def _note_if_closed(entry: Entry, closed: dict[str, Entry]) -> None:
    if entry.kind is Kind.DIRECTORY and entry.mode & 0o055 != 0o055:
        closed[entry.path] = entry._replace(
            base=entry.version, base_mode=entry.mode, is_fresh=True, stands_in=False
        )
