"""The queue's SQLite database: its tables, and how it is created, opened and checked.

    records   key, value, hash: one row for each task, and one for each fact of the node
    outputs   the newest small outputs by digest, in the order of their arrival

SQLite does not notice a flipped bit inside a value, so each record has a hash of its
own. An output is checked against its digest when it is read.
"""

from __future__ import annotations

import os
from contextlib import closing
from hashlib import blake2b, sha256
from sqlite3 import Connection, DatabaseError, connect
from typing import Iterable, Iterator, Sequence

from node.disk import discard_folder, sync

PAGE_BYTES = 8192  # a task of up to 2 KB stays within one page
PRAGMAS = (
    f"page_size={PAGE_BYTES}",  # for a new database
    "locking_mode=EXCLUSIVE",  # which also avoids a shared-memory file
    "journal_mode=WAL",
    "synchronous=FULL",
    "wal_autocheckpoint=250",  # pages in the log before they move to the database
    f"journal_size_limit={4 << 20}",  # bytes that the log shrinks to after a long list
    "cache_size=-256",  # KiB; a change needs only a few pages
)

# Versions that write format 1 or 2 know no format numbers. They treat any database that
# they cannot read as damaged, start without tasks and delete the stored files. The one
# exception is an error that contains the word "locked", which makes them exit. Both
# read the table `rows` first, so a view of that name raises such an error.
FENCE = (
    'CREATE VIEW rows AS SELECT * FROM "(locked: a newer Leoronic has upgraded this '
    'state directory; start that version)"'
)
SCHEMA = (
    "CREATE TABLE records (key BLOB PRIMARY KEY, value BLOB, hash BLOB) WITHOUT ROWID",
    "CREATE TABLE outputs (n INTEGER PRIMARY KEY, digest BLOB UNIQUE, data BLOB)",
    FENCE,
)
PUT = "REPLACE INTO records VALUES (?, ?, ?)"
PUT_OUTPUT = "REPLACE INTO outputs (digest, data) VALUES (?, ?)"  # as the newest
VALUES_MAX = 999  # in one statement, for older versions of SQLite

FACT = ".fact "  # the prefix of a fact's key, which sorts before all tasks
FIRST_TASK, AFTER_TASKS = b"0", b":"  # a task's key begins with a digit


def sealed(key: bytes, value: bytes) -> tuple[bytes, bytes, bytes]:
    """Return a row with its hash."""
    return key, value, blake2b(value, key=key[:64], digest_size=8).digest()


def is_intact(key: object, value: object, row_hash: object) -> bool:
    """Return whether a row is as it was written. A flipped bit can change a type."""
    if not (isinstance(key, bytes) and isinstance(value, bytes)):
        return False
    return sealed(key, value)[2] == row_hash


def open_unchecked(path: str) -> Connection:
    """Open or create a database, whatever its contents."""
    db = connect(path, timeout=0, check_same_thread=False, cached_statements=8)
    db.isolation_level = None
    db.text_factory = bytes  # a flipped bit can turn a blob into invalid text
    for pragma in PRAGMAS:
        db.execute("PRAGMA " + pragma).fetchall()
    return db


def check(db: Connection) -> None:
    """Raise DatabaseError unless a database of format 2 or later can be trusted."""
    check_structure(db)
    for row in db.execute(f"SELECT key, value, hash FROM {record_table(db)}"):
        if not is_intact(*row):
            raise DatabaseError("a row does not match its hash")


def check_structure(db: Connection) -> None:
    """Raise DatabaseError if SQLite finds its own structures damaged."""
    verdict = db.execute("PRAGMA quick_check(1)").fetchone()[0]
    if verdict != b"ok":
        raise DatabaseError(verdict.decode("utf-8", "replace"))


def record_table(db: Connection) -> str:
    """Return the name of the table of records, which was `rows` before format 3."""
    query = "SELECT 1 FROM sqlite_master WHERE type = 'table' AND name = 'rows'"
    return "rows" if db.execute(query).fetchall() else "records"


def create(folder: str) -> Connection:
    """Create an empty database in a new folder. Call `finish` when it is filled."""
    discard_folder(folder)  # an earlier attempt may have been interrupted
    os.mkdir(folder, 0o700)
    db = open_unchecked(folder + "/db")
    for statement in SCHEMA:
        db.execute(statement)
    checkpoint(db)
    return db


def finish(db: Connection, folder: str) -> None:
    """Close a new database and make sure that all of it is on the disk."""
    checkpoint(db)  # Closing does this too, but does not report a failure.
    db.close()
    sync(folder)
    sync(os.path.dirname(folder))


