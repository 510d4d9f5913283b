"""Importing format 1 state into the current database.

An import has three steps, and repeating any of them does no harm:
1. The files get names in home/files.
2. One transaction merges the tasks, facts and small outputs into the database.
3. The old database is renamed to format-1-DATE. It is a backup and is not read again.
   If it was damaged, it becomes or remains damaged-DATE instead.
"""

from __future__ import annotations

import contextlib
import json
import os
from sqlite3 import Connection

from node.contents.hashing import DIGEST, pieces_of
from node.disk import discard, discard_folder, sync, write_atomically
from node.legacy import format1
from node.state import database, state_directory
from records.checks import canonical
from records.compat import NamedTuple
from records.encoding import decode, text_of
from records.merging import absorb
from records.purged import Purged
from records.record import UNFINISHED, derive

BACKUP = "format-1-"
PURGED = "purged/"  # the prefix of the facts that say which tasks were cleaned


class Imported(NamedTuple):
    """What an import found."""

    tasks: int
    without_inputs: int  # unfinished tasks that lack an input file on this node
    is_intact: bool


def import_queue(db: Connection, home: str, folder: str) -> list[str]:
    """Import a database that lies in this state directory; return notices."""
    outputs = home + "/outputs"
    if os.path.isdir(outputs):
        for name in filter(DIGEST.fullmatch, os.listdir(outputs)):
            os.rename(f"{outputs}/{name}", f"{home}/files/{name}")
        sync(home + "/files")
        discard_folder(outputs)
    is_set_aside = folder in state_directory.set_aside(home)
    if not is_set_aside and os.path.isdir(home + "/runs"):
        # After a kill it holds FIFOs, which would block today's cleanup of that folder.
        os.rename(home + "/runs", state_directory.dated_path(folder, "runs-"))
    imported = _merge(db, home, folder)
    kept = _retire(folder, home, imported.is_intact)
    if is_set_aside and not imported.tasks and not imported.is_intact:
        return []  # It was a damaged database of a later format.
    source = f"{folder}, which had been set aside" if is_set_aside else "format 1"
    return _notices(imported, source, kept)


def import_home(db: Connection, home: str, former: str) -> list[str]:
    """Import another state directory, or raise InUse if its node is still running."""
    lock = state_directory.lock(former)
    try:
        if not os.path.exists(former + "/queue"):
            return []  # Another ghost has just taken it.
        _link_files(former, home)
        imported = _merge(db, home, former + "/queue")
        copy = "" if imported.is_intact else _set_aside_copy(former + "/queue", home)
        backup = _retire(former + "/queue", former, is_intact=True)
        with contextlib.suppress(OSError):  # Nothing depends on the rest.
            discard_folder(former + "/files")
            discard_folder(former + "/outputs")
            # Shells that were open during the upgrade still look for the node here.
            discard(former + "/control")
            os.symlink(home + "/control", former + "/control")
    finally:
        os.close(lock)
    return _notices(imported, former, copy or backup)


def _link_files(former: str, home: str) -> None:
    """Give the files of another state directory a second name in this one."""
    for folder in filter(os.path.isdir, (former + "/files", former + "/outputs")):
        for name in filter(DIGEST.fullmatch, os.listdir(folder)):
            _link(f"{folder}/{name}", f"{home}/files/{name}")
    sync(home + "/files")
    if os.path.exists(former + "/cookies"):  # earlier cookies that are still accepted
        _link(former + "/cookies", home + "/cookies")


def _link(source: str, target: str) -> None:
    if os.path.exists(target):
        return
    try:
        os.link(source, target)
    except OSError:  # another disk, or a file system without hard links
        with open(target + ".part", "wb") as copy:
            copy.writelines(pieces_of(source))
        sync(target + ".part")
        os.rename(target + ".part", target)


def _set_aside_copy(folder: str, home: str) -> str:
    """Copy a damaged database to where the doctor finds it; return that path."""
    kept = state_directory.dated_path(home, state_directory.DAMAGED)
    os.mkdir(kept, 0o700)
    write_atomically(f"{kept}/{state_directory.EXAMINED}", b"")
    for name in os.listdir(folder):
        with contextlib.suppress(OSError):  # a bad sector; the original is kept too
            _link(f"{folder}/{name}", f"{kept}/{name}")
    return kept


def _retire(folder: str, home: str, is_intact: bool) -> str:
    """Make sure that a database is not imported again; return where it is now."""
    if is_intact:
        kept = state_directory.dated_path(home, BACKUP)
    elif folder in state_directory.set_aside(home):
        kept = folder
    else:
        kept = state_directory.dated_path(home, state_directory.DAMAGED)
    os.rename(folder, kept)
    if not is_intact:
        write_atomically(f"{kept}/{state_directory.EXAMINED}", b"")
    sync(home)
    return kept


def _merge(db: Connection, home: str, folder: str) -> Imported:
    """Merge a format 1 database into `db` in one transaction."""
    stored_files = set(os.listdir(home + "/files"))
    tasks = without_inputs = 0
    with contextlib.closing(format1.Format1Reader(folder, home + "/scratch")) as old:
        db.execute("BEGIN")
        for key, text in old.tasks():
            tasks += 1
            merged = _merged_record(text, database.read(db, key))
            db.execute(database.PUT, database.sealed(key, merged.encode("ascii")))
            if _lacks_inputs(merged, stored_files):
                without_inputs += 1
        current = database.facts(db)
        for name, text in old.facts().items():
            merged = _merged_fact(name, text, current.get(name))
            row = database.sealed((database.FACT + name).encode(), merged.encode())
            db.execute(database.PUT, row)
        db.executemany(database.PUT_OUTPUT, old.outputs())
        db.execute("COMMIT")
        database.checkpoint(db)
        return Imported(tasks, without_inputs, old.is_intact)


def _merged_record(old: str, current: bytes | None) -> str:
    if current is None:
        return old  # If it cannot be decoded, loading sets it aside and reports it.
    try:
        return text_of(absorb(decode(current.decode("ascii")), decode(old)))
    except ValueError:
        return current.decode("ascii")


def _merged_fact(name: str, old: str, current: str | None) -> str:
    """Merge what accumulates. For the rest, such as the node's id, `current` wins."""
    if current is None:
        return old
    if name == "writers":
        return " ".join(dict.fromkeys([*old.split(), *current.split()]))
    if name.startswith(PURGED):
        purged = Purged()
        purged.add(name, json.loads(old) + json.loads(current))
        return canonical(purged.intervals.get(name, []))
    return current


def _lacks_inputs(text: str, stored_files: set[str]) -> bool:
    if "files" not in text or stored_files.issuperset(DIGEST.findall(text)):
        return False  # the usual case, which needs no decoding
    try:
        record = decode(text)
    except ValueError:
        return False
    inputs = {file.digest for file in record.needs.files}
    return derive(record) in UNFINISHED and not inputs <= stored_files


def _notices(imported: Imported, source: str, kept: str) -> list[str]:
    tasks = "1 task" if imported.tasks == 1 else f"{imported.tasks} tasks"
    if imported.is_intact:
        fate = f"The old database is now {kept}; you may remove it"
    else:
        fate = f"The old database is damaged, so some may be missing; it is in {kept}"
    notices = [f"upgraded {tasks} from {source}. {fate}"]
    if imported.without_inputs:
        notices.append(
            f"{imported.without_inputs} of these tasks cannot start until another "
            "comrade supplies their input files, which are missing here. If none has "
            "them, delete those tasks and add them again"
        )
    return notices
