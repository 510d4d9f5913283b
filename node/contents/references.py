"""References: contents that are a user's own files, and the table that lists them.

An input that is read in place is one, and so is a delivered result. An *outline* is
what remains of a manifest without the bytes of its files. Everything here may block.

A file counts as unchanged while it has its inode, size and times. If only the time of
its last status change is new, another mode, owner, count of links or extended attribute
must explain that. Otherwise it may have been edited, with its old time restored.
"""

from __future__ import annotations

import errno
import os
import sqlite3
import stat
import threading
from contextlib import contextmanager
from hashlib import sha256
from typing import Iterable, Iterator, Sequence

from leoronic.inputs.file_status import hides_edits
from node.disk import attributes_of, discard, no_space
from records.compat import NamedTuple

FILE_NAME = "references.db"
SETUP = """
    PRAGMA locking_mode = EXCLUSIVE;
    PRAGMA auto_vacuum = FULL;
    PRAGMA journal_mode = WAL;
    PRAGMA wal_autocheckpoint = 100;
    PRAGMA journal_size_limit = 500000;
    PRAGMA cache_size = -256;
    CREATE TABLE IF NOT EXISTS files (
        digest, owner, path BLOB, size, modified_ns, changed_ns, inode, attributes,
        header_bytes, start, stop);
    CREATE INDEX IF NOT EXISTS by_digest ON files (digest);
    CREATE INDEX IF NOT EXISTS by_owner ON files (owner) WHERE owner != '';
    CREATE INDEX IF NOT EXISTS by_time ON files (modified_ns, size);
    CREATE TABLE IF NOT EXISTS outlines (digest PRIMARY KEY, size, tail, paths);
"""
NUMBERS = 2**63  # SQLite has no larger ones, but inode numbers and times may be.


class Reference(NamedTuple):
    """A content, and how the file looked that has it."""

    digest: str
    owner: str  # if no record names the content: the manifest that does
    path: str
    size: int
    modified_ns: int
    changed_ns: int
    inode: int
    attributes: str  # a hash of all else that moves `changed_ns`
    # If the content is only a piece: the file's first bytes, and then a later range.
    header_bytes: int = 0
    start: int = 0
    stop: int = 0  # 0: it is the whole file

    @property
    def ranges(self) -> tuple[tuple[int, int], ...]:
        """Where in the file the parts of the content start and stop."""
        return (0, self.header_bytes), (self.start, self.stop or self.size)

    @property
    def content_bytes(self) -> int:
        """The size of the content; `size` is that of the file."""
        return sum(stop - start for start, stop in self.ranges)

    def describes(self, file: str | int, status: os.stat_result) -> bool:
        """Return whether a file with some status still has the content."""
        size, modified_ns, changed_ns, inode = _numbers(status)
        is_alike = (size, modified_ns) == (self.size, self.modified_ns)
        if not (is_alike and stat.S_ISREG(status.st_mode)):
            return False
        if inode == self.inode:
            if (
                changed_ns == self.changed_ns
                or _summary(file, status) != self.attributes
            ):
                return True
        return changed_ns <= self.changed_ns and hides_edits(status)


class ManifestOutline(NamedTuple):
    """A manifest's index, and where the bytes before that can be found."""

    size: int  # of the whole manifest
    tail: bytes  # all that follows those bytes
    paths: Sequence[str] | None  # of the files that have them, in order, if any do


def reference_to(path: str, status: os.stat_result, digest: str) -> Reference:
    """Describe a file that has a content now."""
    return Reference(digest, "", path, *_numbers(status), _summary(path, status))


def _numbers(status: os.stat_result) -> tuple[int, int, int, int]:
    times = status.st_mtime_ns % NUMBERS, status.st_ctime_ns % NUMBERS
    return (status.st_size, *times, status.st_ino % NUMBERS)


def _summary(file: str | int, status: os.stat_result) -> str:
    numbers = status.st_mode, status.st_uid, status.st_gid, status.st_nlink
    return sha256(ascii((numbers, attributes_of(file))).encode()).hexdigest()[:12]


