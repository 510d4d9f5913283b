"""The database of one user's receipts on one machine. Everything here may block.

Several nodes may use it at once. A commit survives a crash of the process, and after a
sync of `log` a power cut too. All errors are OSErrors. A damaged database is renamed
and never removed, because its presence says that receipts are missing (recording.py).

    receipts   by place (a directory), line, key (a row of values) and basis
    bases      what the tasks of one call share
    listings   by basis: what a folder had, or a pattern matched
    fetched    by basis: the files that views have given to its tasks
    reads      the checksums of what was read of a file that has no hash
    written    by real path: what each line has last left there
    converted  the files that a line has made of their own inputs; a receipt is found
               by its value, but these by their status, so also after a rename
    equal      statuses under which a file has been found to have an earlier version
"""

from __future__ import annotations

import errno
import fcntl
import os
import sqlite3
import threading
from contextlib import contextmanager, suppress
from typing import Callable, Iterable, Iterator, Sequence, TypeVar

from node.disk import no_space, sync
from node.receipts.receipt import (
    Basis,
    FileVersion,
    ReadBefore,
    SearchListing,
    Stage,
    TaskReceipt,
    decode_basis,
    decode_listing,
    decode_receipt,
    decode_version,
    encode,
    short_name,
)
from node.receipts.summaries import summary_of
from node.state.state_directory import DAMAGED, dated_path
from records.compat import NamedTuple

BUSY_S = 60.0  # for another node's transaction
PAGE_ROWS = 500  # are read at once, so that a long scan holds up no delivery
SETUP = """
    PRAGMA auto_vacuum = INCREMENTAL;
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = NORMAL;
    PRAGMA journal_size_limit = 500000;
    PRAGMA wal_autocheckpoint = 500;
    PRAGMA cache_size = -256;
    BEGIN IMMEDIATE;
    CREATE TABLE IF NOT EXISTS receipts (
        place, line, key BLOB, basis, stage, summary, body,
        UNIQUE (place, line, key, basis));
    CREATE TABLE IF NOT EXISTS bases (basis PRIMARY KEY, place, line, folder, body);
    CREATE INDEX IF NOT EXISTS by_line ON bases (line, place);
    CREATE TABLE IF NOT EXISTS listings (basis, search, body, UNIQUE (basis, search));
    CREATE TABLE IF NOT EXISTS fetched (
        basis, path BLOB, version, PRIMARY KEY (basis, path, version)) WITHOUT ROWID;
    CREATE TABLE IF NOT EXISTS reads (name, seen, path BLOB, UNIQUE (name, seen));
    CREATE TABLE IF NOT EXISTS written (
        path BLOB, modified_ns, place, line, added_ns, reading, version,
        UNIQUE (path, place, line));
    CREATE INDEX IF NOT EXISTS written_by_time ON written (modified_ns);
    CREATE TABLE IF NOT EXISTS converted (
        path BLOB, size, modified_ns, inode, kind, key BLOB, task, is_whole, noted_ns,
        version, UNIQUE (path, size, modified_ns, kind));
    CREATE INDEX IF NOT EXISTS by_time ON converted (modified_ns, size);
    CREATE INDEX IF NOT EXISTS by_inode ON converted (inode, size);
    CREATE INDEX IF NOT EXISTS by_kind ON converted (kind);
    CREATE TABLE IF NOT EXISTS equal (name PRIMARY KEY) WITHOUT ROWID;
    COMMIT;
"""
MALFORMED = AttributeError, LookupError, TypeError, ValueError
OF_ROW = "place = ? AND line = ? AND key = ?"

T = TypeVar("T")


class Line(NamedTuple):
    """A command with placeholders in one directory, each by its `short_name`."""

    place: str
    name: str


def line_of(directory: str, name: str) -> Line:
    """Return a Line, given a directory without links."""
    return Line(short_name(directory), name)


class Stored(NamedTuple):
    """A receipt, and the rest of what it is stored under."""

    key: str
    basis: str
    receipt: TaskReceipt


class LastWrite(NamedTuple):
    """What a line has last left at a path."""

    line: Line
    added_ns: int
    reading: ReadBefore
    version: FileVersion | None


class Conversion(NamedTuple):
    """A file that a task has made of its own input."""

    path: str  # without links
    kind: str  # the line, and any columns of its row that say what to do with it
    key: str
    task: str
    is_whole: bool  # The task has succeeded.
    noted_ns: int
    version: FileVersion


def _key(text: str) -> bytes:
    return text.encode("utf-8", "surrogatepass")


def _text(key: bytes) -> str:
    return key.decode("utf-8", "surrogatepass")


def _numbers(version: FileVersion | None) -> tuple[int, int, int]:
    """Return the size, the time and the inode, in the range that SQLite has."""
    size, modified_ns, _, inode = (version or FileVersion(0)).stamp.reduced()
    return size, modified_ns, inode


