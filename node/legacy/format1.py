"""Reading a database of format 1, and converting its records to format 2.

    rows      key, grp, value, hash. A long list was written as a *group*, whose rows
              count only if the row "\\0closed GROUP" exists. Of several rows with one
              key the highest such group counts, and a NULL value is a removal. The
              node's facts have the keys "\\0meta NAME".
    outputs   n, digest, data, hash

Every key is kept, because conditions refer to tasks by key. The conversion reads no
clock and uses nothing of this node, so nodes that convert separately get equal records.
The original database is never opened, only copied.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
from hashlib import blake2b
from itertools import groupby
from operator import itemgetter
from sqlite3 import Connection, DatabaseError
from typing import Any, Dict, Iterator

from node.disk import discard_folder
from node.state import database, salvage
from records.checks import canonical

SCHEMA = (
    "CREATE TABLE rows (key BLOB, grp INTEGER, value BLOB, hash BLOB,"
    " PRIMARY KEY (key, grp)) WITHOUT ROWID",
    "CREATE TABLE outputs (n INTEGER PRIMARY KEY, digest BLOB UNIQUE,"
    " data BLOB, hash BLOB)",
)
SELECT = "SELECT key, grp, value, hash FROM rows"
META, CLOSED, AFTER_OWN_ROWS = b"\0meta ", b"\0closed ", b"\1"
OBSOLETE_FACTS = ("hours", "term", "comrades")

KEPT_FIELDS = ("k", "o", "by", "at", "id", "c", "del", "gu")
NEEDS = ("mem", "cores", "sto", "con", "if", "files", "keep", "time", "try", "pri")
DETAILS = ("node", "at", "why", "exit", "cause", "end", "took", "out", "err")
RETRY = re.compile(r"(.+)\.r[0-9]{1,4}")  # a retry was known by its id alone
OWN_ID = "0-"  # how the key of a task with an id of the user's own begins
SHOWN_CHARS = 16  # of a generated id

Fields = Dict[str, Any]  # a record as decoded JSON


class Format1Reader:
    """What a format 1 database holds. Works on a copy in the folder `scratch`."""

    def __init__(self, folder: str, scratch: str) -> None:
        discard_folder(scratch)
        os.mkdir(scratch, 0o700)
        self._scratch = scratch
        intact = _open_intact(folder, scratch)
        self.is_intact = intact is not None
        self._db = intact or _open_salvaged(folder, scratch)

    def close(self) -> None:
        """Remove the copy."""
        self._db.close()
        discard_folder(self._scratch)

    def facts(self) -> dict[str, str]:
        """Return the node's facts by name."""
        rows = self._own_rows(META)
        return {name: text for name, text in rows if name not in OBSOLETE_FACTS}

    def outputs(self) -> Iterator[salvage.Row]:
        """Yield the digest and data of each small output, the newest last."""
        return self._db.execute("SELECT digest, data FROM outputs ORDER BY n")

    def tasks(self) -> Iterator[tuple[bytes, str]]:
        """Yield the key of each task, and its record as JSON text in format 2."""
        first_tries = self._first_tries()
        for _, text in self._records():
            fields = json.loads(text)
            record = _convert(fields)
            first_try = first_tries.get((_retried_id(fields), fields["c"]))
            if first_try is not None:
                record["re"] = first_try
            yield fields["k"].encode("ascii"), canonical(record)

    def _first_tries(self) -> dict[tuple[str, str], str]:
        """Return the keys of the tasks that were retried, by their id and command."""
        named = (text for key, text in self._records() if key.startswith(OWN_ID))
        retried = {_retried_id(json.loads(text)) for text in named} - {""}
        found: dict[tuple[str, str], str] = {}
        if not retried:
            return found
        for key, text in self._records():
            if key.startswith(OWN_ID) or _generated_id(key) in retried:
                fields = json.loads(text)
                shown = fields.get("id") or _generated_id(key)
                if shown in retried:
                    found.setdefault((shown, fields["c"]), key)
        return found

    def _records(self) -> Iterator[tuple[str, bytes]]:
        """Yield the key and the JSON text of each record that counts."""
        closed = {0} | {int(number) for number, _ in self._own_rows(CLOSED)}
        query = "SELECT key, grp, value FROM rows WHERE key >= ? ORDER BY key, grp"
        rows = self._db.execute(query, (AFTER_OWN_ROWS,))
        for key, versions in groupby(rows, itemgetter(0)):
            # After damage it is unknown which groups were closed; keep all of them.
            values = [v for _, g, v in versions if g in closed or not self.is_intact]
            if values and values[-1] is not None:
                yield key.decode("ascii"), values[-1]

    def _own_rows(self, prefix: bytes) -> Iterator[tuple[str, str]]:
        query = "SELECT key, value FROM rows WHERE key < ?"
        for key, value in self._db.execute(query, (AFTER_OWN_ROWS,)):
            if key.startswith(prefix):
                yield key[len(prefix) :].decode(), value.decode()


def _convert(fields: Fields) -> Fields:
    record = {name: fields[name] for name in KEPT_FIELDS if name in fields}
    needs = {name: fields[name] for name in NEEDS if name in fields}
    if needs:
        record["n"] = canonical(needs)
    runs = {}
    for key, (worker, _, incarnation, phase, detail) in fields.get("runs", {}).items():
        known = {name: detail[name] for name in DETAILS if name in detail}
        runs[key] = [worker, incarnation, phase, known]
    if runs:
        record["runs"] = runs
    return record


def _generated_id(key: str) -> str:
    """Return the id that users saw for a task without an id of its own."""
    number, _, writer = key.partition("-")
    return f"{number}-{writer[:8]}"[:SHOWN_CHARS]


def _retried_id(fields: Fields) -> str:
    """Return the id of the task that this one retries, or ''."""
    match = RETRY.fullmatch(fields.get("id", ""))
    return match.group(1) if match else ""


def _is_intact(key: object, group: object, value: object, row_hash: object) -> bool:
    if not (isinstance(key, bytes) and isinstance(group, int)):
        return False
    if not (value is None or isinstance(value, bytes)):
        return False
    head = b"%d %d %d " % (len(key), group, -1 if value is None else len(value))
    return blake2b(head + key + (value or b""), digest_size=8).digest() == row_hash


def _open_intact(folder: str, scratch: str) -> Connection | None:
    """Open a copy of the database; None if it shows any damage."""
    db = salvage.open_copy(folder, scratch + "/intact")
    if db is None:
        return None
    try:
        database.check_structure(db)
        if all(_is_intact(*row) for row in db.execute(SELECT)):
            return db
    except (DatabaseError, ValueError) as problem:
        if salvage.is_disk_full(problem):
            raise
    db.close()
    return None


def _open_salvaged(folder: str, scratch: str) -> Connection:
    """Return a new database of format 1 with the rows that are still intact."""
    new = database.open_unchecked(scratch + "/db")
    new.execute("PRAGMA auto_vacuum=INCREMENTAL")  # as in the original: it moves tables
    new.execute("VACUUM")
    for statement in SCHEMA:
        new.execute(statement)
    database.checkpoint(new)
    old = salvage.open_copy(folder, scratch + "/damaged", database.first_page(scratch))
    if old is not None:
        with contextlib.closing(old):
            rows = (r for r in salvage.readable_rows(old, SELECT) if _is_intact(*r))
            new.execute("BEGIN")
            new.executemany("REPLACE INTO rows VALUES (?, ?, ?, ?)", rows)
            new.executemany(database.PUT_OUTPUT, salvage.readable_outputs(old))
            new.execute("COMMIT")
    return new
