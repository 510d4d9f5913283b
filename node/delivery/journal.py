"""The journal of what this node has delivered, and to which path.

It lets a later result replace an earlier one without a backup, tells tasks' results
apart from the user's edits, and makes an interrupted delivery safe to repeat.

It also says which tasks have appended to which files (appends.py).

A row is believed only while the file still has the row's version. Losing the journal
destroys nothing: more files count as the user's, and those are never overwritten
without a backup. For that reason its errors are not passed on, and it is not synced,
except for appends.
"""

from __future__ import annotations

import os
import sqlite3
import threading
from contextlib import suppress
from enum import Enum
from typing import Callable, Sequence, TypeVar, cast

from node.disk import no_space, sync
from records.compat import NamedTuple

JOURNAL_NAME = "delivered.db"
APPENDED, REMOVED = "appended", "removed"  # as versions in rows, which no file has
ROWS_MAX = 200_000  # about 60 MB; the oldest are forgotten
PRUNE_EVERY = 1000  # rows

SETUP = """
    PRAGMA locking_mode = EXCLUSIVE;
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = NORMAL;
    PRAGMA cache_size = -128;
    CREATE TABLE IF NOT EXISTS delivered (
        number INTEGER PRIMARY KEY, path BLOB UNIQUE, entry BLOB, note BLOB,
        version, size, provenance, run, task, task_order, job, time_ns);
    CREATE INDEX IF NOT EXISTS by_run ON delivered (run);
    DROP TABLE IF EXISTS outside;
    CREATE TABLE IF NOT EXISTS appends (number INTEGER PRIMARY KEY, name UNIQUE);
    DROP TABLE IF EXISTS starts;
    DROP TABLE IF EXISTS partials;
    CREATE TABLE IF NOT EXISTS withheld (root BLOB, task, UNIQUE (root, task));
    CREATE TABLE IF NOT EXISTS staging (
        directory BLOB, prefix, folder BLOB, process,
        PRIMARY KEY (directory, prefix, folder)) WITHOUT ROWID;
"""
INSERT = "REPLACE INTO delivered VALUES (NULL, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
PRUNE = "DELETE FROM {0} WHERE number <= (SELECT max(number) FROM {0}) - ?"
OF_DELIVERY = "WHERE directory = ? AND prefix = ? AND process = ?"
WITHHOLD = "REPLACE INTO withheld VALUES (?, ?)"
ADMIT = "DELETE FROM withheld WHERE root = ? AND task = ?"

Row = TypeVar("Row")


class Provenance(Enum):
    """Whose contents a delivered file has."""

    RESULT = "result"  # those of a task that succeeded
    LEFTOVER = "leftover"  # those of a task that failed
    USER = "user"  # still the user's: a task wrote the same bytes again


class Delivered(NamedTuple):
    """The last delivery to one path."""

    path: str  # absolute, without links
    entry: str  # the path in the result
    note: str  # what the user was to be told about it
    version: str
    size: int
    provenance: Provenance
    run: str
    task: str  # the key of the task's first try
    task_order: int  # greater for a later try
    job: str
    time_ns: int


