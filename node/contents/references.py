"""References: contents that are a user's own files, and the table that lists them.

An input that is read in place is one, and so is a delivered result. An *outline* is
what remains of a manifest without the bytes of its files. Everything here may block.
reference_checks.py decides whether such a file is unchanged.
"""

from __future__ import annotations

import errno
import os
import sqlite3
import threading
from contextlib import contextmanager
from typing import Iterable, Iterator, Sequence

from leoronic.shared.file_status import Stamp, stamp_of
from node.disk import discard, no_space
from records.compat import NamedTuple
from records.digests import is_in_place, unsalted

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
    CREATE TABLE IF NOT EXISTS reads (
        digest PRIMARY KEY, latest_ns, latest_inode, seen, marks, is_mixed
    ) WITHOUT ROWID;
"""
# The table `reads` is for files in place. Only format 6 uses the column `attributes`.
SELECT = """
    SELECT digest, owner, path, size, modified_ns, changed_ns, inode,
        ifnull(latest_ns, changed_ns), ifnull(latest_inode, inode),
        header_bytes, start, stop, seen, ifnull(marks, ''), ifnull(is_mixed, 0)
    FROM files LEFT JOIN reads USING (digest) WHERE
"""


class Reference(NamedTuple):
    """A content, and how the file looked that has it."""

    digest: str
    owner: str  # if no record names the content: the manifest that does
    path: str
    added: Stamp
    latest: Stamp  # with which the contents were last found equal
    # If the content is only a piece: the file's first bytes, and then a later span.
    header_bytes: int = 0
    start: int = 0
    stop: int = 0  # 0: it is the whole file
    # For a file in place, as texts of seen_bytes.py: all that has been read of it, and
    # the bytes before a piece's cuts. A reference of format 6 has neither.
    seen: str | None = None
    marks: str = ""
    is_mixed: bool = False  # Its readers may have seen several versions.

    @property
    def spans(self) -> tuple[tuple[int, int], ...]:
        """Where in the file the parts of the content start and stop."""
        return (0, self.header_bytes), (self.start, self.stop or self.added.size)

    @property
    def content_bytes(self) -> int:
        """The size of the content."""
        return sum(stop - start for start, stop in self.spans)


class ManifestOutline(NamedTuple):
    """A manifest's index, and where the bytes before that can be found."""

    size: int  # of the whole manifest
    tail: bytes  # all that follows those bytes
    paths: Sequence[str] | None  # of the files that have them, in order, if any do


def reference_to(path: str, status: os.stat_result, digest: str) -> Reference:
    """Describe a file that has a content now."""
    stamp = stamp_of(status).reduced()
    return Reference(digest, "", path, stamp, stamp)


