"""Writing a result into a file, where a rename would strand its writers or hard links.

- A database takes it in one transaction (sqlite_files.py).
- A result that only extends an open file is appended, which destroys nothing.
- Any other is written over the file. A *rewrite mark* beside it says meanwhile that the
  file may be a mixture, so that a delivery repeated after a crash still replaces it.

After a crash, the repeated delivery keeps the mixture as NAME.~1~; after an interrupted
append, the whole result becomes NAME.1. So does a result that is a link or would
shorten a mapped file, and one for an open file with a set-id bit or with hard links
that must keep the old contents.

Hard links keep them unless the task is known to have written into the file. That is
unknown for an untrusted node, for a file system that cannot tell a reused inode (NFS,
FAT, overlayfs), and if a task changes several files that its view supplied.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import os
import stat
from functools import partial
from itertools import takewhile
from typing import Sequence

from node.contents import permissions, sqlite_files
from node.contents.filesystem import set_mode, set_time, write_all
from node.contents.hashing import pieces_of
from node.contents.manifest import InodeFate, Kind
from node.contents.spelling import BACKUP, numbered
from node.delivery.arrival import Arrival
from node.delivery.conflicts import Action
from node.delivery.destination import has_log, rename_to_free_name, version_at
from node.delivery.staging import StagedEntry
from node.delivery.writers import WriteMode, Writer
from node.disk import PIECE_BYTES, discard, sync
from node.errors import words

MARK, COPY = "_begun", "_old"  # These follow the staged file's name.


def was_interrupted(temporary: str) -> bool:
    """Return whether a crash came while a staged file was written over another."""
    return os.path.lexists(temporary + MARK)


def clean_up(temporary: str) -> None:
    """Remove what was written beside a staged file, once its entry has been placed."""
    discard(temporary + MARK)
    discard(temporary + COPY)


def reaches_hard_links(
    arrival: Arrival, staged: StagedEntry, status: os.stat_result
) -> bool:
    """Return whether a file has other names, which are to change with it."""
    is_shared = stat.S_ISREG(status.st_mode) and status.st_nlink > 1
    is_written_into = staged.entry.inode is InodeFate.SAME
    return is_shared and is_written_into and not arrival.origin.is_untrusted


class InPlace:
    """Writes one staged entry into the existing regular file with this status."""

    def __init__(
        self,
        arrival: Arrival,
        staged: StagedEntry,
        status: os.stat_result,
        writers: Sequence[Writer],
    ) -> None:
        self._arrival = arrival
        self._staged = staged
        self._status = status
        self._writers = writers
        self._entry = staged.entry
        self._full = staged.destination
        self._state = sqlite_files.state(self._full)

    def write(self, back_up: bool, time_ns: int) -> Action | None:
        """Write the result, or return why it must be placed beside the file."""
        is_in_use = bool(self._writers) or has_log(self._full, self._status)
        is_database = is_in_use and sqlite_files.is_database(
            self._full if self._status.st_size else self._staged.temporary
        )
        refusal = Action.YIELD_IN_USE if is_database else Action.YIELD_TO_WRITER
        if not self._is_possible(is_database):
            return refusal
        self._arrival.keep_version(self._full, self._status, is_leaving=False)
        try:
            note = self._back_up() if back_up else ""
            if sqlite_files.state(self._full) != self._state:
                return Action.YIELD_TO_USER
            if is_database:
                self._write_database(note)
            else:
                self._write_file(note)
                set_time(self._full, time_ns)
        except OSError:
            return refusal
        self._arrival.note_placed(self._full)
        return None

    def _is_possible(self, is_database: bool) -> bool:
        entry = self._entry
        status = self._status
        if entry.kind is not Kind.FILE:
            return False
        if status.st_nlink > 1:
            if not reaches_hard_links(self._arrival, self._staged, status):
                return False
        if status.st_mode & (stat.S_ISUID | stat.S_ISGID):  # It must not inherit them.
            return has_log(self._full, status)
        ways = {writer.mode for writer in self._writers}
        # A program that touches its mapping beyond the end of the file is killed.
        cuts_mapping = WriteMode.MAPPED in ways and entry.size < status.st_size
        return is_database or not (WriteMode.EXCLUSIVE in ways or cuts_mapping)

    def _back_up(self) -> str:
        """Copy the file to NAME.~1~, unless a copy exists. Return the note."""
        arrival = self._arrival
        full = self._full
        status = self._status
        with sqlite_files.whole_copy(full, self._staged.temporary + COPY) as copy:
            backups = takewhile(os.path.lexists, numbered(full, BACKUP))
            backup = next((path for path in backups if _is_equal(path, copy)), "")
            if not backup:
                backup = arrival.free_name(self._entry, full, BACKUP)
                sync(copy)
                set_mode(copy, status.st_mode & permissions.inherit(copy, full, status))
                rename_to_free_name(copy, backup)
        note = arrival.describe(Action.BACK_UP, self._entry, backup)
        arrival.note(note)
        return note

    def _write_database(self, note: str) -> None:
        self._arrival.change_mode(self._staged, self._status)
        sqlite_files.write_into(self._full, self._staged.temporary)
        # SQLite has counted the change in the header, so the version is a new one.
        entry = self._entry._replace(digest=version_at(self._full, self._status))
        self._arrival.record(entry, self._full, note)

    def _write_file(self, note: str) -> None:
        arrival = self._arrival
        full = self._full
        size = self._status.st_size
        shown = arrival.shown(self._entry.path)
        source = self._staged.temporary
        extends = bool(self._writers) and _begin_alike(full, source, size)
        flags = os.O_RDWR | os.O_NOFOLLOW | (os.O_APPEND if extends else 0)
        with open(os.open(full, flags), "r+b", 0) as file:
            if self._writers and not (extends or note):
                note = f"{shown} was rewritten while {self._writers[0].who} had it open"
                arrival.note(note)
            arrival.change_mode(self._staged, self._status)
            arrival.record(self._entry, full, note)
            try:
                if extends:
                    _append(file.fileno(), source, size)
                else:
                    _overwrite(file.fileno(), source)
            except OSError as error:
                arrival.problems.append(f"{shown} is partly written: {words(error)}")
                raise


def _append(fd: int, source: str, start: int) -> None:
    with open(source, "rb") as file:
        file.seek(start)
        for piece in iter(partial(file.read, PIECE_BYTES), b""):
            # Whole lines, since another writer's may come between two pieces.
            write_all(fd, piece + file.readline(PIECE_BYTES))
    os.fsync(fd)


def _overwrite(fd: int, source: str) -> None:
    os.close(os.open(source + MARK, os.O_CREAT | os.O_NOFOLLOW, 0o600))
    sync(os.path.dirname(source))
    os.ftruncate(fd, os.path.getsize(source))  # From now on, others append after it.
    offset = 0
    for piece in pieces_of(source):
        if os.pread(fd, len(piece), offset) != piece:
            os.lseek(fd, offset, os.SEEK_SET)
            write_all(fd, piece)
        offset += len(piece)
    os.fsync(fd)


def _is_equal(path: str, file: str) -> bool:
    status = os.lstat(path)
    size = os.path.getsize(file)
    is_alike = stat.S_ISREG(status.st_mode) and status.st_size == size
    return is_alike and _begin_alike(path, file, size)


def _begin_alike(first: str, second: str, size: int) -> bool:
    """Return whether two files have the same first `size` bytes."""
    with open(first, "rb") as one, open(second, "rb") as other:
        counts = (min(PIECE_BYTES, size - at) for at in range(0, size, PIECE_BYTES))
        return all(one.read(count) == other.read(count) for count in counts)
