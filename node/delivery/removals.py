"""Carrying out, or reporting, what a task removed. This follows the placing of files.

Unless files are to be kept, a name is removed at home if all of this holds:

1. The task succeeded, and the rest of its result has been placed and synced.
2. The name still has the version that the task was given.
3. It does not hold a part of the result, under another spelling or through a link.
4. No link leads to it, or the line names it through that link. If the task removed the
   link's stand-in, only the link goes.
5. No process has it open for writing.

If one of the last four fails, a direct run does better, unless the user has changed the
file. A file that the task has only moved is renamed, instead of copied and removed.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress

from leoronic.shared.file_status import signature
from leoronic.shared.tree import real_path
from node.contents import confinement, sqlite_files
from node.contents.filesystem import status_of
from node.contents.manifest import Entry, Kind, Reach, parents
from node.contents.spelling import respell
from node.delivery.arrival import Arrival
from node.delivery.conflicts import Action, RunIsVoid, is_from_rival
from node.delivery.destination import link_to_free_name
from node.delivery.staging import EqualInput
from node.disk import discard


class Removals:
    """Carries out or reports the removals in one task's result."""

    def __init__(self, arrival: Arrival) -> None:
        self._arrival = arrival
        self._staying: set[str] = set()
        self._is_trusted = False

    def begin(self) -> None:
        """Learn that all files have been placed. One that stays stops no other."""
        self._is_trusted = self._arrival.is_trusted

    def not_mirrored(self) -> list[str]:
        """Return the outermost paths that stay because files are to be kept."""
        staying = self._staying
        return sorted(path for path in staying if staying.isdisjoint(parents(path)))

    def check(self, entry: Entry) -> None:
        """Before anything is placed: raise RunIsVoid if a direct run does better."""
        arrival = self._arrival
        full, status = self._find(entry)
        if not (arrival.origin.mirror and arrival.is_trusted):
            return
        if status is None:
            if arrival.origin.is_of_calls and not os.path.lexists(full):
                raise arrival.void_for(Action.YIELD_TO_UPDATE, entry)  # as in a queue
            return
        if full != arrival.at(entry.path) and entry.reach is not Reach.NAMED:
            raise arrival.void_for(Action.YIELD_AT_LINK, entry)
        for writer in arrival.writers(full, status):
            raise arrival.void_for(Action.YIELD_TO_WRITER, entry, writer.who)
        row = arrival.site.journal.at(full)
        if row is not None and is_from_rival(row, arrival.origin):
            if not arrival.site.is_as_given(entry.base, full, status):
                raise arrival.void_for(Action.YIELD_TO_UPDATE, entry)
        if stat.S_ISREG(status.st_mode) and status.st_nlink > 1:
            # A result that looks like it may be a copy, or the very file.
            results = arrival.manifest.entries.values()
            look = status.st_size, status.st_mtime_ns
            looks = ((e.size, e.time_ns) for e in results if e.kind is Kind.FILE)
            if look in looks and arrival.site.is_as_given(entry.base, full, status):
                raise RunIsVoid(f"it moves {arrival.shown(entry.path)}, a hard link")

    def _find(self, entry: Entry) -> tuple[str, os.stat_result | None]:
        """Return where a name is, and its status if it is ours to remove."""
        parent, name = os.path.split(self._arrival.at(entry.path))
        full = os.path.join(real_path(parent), name)
        # Only SQLite may take a log away from its database.
        is_log = sqlite_files.is_database(sqlite_files.database_of(full))
        if is_log or any(map(self._hides_contents, parents(entry.path))):
            return full, None
        return full, status_of(full)

    def remove(self, entry: Entry) -> None:
        """Deal with one removal; those below it come first. Raises OSError."""
        arrival = self._arrival
        full, status = self._find(entry)
        if status is None:
            return
        if not arrival.origin.mirror:
            self._staying.add(entry.path)
            return
        with arrival.site.locked(full):
            why = self._objection(entry, full, full != arrival.at(entry.path))
            why = why or self._carry_out(entry, full)
        if why:
            shown = arrival.shown(entry.path)
            arrival.note_departure(f"{shown} was not removed here: {why}")
        else:
            arrival.changed_folders.add(os.path.dirname(full))

    def may_rename(self, source: EqualInput, result: Entry) -> bool:
        """Return whether a removed input, as it is, could become a new result."""
        arrival = self._arrival
        full = source.path
        entry = self._entry_at(full)
        if not (entry.kind is Kind.REMOVED and arrival.origin.mirror):
            return False
        status = status_of(full)
        return (
            status is not None
            and signature(status) == signature(source.status)
            and (status.st_nlink, status.st_mtime_ns) == (1, result.time_ns)
            and stat.S_IMODE(status.st_mode) == result.mode
            and real_path(full) == full
            and not any(map(self._hides_contents, parents(entry.path)))
            and not self._objection(entry, full, is_behind_link=False)
            and not (arrival.placed.find(full) or arrival.writers(full, status))
        )

    def rename(self, source: EqualInput, result: Entry, destination: str) -> bool:
        """Place a result by renaming that input; return whether that was possible."""
        arrival = self._arrival
        with arrival.site.locked(source.path), suppress(OSError):
            if self.may_rename(source, result) and not os.path.lexists(destination):
                arrival.keep_version(source.path, source.status, is_leaving=False)
                arrival.record(result, destination, "")
                arrival.record_removal(self._entry_at(source.path), source.path)
                _rename_or_leave(source.path, destination)
                arrival.changed_folders.add(os.path.dirname(source.path))
                arrival.note_placed(destination)
                return True
        return False

    def _entry_at(self, full: str) -> Entry:
        entries = self._arrival.manifest.entries
        inside = entries.get(os.path.relpath(full, self._arrival.top))
        return inside or entries.get(full) or Entry(full, Kind.FILE)

    def _hides_contents(self, path: str) -> bool:
        """Return whether a directory's own entry accounts for all that was in it."""
        entry = self._arrival.manifest.entries.get(path)
        if entry is None or entry.kind in (Kind.FILE, Kind.LINK):
            return entry is not None
        is_gone = entry.kind is Kind.REMOVED or entry.is_recreated
        return is_gone and os.path.islink(self._arrival.at(path))

    def _objection(self, entry: Entry, full: str, is_behind_link: bool) -> str:
        arrival = self._arrival
        if not (self._is_trusted or arrival.is_trusted):
            return "the result is incomplete"
        if arrival.site.protected.covers(full):
            return "it is a part of Leoronic"
        if not arrival.may_touch(full):
            return confinement.MAY_NOT_CHANGE
        if is_behind_link and entry.reach is not Reach.NAMED:
            return "it lies behind a link, and the line does not name it"
        return ""

    def _carry_out(self, entry: Entry, full: str) -> str:
        """Remove a name, or return why it stays."""
        status = status_of(full)
        if status is None:
            return ""
        result = self._arrival.placed.find(full)
        if result == full:
            return "the result is there now"
        if result:  # The task changed only the spelling.
            respell(result)
        elif not self._arrival.site.is_as_given(entry.base, full, status):
            return "it has changed"
        elif not stat.S_ISDIR(status.st_mode):
            writers = self._arrival.writers(full, status)
            if writers:
                return f"it is open for writing in {writers[0].who}"
            self._arrival.keep_version(full, status, is_leaving=True)
            self._arrival.record_removal(entry, full)
            os.unlink(full)
        elif os.listdir(full):
            return "it is not empty"
        else:
            os.rmdir(full)
        return ""


def _rename_or_leave(source: str, destination: str) -> None:
    if link_to_free_name(source, destination):
        try:
            discard(source)
        except OSError:  # Its folder is read-only, and the two must not be one file.
            os.unlink(destination)
            raise
