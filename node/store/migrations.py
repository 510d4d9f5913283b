"""Opening the queue's database, whatever an earlier version or a crash left behind.

    format 1   its own tables and records (format1.py); large outputs in outputs/; the
               default directory is named after the host
    format 2   the records of today, in a table `rows`; all contents in files/
    format 3   the file `format`; the table is `records`, and `rows` is a fence that
               keeps earlier versions out (database.py); records may have more fields
    format 4   records may have a submitter, void runs and suspect failures
    format 5   records may have more fields; manifests mark the results that lie outside
               the task's directory
    format 6   records may have more fields
    format 7   records may have more fields
    format 8   records may have more fields, and direct runs

Format 2 gets the tables of format 3 in one transaction. The records and manifests of
formats 3 to 7 are read as they are, so only the number changes, before anything new is
written. A format 1 database is *imported* into the current one (format1_import.py),
because by then there may be tasks in both.

Every step is one rename or one transaction, and what it replaces stays until it is
complete. After a crash the next start therefore sees which steps remain, and does them.

To add a format: raise version.FORMAT, change database.SCHEMA, add a step to
`_upgrade_tables`, and add the last release to tests/support/versions/releases.py.
"""

from __future__ import annotations

import os
from sqlite3 import Connection, DatabaseError
from typing import Sequence

from node.disk import discard_folder, sync
from node.state import database, state_directory

UPGRADING = "upgrading"  # a format 1 queue, between its replacement and its import
# Parts of the schemas, which the first page of a database holds as text.
FORMAT_1_SIGN, LATER_SIGN = b"grp INTEGER", b"key BLOB PRIMARY KEY"


def open_database(
    home: str, former_homes: Sequence[str], notices: list[str]
) -> Connection:
    """Return the database of a locked state directory, intact and in today's format.

    `former_homes` are default directories of format 1 to take over. What the user
    should know is appended to `notices`.
    """
    _ensure_queue(home, notices)
    db = _open_or_repair(home, notices)
    try:
        _upgrade_tables(db)
        state_directory.record_format(home)
        os.makedirs(home + "/files", 0o700, exist_ok=True)
        _import_format_1(db, home, former_homes, notices)
    except BaseException:
        db.close()
        raise
    return db


def _ensure_queue(home: str, notices: list[str]) -> None:
    """Make sure that home/queue exists and is not of format 1."""
    queue = home + "/queue"
    upgrading = f"{home}/{UPGRADING}"
    if os.path.exists(queue + ".damaged"):  # format 1 was interrupted in a repair
        discard_folder(queue + ".new")
        os.rename(
            queue + ".damaged",
            state_directory.dated_path(home, state_directory.DAMAGED),
        )
    if os.path.exists(queue):
        if FORMAT_1_SIGN not in database.first_page(queue):
            return
        database.finish(database.create(queue + ".new"), queue + ".new")
        is_second = os.path.exists(upgrading)  # a backup was restored in mid-upgrade
        spare = state_directory.dated_path(home, state_directory.DAMAGED)
        os.rename(queue, spare if is_second else upgrading)
        os.rename(queue + ".new", queue)
    elif os.path.exists(upgrading) and os.path.exists(queue + ".new"):
        os.rename(queue + ".new", queue)
    elif os.path.exists(queue + ".new") and state_directory.set_aside(home):
        os.rename(queue + ".new", queue)  # a repair was interrupted at its last step
        kept = state_directory.set_aside(home)[-1]
        notices.append(f"the queue's database was damaged; it is kept as {kept}")
    else:
        if os.path.exists(home + "/files"):
            notices.append("the queue has vanished; this node starts without tasks")
        # Created under another name, because half a database would look damaged.
        database.finish(database.create(queue + ".first"), queue + ".first")
        os.rename(queue + ".first", queue)
    sync(home)


def _open_or_repair(home: str, notices: list[str]) -> Connection:
    """Open the database. If it is damaged, replace it with what can be read of it."""
    queue = home + "/queue"
    try:
        db = database.open_unchecked(queue + "/db")
        database.check(db)
        return db
    except (DatabaseError, ValueError) as problem:  # ValueError: garbled names
        if "database is locked" in str(problem):
            raise  # It is intact, but another program has it open.
        from node.state import salvage

        salvage.rebuild(queue, queue + ".new")
        # The damaged one is closed only after this rename. Under its old name, SQLite
        # would write its log into it and remove the log.
        kept = state_directory.dated_path(home, state_directory.DAMAGED)
        os.rename(queue, kept)
        os.rename(queue + ".new", queue)
        sync(home)
        notices.append(
            f"the queue's database was damaged ({problem}). What could be read was "
            f"recovered, and other comrades may supply the rest; it is kept as {kept}"
        )
    return database.open_unchecked(queue + "/db")


def _upgrade_tables(db: Connection) -> None:
    if database.record_table(db) == "rows":  # format 2
        db.execute("BEGIN")
        db.execute("ALTER TABLE rows RENAME TO records")
        db.execute(database.FENCE)
        db.execute("COMMIT")
        database.checkpoint(db)


def _import_format_1(
    db: Connection, home: str, former_homes: Sequence[str], notices: list[str]
) -> None:
    """Import every format 1 database that belongs to this node.

    That includes those set aside as damaged, which is what format 2 did to them.
    """
    inside = [f"{home}/{UPGRADING}", *state_directory.set_aside(home)]
    inside = [folder for folder in inside if _may_be_format_1(folder)]
    former = [other for other in former_homes if _may_be_format_1(other + "/queue")]
    if not inside and not former:
        return
    from node.legacy import format1_import  # needed once in a node's life

    for folder in inside:
        notices += format1_import.import_queue(db, home, folder)
    for other in former:
        if not os.path.samefile(other, home):
            notices += format1_import.import_home(db, home, other)


def _may_be_format_1(folder: str) -> bool:
    """Return whether a folder has a database that is not clearly of a later format."""
    if not os.path.exists(folder + "/db") or os.path.exists(
        f"{folder}/{state_directory.EXAMINED}"
    ):
        return False
    return LATER_SIGN not in database.first_page(folder)
