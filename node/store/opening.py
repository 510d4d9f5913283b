"""Opening the queue's database, whatever an earlier version or a crash left behind.

Every step is one rename or one transaction, and what it replaces stays until it is
complete. After a crash the next start therefore sees which steps remain, and does them.
"""

from __future__ import annotations

import os
from sqlite3 import Connection, DatabaseError
from typing import Sequence

from node.disk import sync
from node.legacy import chain
from node.state import database, state_directory


def open_database(
    home: str, former_homes: Sequence[str], notices: list[str]
) -> Connection:
    """Return the database of a locked state directory, intact and in today's format.

    `former_homes` are default directories of format 1 to take over. What the user
    should know is appended to `notices`.
    """
    chain.replace_format_1(home)
    if not os.path.exists(home + "/queue"):
        _make_queue(home, notices)
    db = _open_or_repair(home, notices)
    try:
        os.makedirs(home + "/files", 0o700, exist_ok=True)
        notices += chain.upgrade(db, home, former_homes)
    except BaseException:
        db.close()
        raise
    return db


def _make_queue(home: str, notices: list[str]) -> None:
    queue = home + "/queue"
    if os.path.exists(queue + ".new") and state_directory.set_aside(home):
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
