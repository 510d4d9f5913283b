"""What a run does to files that it writes without a delivery. May block.

The files are looked at before and after the run, and their contents are never compared.
The journal remembers those that tasks have made. If the user has edited one
since, a later try of the task first makes a backup, as a delivery would.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from typing import Callable, Iterable

from leoronic.shared.file_status import has_size_and_time, has_stamp, stamp_of
from node.contents.delivery_notes import BACKED_UP, abridged
from node.contents.spelling import BACKUP, free_names
from node.disk import discard, sync
from records.compat import Protocol
from records.targets import DirectWrite


class ResultJournal(Protocol):
    """The node's memory of such results; see node/delivery/journal.py."""

    def is_outside_result(self, path: str) -> bool: ...
    def was_outside_result(self, path: str) -> bool: ...
    def note_outside_result(self, path: str, status: os.stat_result) -> None: ...


class WatchedPaths:
    """The paths of one batch. `reach` says under which name a path is looked at."""

    def __init__(
        self, journal: ResultJournal, reach: Callable[[str], str] = str
    ) -> None:
        self.before: dict[str, os.stat_result | None] = {}
        self._journal = journal
        self._reach = reach
        self._unclaimed: set[str] = set()  # those that had no file of the user's
        self._backups: dict[str, str] = {}

    def look(self, paths: Iterable[str], is_repeat: bool) -> None:
        """Before a run: take in some paths. Raises OSError if a backup fails."""
        for path in paths:
            status = self.before[path] = self.status_at(path)
            if status is None or self._journal.is_outside_result(path):
                self._unclaimed.add(path)
            elif is_repeat and stat.S_ISREG(status.st_mode):
                if self._journal.was_outside_result(path):
                    self._back_up(path)

    def _back_up(self, path: str) -> None:
        import shutil  # Few runs need it, and it loads three compressors.

        backup = next(free_names(path, BACKUP))
        try:
            shutil.copy2(path, backup)
            sync(backup)
            sync(os.path.dirname(backup))
        except OSError:
            discard(backup)
            raise
        self._backups[path] = backup
        self._unclaimed.add(path)

    def status_at(self, path: str) -> os.stat_result | None:
        """Return what is at a path now."""
        try:
            return os.lstat(self._reach(path) or path)
        except OSError:
            return None

    def write_at(self, path: str, counts_folder: bool = False) -> DirectWrite:
        """After a run: return what it has done at a path, and remember a result."""
        before = self.before.get(path)
        now = self.status_at(path) if path in self.before else None
        if now is None:
            return DirectWrite.NONE
        if not stat.S_ISREG(now.st_mode):
            is_made = before is None and counts_folder
            return DirectWrite.CREATED if is_made else DirectWrite.NONE
        is_unclaimed = path in self._unclaimed
        if before and has_size_and_time(now, before.st_size, before.st_mtime_ns):
            # A second `cp -p` changes only the status of its result.
            if not is_unclaimed or has_stamp(now, stamp_of(before)):
                return DirectWrite.NONE
        if is_unclaimed:
            self._journal.note_outside_result(path, now)
        return DirectWrite.CREATED if before is None else DirectWrite.REWRITTEN

    def has_changed(self, path: str) -> bool:
        """Return whether a path has another status than before the run."""
        before, now = self.before[path], self.status_at(path)
        if before is None or now is None:
            return before is not now
        return not has_stamp(now, stamp_of(before))

    def settle_backups(self, directory: str = "") -> list[str]:
        """Remove the backups that were not needed, and tell of the others.

        Their paths are shown from `directory`, if that is given.
        """
        remarks = []
        for path, backup in self._backups.items():
            if self.has_changed(path):
                name = os.path.basename(backup)
                shown = os.path.relpath(path, directory) if directory else path
                remarks.append(BACKED_UP.format(path=abridged(shown), other=name))
            else:
                with suppress(OSError):
                    os.unlink(backup)
        self._backups = {}
        return remarks
