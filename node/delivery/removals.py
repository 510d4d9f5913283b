"""Carrying out, or reporting, what a task removed. This follows the placing of files.

With --mirror, a name is removed at home only if all of this holds:

1. The task succeeded, and its whole result has been placed.
2. The name still has the version that the task was given.
3. It does not hold a part of the result, under another spelling or through a link.
4. No link leads to it, or the line names it through that link. If the task removed the
   link's stand-in, only the link goes.
5. No process has it open for writing.

If the task has only moved the file, it is renamed instead of being copied and removed.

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
from node.delivery.destination import link_to_free_name
from node.delivery.staging import EqualInput
from node.disk import discard


class Removals:
    """Carries out or reports the removals in one task's result."""

    def __init__(self, arrival: Arrival) -> None:
        self._arrival = arrival
        self._staying: set[str] = set()

    def not_mirrored(self) -> list[str]:
        """Return the outermost paths that stay because --mirror was not given."""
        staying = self._staying
        return sorted(path for path in staying if staying.isdisjoint(parents(path)))

    def remove(self, entry: Entry) -> None:
        """Deal with one removal; those below it come first. Raises OSError."""
        arrival = self._arrival
        if any(map(self._hides_contents, parents(entry.path))):
            return
        named = os.path.join(arrival.top, entry.path)
        parent, name = os.path.split(named)
        full = os.path.join(real_path(parent), name)
        with arrival.site.locked(full):
            status = status_of(full)
            if status is None or sqlite_files.is_database(
                sqlite_files.database_of(full)
            ):
                return  # Only SQLite may take a log away from its database.
            if not (arrival.origin.mirror or arrival.is_outside):
                self._staying.add(entry.path)
                return
            why = self._objection(entry, full, is_behind_link=full != named)
            why = why or self._carry_out(entry, full, status)
            if why:
                arrival.note(f"{arrival.shown(entry.path)} was not removed here: {why}")
            else:
                arrival.changed_folders.add(os.path.dirname(full))

    def may_rename(self, source: EqualInput, result: Entry) -> bool:
        """Return whether a removed input, as it is, could become a new result."""
        arrival = self._arrival
        full = source.path
        entry = arrival.manifest.entries.get(os.path.relpath(full, arrival.top))
        if not (entry and entry.kind is Kind.REMOVED and arrival.origin.mirror):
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
                _rename_or_leave(source.path, destination)
                arrival.changed_folders.add(os.path.dirname(source.path))
                arrival.note_placed(destination)
                return True
        return False

    def _hides_contents(self, path: str) -> bool:
        """Return whether a directory's own entry accounts for all that was in it."""
        entry = self._arrival.manifest.entries.get(path)
        if entry is None or entry.kind in (Kind.FILE, Kind.LINK):
            return entry is not None
        is_gone = entry.kind is Kind.REMOVED or entry.is_recreated
        return is_gone and os.path.islink(os.path.join(self._arrival.top, path))

    def _objection(self, entry: Entry, full: str, is_behind_link: bool) -> str:
        arrival = self._arrival
        if arrival.is_outside:
            return "it is outside the directory"
        if not arrival.is_trusted:
            return "the result is incomplete"
        if arrival.site.protected.covers(full):
            return "it is a part of Leoronic"
        if not arrival.may_touch(full):
            return confinement.MAY_NOT_CHANGE
        if is_behind_link and entry.reach is not Reach.NAMED:
            return "it lies behind a link, and the line does not name it"
        return ""

    def _carry_out(self, entry: Entry, full: str, status: os.stat_result) -> str:
        """Remove a name, or return why it stays."""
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
