"""The state that the steps of placing one result share.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import os
import stat
import time
from contextlib import suppress
from typing import Callable, Collection

from leoronic.shared.tree import as_task_sees
from node.contents import confinement, permissions, sqlite_files
from node.contents.confinement import is_inside
from node.contents.delivery_notes import abridged
from node.contents.disk_presence import DiskHold
from node.contents.filesystem import set_mode
from node.contents.manifest import LARGE_BYTES, Entry, Manifest, Reach
from node.contents.spelling import Spellings, free_names
from node.delivery.conflicts import FOR_A_DIRECT_RUN, Action, Origin, RunIsVoid
from node.delivery.destination import DeliverySite, has_log, located, version_at
from node.delivery.journal import REMOVED, Delivered, Provenance
from node.delivery.single_copies import DeliveredFile, keep_for_tasks
from node.delivery.staging import StagedEntry
from node.delivery.writers import Writer
from node.workspace.cache_names import is_cache


class Arrival:
    """The state and the rules for placing one result in the directory `top`.

    `top` exists, and its path has no links. With `overwrite` false, every existing file
    stays as it is. An entry with an absolute path lies outside that directory.
    """

    def __init__(
        self,
        site: DeliverySite,
        top: str,
        manifest: Manifest,
        origin: Origin,
        overwrite: bool,
    ) -> None:
        if manifest.is_confined:
            origin = origin._replace(is_untrusted=True)
        self.site = site
        self.top = top
        self.manifest = manifest
        self.origin = origin
        self.overwrite = overwrite
        self.notes = list(manifest.notes)
        self.problems = list(manifest.problems)
        self.disks = DiskHold()  # those of its Staging
        self.has_departed = False  # see `note_departure`
        self.is_whole = True  # false once an entry has been left out
        # What an interrupted delivery of this run has placed, by path in the result.
        self.earlier = site.journal.of_run(origin.run) if overwrite else {}
        self.placed = Spellings()  # the paths that hold this result
        self.files: dict[str, DeliveredFile] = {}  # by their paths in the result
        self._expected: dict[str, Entry] = {}  # by the paths that they are to have
        self.changed_folders: set[str] = set()  # to be synced
        self._creation_limits: dict[str, int] = {}  # by directory
        self.is_cache: Callable[[str], bool] = is_cache  # for a path in the result
        # For a map's task: the earlier results that have been edited.
        self.edited: Collection[str] | None = None
        self.skew_ns: int | None = None  # of a file server's clock against ours

    @property
    def added_ns(self) -> int:
        """The time of the task's add, by the destination's clock."""
        return self.origin.added_ns + (self.skew_ns or 0)

    def at(self, path: str) -> str:
        """Return where a path of the result is, with any links on the way."""
        return located(self.top, path)

    @property
    def is_trusted(self) -> bool:
        """Whether the result may replace and remove the task's inputs."""
        origin = self.origin
        is_complete = self.is_whole and not self.problems
        return origin.succeeded and origin.had_everything and is_complete

    def may_touch(self, full: str) -> bool:
        """Return whether the result's worker may change a path, given without links."""
        if self.origin.is_untrusted:
            return is_inside(self.top, full, self.site.protected)
        return True

    def is_replaceable(self, full: str, status: os.stat_result) -> bool:
        """Return whether what is at a path may give way to the result at all."""
        is_plain = stat.S_ISREG(status.st_mode) or stat.S_ISLNK(status.st_mode)
        is_open = self.overwrite and not self.site.protected.covers(full)
        return is_plain and is_open and self.may_touch(full)

    @property
    def may_be_void(self) -> bool:
        """Whether a direct run can still take the place of this result."""
        is_untouched = self.overwrite and not self.earlier
        return is_untouched and self.origin.may_run_directly

    def void_for(self, action: Action, entry: Entry, who: str = "") -> RunIsVoid:
        """Return the reason for one of the actions that FOR_A_DIRECT_RUN lists."""
        text = FOR_A_DIRECT_RUN[action]
        return RunIsVoid(text.format(path=self.shown(entry.path), who=who))

    def delivery_at(self, full: str, status: os.stat_result) -> Delivered | None:
        """Return the delivery that has put a file's present contents there, if any."""
        row = self.site.journal.at(full)
        return row if row and row.version == version_at(full, status) else None

    def note_placed(self, full: str) -> None:
        """Note that a path holds a part of this result."""
        self.placed.add(full)
        self.changed_folders.add(os.path.dirname(full))
        entry = self._expected.pop(full, None)
        if entry is not None and entry.size:
            with suppress(OSError):
                time_ns = os.lstat(full).st_mtime_ns if entry.is_large else 0
                self.files[entry.path] = DeliveredFile(entry, full, time_ns)

    def expect(self, entry: Entry, full: str) -> None:
        """Note which entry the next `note_placed` of a path is about."""
        self._expected[full] = entry

    def writers(self, full: str, status: os.stat_result) -> list[Writer]:
        """Return who would go on writing to a file after it has lost its name."""
        return self.site.writers.of(full, status, self.origin.added_ns)

    def keep_version(self, full: str, status: os.stat_result, is_leaving: bool) -> None:
        """Keep a file for unfinished tasks, before it loses its name or changes."""
        origin = self.origin
        contents = self.site.contents
        if not origin.has_others or self.site.kept is None:
            return
        is_in_place = keep_for_tasks(contents, full, status, origin.spent, is_leaving)
        # A job with large data keeps only small files. Keeping every file that a task
        # might open would double the space that the data takes.
        size_max = LARGE_BYTES if origin.is_large else contents.copy_limit
        if not is_in_place and status.st_size <= size_max:
            self.site.kept.keep(full, status, is_leaving)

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
        return abridged(path)

    def describe(self, action: Action, entry: Entry, other: str, who: str = "") -> str:
        """Return the note for an action that involves a second name."""
        shown = as_task_sees(other)
        if other.startswith(self.top.rstrip("/") + "/"):
            shown = os.path.relpath(other, self.top)
        return action.value.format(path=self.shown(entry.path), other=shown, who=who)

    def note(self, note: str) -> None:
        """Tell the user something, unless it is empty."""
        if note:
            self.notes.append(note)

    def note_departure(self, note: str) -> None:
        """Tell the user where the files differ from those of a local bash.

        If the task has promised those and succeeded, its call fails.
        """
        self.has_departed = True
        is_problem = self.overwrite and self.origin.is_exact and self.origin.succeeded
        (self.problems if is_problem else self.notes).append(note)

    def record_removal(self, entry: Entry, full: str) -> None:
        """Write the journal, so that a job's other tasks do not blame the user."""
        if self.origin.job:
            self.record(entry._replace(digest=REMOVED), full, "")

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
            row = Delivered(
                path=full,
                entry=entry.path,
                note=note,
                version=entry.version,
                size=entry.size,
                provenance=provenance,
                run=origin.run,
                task=origin.task,
                task_order=origin.task_order,
                job=origin.job,
                time_ns=time.time_ns(),
            )
            self.site.journal.add(row)


def _beside(entry: Entry, other: str) -> str:
    return os.path.join(os.path.dirname(entry.path), os.path.basename(other))
