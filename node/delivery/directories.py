"""Finding or creating the directories of one result at its destination.

A directory has its final rights for others before any file is put into it. Everything
here may block, so it runs in a thread.
"""

from __future__ import annotations

import os
import stat

from leoronic.shared.tree import real_path
from node.contents.filesystem import set_time, status_of
from node.contents.manifest import (
    DIRECTORY_VERSION,
    Entry,
    Kind,
    is_link_version,
    parents,
)
from node.contents.permissions import set_directory_mode
from node.contents.spelling import BACKUP, OTHER, numbered
from node.delivery.arrival import Arrival
from node.delivery.conflicts import Action


class Directories:
    """The directories of an arrival, by their paths in the result."""

    def __init__(self, arrival: Arrival) -> None:
        self._arrival = arrival
        self._found = {"": arrival.top, "/": arrival.at("/")}  # without links
        self._linked: set[str] = set()  # a link at home leads to these
        self._modes: dict[str, int] = {}  # to be set once they are filled
        self._created: set[str] = set()

    def open(self, path: str) -> str:
        """Return where a directory is, creating it if necessary."""
        for each in (*parents(path), path):
            if each not in self._found:
                self._found[each] = self._open(each)
        return self._found[path]

    def is_behind_link(self, path: str) -> bool:
        """Return whether a link leads to a directory that has been opened."""
        return path in self._linked

    def finish(self, entry: Entry) -> None:
        """Give a directory its mode and time, after all that is in it."""
        if entry.path in self._modes:
            set_directory_mode(self._found[entry.path], self._modes[entry.path])
        if entry.path in self._created and not entry.is_fresh:
            set_time(self._found[entry.path], entry.time_ns)

    def created(self) -> list[str]:
        """Return where the directories are that did not exist, the deepest first."""
        return sorted(filter(None, map(self._found.get, self._created)), reverse=True)

    def _open(self, path: str) -> str:
        arrival = self._arrival
        parent, name = os.path.split(path)
        implied = Entry(path, Kind.DIRECTORY, 0o755 & ~arrival.origin.umask)
        entry = arrival.manifest.entries.get(path, implied)
        full = os.path.join(self._found[parent], name)
        if not self._is_usable(entry, full):
            with arrival.site.locked(full):
                full = self._make(entry, full)
        real = real_path(full)
        if real != full or parent in self._linked:
            self._linked.add(path)
        if path in self._created:
            self._set_mode(entry, real, arrival.new_mode(entry, real))
        elif entry is not implied and arrival.overwrite:
            self._change_mode(entry, real)
        if entry is not implied:
            arrival.note_placed(real)
        return real

    def _is_usable(self, entry: Entry, full: str) -> bool:
        """Return whether a name is, or leads to, the directory that the task meant."""
        replaces_link = is_link_version(entry.base) or entry.is_recreated
        if not os.path.isdir(full) or (replaces_link and os.path.islink(full)):
            return False
        may_touch = self._arrival.may_touch
        return may_touch(full) and may_touch(real_path(full))

    def _make(self, entry: Entry, full: str) -> str:
        """Create a directory, under another name if need be; return that name."""
        arrival = self._arrival
        earlier = arrival.earlier.get(entry.path)
        if earlier is not None and _is_directory(earlier.path):
            arrival.note(earlier.note)
            return earlier.path
        if self._is_usable(entry, full):  # Another delivery has just made it.
            return full
        status = status_of(full)
        if status is not None and self._was_input(entry, full, status):
            backup = arrival.free_name(entry, full, BACKUP)
            self._report(Action.BACK_UP, entry, full, backup)
            os.rename(full, backup)
        elif status is not None or not arrival.may_touch(full):
            is_barred = not arrival.may_touch(real_path(full))
            full = self._other_name(entry, full)
            self._report(Action.CONFINE if is_barred else Action.YIELD, entry, full)
            if _is_directory(full):
                return full
        arrival.disks.check()
        os.mkdir(full, 0o700)
        if any(arrival.disks.unmounted()):  # It may be beneath the mount point.
            os.rmdir(full)
            arrival.disks.check()
        self._created.add(entry.path)
        arrival.changed_folders.update([full, os.path.dirname(full)])
        return full

    def _was_input(self, entry: Entry, full: str, status: os.stat_result) -> bool:
        is_meant = entry.base != DIRECTORY_VERSION or entry.is_recreated
        if not (entry.base and is_meant and self._arrival.is_replaceable(full, status)):
            return False
        return self._arrival.site.is_as_given(entry.base, full, status)

    def _other_name(self, entry: Entry, full: str) -> str:
        """Return a free name, or the one that the job's other results have taken."""
        arrival = self._arrival
        for other in numbered(full, OTHER):
            if not os.path.lexists(other):
                break
            row = arrival.site.journal.at(other)
            if row and row.job and _is_directory(other):
                if (row.job, row.entry) == (arrival.origin.job, entry.path):
                    return other
        return arrival.free_name(entry, full, OTHER)

    def _report(self, action: Action, entry: Entry, full: str, other: str = "") -> None:
        note = self._arrival.describe(action, entry, other or full)
        self._arrival.record(entry, full, note)
        if action is Action.BACK_UP:
            self._arrival.note(note)
        else:
            self._arrival.note_departure(note)

    def _change_mode(self, entry: Entry, real: str) -> None:
        present = os.stat(real).st_mode & 0o777
        mode = self._arrival.changed_mode(entry, present, entry.path in self._linked)
        if mode != present:
            self._set_mode(entry, real, mode)

    def _set_mode(self, entry: Entry, real: str, mode: int) -> None:
        self._modes[entry.path] = mode
        set_directory_mode(real, mode | 0o700)  # Its files are still to come.


def _is_directory(full: str) -> bool:
    status = status_of(full)
    return status is not None and stat.S_ISDIR(status.st_mode)
