"""What a result does to one repository, which arrives as a whole or not at all.

A repository's files make sense only together: a ref that is left behind hides a commit,
and NAME.1 would be a new branch. So nothing in it is renamed or backed up, and its
removals are always applied. If `objection` finds a reason, nothing is touched.

The history is written before the files that refer to it, and removals come last. A file
that already has the result's version is no obstacle, so a delivery that is repeated
after a crash completes the change, even without the journal.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import os
import stat
from itertools import chain
from typing import Callable, Iterable, Iterator

from leoronic.shared.file_status import is_written_since
from leoronic.shared.tree import real_path
from node.contents import git_index, git_links, repositories, sqlite_files
from node.contents.filesystem import PART_PREFIX, status_of
from node.contents.manifest import (
    DIRECTORY_VERSION,
    Entry,
    Kind,
    Manifest,
    Reach,
    parents,
)
from node.contents.spelling import OTHER, numbered, respell
from node.contents.unsent_versions import has_unsent_version
from node.delivery.arrival import Arrival
from node.delivery.conflicts import Action, is_from_rival
from node.delivery.destination import has_entry, located, version_at
from node.delivery.directories import Directories
from node.delivery.staging import StagedEntry
from node.delivery.syncing import sync_all

CHANGED = "it has changed here since the task was added"
UNFOUNDED = "an earlier step's changes to it did not arrive"


def by_repository(manifest: Manifest, top: str) -> dict[str, dict[str, Entry]]:
    """Return the entries that belong to repositories, by root and by path."""
    found: dict[str, dict[str, Entry]] = {}
    for path, entry in manifest.entries.items():
        root = repositories.root_of(path)
        if root:
            found.setdefault(root, {})[path] = entry
    return {r: each for r, each in found.items() if _is_repository(top, r, each)}


def _is_repository(top: str, root: str, entries: dict[str, Entry]) -> bool:
    if entries.keys() == {root} or (
        root in entries and entries[root].kind in (Kind.FILE, Kind.LINK)
    ):
        return False  # In a submodule, .git is a file.
    is_missing = root not in entries and not os.path.isdir(located(top, root))
    required = (f"{root}/{name}" for name in repositories.kind_of(root).required)
    return is_missing or all(
        path in entries or os.path.exists(located(top, path)) for path in required
    )


def set_apart(manifest: Manifest, top: str) -> Manifest:
    """For leoronic_get: move the changes to each existing repository to NAME.1."""
    entries = dict(manifest.entries)
    notes = list(manifest.notes)
    for root, own in by_repository(manifest, top).items():
        written = {
            p[len(root) :]: e for p, e in own.items() if e.kind is not Kind.REMOVED
        }
        full = os.path.join(top, root)
        for other in chain([full], numbered(full, OTHER)):
            name = os.path.relpath(other, top)
            is_free = not os.path.lexists(other) and (
                name == root or name not in entries
            )
            if is_free or all(has_entry(other + p, e) for p, e in written.items()):
                break
        if name != root:
            for path in own:
                del entries[path]
            entries.update(
                (name + p, e._replace(path=name + p)) for p, e in written.items()
            )
            notes.append(Action.KEEP_BOTH.value.format(path=root, other=name))
    return manifest._replace(entries=entries, notes=notes)


class RepositoryChange:
    """The entries of an arrival at and below one root."""

    def __init__(self, arrival: Arrival, root: str, entries: dict[str, Entry]) -> None:
        self.root = root
        self.entries = entries
        self.full = arrival.at(root)
        self.staged: dict[str, str] = {}  # temporary paths, by entry
        self._arrival = arrival
        self._kind = repositories.kind_of(root)
        self._store = f"{root}/{self._kind.store}"
        self._caches = tuple(f"{root}/{name}/" for name in self._kind.caches)
        own = entries.get(root)
        self.is_removal = own is not None and own.kind is Kind.REMOVED
        self._is_new = own is not None and not own.base
        self._pending: list[Entry] = []  # those that are not yet as in the result

    @property
    def is_trivial(self) -> bool:
        """Whether only times and caches differ, as after a command that reads."""
        return all(
            self._is_cache(e.path) or (e.version, e.mode) == (e.base, e.base_mode)
            for e in self.entries.values()
        )

    # --- deciding ---------------------------------------------------------------------

    def objection(self, added_ns: int) -> str:
        """Return why nothing may change, or ''. The time is by the disk's clock."""
        arrival = self._arrival
        entries = self.entries.values()
        self._pending = [entry for entry in entries if not self._has_arrived(entry)]
        if not self._pending:
            return ""
        if not (arrival.origin.succeeded or self._is_new):
            return "the task failed"
        if arrival.manifest.problems:
            return "the result is incomplete"
        if not (self._is_new or os.path.isdir(self.full)):
            return "it is no longer here"
        if not self.is_removal and self._is_destroyed():
            return "it would no longer be a repository"
        if self._is_replaced() and not arrival.origin.mirror:
            return "the task replaced it with another, and may not remove files"
        why = self._pruned_in_error()
        why = why or next(filter(None, map(self._obstacle, self._pending)), "")
        if why or self._has_lost_files() or self._has_news(added_ns):
            return why or self._changed()
        withheld = arrival.site.journal.withheld_from(self.full)
        return "" if withheld.isdisjoint(arrival.origin.after) else UNFOUNDED

    def check(self) -> None:
        """Before anything is placed: raise RunIsVoid if another task has changed it."""
        arrival = self._arrival
        for entry in self.entries.values():
            if entry.kind is Kind.DIRECTORY or self._is_cache(entry.path):
                continue
            row = arrival.site.journal.at(self.at(entry.path))
            if row is not None and is_from_rival(row, arrival.origin):
                is_equal = row.version == entry.version and not entry.base
                if row.version != entry.base and not is_equal:
                    root = Entry(self.root, Kind.DIRECTORY)
                    raise arrival.void_for(Action.YIELD_TO_UPDATE, root)

    def record(self, is_withheld: bool) -> None:
        """Note its fate for later steps, whose refs may point to its commits."""
        arrival = self._arrival
        arrival.site.journal.set_withheld(self.full, arrival.origin.task, is_withheld)

    def _changed(self) -> str:
        return "another one is here already" if self._is_new else CHANGED

    def _is_destroyed(self) -> bool:
        for name in self._kind.required:
            entry = self.entries.get(f"{self.root}/{name}")
            if entry is not None and entry.kind is Kind.REMOVED:
                return True
        stored = [e for e in self.entries.values() if self._is_stored(e)]
        if not any(map(_removes_file, stored)) or any(e.digest for e in stored):
            return False
        return all(path in self.entries for path, _ in self._files(self._store))

    def _is_replaced(self) -> bool:
        """Return whether the task has removed the history and begun another."""
        if not any(_removes_file(e) and self._is_stored(e) for e in self._pending):
            return False
        if not self._arrival.manifest.is_marked:  # Format 4 does not tell.
            return f"{self.root}/{self._kind.required[0]}" in self.entries
        return self._store in self.entries and self.entries[self._store].is_recreated

    def _pruned_in_error(self) -> str:
        """Object if the task has dropped the record of a worktree that still exists.

        Keeping only that record would not do: its commits may have been pruned too.
        """
        arrival = self._arrival
        for entry in () if self.is_removal else filter(_removes_file, self._pending):
            if git_links.is_worktree_record(entry.path):
                for target, _ in git_links.links_in(self.at(entry.path)):
                    path = os.path.relpath(target, arrival.top)
                    entries = arrival.manifest.entries
                    own = entries.get(path) or entries.get(target)
                    if own is None or own.kind is not Kind.REMOVED:
                        folder = os.path.dirname(target)
                        return f"the task pruned the worktree {folder}, which exists"
        return ""

    def _has_arrived(self, entry: Entry) -> bool:
        full = self.at(entry.path)
        if entry.kind is Kind.REMOVED:
            return not os.path.lexists(full)
        if entry.kind is Kind.DIRECTORY:
            return os.path.isdir(full)
        if has_entry(full, entry):
            return True
        # After a crash, the index that was placed may have been refreshed since.
        staged = self.staged.get(entry.path)
        if not (staged and entry.digest and entry.listing and os.path.isfile(full)):
            return False
        return git_index.listing_at(full) == git_index.listing_at(staged)

    def _obstacle(self, entry: Entry) -> str:
        arrival = self._arrival
        full = self.at(entry.path)
        shown = arrival.shown(entry.path)
        status = status_of(full)
        is_behind_link = full != arrival.at(entry.path)
        if not arrival.may_touch(full) or arrival.site.protected.covers(full):
            return f"this job may not write to {shown}"
        if not _may_create(full):
            return f"the folder of {shown} is read-only"
        if status is None:
            return CHANGED if entry.base and not _changes_kind(entry) else ""
        if is_behind_link and entry.reach is not Reach.NAMED:
            return "it lies behind a link, and the line does not name it"
        if not (self._is_cache(entry.path) or _is_as_given(entry, full, status)):
            return self._changed()
        writers = arrival.writers(full, status) if stat.S_ISREG(status.st_mode) else []
        return f"{shown} is open for writing in {writers[0].who}" if writers else ""

    def _has_lost_files(self) -> bool:
        """Return whether a file is gone that no earlier attempt can have removed."""
        if all(entry.kind is Kind.REMOVED for entry in self._pending):
            return False
        pending = {entry.path for entry in self._pending}
        return any(
            _removes_file(entry) and path not in pending and not self._is_in_way(entry)
            for path, entry in self.entries.items()
        )

    def _has_news(self, added_ns: int) -> bool:
        """Return whether it has a file that the task cannot have known."""
        origin = self._arrival.origin
        only_adds = not any(entry.base for entry in self._pending)
        for path, status in self._files(self.root):
            if path in self.entries or self._is_cache(path):
                continue
            if self._is_new:
                return True
            is_recent = is_written_since(status, added_ns)
            is_log = not status.st_size and sqlite_files.database_of(path)
            if is_recent and not (git_index.is_index(path) or is_log):
                row = self._arrival.delivery_at(self.at(path), status)
                if row is None:
                    return True
                is_sibling = only_adds and origin.job and row.job == origin.job
                if not (is_sibling or row.task in origin.after):
                    return True
        return False

    def _files(self, folder: str) -> Iterator[tuple[str, os.stat_result]]:
        start = real_path(self.at(folder))
        for parent, _, names in os.walk(start):
            for name in names:
                status = status_of(f"{parent}/{name}")
                if status is not None and not name.startswith(PART_PREFIX):
                    yield f"{folder}{parent[len(start) :]}/{name}", status

    # --- acting -----------------------------------------------------------------------

    def apply(
        self, directories: Directories, put: Callable[[StagedEntry, bool], None]
    ) -> None:
        """Make the change, to which there was no objection. Raises OSError.

        `put` places a file, and is told whether its contents are there already.
        """
        pending = {entry.path for entry in self._pending}

        def write(entries: Iterable[Entry]) -> None:
            for entry in sorted(entries, key=self._order):
                parent, name = os.path.split(entry.path)
                if entry.kind is Kind.DIRECTORY:
                    directories.open(entry.path)
                elif entry.kind is not Kind.REMOVED:
                    full = os.path.join(directories.open(parent), name)
                    is_linked = directories.is_behind_link(parent)
                    staged = StagedEntry(
                        entry, self.staged[entry.path], full, is_linked
                    )
                    put(staged, entry.path not in pending)

        write(e for e in self.entries.values() if not self._is_in_way(e))
        self._remove([e for e in self._pending if e.base and self._is_in_way(e)])
        write(filter(self._is_in_way, self.entries.values()))
        self._remove([entry for entry in self._pending if entry.kind is Kind.REMOVED])

    def _order(self, entry: Entry) -> tuple[bool, bool, str]:
        return not self._is_stored(entry), bool(entry.base), entry.path

    def _remove(self, entries: list[Entry]) -> None:
        arrival = self._arrival
        if entries:  # A pack must be on the disk before the loose objects go.
            sync_all(arrival.changed_folders)
        for entry in sorted(entries, key=self._order, reverse=True):
            full = self.at(entry.path)
            status = status_of(full)
            result = arrival.placed.find(full)
            if status is None or sqlite_files.is_database(
                sqlite_files.database_of(full)
            ):
                continue
            if result:
                respell(result)
            elif not stat.S_ISDIR(status.st_mode):
                arrival.keep_version(full, status, is_leaving=True)
                os.unlink(full)
            elif not os.listdir(full):
                os.rmdir(full)
            arrival.changed_folders.add(os.path.dirname(full))

    # --- paths ------------------------------------------------------------------------

    def at(self, path: str) -> str:
        """Return where one of its paths is, without links on the way."""
        parent, name = os.path.split(self.full + path[len(self.root) :])
        return os.path.join(real_path(parent), name)

    def _is_stored(self, entry: Entry) -> bool:
        return entry.path.startswith(self._store + "/")

    def _is_cache(self, path: str) -> bool:
        return (path + "/").startswith(self._caches)

    def _is_in_way(self, entry: Entry) -> bool:
        """Return whether a file and a folder swap there, as branches a and a/b do."""
        above = map(self.entries.get, (*parents(entry.path), entry.path))
        return any(map(_changes_kind, filter(None, above)))


def _changes_kind(entry: Entry) -> bool:
    if entry.kind is Kind.REMOVED or not entry.base:
        return False
    return (entry.kind is Kind.DIRECTORY) != (entry.base == DIRECTORY_VERSION)


def _removes_file(entry: Entry) -> bool:
    return entry.kind is Kind.REMOVED and entry.base != DIRECTORY_VERSION


def _may_create(full: str) -> bool:
    folder = os.path.dirname(full)
    while not os.path.isdir(folder):
        folder = os.path.dirname(folder)
    return os.access(folder, os.W_OK | os.X_OK)


def _is_as_given(entry: Entry, full: str, status: os.stat_result) -> bool:
    if has_unsent_version(entry.base, full, status):
        return not sqlite_files.log_size(full)
    if entry.listing and stat.S_ISREG(status.st_mode):
        return entry.listing == git_index.listing_at(full)
    return bool(entry.base) and entry.base == version_at(full, status)