class Journal:
    """The journal in the file at `path`, opened on first use. Any thread may use it."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._database: sqlite3.Connection | None = None
        self._added = 0
        self._process = os.urandom(8)
        self._abandonments = 0
        self._tidy = "", 0  # a directory without abandoned rows, and that count then

    def at(self, path: str) -> Delivered | None:
        """Return the last delivery to a path."""
        rows = self._query(
            "SELECT * FROM delivered WHERE path = ?", [os.fsencode(path)], _delivered
        )
        return rows[0] if rows else None

    def of_run(self, run: str) -> dict[str, Delivered]:
        """Return what has been delivered of a run's result, by entry."""
        rows = self._query(
            "SELECT * FROM delivered WHERE run = ? ORDER BY number", [run], _delivered
        )
        return {row.entry: row for row in rows}

    def add(self, row: Delivered) -> None:
        """Record a delivery."""
        names = [os.fsencode(text) for text in (row.path, row.entry, row.note)]
        contents = [row.version, row.size, row.provenance.value]
        origin = [row.run, row.task, row.task_order, row.job, row.time_ns]
        self._query(INSERT, [*names, *contents, *origin], tuple)
        self._prune()

    def _prune(self) -> None:
        if self._added % PRUNE_EVERY == 0:
            for table in "delivered", "appends":
                self._query(PRUNE.format(table), [ROWS_MAX], tuple)
        self._added += 1

    def has_appended(self, name: str) -> bool:
        """Return whether `note_appended` has recorded a name."""
        return bool(self._query("SELECT 1 FROM appends WHERE name = ?", [name], tuple))

    def note_appended(self, name: str) -> None:
        """Record that an append is complete, and sync that. Raises OSError."""
        self._query("REPLACE INTO appends VALUES (NULL, ?)", [name], tuple)
        if not self.has_appended(name):
            raise no_space()
        with suppress(FileNotFoundError):  # A closed database has no log.
            sync(self._path + "-wal")

    def withheld_from(self, root: str) -> set[str]:
        """Return the tasks whose changes to a repository have not arrived."""
        query = "SELECT task FROM withheld WHERE root = ?"
        return set(self._query(query, [os.fsencode(root)], lambda row: str(row[0])))

    def set_withheld(self, root: str, task: str, is_withheld: bool) -> None:
        """Record the fate of a task's changes to a repository."""
        statement = WITHHOLD if is_withheld else ADMIT
        self._query(statement, [os.fsencode(root), task], tuple)

    def note_staging(self, directory: str, prefix: str, folder: str) -> None:
        """Record that a delivery to a directory has temporary files in a folder."""
        values = [os.fsencode(directory), prefix, os.fsencode(folder), self._process]
        self._query("REPLACE INTO staging VALUES (?, ?, ?, ?)", values, tuple)

    def end_staging(self, directory: str, prefix: str) -> None:
        """Record that it has none left."""
        statement = "DELETE FROM staging " + OF_DELIVERY
        self._query(statement, [os.fsencode(directory), prefix, self._process], tuple)

    def abandon_staging(self, directory: str, prefix: str) -> None:
        """Leave the removal of its temporary files to a later delivery."""
        statement = "UPDATE staging SET process = '' " + OF_DELIVERY
        self._query(statement, [os.fsencode(directory), prefix, self._process], tuple)
        self._abandonments += 1

    def forget_staging(self, directory: str, prefix: str, folder: str) -> None:
        """Record that a later delivery has removed them from a folder."""
        statement = (
            "DELETE FROM staging WHERE directory = ? AND prefix = ? AND folder = ?"
        )
        self._query(
            statement, [os.fsencode(directory), prefix, os.fsencode(folder)], tuple
        )

    def abandoned_staging(self, directory: str) -> list[tuple[str, str]]:
        """Return the prefixes and folders that were left, also by earlier processes."""
        state = directory, self._abandonments
        if state == self._tidy:
            return []
        rows = self._query(
            "SELECT prefix, folder FROM staging WHERE directory = ? AND process != ?",
            [os.fsencode(directory), self._process],
            lambda row: (str(row[0]), os.fsdecode(cast(bytes, row[1]))),
        )
        if not rows and self._database is not None:  # Otherwise the query has failed.
            self._tidy = state
        return rows

    def close(self) -> None:
        """Close the database. It is opened again when it is needed."""
        with self._lock:
            self._close()

    def _query(
        self,
        statement: str,
        values: Sequence[object],
        parse: Callable[[tuple[object, ...]], Row],
    ) -> list[Row]:
        with self._lock:
            try:
                rows = self._open().execute(statement, values).fetchall()
                return [parse(row) for row in rows]
            except sqlite3.OperationalError:  # The disk is full, or fails.
                self._close()
            except (sqlite3.DatabaseError, TypeError, ValueError):  # It is damaged.
                self._close()
                for suffix in ("", "-wal"):
                    with suppress(OSError):
                        os.unlink(self._path + suffix)
            return []

    def _open(self) -> sqlite3.Connection:
        if self._database is None:
            self._database = sqlite3.connect(
                self._path, timeout=0, isolation_level=None, check_same_thread=False
            )
            self._database.executescript(SETUP)
        return self._database

    def _close(self) -> None:
        if self._database is not None:
            with suppress(sqlite3.Error):
                self._database.close()
            self._database = None


_journals: dict[str, Journal] = {}


def journal_of(state: str) -> Journal:
    """Return the one journal of a state directory; it locks its file."""
    if state not in _journals:
        _journals.setdefault(state, Journal(os.path.join(state, JOURNAL_NAME)))
    return _journals[state]


def _delivered(row: tuple[object, ...]) -> Delivered:
    _, path, entry, note, version, size, provenance, *origin = row
    names = (os.fsdecode(cast(bytes, name)) for name in (path, entry, note))
    return Delivered._make([*names, version, size, Provenance(provenance), *origin])
