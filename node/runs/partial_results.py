"""Keeping an interrupted run's partial results from the next run of its task. Blocks.

A run at home writes straight to the disks outside its directory. If it is cut off, a
line such as `cp -n` or `flac` would take the partial file for a finished one. So that
is renamed first. It is removed once a run has succeeded and made the file again, and it
gets its name back if the run has made none.

This concerns only a task's own targets on noted disks that were absent when it first
started. If any other has changed, such a file may be the only copy of something, and
all of them stay.
"""

from __future__ import annotations

import json
import os
import stat
from contextlib import suppress

from node.contents.disk_presence import DiskHold
from node.contents.filesystem import status_of
from node.disk import sync
from records.compat import Protocol
from records.record import Record
from records.targets import Sharing

ENDING = ".leoronic-partial"


class StartJournal(Protocol):
    """Remembers a text for each task that has started; see node/delivery/journal.py."""

    def start_of(self, task: str) -> str: ...
    def note_start(self, task: str, text: str) -> None: ...


class PartialResults:
    """Renames the partial results of a batch's tasks, and settles them afterwards."""

    def __init__(self, journal: StartJournal, hold: DiskHold) -> None:
        self._hold = hold
        self._journal = journal
        self._paths: dict[str, list[str]] = {}  # by task: those that may be set aside

    def set_aside(self, record: Record) -> None:
        """Prepare for the next run of a task."""
        own = [t.path for t in record.needs.targets if t.sharing is Sharing.OWN]
        paths = [self._hold.path_of(path) or path for path in own]
        if ">>" in record.command or paths == own:
            return
        now = list(map(_version_at, paths))
        noted = self._journal.start_of(record.key)
        first = json.loads(noted) if noted else now
        if not noted:
            self._journal.note_start(record.key, json.dumps(now))
        new = [
            p for p, plain, then in zip(paths, own, first) if p != plain and not then
        ]
        self._paths[record.key] = paths if noted or len(record.runs) > 1 else []
        if noted and all(then in ("", each) for then, each in zip(first, now)):
            for path in new:
                with suppress(OSError):
                    if stat.S_ISREG(os.lstat(path).st_mode):
                        os.rename(path, path + ENDING)

    def settle(self, task: str, has_succeeded: bool) -> None:
        """Conclude after a run that counts."""
        if task not in self._paths:
            return
        for path in self._paths.pop(task):
            with suppress(OSError):
                if not os.path.lexists(path):
                    os.rename(path + ENDING, path)
                elif has_succeeded:
                    os.unlink(path + ENDING)
                    sync(os.path.dirname(path))
        self._journal.note_start(task, "")


def _version_at(path: str) -> str:
    """Return '' if nothing is there."""
    try:
        status = status_of(path)
    except OSError:
        return "unknown"
    if status is None:
        return ""
    is_file = stat.S_ISREG(status.st_mode)
    return f"{status.st_size} {status.st_mtime_ns}" if is_file else "other"
