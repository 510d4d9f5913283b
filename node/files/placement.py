"""Placing one result in a directory of the user's.

1. Create the directories, and write every file under a temporary name.
2. If the result replaces inputs, sync: they may be the user's only copies.
3. For each file, decide (conflicts.py), write the journal, then rename.
4. Carry out or report the removals.

A file is under its name whole or not at all. After a crash at any point, placing the
result again completes it without making a second copy of anything. A file that fails
does not stop the others, but from then on nothing is replaced without a backup.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import os
import stat
import time
from contextlib import contextmanager, suppress
from itertools import count
from typing import Iterator, NamedTuple

from node.errors import words
from node.files.conflicts import Action, Occupant, Origin, decide
from node.files.destination import (
    Home,
    has_entry,
    numbered_paths,
    rename_to_free_name,
    set_directory_mode,
    version_at,
)
from node.files.journal import Delivered, Provenance
from node.files.legacy import matches_stat_version
from node.files.manifest import (
    DIRECTORY_VERSION,
    Entry,
    Kind,
    Manifest,
    is_link_version,
    local_times,
    parents,
)
from node.files.staging import Staging
from node.files.tree import set_mode, set_time, signature, status_of

SKEW_NS = 3 * 10**9  # a greater difference is another clock, not a coarse one
LOOKS_MAX = 3  # at a name whose file keeps changing while we look
USUAL_MODES = (
    0o644,
    0o664,
)  # of a file that was created without a thought for its mode


class Staged(NamedTuple):
    """An entry that waits under a temporary name for its destination."""

    entry: Entry
    temporary: str
    destination: str


class Placement:
    """One result on its way into `top`, an existing directory without links.

    With `overwrite` false, every existing file stays as it is.
    """

    def __init__(
        self, home: Home, top: str, manifest: Manifest, origin: Origin, overwrite: bool
    ) -> None:
        self.notes = list(manifest.notes)
        self.problems = list(manifest.problems)
        self.not_removed: list[str] = []
        self._home, self._top, self._manifest = home, top, manifest
        self._origin, self._overwrite = origin, overwrite
        self._directories = {"": top}  # path in the result -> where it is
        self._created: set[str] = set()  # of those paths
        self._earlier = home.journal.of_run(origin.run) if overwrite else {}
        self._times: dict[str, int] = {}
        self._now_ns = (
            time.time_ns()
        )  # by the destination's clock, once we have written
        self._skew_ns: int | None = None  # of a file server's clock against ours

    @property
    def _is_trusted(self) -> bool:
        origin = self._origin
        return origin.succeeded and origin.had_everything and not self.problems

    def run(self, staging: Staging) -> None:
        """Place everything. Raises Unavailable before any file has been replaced."""
        entries = [entry for _, entry in sorted(self._manifest.entries.items())]
        staged = []
        for number, entry in enumerate(entries):
            with self._noting_problems(entry):
                if entry.kind is Kind.DIRECTORY:
                    self._directory(entry.path)
                elif entry.kind is not Kind.REMOVED:
                    staged += self._stage(entry, number, staging)
        if self._overwrite and any(map(self._may_destroy, entries)):
            staging.sync()
        self._times = local_times(entries, lambda: self._now_ns)
        # New files come first: one of them may hold what a replaced input held.
        for each in sorted(staged, key=lambda each: bool(each.entry.base)):
            with self._noting_problems(each.entry), self._home.locked(each.destination):
                self._commit(each, staging)
        for entry in reversed(entries):
            with self._noting_problems(entry):
                if entry.kind is Kind.REMOVED and self._overwrite:
                    self._remove(entry)
                elif entry.kind is Kind.DIRECTORY and entry.path in self._directories:
                    self._finish_directory(entry)
        staying = set(self.not_removed)
        self.not_removed = sorted(p for p in staying if staying.isdisjoint(parents(p)))

    @contextmanager
    def _noting_problems(self, entry: Entry) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            self.problems.append(f"{entry.path}: {words(error)}")

    def _may_destroy(self, entry: Entry) -> bool:
        if entry.kind is Kind.REMOVED:
            return self._origin.mirror
        return entry.kind is not Kind.DIRECTORY and entry.base not in (
            "",
            entry.version,
        )

    # --- directories ------------------------------------------------------------------

    def _directory(self, path: str) -> str:
        """Return where a directory of the result is, creating it if necessary."""
        for each in (*parents(path), path):
            if each not in self._directories:
                parent, _, name = each.rpartition("/")
                full = os.path.join(self._directories[parent], name)
                self._directories[each] = self._open_directory(each, full)
        return self._directories[path]

    def _open_directory(self, path: str, full: str) -> str:
        entry = self._manifest.entries.get(path, Entry(path, Kind.DIRECTORY))
        if is_link_version(entry.base) or not os.path.isdir(full):
            with self._home.locked(full):
                full = self._make_directory(entry, full)
        elif self._overwrite and entry.base == DIRECTORY_VERSION:
            set_directory_mode(full, entry.mode | 0o700)  # The task may have opened it.
        return os.path.realpath(full)

    def _make_directory(self, entry: Entry, full: str) -> str:
        status, earlier = status_of(full), self._earlier.get(entry.path)
        if earlier is not None and os.path.isdir(earlier.path):
            self._note(earlier.note)
            return earlier.path
        if status is not None and stat.S_ISDIR(status.st_mode):
            return full
        if status is not None:
            was_input = bool(entry.base) and version_at(full, status) == entry.base
            if was_input and self._is_replaceable(full, status):
                backup = self._free_name(entry, full, "{}.~{}~")
                note = _note(Action.BACK_UP, entry, backup)
                self._record(entry, full, note)
                os.rename(full, backup)
            else:
                full = self._free_name(entry, full, "{}.{}")
                note = _note(Action.YIELD, entry, full)
                self._record(entry, full, note)
            self._note(note)
        os.mkdir(full)
        self._created.add(entry.path)
        set_directory_mode(full, 0o755)
        return full

    def _finish_directory(self, entry: Entry) -> None:
        full = self._directories[entry.path]
        is_changed = self._overwrite and entry.base == DIRECTORY_VERSION
        if entry.path in self._created or is_changed:
            set_directory_mode(full, entry.mode)
        if entry.path in self._created and not entry.is_fresh:
            set_time(full, entry.time_ns)

    # --- files and links --------------------------------------------------------------

    def _stage(self, entry: Entry, number: int, staging: Staging) -> list[Staged]:
        """Write an entry under its temporary name, unless it was placed before."""
        parent, _, name = entry.path.rpartition("/")
        destination = os.path.join(self._directory(parent), name)
        writes_through = entry.kind is Kind.FILE and not is_link_version(entry.base)
        if writes_through and self._overwrite and os.path.islink(destination):
            if os.path.isfile(destination):  # as a local `>` would
                destination = os.path.realpath(destination)
        temporary = staging.path(os.path.dirname(destination), number)
        earlier = self._earlier.get(entry.path)
        if earlier is not None and has_entry(earlier.path, entry):
            with suppress(FileNotFoundError):
                os.unlink(temporary)
            self._note(earlier.note)
            return []
        staging.stage(entry, self._manifest, temporary)
        if self._skew_ns is None:
            self._now_ns = os.lstat(temporary).st_mtime_ns
            skew_ns = self._now_ns - time.time_ns()
            self._skew_ns = skew_ns if abs(skew_ns) > SKEW_NS else 0
        return [Staged(entry, temporary, destination)]

    def _commit(self, staged: Staged, staging: Staging) -> None:
        entry, destination = staged.entry, staged.destination
        action, status = self._choose(entry, destination)
        if action is Action.SKIP:
            return
        if action is Action.REFRESH:
            self._refresh(entry, destination, status)
            return
        backup = note = ""
        if action is Action.BACK_UP:
            backup = self._free_name(entry, destination, "{}.~{}~")
            note = _note(action, entry, backup)
        elif action is not Action.REPLACE:
            destination, status = self._free_name(entry, destination, "{}.{}"), None
            note = _note(action, entry, destination)
        elif status is None and entry.path in self._earlier:
            note = self._earlier[entry.path].note  # A crash came after the backup.
        self._set_attributes(entry, staged.temporary, status)
        self._record(entry, destination, note)
        if backup:
            os.rename(destination, backup)
        if status is None or backup:
            rename_to_free_name(staged.temporary, destination)
        else:
            os.rename(staged.temporary, destination)
        staging.placed(staged.temporary)
        self._note(note)

    def _choose(self, entry: Entry, full: str) -> tuple[Action, os.stat_result | None]:
        """Return what to do, and the status of what has the name now."""
        for _ in range(LOOKS_MAX):
            status = status_of(full)
            if status is None:
                return Action.REPLACE, None
            if not self._overwrite:
                is_there = any(has_entry(path, entry) for path in numbered_paths(full))
                return Action.SKIP if is_there else Action.KEEP_BOTH, status
            if not self._is_replaceable(full, status):
                return Action.SKIP if has_entry(full, entry) else Action.YIELD, status
            occupant = self._occupant(entry, full, status)
            if matches_stat_version(entry.base, status):
                entry = entry._replace(base=occupant.version)
            now = status_of(full)  # Hashing takes time, in which the user may save.
            if now is not None and signature(now) == signature(status):
                return decide(entry, occupant, self._origin, self._is_trusted), status
        return Action.YIELD_TO_USER, status

    def _is_replaceable(self, full: str, status: os.stat_result) -> bool:
        is_plain = stat.S_ISREG(status.st_mode) or stat.S_ISLNK(status.st_mode)
        return is_plain and self._overwrite and not self._home.protected.covers(full)

    def _occupant(self, entry: Entry, full: str, status: os.stat_result) -> Occupant:
        delivered = self._home.journal.at(full)
        sizes = (entry.size, delivered.size if delivered else None)
        may_match = (
            entry.base or status.st_size in sizes or stat.S_ISLNK(status.st_mode)
        )
        version = version_at(full, status) if may_match else ""
        if delivered is not None and delivered.version != version:
            delivered = None
        added_ns = self._origin.added_ns + (self._skew_ns or 0)
        return Occupant(version, status.st_ctime_ns > added_ns, delivered)

    def _refresh(self, entry: Entry, full: str, status: os.stat_result | None) -> None:
        self._set_attributes(entry, full, status)
        provenance, before = Provenance.USER, self._home.journal.at(full)
        if before is not None and before.version == entry.version:
            provenance = before.provenance
        if provenance is Provenance.LEFTOVER and self._origin.succeeded:
            provenance = Provenance.RESULT
        self._record(entry, full, "", provenance)

    def _set_attributes(
        self, entry: Entry, full: str, replaced: os.stat_result | None
    ) -> None:
        mode = entry.mode
        if replaced is not None and stat.S_ISREG(replaced.st_mode) and not entry.base:
            if mode & 0o666 in USUAL_MODES:  # A local `>` keeps the file's mode.
                mode = replaced.st_mode & 0o777 | mode & 0o111
        if entry.kind is Kind.FILE:
            set_mode(full, mode)
        set_time(full, self._times[entry.path], is_link=entry.kind is Kind.LINK)

    def _free_name(self, entry: Entry, full: str, form: str) -> str:
        """Return the first numbered name that neither the disk nor the result has."""
        return next(
            form.format(full, number)
            for number in count(1)
            if form.format(entry.path, number) not in self._manifest.entries
            and not os.path.lexists(form.format(full, number))
        )

    def _record(
        self, entry: Entry, full: str, note: str, provenance: Provenance | None = None
    ) -> None:
        """Write the journal. This comes before the change that it describes."""
        origin = self._origin
        if provenance is None and entry.version == entry.base:
            provenance = Provenance.USER
        elif provenance is None:
            provenance = Provenance.RESULT if origin.succeeded else Provenance.LEFTOVER
        if self._overwrite:
            what = (full, entry.path, note, entry.version, entry.size, provenance)
            whose = (origin.run, origin.task, origin.task_order, origin.job)
            self._home.journal.add(Delivered(*what, *whose, time.time_ns()))

    def _note(self, note: str) -> None:
        if note:
            self.notes.append(note)

    # --- removals ---------------------------------------------------------------------

    def _remove(self, entry: Entry) -> None:
        above = (self._manifest.entries.get(parent) for parent in parents(entry.path))
        if any(each and each.kind in (Kind.FILE, Kind.LINK) for each in above):
            return  # It went with a directory, whose replacement is reported.
        parent, _, name = entry.path.rpartition("/")
        full = os.path.join(os.path.realpath(os.path.join(self._top, parent)), name)
        with self._home.locked(full):
            status = status_of(full)
            if status is None:
                return
            if not self._origin.mirror:
                self.not_removed.append(entry.path)
            elif not (self._is_trusted and self._remove_unchanged(entry, full, status)):
                why = (
                    "it has changed" if self._is_trusted else "the result is incomplete"
                )
                self._note(f"{entry.path} was not removed here: {why}")

    def _remove_unchanged(
        self, entry: Entry, full: str, status: os.stat_result
    ) -> bool:
        if self._home.protected.covers(full) or version_at(full, status) != entry.base:
            return False
        if not stat.S_ISDIR(status.st_mode):
            os.unlink(full)
        elif os.listdir(full):
            return False
        else:
            os.rmdir(full)
        return True


def _note(action: Action, entry: Entry, other: str) -> str:
    shown = os.path.join(os.path.dirname(entry.path), os.path.basename(other))
    return action.value.format(path=entry.path, other=shown)
