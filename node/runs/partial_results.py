"""Keeping an interrupted run's partial results from the next run of its task. Blocks.

A run at home writes straight to the disks outside its directory. If it is cut off, a
line such as `cp -n` or `flac` would take the partial file for a finished one. So that
is renamed first. It is removed once its task has succeeded and made the file again, and
it gets its name back if the next run has made none. A run of another task, such as a
retry, removes it only if it is still as this node has set it aside.

Only a file that was seen in that state during the run is known to be partial. The user
may have made any other meanwhile, so that becomes a backup, which is removed only if it
is the beginning of the new result.

This concerns only a task's own targets on noted disks that were absent when it first
started. If any other has changed, such a file may be the only copy of something, and
all of them stay.
"""

from __future__ import annotations

import json
import os
import stat
import time
from contextlib import suppress
from hashlib import sha256
from typing import AbstractSet, Iterable

from node.contents.delivery_notes import BACKED_UP, abridged
from node.contents.disk_presence import DiskHold
from node.contents.filesystem import status_of
from node.contents.spelling import BACKUP, free_names, numbered
from node.disk import sync
from records.compat import NamedTuple, Protocol
from records.record import Record
from records.targets import own_paths

ENDING = ".leoronic-partial"
UNKNOWN = "unknown"  # the version of a file that cannot be examined
UNSEEN_S = 2  # A run may write for this long after the last look at its file.
BLOCK_BYTES = 512  # A disk that is pulled out may leave zeros in any of these.


def partial_path(path: str) -> str:
    """Return where a partial file is set aside. A name that is cut gets a hash."""
    if next(numbered(path, ENDING)) == path + ENDING:
        return path + ENDING
    digest = sha256(os.fsencode(os.path.basename(path))).hexdigest()
    return next(numbered(path, f".{digest[:16]}{ENDING}"))


class StartJournal(Protocol):
    """Remembers starts of tasks and partial files; see node/delivery/journal.py."""

    def start_of(self, task: str) -> str: ...
    def note_start(self, task: str, text: str) -> None: ...
    def note_partial(self, path: str, version: str) -> None: ...
    def take_partial(self, path: str) -> str: ...


class StartNote(NamedTuple):
    """What the journal has about a task's own targets, each by its path."""

    first: dict[str, str]  # the version at the task's first start
    # The first and the last modification time that the latest run was seen to give it,
    # in seconds. While it is absent, both are the time of the last look.
    written: dict[str, list[int]]
    backups: dict[str, list[str]]  # their names


