"""Following a directory that has moved, and removing stale receipts. May block."""

from __future__ import annotations

import os
from itertools import islice
from typing import Iterator, Sequence

from node.receipts.disk_looks import DiskLooks, is_outside
from node.receipts.receipt import FOLDER, FileVersion, Stage, TaskReceipt
from node.receipts.receipt_store import OF_ROW, Line, ReceiptStore, line_of

SAMPLED = 200  # receipts, in which a file of the present directory is looked for
OTHERS_MAX = 50  # directories in which the same line has run
NO_BASIS = "0"  # It is older than any other.
COPY = """INSERT OR IGNORE INTO receipts SELECT ?, line, key, ?, stage, summary, body
    FROM receipts WHERE place = ? AND line = ? AND stage = ?"""


def _files_of(receipt: TaskReceipt) -> Iterator[tuple[str, FileVersion]]:
    results = ((path, result.version) for path, result in receipt.results.items())
    for path, version in (*receipt.files.items(), *results):
        if version is not None:
            yield path, version


def follow_move(disk: DiskLooks, line: Line) -> None:
    """Take over the receipts of any directory that is gone, if its files are here.

    Equal names alone do not show that. Such receipts are copied without their basis, so
    that they skip nothing, but a result that may be an edit gets its backup.
    """
    store = disk.store
    query = """SELECT folder FROM bases WHERE line = ? AND place != ?
        GROUP BY place ORDER BY max(basis) DESC LIMIT ?"""
    for former in store.query(query, [line.name, line.place, OTHERS_MAX], os.fsdecode):
        old = line_of(former, line.name)
        sample = [each.receipt for each in islice(store.of_line(old), SAMPLED)]
        has_time, has_name = _likeness(disk, sample)
        if not has_name or any(_likeness(DiskLooks(former, store), sample)):
            continue
        if has_time:
            _move(store, former, disk.top)
        elif not any(islice(store.of_line(line), 1)):
            store.change(COPY, (line.place, NO_BASIS, *old, Stage.DONE))


def _likeness(disk: DiskLooks, receipts: Sequence[TaskReceipt]) -> tuple[bool, bool]:
    """Return whether a directory has a file with its time; and that, or any result."""
    has_name = False
    for receipt in receipts:
        for path, version in _files_of(receipt):
            now = None if is_outside(path) or not version.is_file else disk.look(path)
            if now is not None and now[:2] == version[:2]:
                return True, True
            has_name |= now is not None and path in receipt.results
    return False, has_name


def _move(store: ReceiptStore, former: str, top: str) -> None:
    old, new = line_of(former, "").place, line_of(top, "").place
    start, end, to = map(os.fsencode, (former + "/", former + "0", top + "/"))
    with store.together():
        store.change("UPDATE bases SET folder = ? WHERE place = ?", (to[:-1], old))
        for table in "receipts", "bases", "written":
            statement = f"UPDATE OR REPLACE {table} SET place = ? WHERE place = ?"
            store.change(statement, (new, old))
        for table in "written", "converted", "reads":
            query = f"SELECT DISTINCT path FROM {table} WHERE path > ? AND path < ?"
            paths = store.query(query, [start, end], bytes)
            statement = f"UPDATE OR REPLACE {table} SET path = ? WHERE path = ?"
            store.change(statement, *((to + p[len(start) :], p) for p in paths))


def _own_paths(receipt: TaskReceipt) -> list[str]:
    """Return what keeps a receipt: not a log or a folder that outlasts its files."""
    common = {path for path, result in receipt.results.items() if result.is_common}
    found = {
        path: version for path, version in _files_of(receipt) if path not in common
    }
    files = [p for p in found if found[p] != FOLDER or p in receipt.values]
    return files or list(found)


def remove_stale(store: ReceiptStore, keeps_unfinished: bool) -> int:
    """Remove the receipts of which no file exists; return how many tasks had them."""
    count = 0
    query = "SELECT DISTINCT folder, line FROM bases"
    for folder, name in store.query(query, (), lambda f, n: (os.fsdecode(f), str(n))):
        disk, line = DiskLooks(folder, store), line_of(folder, name)
        stale = [
            (*line, key.encode("utf-8", "surrogatepass"), basis)
            for key, basis, receipt in store.of_line(line)
            if not (keeps_unfinished and receipt.stage < Stage.FAILED)
            if not any(map(disk.look, _own_paths(receipt)))
        ]
        store.change(f"DELETE FROM receipts WHERE {OF_ROW} AND basis = ?", *stale)
        count += len(stale)
    unused = "SELECT basis FROM bases EXCEPT SELECT basis FROM receipts"
    store.drop_bases(store.query(unused, (), str))
    for table in "written", "converted", "reads":
        paths = store.query(f"SELECT DISTINCT path FROM {table}", (), bytes)
        gone = [(path,) for path in paths if not os.path.lexists(path)]
        store.change(f"DELETE FROM {table} WHERE path = ?", *gone)
    store.change("DELETE FROM equal", ())
    store.query("PRAGMA incremental_vacuum", (), tuple)
    return count