def checkpoint(db: Connection) -> None:
    """Move the write-ahead log into the database and empty it."""
    db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()


def sizes(db: Connection) -> tuple[int, int]:
    """Return the bytes of the file that are in use, and those that are not."""
    page, total, unused = (
        db.execute("PRAGMA " + name).fetchall()[0][0]
        for name in ("page_size", "page_count", "freelist_count")
    )
    return page * (total - unused), page * unused


def shrink(db: Connection) -> None:
    """Give the unused pages back to the disk, in one transaction."""
    db.execute("VACUUM")
    checkpoint(db)


def first_page(folder: str) -> bytes:
    """Return the page with the header and the schema, or b'' if it is unreadable."""
    try:
        with open(folder + "/db", "rb") as file:
            return file.read(PAGE_BYTES)
    except OSError:
        return b""


def read(db: Connection, key: bytes) -> bytes | None:
    """Return the value of one row, or None."""
    rows = db.execute("SELECT value FROM records WHERE key = ?", (key,)).fetchall()
    return rows[0][0] if rows else None


def read_outputs(db: Connection, digests: Sequence[str]) -> dict[str, bytes]:
    """Return those of some small outputs that are here and undamaged."""
    found = {}
    for start in range(0, len(digests), VALUES_MAX):
        keys = [digest.encode() for digest in digests[start : start + VALUES_MAX]]
        query = "SELECT digest, data FROM outputs WHERE digest IN (%s)"
        for key, data in db.execute(query % ",".join("?" * len(keys)), keys).fetchall():
            if isinstance(data, bytes) and sha256(data).hexdigest().encode() == key:
                found[key.decode()] = data
    return found


def facts(db: Connection) -> dict[str, str]:
    """Return the node's facts by name."""
    rows = db.execute("SELECT key, value FROM records WHERE key < ?", (FIRST_TASK,))
    return {key.decode()[len(FACT) :]: value.decode() for key, value in rows}


def tasks(db: Connection) -> Iterator[tuple[bytes, str]]:
    """Yield the key and the JSON text of every task."""
    query = "SELECT key, value FROM records WHERE key >= ? AND key < ? ORDER BY key"
    for key, value in db.execute(query, (FIRST_TASK, AFTER_TASKS)):
        yield key, value.decode("ascii", "replace")


def tasks_after(db: Connection, after: bytes, count: int) -> list[tuple[bytes, bytes]]:
    """Return the keys and the texts of the next tasks."""
    query = "SELECT key, value FROM records WHERE key > ? ORDER BY key LIMIT ?"
    return db.execute(query, (after, count)).fetchall()


def task_texts(db: Connection, after: bytes, count: int) -> tuple[bytes, str]:
    """Return the last key and the joined texts of the next tasks; b'' at the end."""
    rows = "SELECT key, value FROM records WHERE key > ? ORDER BY key LIMIT ?"
    query = f"SELECT max(key), group_concat(value) FROM ({rows})"
    last, texts = db.execute(query, (after, count)).fetchall()[0]
    return last or b"", (texts or b"").decode("ascii", "replace")


def outputs_bytes(db: Connection) -> int:
    """Return the size of all small outputs together."""
    return int(db.execute("SELECT total(length(data)) FROM outputs").fetchall()[0][0])


def oldest_outputs(db: Connection, size: int) -> tuple[int, list[tuple[bytes, bytes]]]:
    """Return about so many bytes of outputs with their digests, and the last number."""
    last = 0
    rows = []
    with closing(db.execute("SELECT n, digest, data FROM outputs ORDER BY n")) as found:
        for number, digest, data in found:
            last = number
            if isinstance(data, bytes):  # A flipped bit can change a type.
                rows.append((digest, data))
                size -= len(data)
            if size <= 0:
                break
    return last, rows


def remove_outputs(db: Connection, last: int) -> None:
    """Remove the outputs up to this number, without overwriting their pages."""
    (usual,) = db.execute("PRAGMA secure_delete").fetchall()[0]
    db.execute("PRAGMA secure_delete=OFF").fetchall()
    try:
        db.execute("DELETE FROM outputs WHERE n <= ?", (last,))
    finally:
        db.execute(f"PRAGMA secure_delete={usual}").fetchall()


def remove(db: Connection, keys: Iterable[bytes]) -> None:
    """Remove rows in one transaction."""
    db.execute("BEGIN")
    db.executemany("DELETE FROM records WHERE key = ?", [(key,) for key in keys])
    db.execute("COMMIT")