def _undecoded(
    key: bytes, basis: str, body: str, summary: bytes
) -> tuple[str, str, str, str]:
    return _text(key), basis, body, _text(summary)


def _stored(key: bytes, basis: str, body: str) -> Stored:
    return Stored(_text(key), basis, decode_receipt(body))


def _write(
    place: str, line: str, added_ns: int, reading: int, version: str
) -> LastWrite:
    return LastWrite(
        Line(place, line), added_ns, ReadBefore(reading), decode_version(version)
    )


def _conversion(path: bytes, key: bytes, version: str, *rest: object) -> Conversion:
    kind, task, is_whole, noted_ns = rest
    fields = os.fsdecode(path), kind, _text(key), task, bool(is_whole), noted_ns
    return Conversion._make([*fields, FileVersion._make(decode_version(version) or ())])


class ReceiptStore:
    """The receipts in a folder, which is made on first use. Any thread may use it."""

    def __init__(self, folder: str) -> None:
        self.folder = folder
        self._current = folder + "/current"
        self._path = self._current + "/db"
        self.log = self._path + "-wal"
        self.incomplete: set[str] = set()  # bases of which a read could not be noted
        self._lock = threading.RLock()
        self._database: sqlite3.Connection | None = None
        self._latest_basis: tuple[str, Basis | None] = ("", None)
        self._inode = 0  # of that database

    # --- the database -----------------------------------------------------------------

    def query(
        self, statement: str, values: Sequence[object], parse: Callable[..., T]
    ) -> list[T]:
        """Return each row as `parse` makes it of its columns."""
        with self._using() as database:
            rows = database.execute(statement, values).fetchall()
            try:
                return [parse(*row) for row in rows]
            except MALFORMED as error:
                raise sqlite3.DatabaseError(error) from None

    def change(self, statement: str, *rows: Sequence[object]) -> None:
        """Carry out a statement for each of some rows of values."""
        if rows:
            with self.together() as database:
                database.executemany(statement, rows)

    @contextmanager
    def together(self) -> Iterator[sqlite3.Connection]:
        """Make one transaction of the changes in a block."""
        with self._using() as database:
            if database.in_transaction:
                yield database
                return
            database.execute("BEGIN IMMEDIATE")
            with database:
                yield database

    @contextmanager
    def _using(self) -> Iterator[sqlite3.Connection]:
        with self._lock:
            try:
                yield self._open()
            except (sqlite3.OperationalError, sqlite3.ProgrammingError) as error:
                self.close()
                if "is full" in str(error):
                    raise no_space() from None
                raise OSError(errno.EIO, f"the receipts: {error}") from None
            except sqlite3.DatabaseError:
                self._set_aside()
                raise OSError(errno.EBADMSG, "the receipts were damaged") from None

    def _is_replaced(self) -> bool:
        with suppress(FileNotFoundError):
            return os.stat(self._path).st_ino != self._inode
        return True

    def _open(self) -> sqlite3.Connection:
        database = self._database
        if database is not None and (
            database.in_transaction or not self._is_replaced()
        ):
            return database
        self.close()
        with self._alone():
            is_new = not os.path.exists(self._path)
            if is_new:
                self._create()
            status = os.stat(self._path)
            self._inode = status.st_ino
            if not status.st_size:  # SQLite would take it for a new one.
                raise sqlite3.DatabaseError
            self._database = self._connect(self._path)
        return self._database

    def _create(self) -> None:
        os.makedirs(self._current, 0o700, exist_ok=True)
        for name in os.listdir(self._current):
            os.unlink(f"{self._current}/{name}")
        self._connect(self._path + ".new").close()
        os.rename(self._path + ".new", self._path)
        for folder in self._current, self.folder, os.path.dirname(self.folder):
            sync(folder)

    @staticmethod
    def _connect(path: str) -> sqlite3.Connection:
        database = sqlite3.connect(
            path, timeout=BUSY_S, isolation_level=None, check_same_thread=False
        )
        database.executescript(SETUP)
        return database

    @contextmanager
    def _alone(self) -> Iterator[None]:
        """Keep other nodes from making or renaming the database."""
        os.makedirs(self.folder, 0o700, exist_ok=True)
        with open(self.folder + "/lock", "a") as lock:
            with suppress(OSError):  # A file server may have no locks.
                fcntl.flock(lock, fcntl.LOCK_EX)
            yield

    def _set_aside(self) -> None:
        with self._alone():
            if not self._is_replaced():  # Otherwise another node has done so.
                os.rename(self._current, dated_path(self.folder, DAMAGED))
                sync(self.folder)
        self.close()

    def sync(self) -> None:
        """Make all commits survive a power cut."""
        with suppress(FileNotFoundError):  # A closed database has no log.
            sync(self.log)

    def damaged(self) -> list[str]:
        """Return the databases that have been set aside, the latest last."""
        with suppress(FileNotFoundError):
            names = sorted(n for n in os.listdir(self.folder) if n.startswith(DAMAGED))
            return [f"{self.folder}/{name}" for name in names]
        return []

    def close(self) -> None:
        """Close the database. It is opened again when it is needed."""
        with self._lock:
            if self._database is not None:
                with suppress(sqlite3.Error):
                    self._database.close()
            self._database = None
            self._latest_basis = "", None

    # --- receipts and their bases -----------------------------------------------------

    def put(self, line: Line, receipts: Iterable[Stored]) -> None:
        """Store receipts."""
        rows = [
            (*line, _key(key), basis, each.stage, summary_of(each), encode(each))
            for key, basis, each in receipts
        ]
        self.change("REPLACE INTO receipts VALUES (?, ?, ?, ?, ?, ?, ?)", *rows)

    def drop_older(self, line: Line, done: Stored) -> None:
        """Remove the receipts of a row that a success has outdated."""
        others = "basis != ? AND (basis < ? OR stage >= ?)"
        values = *line, _key(done.key), done.basis, done.basis, Stage.FAILED
        self.change(f"DELETE FROM receipts WHERE {OF_ROW} AND {others}", values)

    def of_row(self, line: Line, key: str) -> list[Stored]:
        """Return the receipts of a row, oldest first."""
        query = f"SELECT key, basis, body FROM receipts WHERE {OF_ROW} ORDER BY basis"
        return self.query(query, [*line, _key(key)], _stored)

    def of_line(self, line: Line) -> Iterator[Stored]:
        """Yield all receipts of a line, in the order of keys and then oldest first."""
        return (self.decoded(*each[:3]) for each in self.undecoded(line))

    def undecoded(self, line: Line) -> Iterator[tuple[str, str, str, str]]:
        """Like `of_line`, but yield each key, basis, text and summary."""
        query = """SELECT key, basis, body, summary FROM receipts
            WHERE place = ? AND line = ? AND (key, basis) > (?, ?)
            ORDER BY key, basis LIMIT ?"""
        page = self.query(query, [*line, b"", "", PAGE_ROWS], _undecoded)
        while page:
            yield from page
            last = _key(page[-1][0]), page[-1][1]
            page = self.query(query, [*line, *last, PAGE_ROWS], _undecoded)

    def decoded(self, key: str, basis: str, text: str) -> Stored:
        """Decode one of those."""
        try:
            return Stored(key, basis, decode_receipt(text))
        except MALFORMED as error:
            with self._using():
                raise sqlite3.DatabaseError(error) from None

    def put_basis(self, line: Line, name: str, basis: Basis) -> None:
        """Store a basis, and remove those of its line that no receipt has."""
        unused = """SELECT basis FROM bases WHERE line = ?2 AND place = ?1
            EXCEPT SELECT basis FROM receipts WHERE place = ?1 AND line = ?2"""
        row = name, *line, os.fsencode(basis.directory), encode(basis)
        with self.together():
            self.drop_bases([b for b in self.query(unused, line, str) if b != name])
            self.change("REPLACE INTO bases VALUES (?, ?, ?, ?, ?)", row)

    def drop_bases(self, names: Sequence[str]) -> None:
        """Remove bases, with all that is stored under them."""
        self._latest_basis = "", None
        for table in "bases", "listings", "fetched":
            self.change(f"DELETE FROM {table} WHERE basis = ?", *zip(names))

    def basis(self, name: str) -> Basis | None:
        """Return a basis. The deliveries of a job all ask for the same one."""
        latest, basis = self._latest_basis
        if latest == name:
            return basis
        found = self.query(
            "SELECT body FROM bases WHERE basis = ?", [name], decode_basis
        )
        if found:
            self._latest_basis = name, found[0]
        return found[0] if found else None

    def put_listing(self, basis: str, search: str, listing: SearchListing) -> None:
        """Store what a search has found for a basis, unless that is known."""
        row = basis, os.fsencode(search), encode(listing)
        self.change("INSERT OR IGNORE INTO listings VALUES (?, ?, ?)", row)

    def listing(self, basis: str, search: str) -> SearchListing:
        """Return what a search has found for a basis."""
        query = "SELECT body FROM listings WHERE basis = ? AND search = ?"
        found = self.query(query, [basis, os.fsencode(search)], decode_listing)
        return found[0] if found else SearchListing({})

    # --- what tasks have read ---------------------------------------------------------

    def note_fetched(
        self, basis: str, top: str, files: Iterable[tuple[str, FileVersion, str | None]]
    ) -> None:
        """Note the files that tasks were given, and any checksums. Raises nothing.

        Their paths are absolute, and `top` is the tasks' directory.
        """
        fetched, reads = [], []
        for path, version, seen in files:
            name = "read " + short_name(basis, path, version)
            text = encode(version._replace(proof=name))
            spelled = path[len(top) + 1 :] if path.startswith(top + "/") else path
            fetched.append((basis, os.fsencode(spelled), text))
            reads += [(name, seen, os.fsencode(path))] * (seen is not None)
        try:
            self.change("INSERT OR IGNORE INTO fetched VALUES (?, ?, ?)", *fetched)
            self.change("INSERT OR IGNORE INTO reads VALUES (?, ?, ?)", *reads)
        except OSError:
            self.incomplete.add(basis)

    def fetched(self, basis: str) -> list[tuple[str, FileVersion | None]]:
        """Return the files that views have given to the tasks of a basis."""
        return self.query(
            "SELECT path, version FROM fetched WHERE basis = ?",
            [basis],
            lambda path, text: (os.fsdecode(path), decode_version(text)),
        )

    def put_reads(self, name: str, seen: str, path: str) -> None:
        """Store the checksums of all that has been read of a file, if there are any."""
        self.change("DELETE FROM reads WHERE name = ?", [name])
        if seen:
            row = name, seen, os.fsencode(path)
            self.change("INSERT INTO reads VALUES (?, ?, ?)", row)

    def reads(self, name: str) -> list[str]:
        """Return the checksums for a `FileVersion.proof`, as texts of seen_bytes.py."""
        return self.query("SELECT seen FROM reads WHERE name = ?", [name], str)

    def note_equal(self, name: str) -> None:
        """Remember the outcome of a comparison, if there is room."""
        with suppress(OSError):
            self.change("REPLACE INTO equal VALUES (?)", [name])

    def is_equal(self, name: str) -> bool:
        """Return whether `note_equal` has been given a name."""
        return bool(self.query("SELECT 1 FROM equal WHERE name = ?", [name], bool))

    # --- what tasks have written ------------------------------------------------------

    def note_writes(self, writes: Iterable[tuple[str, LastWrite]]) -> None:
        """Note what lines have left at some real paths."""
        rows = [
            (
                os.fsencode(path),
                _numbers(w.version)[1],
                *w.line,
                w.added_ns,
                w.reading,
                encode(w.version),
            )
            for path, w in writes
        ]
        self.change("REPLACE INTO written VALUES (?, ?, ?, ?, ?, ?, ?)", *rows)

    def forget_write(self, path: str, line: Line, added_ns: int) -> None:
        """Undo `note_writes` for a path, if it was about the tasks of some add."""
        self.change(
            "DELETE FROM written WHERE (path, place, line, added_ns) = (?, ?, ?, ?)",
            (os.fsencode(path), *line, added_ns),
        )

    def writes_at(self, path: str, now: FileVersion | None = None) -> list[LastWrite]:
        """Return what each line has last left at a real path.

        The writes of a file with the same name and time as `now` are included, since
        its folder may have moved.
        """
        query = """SELECT place, line, added_ns, reading, version FROM written
            WHERE path = ?1 OR (modified_ns = ?2 AND substr(path, -length(?3)) = ?3)"""
        name = os.fsencode(path[path.rfind("/") :])
        return self.query(
            query, [os.fsencode(path), _numbers(now)[1] or None, name], _write
        )

    def note_conversions(self, conversions: Iterable[Conversion]) -> None:
        """Store conversions."""
        rows = [
            (os.fsencode(path), *_numbers(version), kind)
            + (_key(key), task, is_whole, noted_ns, encode(version))
            for path, kind, key, task, is_whole, noted_ns, version in conversions
        ]
        self.change(
            "REPLACE INTO converted VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", *rows
        )

    def conversions_like(self, path: str, now: FileVersion) -> list[Conversion]:
        """Return those of a file's size that have its real path, time or inode."""
        query = """SELECT path, key, version, kind, task, is_whole, noted_ns
            FROM converted WHERE (path = ?1 AND size = ?2)
            OR (modified_ns = ?3 AND size = ?2) OR (inode = ?4 AND size = ?2)
            ORDER BY rowid DESC"""
        return self.query(query, [os.fsencode(path), *_numbers(now)], _conversion)

    def has_conversions(self, line: Line) -> bool:
        """Return whether a line has converted any file, in any directory."""
        query = "SELECT 1 FROM converted WHERE kind BETWEEN ?1 AND ?1 || '~' LIMIT 1"
        return bool(self.query(query, [line.name], bool))


_stores: dict[str, ReceiptStore] = {}


def store_at(folder: str) -> ReceiptStore:
    """Return this process's one store for a folder."""
    return _stores.get(folder) or _stores.setdefault(folder, ReceiptStore(folder))