class PartialResults:
    """Renames the partial results of a batch's tasks, and settles them afterwards."""

    def __init__(self, journal: StartJournal, hold: DiskHold) -> None:
        self._hold = hold
        self._journal = journal
        self.notes: dict[str, StartNote] = {}  # by task, until it is settled
        self.has_backups = False
        self._repeated: set[str] = set()  # Files of these tasks may be set aside.

    def _held(self, path: str) -> str:
        return self._hold.path_of(path) or path

    def _new_targets(self, note: StartNote) -> list[str]:
        absent = (path for path, version in note.first.items() if not version)
        return list(filter(self._hold.path_of, absent))

    def _note_of(self, task: str) -> StartNote | None:
        """The note in memory comes first, since a journal on a full disk lacks it."""
        if task in self.notes:
            return self.notes[task]
        noted = self._journal.start_of(task)
        return StartNote(*json.loads(noted)) if noted else None

    def _store(self, task: str) -> None:
        self._journal.note_start(task, json.dumps(self.notes[task]))

    def set_aside(self, record: Record) -> None:
        """Prepare for the next run of a task."""
        own = own_paths(record.needs.targets)
        if ">>" in record.command or not any(map(self._hold.path_of, own)):
            return
        now = {path: _version_at(self._held(path)) for path in own}
        noted = self._note_of(record.key)
        note = noted or StartNote(now, {}, {})
        self.notes[record.key] = note
        if noted or len(record.runs) > 1:
            self._repeated.add(record.key)
        if noted and all(note.first[path] in ("", now[path]) for path in own):
            for path in self._new_targets(note):
                with suppress(OSError):
                    self._rename(path, note)
        for path in self._new_targets(note):
            if not (now[path] and os.path.lexists(self._held(path))):
                note.written[path] = [int(time.time())] * 2
        self._store(record.key)
        self.has_backups |= bool(note.backups)

    def _rename(self, path: str, note: StartNote) -> None:
        held = self._held(path)
        status = os.lstat(held)
        if not stat.S_ISREG(status.st_mode):
            return
        first, last = note.written.get(path, (0, 0))
        is_seen = first - UNSEEN_S <= int(status.st_mtime) <= last + UNSEEN_S
        if is_seen or not status.st_size:
            partial = partial_path(held)
            os.rename(held, partial)
            self._journal.note_partial(os.path.realpath(partial), _version_at(partial))
        else:
            backup = next(free_names(held, BACKUP))
            os.rename(held, backup)
            note.backups.setdefault(path, []).append(os.path.basename(backup))
        sync(os.path.dirname(held))

    def watch(self) -> None:
        """During the runs: note what they have written so far."""
        for task, note in self.notes.items():
            before = dict(note.written)
            for path in self._new_targets(note):
                with suppress(OSError):
                    status = status_of(self._held(path))
                    now = int(status.st_mtime if status else time.time())
                    first, last = before.get(path, (now, now))
                    note.written[path] = [first if status and now >= last else now, now]
            if note.written != before:
                with suppress(OSError):
                    self._store(task)

    def review_backups(self, task: str) -> list[str]:
        """After a run: keep only the backups that are needed, and tell of those."""
        kept = []
        backups = self.notes[task].backups if task in self.notes else {}
        for path, names in backups.items():
            for name in reversed(names):
                backup = os.path.join(os.path.dirname(path), name)
                with suppress(OSError):
                    if not _remove_if_contained(self._held(backup), self._held(path)):
                        kept.append(BACKED_UP.format(path=abridged(path), other=name))
        return kept

    def on_delivered(
        self, task: str, made: AbstractSet[str], targets: Iterable[str]
    ) -> list[str]:
        """Conclude after another machine's success; tell of the backups that stay.

        `made` are the files of its result. A worker that shares the disk may have set
        `targets` aside, with no note here.
        """
        noted = self._note_of(task)
        if noted:
            self.notes[task] = noted
        kept = self.review_backups(task)
        for path in made:
            if partial_path(path) not in made:  # The task may have copied both.
                self._remove_noted_partial(self._held(path))
        self._settle_files(targets, has_succeeded=True)
        self.settle(task, has_succeeded=True)
        return kept

    def settle(self, task: str, has_succeeded: bool) -> None:
        """Conclude after a run that counts."""
        note = self.notes.pop(task, None)
        if note is None:
            return
        targets = filter(self._hold.path_of, note.first)
        if task in self._repeated:
            self._settle_files(targets, has_succeeded)
        elif has_succeeded:  # It may repeat a task that has failed or was cancelled.
            for path in targets:
                held = self._held(path)
                if _version_at(held) not in ("", UNKNOWN, note.first[path]):
                    self._remove_noted_partial(held)
        self._journal.note_start(task, "")

    def _remove_noted_partial(self, path: str) -> None:
        """The name alone proves nothing: the user may have copied such a file there."""
        partial = partial_path(path)
        version = _version_at(partial)
        if version and version == self._journal.take_partial(os.path.realpath(partial)):
            _remove_partial(path)

    def _settle_files(self, targets: Iterable[str], has_succeeded: bool) -> None:
        for path in map(self._held, targets):
            with suppress(OSError):
                if not os.path.lexists(path):
                    os.rename(partial_path(path), path)
                elif has_succeeded:
                    _remove_partial(path)


def _remove_partial(path: str) -> None:
    with suppress(OSError):
        os.unlink(partial_path(path))
        sync(os.path.dirname(path))


def _remove_if_contained(backup: str, path: str) -> bool:
    """Remove a backup if a file begins with its contents; return whether it is gone."""
    if not os.path.lexists(backup):
        return True
    if not os.path.isfile(path):
        return False
    with open(backup, "rb") as old, open(path, "rb") as new:
        for block in iter(lambda: old.read(BLOCK_BYTES), b""):
            if not new.read(BLOCK_BYTES).startswith(block.rstrip(b"\0")):
                return False
    os.unlink(backup)
    return True


def _version_at(path: str) -> str:
    """Return '' if nothing is there."""
    try:
        status = status_of(path)
    except OSError:
        return UNKNOWN
    if status is None:
        return ""
    is_file = stat.S_ISREG(status.st_mode)
    return f"{status.st_size} {status.st_mtime_ns}" if is_file else "other"
