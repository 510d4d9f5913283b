"""Following a directory that has moved, and removing stale receipts. May block."""

from __future__ import annotations

import os
from itertools import islice
from typing import Iterator

from node.receipts.disk_looks import Disk, is_outside
from node.receipts.receipt import Receipt, Stage, Version
from node.receipts.receipt_store import OF_ROW, Line, ReceiptStore, line_of

SAMPLED = 200  # receipts, in which a file of the present directory is looked for
OTHERS_MAX = 50  # directories in which the same line has run


def _files_of(receipt: Receipt) -> Iterator[tuple[str, Version]]:
    results = ((path, result.version) for path, result in receipt.results.items())
    for path, version in (*receipt.files.items(), *results):
        if version is not None:
            yield path, version


def follow_move(disk: Disk, line: Line) -> None:
    """Take over the receipts of any directory that is gone, if its files are here."""
    store = disk.store
    query = """SELECT folder FROM bases WHERE line = ? AND place != ?
        GROUP BY place ORDER BY max(basis) DESC LIMIT ?"""
    for former in store.query(query, [line.name, line.place, OTHERS_MAX], os.fsdecode):
        old = line_of(former, line.name)
        sample = [each.receipt for each in islice(store.of_line(old), SAMPLED)]
        files = [(p, v) for r in sample for p, v in _files_of(r) if not is_outside(p)]
        if _has_any(disk, files) and not _has_any(Disk(former, store), files):
            _move(store, former, disk.top)


def _has_any(disk: Disk, files: list[tuple[str, Version]]) -> bool:
    """Return whether some file has its size and time."""
    timed = ((path, version) for path, version in files if version.modified_ns)
    return any(version[:2] == (disk.look(path) or ())[:2] for path, version in timed)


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


def remove_stale(store: ReceiptStore, keeps_unfinished: bool) -> int:
    """Remove the receipts of which no file exists; return how many tasks had them."""
    count = 0
    query = "SELECT DISTINCT folder, line FROM bases"
    for folder, name in store.query(query, (), lambda f, n: (os.fsdecode(f), str(n))):
        disk, line = Disk(folder, store), line_of(folder, name)
        stale = [
            (*line, key.encode("utf-8", "surrogatepass"), basis)
            for key, basis, receipt in store.of_line(line)
            if not (keeps_unfinished and receipt.stage < Stage.FAILED)
            if not any(disk.look(path) for path, _ in _files_of(receipt))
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
