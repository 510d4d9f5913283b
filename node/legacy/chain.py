"""The steps from each stored format to the next, which run when the state is opened.

    format 1   its own tables and records; large outputs in outputs/; the default
               directory is named after the host
    format 2   the table `rows`; all contents in files/; inputs and results are archives
    format 3   the file `format`; the table is `records`, and `rows` is a fence that
               keeps earlier versions out (database.py); tasks have workspaces
    format 4   submitters, void runs and suspect failures
    format 5   generations of traces; manifests mark what lies outside the directory
    format 6   further fields
    format 7   further fields
    format 8   direct runs and receipts; the database has its format as `user_version`

Each step is one transaction, which converts the records (conversions.py) and stores its
number. After a crash, the next start does the steps that remain. A step changes nothing
that is already in a later format, so a database without a number can take them all.

Format 1 is *imported* (format1_import.py), because by then there may be tasks both in
it and in a later format. No step would change its records.

Records name contents by their digests, and other nodes may hold those. So contents are
never converted, and loading.py and old_indexes.py read them. No step may need more than
the queue, since the trial of an update has nothing else. That is why the receipts of
old maps are made later, by commands/inputs/stored_successes.py.

To add a format: raise version.FORMAT, add a row to CONVERSIONS if a field goes or
changes its meaning, and add the last release to tests/support/versions/releases.py.
"""

from __future__ import annotations

import os
from functools import partial
from sqlite3 import Connection
from typing import Sequence

from node.disk import discard_folder, sync
from node.state import database, state_directory
from node.version import FORMAT

UPGRADING = "upgrading"  # a format 1 queue, between its replacement and its import
# Parts of the schemas, which the first page of a database holds as text.
FORMAT_1_SIGN, LATER_SIGN = b"grp INTEGER", b"key BLOB PRIMARY KEY"
FIRST_IN_PLACE = 2  # the oldest format whose database is converted where it is
PAGE_ROWS = 1000  # in memory at a time


def replace_format_1(home: str) -> None:
    """Put an empty queue in the place of one of format 1, which `upgrade` imports."""
    queue = home + "/queue"
    upgrading = f"{home}/{UPGRADING}"
    spare = partial(state_directory.dated_path, home, state_directory.DAMAGED)
    if os.path.exists(queue + ".damaged"):  # It was interrupted in a repair.
        discard_folder(queue + ".new")
        os.rename(queue + ".damaged", spare())
    if FORMAT_1_SIGN in database.first_page(queue):
        database.finish(database.create(queue + ".new"), queue + ".new")
        is_second = os.path.exists(upgrading)  # A backup was restored in mid-upgrade.
        os.rename(queue, spare() if is_second else upgrading)
    is_ready = os.path.exists(upgrading) and os.path.exists(queue + ".new")
    if is_ready and not os.path.exists(queue):
        os.rename(queue + ".new", queue)
        sync(home)


def upgrade(db: Connection, home: str, former_homes: Sequence[str]) -> list[str]:
    """Bring an intact database to today's format, and return notices for the user.

    `former_homes` are default directories of format 1 to take over.
    """
    (number,) = db.execute("PRAGMA user_version").fetchall()[0]
    if not number:
        named = int(state_directory.stored_format(home) or FIRST_IN_PLACE)
        # Under today's number, it may have been restored from a backup.
        number = named if named < FORMAT else FIRST_IN_PLACE
    if database.record_table(db) == "rows":
        _fence_off(db)
    state_directory.record_format(home)  # Earlier versions must not see what follows.
    for former in range(number, FORMAT):
        db.execute("BEGIN")
        _convert(db, former)
        db.execute(f"PRAGMA user_version={former + 1}")
        db.execute("COMMIT")
        database.checkpoint(db)
    return _import_format_1(db, home, former_homes)


def _fence_off(db: Connection) -> None:
    """Give a database of format 2 the tables of the later ones."""
    db.execute("BEGIN")
    db.execute("ALTER TABLE rows RENAME TO records")
    db.execute(database.FENCE)
    db.execute("COMMIT")


def _convert(db: Connection, former: int) -> None:
    """Rewrite the records that differ in the format after `former`."""
    rows = database.tasks_after(db, database.FIRST_TASK, PAGE_ROWS)
    while rows:
        from node.legacy.conversions import CONVERSIONS, converted  # rarely needed

        if former not in CONVERSIONS:
            return
        for key, text in rows:
            new = converted(text, former, partial(database.read, db))
            if new != text:
                db.execute(database.PUT, database.sealed(key, new))
        rows = database.tasks_after(db, rows[-1][0], PAGE_ROWS)


def _import_format_1(
    db: Connection, home: str, former_homes: Sequence[str]
) -> list[str]:
    """Import every format 1 database that belongs to this node.

    That includes those set aside as damaged, which is what format 2 did to them.
    """
    inside = [f"{home}/{UPGRADING}", *state_directory.set_aside(home)]
    inside = [folder for folder in inside if _may_be_format_1(folder)]
    former = [other for other in former_homes if _may_be_format_1(other + "/queue")]
    if not inside and not former:
        return []
    from node.legacy import format1_import  # needed once in a node's life

    notices = []
    for folder in inside:
        notices += format1_import.import_queue(db, home, folder)
    for other in former:
        if not os.path.samefile(other, home):
            notices += format1_import.import_home(db, home, other)
    return notices


def _may_be_format_1(folder: str) -> bool:
    """Return whether a folder has a database that is not clearly of a later format."""
    is_examined = os.path.exists(f"{folder}/{state_directory.EXAMINED}")
    if is_examined or not os.path.exists(folder + "/db"):
        return False
    return LATER_SIGN not in database.first_page(folder)