class ReferenceTable:
    """The database of one state directory's references.

    Any thread may use it. Its errors are OSErrors.
    """

    def __init__(self, home: str) -> None:
        self._path = os.path.join(home, FILE_NAME)
        self._lock = threading.Lock()
        self._database: sqlite3.Connection | None = None
        self._level = ""  # of its syncs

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
        """Store references, in place of earlier ones to the same content and file.

        What has been read of a content stays noted.
        """
        with self._transaction(is_synced) as database:
            for each in references:
                key = each.digest, each.owner, os.fsencode(each.path)
                same = "digest = ? AND +owner = ? AND path = ?"
                database.execute("DELETE FROM files WHERE " + same, key)
                insert = "INSERT INTO files VALUES (?, ?, ?, ?, ?, ?, ?, '', ?, ?, ?)"
                piece = each.header_bytes, each.start, each.stop
                database.execute(insert, (*key, *each.added, *piece))
                if each.seen is not None:
                    _write_reads(database, "INSERT OR IGNORE", each)

    def update(self, references: Iterable[Reference]) -> None:
        """Store the latest status of some files, and what has been read of them."""
        renew = (
            "UPDATE files SET changed_ns = ?, inode = ? WHERE digest = ? AND path = ?"
        )
        with self._transaction() as database:
            for each in references:
                if is_in_place(each.digest):
                    _write_reads(database, "REPLACE", each)
                else:
                    key = each.digest, os.fsencode(each.path)
                    database.execute(renew, (*each.latest[2:], *key))

    def reloaded(self, reference: Reference) -> Reference:
        """Return a reference as it is now. Raises FileNotFoundError if it is gone."""
        key = reference.digest, os.fsencode(reference.path)
        for found in self._select("digest = ? AND path = ? LIMIT 1", *key):
            return found
        raise FileNotFoundError(errno.ENOENT, "a stored file is missing", key[0])

    def named_like(self, digest: str) -> list[Reference]:
        """Return the references whose names differ from one only in their salt."""
        start = unsalted(digest)
        return self._select("digest BETWEEN ? AND ?", start, start + "g")

    def pieces_beside(self, piece: Reference) -> list[Reference]:
        """Return all pieces that were cut from the same version of a file."""
        condition = "size = ? AND modified_ns = ? AND changed_ns = ? AND inode = ?"
        found = self._select(condition + " AND stop", *piece.added)
        return [each for each in found if each.path == piece.path]

    def piece_like(self, whole: Reference) -> Reference | None:
        """Return the newest piece of a file with the same path, size and time."""
        condition = "size = ? AND modified_ns = ? AND path = ? AND stop"
        values = (*whole.added[:2], os.fsencode(whole.path))
        found = self._select(condition + " ORDER BY files.rowid DESC LIMIT 1", *values)
        return found[0] if found else None

    def of(self, digest: str) -> list[Reference]:
        """Return the references to a content."""
        return self._select("digest = ?", digest)

    def owned_by(self, manifest: str) -> list[Reference]:
        """Return the references to the files that only a manifest lists."""
        return self._select("owner = ? AND owner != ''", manifest)

    def like(self, status: os.stat_result) -> list[Reference]:
        """Return the references to whole files with this size and time."""
        return self._select(
            "size = ? AND modified_ns = ? AND NOT stop", *stamp_of(status).reduced()[:2]
        )

    def _select(self, condition: str, *values: object) -> list[Reference]:
        with self._transaction() as database:
            rows = database.execute(SELECT + condition, values).fetchall()
        found = []
        for digest, owner, path, size, modified_ns, *rest in rows:
            added = Stamp(size, modified_ns, *rest[:2])
            latest = Stamp(size, modified_ns, *rest[2:4])
            found.append(
                Reference(digest, owner, os.fsdecode(path), added, latest, *rest[4:])
            )
        return found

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
            query = "SELECT digest FROM files WHERE owner = ? AND owner != ''"
            owned = [each for row in rows for each in database.execute(query, row)]
            for which in (
                "files WHERE digest = ? AND owner = ''",
                "files WHERE owner = ? AND owner != ''",
                "outlines WHERE digest = ?",
            ):
                database.executemany("DELETE FROM " + which, rows)
            unused = "NOT EXISTS (SELECT * FROM files WHERE digest = reads.digest)"
            statement = "DELETE FROM reads WHERE digest = ? AND " + unused
            database.executemany(statement, rows + owned)

    @contextmanager
    def _transaction(self, is_synced: bool = False) -> Iterator[sqlite3.Connection]:
        with self._lock:
            try:
                if self._database is None:
                    self._database = sqlite3.connect(
                        self._path, check_same_thread=False
                    )
                    self._database.executescript(SETUP)
                    self._level = ""
                level = "FULL" if is_synced else "NORMAL"
                if level != self._level:
                    self._database.execute("PRAGMA synchronous = " + level)
                    self._level = level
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


def _write_reads(database: sqlite3.Connection, verb: str, reference: Reference) -> None:
    reads = reference.seen, reference.marks, reference.is_mixed
    values = (reference.digest, *reference.latest[2:], *reads)
    database.execute(verb + " INTO reads VALUES (?, ?, ?, ?, ?, ?)", values)
