"""Finding what a run has written where no view has seen it. May block.

That is anywhere for a direct run, and outside the directory for one with its node's
programs. Only the paths that the line names are looked at, before and after the run,
and a change in between is taken for the run's.
"""

from __future__ import annotations

import time
from typing import Iterable, Sequence

from leoronic.shared.file_status import TICK_NS
from node.receipts.disk_looks import DiskLooks, has_hash, is_outside
from node.receipts.own_inputs import PathChange
from node.receipts.receipt import UNKNOWN, FileVersion, TaskReceipt, Versions

WATCHED_MAX = 5000  # files in the folders of one row


class UnseenWrites:
    """Compares some paths, and all that some searches find, with earlier versions."""

    def __init__(
        self, disk: DiskLooks, searches: Sequence[str], before: Versions
    ) -> None:
        self.before = before
        self.doubtful: list[str] = []  # They have changed, but after the run.
        self._disk = disk
        self._searches = searches

    @classmethod
    def from_now(
        cls, disk: DiskLooks, receipt: TaskReceipt, paths: Iterable[str]
    ) -> UnseenWrites:
        """Begin to watch a run that is about to start."""
        before = disk.versions(receipt.searches, WATCHED_MAX)
        before.update((path, disk.look(path)) for path in paths)
        return cls(disk, receipt.searches, before)

    @classmethod
    def from_add(
        cls,
        disk: DiskLooks,
        basis: str,
        receipt: TaskReceipt,
        paths: Iterable[str],
        inside: bool,
    ) -> UnseenWrites:
        """Watch a run whose start nobody has seen; `inside` its directory too."""
        before: Versions = dict.fromkeys(paths)
        searches = [each for each in receipt.searches if inside or is_outside(each)]
        for search in searches:
            before.update(disk.store.listing(basis, search).found)
        before.update(receipt.files)
        before = {path: v for path, v in before.items() if inside or is_outside(path)}
        return cls(disk, searches, before)

    def changes(self, added_ns: int = 0, ended_ns: int = 0) -> dict[str, PathChange]:
        """Return what has changed. If times are given, only that between them."""
        disk = self._disk
        changes = {}
        for path in {**self.before, **disk.versions(self._searches, WATCHED_MAX)}:
            old, now = self.before.get(path), disk.look(path)
            if old == now or (old and now and old.is_file and old[:4] == now[:4]):
                continue
            if not added_ns or _is_between(now, added_ns, ended_ns):
                is_equal = bool(old and has_hash(old) and disk.has(path, old))
                is_update = bool(old and now and old.inode not in (0, now.inode))
                changes[path] = PathChange(
                    now, bool(old), is_equal, is_update=is_update
                )
            elif old == UNKNOWN and now and now.is_file:
                self.doubtful.append(path)
        return changes


def _is_between(now: FileVersion | None, added_ns: int, ended_ns: int) -> bool:
    if now is None or not now.is_file:
        return not ended_ns
    first, last = added_ns - TICK_NS, ended_ns or time.time_ns()
    return first <= now.changed_ns <= last or first <= now.modified_ns <= last
