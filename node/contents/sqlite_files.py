"""SQLite databases, whose latest changes may be in a log beside them.

A database and its log only make sense together: without the log rows are missing, and a
log that is left beside another version of the database damages it. So a database always
travels as one file, with its log folded in. If the one at home has a log or is open
in a program, a result is written into it through SQLite, which takes the locks.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import errno
import os
import sqlite3
import time
from contextlib import closing, contextmanager, suppress
from typing import Iterator

from leoronic.shared.file_status import Signature, signature
from node.contents.filesystem import (
    CHANGED,
    create_private,
    status_of,
    unchanging_pieces,
    write_all,
)
from node.disk import discard

HEADER = b"SQLite format 3\0"
LOGS = ("-wal", "-journal")  # the endings of their names
COMPANIONS = (*LOGS, "-shm")
COPY_ATTEMPTS = 3
LOCK_S = 10.0  # for another program's transaction to end
BUSY = (5, 6)  # SQLITE_BUSY and SQLITE_LOCKED, which sqlite3 names since Python 3.11


def is_database(path: str) -> bool:
    """Return whether a path is a regular file that begins like a database."""
    with suppress(OSError), closing(unchanging_pieces(path)) as pieces:
        return next(pieces, b"").startswith(HEADER)
    return False


def has_log(path: str) -> bool:
    """Return whether a path is a database with a log beside it."""
    return bool(logs_beside(path)) and is_database(path)


def logs_beside(path: str) -> list[str]:
    """Return the files that SQLite would take for the logs of a database at a path."""
    logs = [path + ending for ending in LOGS if os.access(path + ending, os.F_OK)]
    return [log for log in logs if os.path.isfile(log) and not os.path.islink(log)]


def log_size(path: str) -> int:
    """Return by how much a database can grow when its log is folded in."""
    log = _log_signature(path)
    return log.size if log else 0


def database_of(path: str) -> str:
    """Return the database that a path would accompany, going by its name; or ''."""
    return path.rpartition("-")[0] if path.endswith(COMPANIONS) else ""


def state(path: str) -> list[Signature | None]:
    """Return what changes whenever a file does, or a transaction is committed to it."""
    status = status_of(path)
    return [signature(status) if status else None, _log_signature(path)]


def _log_signature(path: str) -> Signature | None:
    try:
        return signature(os.lstat(path + LOGS[0]))
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ENAMETOOLONG):
            return None
        raise


def fold(path: str) -> None:
    """Fold its log into a database that no one else uses. Raises OSError."""
    with _connection(path) as database:
        database.execute("PRAGMA locking_mode = EXCLUSIVE")  # needs no shared memory
        database.execute("PRAGMA schema_version")  # Reading recovers, closing folds.
    if log_size(path):
        raise OSError(errno.EIO, "SQLite cannot apply its log")
    for ending in COMPANIONS:
        discard(path + ending)


@contextmanager
def whole_copy(path: str, copy: str) -> Iterator[str]:
    """Provide a temporary copy of a file, with any log folded in; or OSError."""
    try:
        if not any(_copy(path, copy) for _ in range(COPY_ATTEMPTS)):
            raise OSError(errno.EAGAIN, CHANGED)
        if has_log(copy):
            fold(copy)
        yield copy
    finally:
        for ending in ("", *COMPANIONS):
            discard(copy + ending)


def _copy(path: str, copy: str) -> bool:
    """Copy a database and its logs; return whether they stayed the same meanwhile."""
    before = state(path)
    try:
        for ending in ("", *LOGS):
            discard(copy + ending)
            if not ending or os.path.isfile(path + ending):
                with create_private(copy + ending) as file:
                    for piece in unchanging_pieces(path + ending):
                        write_all(file.fileno(), piece)
    except (BlockingIOError, FileNotFoundError):
        return False
    return state(path) == before


def write_into(path: str, source: str) -> None:
    """Replace a database's contents in one transaction, or raise OSError.

    It fails rather than overwrite what another program commits in the meantime.
    """
    from urllib.parse import quote

    deadline = time.monotonic() + LOCK_S
    is_locked = False

    def on_step(status: int, remaining: int, total: int) -> None:
        nonlocal is_locked
        if status in BUSY:
            if time.monotonic() > deadline:
                raise OSError(errno.EBUSY, "another program has locked it")
        elif remaining and not is_locked:
            is_locked = True
            if state(path) != before:
                raise OSError(errno.EAGAIN, CHANGED)

    read_only = f"file:{quote(os.fsencode(source))}?immutable=1"
    with _connection(read_only, is_uri=True) as new, _connection(path) as old:
        old.execute("PRAGMA schema_version")  # This recovers it from a crash.
        before = state(path)
        new.backup(old, pages=1, progress=on_step, sleep=0.05)


@contextmanager
def _connection(name: str, is_uri: bool = False) -> Iterator[sqlite3.Connection]:
    try:
        with closing(sqlite3.connect(name, timeout=1, uri=is_uri)) as database:
            yield database
    except sqlite3.Error as error:
        raise OSError(errno.EIO, f"SQLite says: {error}") from None
