"""Adding what a task has appended to the file as it is now, exactly once.

1. The task's copy of the file gets a *plan* at its end, and becomes the file's *pending
   append*: a hidden file beside it, whose name follows from the file's. That is synced.
2. The addition is written and synced.
3. The journal records the append, and is synced.
4. The pending append is removed.

After a crash, a full disk or an unplugged one, the next append to that file begins by
completing the pending one. So the additions of two tasks are never mixed, and bytes
that are there already are recognised by their place. Nothing is ever cut off.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import os
import stat
import struct
from hashlib import sha256
from typing import Iterator

from node.contents.filesystem import (
    PART_PREFIX,
    set_mode,
    set_time,
    status_of,
    write_all,
)
from node.delivery.arrival import Arrival
from node.delivery.journal import APPENDED, Journal
from node.delivery.staging import StagedEntry, Staging
from node.disk import PIECE_BYTES, sync

# The append's name in the journal, where its addition begins in the task's copy, and
# the size that the user's file had before.
PLAN = struct.Struct("<32s2Q")


def _name_of(arrival: Arrival, staged: StagedEntry) -> str:
    """Return a name that is the same for all runs of one try of a task."""
    origin = arrival.origin
    text = f"{origin.key or origin.run} {staged.entry.path}"
    return sha256(os.fsencode(text)).hexdigest()


def _pending_of(full: str) -> str:
    folder, name = os.path.split(full)
    digest = sha256(os.fsencode(name)).hexdigest()
    return f"{folder}/{PART_PREFIX}{digest[:16]}_append"


def is_done(arrival: Arrival, staged: StagedEntry) -> bool:
    """Return whether an earlier attempt has made or begun an append; complete it."""
    with arrival.site.locked(staged.destination):
        _complete(arrival.site.journal, staged.destination)
    if not arrival.site.journal.has_appended(_name_of(arrival, staged)):
        return False
    arrival.note_placed(staged.destination)
    return True


def append(arrival: Arrival, staged: StagedEntry, staging: Staging) -> None:
    """Append the addition of a staged entry. Its destination must be locked."""
    entry, temporary, full, _ = staged
    journal = arrival.site.journal
    _complete(journal, full)
    status = status_of(full)
    if status is not None and entry.size == entry.added_from and not entry.base:
        return  # as after 2>>log
    row = journal.at(full)
    is_own_end = row and (row.version, row.job) == (APPENDED, arrival.origin.job)
    if status is None:
        mode = arrival.new_mode(entry, temporary)
        os.close(os.open(full, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))
        set_mode(full, mode | 0o200)
    elif not (is_own_end and arrival.origin.job):  # No task of the job sees that one.
        arrival.keep_version(full, status, is_leaving=False)
    arrival.record(entry._replace(digest=APPENDED, size=0), full, "")
    name = bytes.fromhex(_name_of(arrival, staged))
    plan = PLAN.pack(name, entry.added_from, status.st_size if status else 0)
    with open(temporary, "ab", 0) as file:
        write_all(file.fileno(), plan)
        os.fsync(file.fileno())
    os.rename(temporary, _pending_of(full))
    staging.placed(temporary)
    sync(os.path.dirname(full))
    _complete(journal, full)
    if status is None:
        set_mode(full, mode)
    elif entry.base and entry.mode != entry.base_mode:
        arrival.change_mode(staged, status)
    if not entry.is_fresh:
        set_time(full, entry.time_ns)
    arrival.note_placed(full)


def _complete(journal: Journal, full: str) -> None:
    """Carry out a file's pending append, if it has one."""
    pending = _pending_of(full)
    try:
        source = os.open(pending, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    except FileNotFoundError:
        return
    try:
        status = os.fstat(source)
        # In a folder such as /tmp, others may create that name but not change the file.
        is_shared = os.stat(os.path.dirname(full)).st_mode & stat.S_ISVTX
        if is_shared and status.st_uid != os.geteuid():
            raise OSError(f"{pending} belongs to another user")
        end = status.st_size - PLAN.size
        name, start, offset = PLAN.unpack(os.pread(source, PLAN.size, max(end, 0)))
        if not journal.has_appended(name.hex()):
            _write_rest(_pieces(source, start, end), full, offset)
            journal.note_appended(name.hex())
    except struct.error:
        raise OSError(f"{pending} is damaged; remove it") from None
    finally:
        os.close(source)
    os.unlink(pending)


def _pieces(fd: int, start: int, end: int) -> Iterator[bytes]:
    for at in range(start, end, PIECE_BYTES):
        yield os.pread(fd, min(PIECE_BYTES, end - at), at)


def _write_rest(pieces: Iterator[bytes], full: str, offset: int) -> None:
    """Append what a file lacks of an addition that was to begin at an offset."""
    fd = os.open(full, os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW, 0o600)
    try:
        is_there = True  # All of the addition so far has been found in the file.
        for piece in pieces:
            found = os.pread(fd, len(piece), offset) if is_there else b""
            kept = found.rstrip(b"\0")
            if not piece.startswith(found) and piece.startswith(kept):
                _fill_in(full, piece[: len(found)], offset)  # A power cut leaves zeros.
            elif not piece.startswith(found):  # Another program has appended first.
                found = b""
            write_all(fd, piece[len(found) :])
            is_there = len(found) == len(piece)
            offset += len(piece)
        os.fsync(fd)
    finally:
        os.close(fd)


def _fill_in(full: str, data: bytes, offset: int) -> None:
    with open(full, "r+b") as file:
        file.seek(offset)
        file.write(data)