class ReferenceTable:
    """The database of one state directory's references.

    Any thread may use it. Its errors are OSErrors.
    """

    def __init__(self, home: str) -> None:
        self._path = os.path.join(home, FILE_NAME)
        self._lock = threading.Lock()
        self._database: sqlite3.Connection | None = None

    def listing(self) -> dict[str, int]:
        """Return the sizes of the contents that records name; 0 if none is readable."""
        if not os.path.exists(self._path):
            return {}
        queries = (
            "SELECT DISTINCT owner, 0 FROM files WHERE owner != ''",
            "SELECT digest, size * (paths IS NOT NULL) FROM outlines",
            "SELECT digest, size FROM files WHERE owner = '' AND NOT stop",
            "SELECT digest, header_bytes + stop - start FROM files WHERE stop",
        )
        with self._transaction() as database:
            return dict(row for query in queries for row in database.execute(query))

    def add(self, references: Iterable[Reference], is_synced: bool) -> None:
        """Store references, in place of earlier ones to the same content and file."""
        with self._transaction(is_synced) as database:
            for digest, owner, path, *look in references:
                key = digest, owner, os.fsencode(path)
                same = "digest = ? AND +owner = ? AND path = ?"
                database.execute("DELETE FROM files WHERE " + same, key)
                insert = "INSERT INTO files VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
                database.execute(insert, (*key, *look))

    def of(self, digest: str) -> list[Reference]:
        """Return the references to a content."""
        return self._select("digest = ?", digest)

    def owned_by(self, manifest: str) -> list[Reference]:
        """Return the references to the files that only a manifest lists."""
        return self._select("owner = ? AND owner != ''", manifest)

    def like(self, status: os.stat_result) -> list[Reference]:
        """Return the references to whole files with this size and time."""
        return self._select(
            "size = ? AND modified_ns = ? AND NOT stop", *_numbers(status)[:2]
        )

    def _select(self, condition: str, *values: object) -> list[Reference]:
        with self._transaction() as database:
            rows = database.execute("SELECT * FROM files WHERE " + condition, values)
            return [Reference(a, b, os.fsdecode(path), *c) for a, b, path, *c in rows]

    def add_outline(self, digest: str, outline: ManifestOutline) -> None:
        """Store an outline. One without paths replaces no other."""
        size, tail, paths = outline
        verb = "INSERT OR IGNORE" if paths is None else "REPLACE"
        joined = None if paths is None else os.fsencode("\0".join(paths))
        with self._transaction() as database:
            statement = verb + " INTO outlines VALUES (?, ?, ?, ?)"
            database.execute(statement, (digest, size, tail, joined))

    def outline(self, digest: str) -> ManifestOutline | None:
        """Return the outline of a manifest, if there is one."""
        with self._transaction() as database:
            query = "SELECT size, tail, paths FROM outlines WHERE digest = ?"
            row = database.execute(query, [digest]).fetchone()
        if row is None:
            return None
        size, tail, joined = row
        paths = None if joined is None else os.fsdecode(joined).split("\0")
        return ManifestOutline(size, tail, paths)

    def remove(self, digests: Iterable[str]) -> None:
        """Remove all that is known about contents of the `listing`."""
        rows = [[digest] for digest in digests]
        with self._transaction() as database:
            for which in (
                "files WHERE digest = ? AND owner = ''",
                "files WHERE owner = ? AND owner != ''",
                "outlines WHERE digest = ?",
            ):
                database.executemany("DELETE FROM " + which, rows)

    @contextmanager
    def _transaction(self, is_synced: bool = False) -> Iterator[sqlite3.Connection]:
        with self._lock:
            try:
                if self._database is None:
                    self._database = sqlite3.connect(
                        self._path, check_same_thread=False
                    )
                    self._database.executescript(SETUP)
                level = "FULL" if is_synced else "NORMAL"
                self._database.execute("PRAGMA synchronous = " + level)
                with self._database:
                    yield self._database
            except sqlite3.DatabaseError as error:
                self._close(is_damaged=not isinstance(error, sqlite3.OperationalError))
                if "full" in str(error):
                    raise no_space() from None
                raise OSError(errno.EIO, f"{self._path}: {error}") from None

    def _close(self, is_damaged: bool) -> None:
        database = self._database
        self._database = None
        if database is not None:
            database.close()
        if is_damaged:
            discard(self._path)
            discard(self._path + "-wal")
