"""Reading what is left of a damaged database. The original is only ever copied.

The copy gets a fresh first page, because SQLite refuses a file with a broken header and
that page is the same in every database of a format. Its tree is then entered at many
keys and read in both directions from each, so damage costs only the rows near it. The
caller keeps the rows that match their hashes.
"""

from __future__ import annotations

import contextlib
import os
from sqlite3 import Connection, DatabaseError
from typing import Iterator, Tuple

from node.disk import discard
from node.state import database
from node.state.database import PAGE_BYTES

BLOCK_BYTES = 4096  # what one bad sector costs
PAGE_COUNT = slice(28, 32)  # in the header
# SQLite's messages can quote garbled names, which raises UnicodeDecodeError.
DAMAGE = (DatabaseError, ValueError)

Row = Tuple[object, ...]


def rebuild(damaged: str, folder: str) -> None:
    """Create a database in `folder` with all that can be read of a damaged one."""
    new = database.create(folder)
    copy = folder + "/copy"
    new.execute("BEGIN")
    old = open_copy(damaged, copy, database.first_page(folder))
    if old is not None:
        with contextlib.closing(old):
            _copy_rows(old, new)
    new.execute("COMMIT")
    discard(copy)
    discard(copy + "-wal")
    database.finish(new, folder)


def _copy_rows(old: Connection, new: Connection) -> None:
    table = "records"
    with contextlib.suppress(*DAMAGE):
        table = database.record_table(old)  # the log may hold a first page of format 2
    rows = readable_rows(old, f"SELECT key, value, hash FROM {table}")
    new.executemany(database.PUT, (row for row in rows if database.is_intact(*row)))
    new.executemany(database.PUT_OUTPUT, readable_outputs(old))


def open_copy(folder: str, copy: str, first_page: bytes = b"") -> Connection | None:
    """Copy the database in `folder` and open the copy; None if SQLite refuses it.

    If a first page is given, it replaces the copy's own.
    """
    for suffix in ("", "-wal"):
        _copy_readable(f"{folder}/db{suffix}", copy + suffix)
    if first_page:
        page = bytearray(first_page)
        pages = max(os.path.getsize(copy) // PAGE_BYTES, 1)
        page[PAGE_COUNT] = pages.to_bytes(4, "big")
        with open(copy, "r+b") as file:
            file.write(page)
    try:
        return database.open_unchecked(copy)
    except DAMAGE as problem:
        if is_disk_full(problem):
            raise
        return None


def is_disk_full(problem: Exception) -> bool:
    """Return whether SQLite failed for lack of space, which is not damage."""
    return "disk is full" in str(problem)


def _copy_readable(source: str, target: str) -> None:
    """Copy a file, with zeros for its bad sectors. A missing file counts as empty."""
    with open(target, "wb") as copy:
        if not os.path.exists(source):
            return
        with open(source, "rb", 0) as file:
            for offset in range(0, os.path.getsize(source), BLOCK_BYTES):
                try:
                    block = os.pread(file.fileno(), BLOCK_BYTES, offset)
                except OSError:
                    block = bytes(BLOCK_BYTES)
                copy.write(block)


def readable_rows(db: Connection, select: str) -> Iterator[Row]:
    """Yield every row of a table that can be reached by its key, most of them twice."""
    numbers = [b"%d" % number for number in range(1000)]
    entries = sorted([b"", *numbers, database.AFTER_TASKS])
    for order in ("DESC", "ASC"):
        query = f"{select} WHERE key >= ? AND key < ? ORDER BY key {order}"
        for bounds in zip(entries, entries[1:]):
            yield from _until_damage(db, query, bounds)


def readable_outputs(db: Connection) -> Iterator[Row]:
    """Yield the digest and data of the outputs that can be reached, the newest last."""
    for order in ("DESC", "ASC"):
        query = f"SELECT digest, data FROM outputs ORDER BY n {order}"
        yield from _until_damage(db, query)


def _until_damage(db: Connection, query: str, values: Row = ()) -> Iterator[Row]:
    try:
        yield from db.execute(query, values)
    except DAMAGE as problem:
        if is_disk_full(problem):
            raise
