"""One result at its destination: what placing its directories and files have in common.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import os
import stat
import time
from contextlib import suppress

from leoronic.inputs.tree import as_task_sees
from node.contents import confinement, permissions, sqlite_files
from node.contents.confinement import is_inside
from node.contents.delivery_notes import abridged
from node.contents.filesystem import set_mode
from node.contents.manifest import LARGE_BYTES, Entry, Manifest, Reach
from node.delivery.conflicts import Action, Origin
from node.delivery.destination import DeliverySite, has_log, version_at
from node.delivery.journal import Delivered, Provenance
from node.delivery.single_copies import DeliveredFile, keep_for_tasks
from node.delivery.spelling import Spellings, free_names
from node.delivery.staging import StagedEntry
from node.delivery.writers import Writer


class Arrival:
    """A result on its way into `top`, an existing directory without links.

    With `overwrite` false, every existing file stays as it is. With `is_outside`, it is
    the part of a result that lies outside the task's directory.
    """

    def __init__(
        self,
        home: DeliverySite,
        top: str,
        manifest: Manifest,
        origin: Origin,
        overwrite: bool,
        is_outside: bool,
    ) -> None:
        if manifest.is_confined:
            origin = origin._replace(is_untrusted=True)
        self.home = home
        self.top = top
        self.manifest = manifest
        self.origin = origin
        self.overwrite = overwrite
        self.is_outside = is_outside
        self.notes = list(manifest.notes)
        self.problems = list(manifest.problems)
        self.is_whole = True  # false once an entry has been left out
        self.earlier = home.journal.of_run(origin.run) if overwrite else {}
        self.placed = Spellings()  # the paths that hold this result
        self.files: dict[str, DeliveredFile] = {}  # by their paths in the result
        self._expected: dict[str, Entry] = {}  # by the paths that they are to have
        self.changed_folders: set[str] = set()  # to be synced
        self._creation_limits: dict[str, int] = {}  # by directory
        self._lead = "/" if as_task_sees(top) == "/" else ""  # of a path in a note

    @property
    def is_trusted(self) -> bool:
        """Whether the result may replace and remove the task's inputs."""
        origin = self.origin
        is_complete = self.is_whole and not self.problems
        return origin.succeeded and origin.had_everything and is_complete

    def may_touch(self, full: str) -> bool:
        """Return whether the result's worker has any say over a path without links."""
        if self.origin.is_untrusted:
            return is_inside(self.top, full, self.home.protected)
        return True

    def is_replaceable(self, full: str, status: os.stat_result) -> bool:
        """Return whether what is at a path may give way to the result at all."""
        is_plain = stat.S_ISREG(status.st_mode) or stat.S_ISLNK(status.st_mode)
        is_open = self.overwrite and not self.home.protected.covers(full)
        return is_plain and is_open and self.may_touch(full)

    def may_displace(self, full: str, status: os.stat_result) -> bool:
        """Outside the directory, a result may change only what its chain has placed."""
        if not self.is_outside:
            return True
        row = self.delivery_at(full, status)
        origin = self.origin
        return row is not None and (row.task == origin.task or row.task in origin.after)

    def delivery_at(self, full: str, status: os.stat_result) -> Delivered | None:
        """Return the delivery that has put a file's present contents there, if any."""
        row = self.home.journal.at(full)
        return row if row and row.version == version_at(full, status) else None

    def note_placed(self, full: str) -> None:
        """Note that a path holds a part of this result."""
        self.placed.add(full)
        self.changed_folders.add(os.path.dirname(full))
        entry = self._expected.pop(full, None)
        if entry is not None:
            with suppress(OSError):
                time_ns = os.lstat(full).st_mtime_ns if entry.is_large else 0
                self.files[entry.path] = DeliveredFile(entry, full, time_ns)

    def expect(self, entry: Entry, full: str) -> None:
        """Note which entry the next `note_placed` of a path is about."""
        if entry.size:
            self._expected[full] = entry

    def writers(self, full: str, status: os.stat_result) -> list[Writer]:
        """Return who would go on writing to a file after it has lost its name."""
        return self.home.writers.of(full, status, self.origin.added_ns)

    def keep_version(self, full: str, status: os.stat_result, is_leaving: bool) -> None:
        """Keep a file for unfinished tasks, before it loses its name or changes."""
        origin = self.origin
        contents = self.home.contents
        if not origin.has_others or self.home.kept is None:
            return
        is_in_place = keep_for_tasks(contents, full, status, origin.spent, is_leaving)
        # To keep these for any task that may open them would double a library.
        most = LARGE_BYTES if origin.is_large else contents.copy_limit
        if not is_in_place and status.st_size <= most:
            self.home.kept.keep(full, status, is_leaving)

    def free_name(self, entry: Entry, full: str, ending: str) -> str:
        """Return the first numbered name that neither the disk nor the result has."""
        return next(
            other
            for other in free_names(full, ending)
            if _beside(entry, other) not in self.manifest.entries
        )

    # --- modes ------------------------------------------------------------------------

    def new_mode(self, entry: Entry, full: str) -> int:
        """Return the mode for an entry that was just created at a path."""
        directory = os.path.dirname(full)
        if directory not in self._creation_limits:
            limit = permissions.creation_limit(directory)
            unasked = self.origin.umask if self.origin.is_untrusted else 0
            self._creation_limits[directory] = limit & ~unasked
        mode = entry.mode & self._creation_limits[directory]
        return self.safe_mode(entry, full, mode)

    def safe_mode(self, entry: Entry, full: str, mode: int) -> int:
        """Return a mode without the rights that need another group or ACL."""
        safe = mode & permissions.audience_limit(entry, full)
        if safe != mode:
            why = "it may be a copy of a file with another group or ACL"
            self.note(f"{self.shown(entry.path)} got mode {safe:o}, since {why}")
        return safe

    def changed_mode(self, entry: Entry, present: int, is_behind_link: bool) -> int:
        """Return the mode for an entry whose name has the mode `present` now."""
        mode = permissions.changed_mode(entry, present, self.origin.umask)
        present = present & 0o777
        path = self.shown(entry.path)
        if is_behind_link and entry.reach is Reach.UNLIKELY:
            if mode != present:
                self.note(f"{path} lies behind a link, and keeps its mode")
            return present
        is_uncertain = is_behind_link and entry.reach is not Reach.NAMED
        if not (self.origin.is_untrusted or is_uncertain):
            return mode
        allowed = permissions.no_wider(mode, present)
        if allowed != mode:
            why = "lies behind a link" if is_uncertain else confinement.IS_UNTRUSTED
            self.note(f"{path} {why}, so it was not opened to others")
        return allowed

    def change_mode(self, staged: StagedEntry, status: os.stat_result) -> None:
        """Give a file that stays in place, and its logs, the mode of the result."""
        entry = staged.entry
        full = staged.destination
        mode = self.changed_mode(entry, status.st_mode, staged.is_behind_link)
        mode = self.safe_mode(entry, full, mode)
        if mode != status.st_mode & 0o777:
            set_mode(full, mode)
            if has_log(full, status):
                for log in sqlite_files.logs_beside(full):
                    set_mode(log, mode)

    # --- reporting --------------------------------------------------------------------

    def shown(self, path: str) -> str:
        """Return a path of the result as a note names it."""
        return abridged(self._lead + path)

    def describe(self, action: Action, entry: Entry, other: str, who: str = "") -> str:
        """Return the note for an action that involves a second name."""
        shown = other
        if other.startswith(self.top.rstrip("/") + "/"):
            shown = self._lead + os.path.relpath(other, self.top)
        return action.value.format(path=self.shown(entry.path), other=shown, who=who)

    def note(self, note: str) -> None:
        """Tell the user something, unless it is empty."""
        if note:
            self.notes.append(note)

    def record(
        self, entry: Entry, full: str, note: str, provenance: Provenance | None = None
    ) -> None:
        """Write the journal. This comes before the change that it describes."""
        origin = self.origin
        self.expect(entry, full)
        if provenance is None and entry.version == entry.base:
            provenance = Provenance.USER
        elif provenance is None:
            provenance = Provenance.RESULT if origin.succeeded else Provenance.LEFTOVER
        if self.overwrite:
            what = (full, entry.path, note, entry.version, entry.size, provenance)
            whose = (origin.run, origin.task, origin.task_order, origin.job)
            self.home.journal.add(Delivered(*what, *whose, time.time_ns()))


def _beside(entry: Entry, other: str) -> str:
    return os.path.join(os.path.dirname(entry.path), os.path.basename(other))
