"""Placing one result in a directory of the user's.

1. Create the directories (directories.py), and write every file under a temporary name.
2. Sync those files, so that a power cut leaves none empty under its real name.
3. If the result cannot arrive whole and a direct run may replace it, stop here.
   Otherwise write its receipt ahead (node/receipts/recording.py).
4. Change each repository as a whole, or not at all (repository_change.py).
5. For each other file, decide (examining.py), write the journal, then rename or append
   (appends.py). A file that is in use or has hard links may be written into instead
   (in_place.py).
6. Sync the directories, and only then carry out or report the removals (removals.py).
7. Complete the receipt, and sync again. Only then does the result count as delivered.

A renamed file is under its name whole or not at all. After a crash at any point,
placing the result again completes it without duplicating such a file. A
file that fails does not stop the others, but from then on nothing is replaced without a
backup. If it has failed for want of room, only new files are placed, and the rest waits
for the next attempt.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import os
import stat
import time
from contextlib import contextmanager, suppress
from functools import partial
from typing import Callable, Iterator, Sequence

from leoronic.shared.file_status import is_touched_since
from leoronic.shared.tree import real_path
from node.contents import permissions, sqlite_files
from node.contents.confinement import LINKS_RULE, has_no_exit, stays_inside
from node.contents.delivery_notes import listed
from node.contents.disk_presence import may_pass
from node.contents.filesystem import set_mode, set_time, status_of
from node.contents.manifest import Entry, InodeFate, Kind, Manifest, Reach, local_times
from node.contents.protected import BOOKKEEPING
from node.contents.spelling import BACKUP, OTHER
from node.delivery import appends
from node.delivery.arrival import Arrival
from node.delivery.conflicts import Action, Origin, RunIsVoid
from node.delivery.destination import (
    DeliverySite,
    has_entry,
    has_log,
    rename_to_free_name,
)
from node.delivery.directories import Directories
from node.delivery.directory_thread import Steps
from node.delivery.examining import REPLACING, Chooser
from node.delivery.in_place import InPlace, clean_up, reaches_hard_links
from node.delivery.journal import Provenance
from node.delivery.removals import Removals
from node.delivery.repository_change import RepositoryChange, by_repository, set_apart
from node.delivery.staging import ContentUnavailable, EqualInput, StagedEntry, Staging
from node.delivery.syncing import sync_all
from node.disk import discard
from node.errors import words
from node.receipts.recording import Recorder, change_of
from records.ended import RESULT_CHANGED

SKEW_NS = 3 * 10**9  # A file's time that is further off comes from another clock.
REFUSED_LINKS = "{} stayed behind: " + LINKS_RULE
UNLINKED = "the other hard links of {} keep the old contents"
RESERVED = "later tasks do not see {}: Leoronic uses such names for its own files"


class ResultPlacement:
    """Places one result in the directory `top`. Arrival explains the arguments."""

    def __init__(
        self,
        site: DeliverySite,
        top: str,
        manifest: Manifest,
        origin: Origin,
        overwrite: bool,
        is_cache: Callable[[str], bool] | None = None,
        recorder: Recorder | None = None,
    ) -> None:
        self._recorder = recorder
        manifest = manifest if overwrite else set_apart(manifest, top)
        self._arrival = arrival = Arrival(site, top, manifest, origin, overwrite)
        arrival.is_cache = is_cache or arrival.is_cache
        self.notes = arrival.notes
        self.problems = arrival.problems
        self.not_removed: list[str] = []
        self.obstacle = ""  # the first of the problems that may pass by itself
        self.files = arrival.files
        self._directories = Directories(arrival)
        self._removals = Removals(arrival)
        self._chooser = Chooser(arrival)
        self._moved: list[StagedEntry] = []  # not written, since inputs can be renamed
        self._times: dict[str, int] = {}
        self._now_ns = time.time_ns()  # by the destination's clock once we have written
        self._refused_links: list[str] = []
        self._unlinked: list[str] = []  # paths that may wrongly have left their inodes
        self._numbers = {path: n for n, path in enumerate(sorted(manifest.entries))}

    def steps(self, staging: Staging) -> Steps[None]:
        """Place the result. Each yield gives paths that the caller must sync.

        If it raises ContentUnavailable or RunIsVoid, no file has been changed. It may
        also raise DiskAway.
        """
        arrival = self._arrival
        manifest = self._arrival.manifest
        arrival.disks = staging.disks
        self._prepare_receipt()
        changes = self._repository_changes()
        apart = {path for change in changes for path in change.entries}
        entries = [
            manifest.entries[path] for path in self._numbers if path not in apart
        ]
        staged = []
        for entry in entries:
            with self._noting_problems(entry):
                if entry.kind is Kind.DIRECTORY:
                    self._directories.open(entry.path)
                elif entry.kind is not Kind.REMOVED:
                    staged += self._stage(entry, staging)
        changes = [each for each in changes if self._stage_repository(each, staging)]
        yield staging.files()
        self._times = self._local_times()
        if arrival.may_be_void and not self.problems:
            self._check(staged, entries, changes, staging)
        unsynced = self._recorder.expect() if self._recorder else ()
        if unsynced:
            yield unsynced
        entries += self._commit_all(staged, changes, staging)
        if any(entry.kind is Kind.REMOVED for entry in entries):
            yield set(arrival.changed_folders)
        for each in () if self.obstacle else self._moved:
            with self._noting_problems(each.entry):
                self._move(each, staging)
        self._finish(entries)
        self._note_lists(entries)
        is_whole = not (self.problems or arrival.has_departed)
        unsynced = self._recorder.finish(is_whole) if self._recorder else ()
        yield {*arrival.changed_folders, *unsynced}

    def _prepare_receipt(self) -> None:
        """Raises RunIsVoid or OSError if the run may have converted a file twice."""
        arrival, recorder = self._arrival, self._recorder
        if recorder is None:
            return
        origin = arrival.origin
        changes = {
            arrival.at(path): change_of(entry)
            for path, entry in arrival.manifest.entries.items()
            if not (arrival.is_cache(path) or (entry.base and origin.only_creates))
            if origin.mirror or entry.kind is not Kind.REMOVED
        }
        arrival.edited = recorder.edited(changes) if recorder.has_receipt else None
        recorder.classify(changes)
        obstacle = "" if arrival.earlier else recorder.obstacle()
        if obstacle:
            raise RunIsVoid(obstacle) if arrival.may_be_void else OSError(obstacle)

    def _commit_all(
        self,
        staged: Sequence[StagedEntry],
        changes: Sequence[RepositoryChange],
        staging: Staging,
    ) -> list[Entry]:
        """Place what is staged. Return the repositories' entries for `_finish`."""
        arrival = self._arrival
        entries = []
        # Repositories come first. If one is left as it is, files that the task has
        # stashed in it are not there, so replacing them needs backups.
        for change in () if self.obstacle else changes:
            entries += self._commit_repository(change, staging)
        # New files come first: one of them may hold what a replaced input held.
        for each in sorted(staged, key=lambda each: bool(each.entry.base)):
            if self.obstacle and os.path.lexists(each.destination):
                continue
            with self._noting_problems(each.entry):
                with arrival.site.locked(each.destination):
                    if self._chooser.is_append(each):
                        appends.append(arrival, each, staging)
                    else:
                        self._commit(each, staging)
        return entries

    def _check(
        self,
        staged: Sequence[StagedEntry],
        entries: Sequence[Entry],
        changes: Sequence[RepositoryChange],
        staging: Staging,
    ) -> None:
        """Raise RunIsVoid, and leave nothing behind, unless all can be delivered."""
        try:
            with suppress(OSError, RecursionError):  # Placing it will report that.
                for each in staged:
                    self._chooser.check(each)
                for entry in entries:
                    if entry.kind is Kind.REMOVED:
                        self._removals.check(entry)
                for change in changes:
                    change.check()
        except RunIsVoid:
            if self._recorder is not None:
                self._recorder.note_common()
            self._arrival.disks.try_out()  # An unreadable file looks like another.
            staging.remove_all()
            for folder in self._directories.created():
                with suppress(OSError):  # Another result has been put there.
                    os.rmdir(folder)
            raise

    def _local_times(self) -> dict[str, int]:
        origin = self._arrival.origin
        entries = self._arrival.manifest.entries.values()
        # Results of the tasks that it ran after may have been given this machine's
        # time, and they must stay older than this result.
        if origin.after or self._arrival.skew_ns or not self._arrival.overwrite:
            return local_times(entries, lambda: self._now_ns)
        return local_times(entries, lambda: self._now_ns, origin.added_ns)

    def _note_lists(self, entries: list[Entry]) -> None:
        written = (entry.path for entry in entries if entry.kind is not Kind.REMOVED)
        reserved = [p for p in written if BOOKKEEPING.fullmatch(p.rpartition("/")[2])]
        for paths, note in (
            (self._refused_links, REFUSED_LINKS),
            (self._unlinked, UNLINKED),
            (reserved, RESERVED),
        ):
            if paths:
                shown = [self._arrival.shown(path) for path in paths]
                self.notes.append(note.format(listed(shown)))

    def _finish(self, entries: list[Entry]) -> None:
        """Carry out the removals and finish the directories, the deepest first."""

        def order(entry: Entry) -> tuple[int, bool]:  # A database precedes its log.
            return -entry.path.count("/"), bool(sqlite_files.database_of(entry.path))

        removals = self._removals
        removals.begin()
        for entry in sorted(entries, key=order):
            with self._noting_problems(entry):
                if entry.kind is Kind.REMOVED and self._arrival.overwrite:
                    removals.remove(entry)
                elif entry.kind is Kind.DIRECTORY:
                    self._directories.finish(entry)
        self.not_removed = removals.not_mirrored()

    @contextmanager
    def _noting_problems(self, entry: Entry) -> Iterator[None]:
        self._arrival.disks.check()
        try:
            yield
        except (OSError, RecursionError) as error:  # in an endless loop of links
            self.problems.append(f"{self._arrival.shown(entry.path)}: {words(error)}")
            self._note_obstacle(error)

    def _note_obstacle(self, error: Exception) -> None:
        """Note whether the latest problem may pass. Raises DiskAway."""
        self._arrival.disks.try_out()
        if self._arrival.overwrite and may_pass(error):
            self.obstacle = self.obstacle or self.problems[-1]

    # --- repositories -----------------------------------------------------------------

    def _repository_changes(self) -> list[RepositoryChange]:
        """Return the changes to repositories, except merely reported removals."""
        arrival = self._arrival
        if not arrival.overwrite:
            return []
        found = by_repository(arrival.manifest, arrival.top)
        may_remove = arrival.origin.mirror and arrival.is_trusted
        changes = (RepositoryChange(arrival, *each) for each in sorted(found.items()))
        return [
            change
            for change in changes
            if not change.is_removal
            or (may_remove and real_path(change.full) == change.full)
        ]

    def _stage_repository(self, change: RepositoryChange, staging: Staging) -> bool:
        """Stage a repository's files in one folder; return whether to commit them."""
        if change.is_trivial or change.is_removal:
            return change.is_removal
        parent, name = os.path.split(change.root)
        try:
            folder = self._directories.open(parent)
            change.full = os.path.join(folder, name)
            real = real_path(change.full)
            if os.path.isdir(real) and self._arrival.may_touch(real):
                folder = real
            for path, entry in change.entries.items():
                if entry.target and not self._may_link(change.at(path), entry.target):
                    raise OSError(LINKS_RULE)
                if entry.kind in (Kind.FILE, Kind.LINK):
                    change.staged[path] = staging.path(folder, self._numbers[path])
                    self._write(entry, change.staged[path], staging)
        except (OSError, RecursionError) as error:
            self._withhold(change, words(error))
            self._note_obstacle(error)
            return False
        return True

    def _commit_repository(
        self, change: RepositoryChange, staging: Staging
    ) -> list[Entry]:
        """Change a repository, or report why not. Return the entries for `_finish`."""
        arrival = self._arrival
        entries = list(change.entries.values())
        with self._noting_problems(Entry(change.root, Kind.DIRECTORY)):
            with arrival.site.locked(real_path(change.full) + "/"):
                why = change.objection(arrival.added_ns)
                if why:
                    self._withhold(change, why)
                elif change.is_removal:
                    return entries
                else:
                    change.apply(
                        self._directories, partial(self._place_in_repository, staging)
                    )
                    change.record(is_withheld=False)
                    return [each for each in entries if each.kind is Kind.DIRECTORY]
        return []

    def _withhold(self, change: RepositoryChange, why: str) -> None:
        change.record(is_withheld=True)
        root = self._arrival.shown(change.root)
        self.problems.append(f"the repository {root} was left as it is: {why}")

    def _place_in_repository(
        self, staging: Staging, staged: StagedEntry, is_there: bool
    ) -> None:
        """Place a file of a repository. Its hard links belong to other clones."""
        arrival = self._arrival
        full = staged.destination
        status = status_of(full)
        if status is not None and is_there:
            if stat.S_ISREG(status.st_mode):
                arrival.change_mode(staged, status)
            arrival.note_placed(full)
        elif status is not None and any(
            map(os.path.getsize, sqlite_files.logs_beside(full))
        ):
            if InPlace(arrival, staged, status, ()).write(False, self._now_ns):
                raise OSError("its database is in use")
        else:
            if status is not None:
                arrival.keep_version(full, status, is_leaving=True)
            self._replace(staged, Action.REPLACE, status)
            staging.placed(staged.temporary)

    # --- staging ----------------------------------------------------------------------

    def _stage(self, entry: Entry, staging: Staging) -> list[StagedEntry]:
        """Write an entry under its temporary name, unless it was placed before."""
        arrival = self._arrival
        parent, name = os.path.split(entry.path)
        destination = os.path.join(self._directories.open(parent), name)
        if entry.kind is Kind.LINK and not self._may_link(destination, entry.target):
            self._refused_links.append(entry.path)
            arrival.is_whole = False
            return []
        is_behind_link = self._directories.is_behind_link(parent)
        if self._chooser.writes_through(entry, destination):
            is_behind_link = True
            real = real_path(destination)
            if entry.reach is not Reach.UNLIKELY and arrival.may_touch(real):
                destination = real
        temporary = staging.path(
            os.path.dirname(destination), self._numbers[entry.path]
        )
        staged = StagedEntry(entry, temporary, destination, is_behind_link)
        if self._chooser.is_append(staged):
            if appends.is_done(arrival, staged):
                return []
            self._write(entry, temporary, staging)
            return [staged]
        if self._was_placed(staged):
            return []
        source = staging.equal_inputs.get(entry.digest)
        if source and self._is_move(source, staged):
            self._moved.append(staged)
            return []
        self._write(entry, temporary, staging)
        return [staged]

    def _was_placed(self, staged: StagedEntry) -> bool:
        """Return whether an earlier attempt has placed an entry, and note that."""
        arrival = self._arrival
        entry, temporary, destination, _ = staged
        earlier = arrival.earlier.get(entry.path)
        if earlier is not None and has_entry(earlier.path, entry):
            discard(temporary)
            clean_up(temporary)
            arrival.expect(entry, earlier.path)
            arrival.note_placed(earlier.path)
            if earlier.path == destination:
                arrival.note(earlier.note)
            elif earlier.note:
                arrival.note_departure(earlier.note)
            return True
        if self._may_be_there(entry, destination) and has_entry(destination, entry):
            arrival.record(entry, destination, "")
            arrival.note_placed(destination)
            return True
        return False

    def _is_move(self, source: EqualInput, staged: StagedEntry) -> bool:
        entry = staged.entry
        full = staged.destination
        return (
            not (entry.base or os.path.lexists(full) or sqlite_files.logs_beside(full))
            and not sqlite_files.database_of(full)
            and os.stat(os.path.dirname(full)).st_dev == source.status.st_dev
            and all(each.entry.digest != entry.digest for each in self._moved)
            and self._removals.may_rename(source, entry)
        )

    def _may_be_there(self, entry: Entry, destination: str) -> bool:
        """Return whether an equal file at its destination is enough for an entry.

        A full disk may have kept an earlier attempt from writing the journal.
        """
        arrival = self._arrival
        if not arrival.overwrite:
            return entry.is_large
        if not arrival.origin.is_repeat or entry.version == entry.base:
            return False
        status = status_of(destination)
        row = arrival.site.journal.at(destination)
        is_recent = status is not None and is_touched_since(status, arrival.added_ns)
        return is_recent and (row is None or row.time_ns < arrival.origin.added_ns)

    def _write(self, entry: Entry, temporary: str, staging: Staging) -> None:
        try:
            staging.stage(entry, self._arrival.manifest, temporary)
        except ContentUnavailable as error:
            if error.changed and not self._arrival.overwrite:
                raise OSError(RESULT_CHANGED.format("it")) from None
            raise
        if self._arrival.skew_ns is None:
            self._now_ns = os.lstat(temporary).st_mtime_ns
            skew_ns = self._now_ns - time.time_ns()
            self._arrival.skew_ns = skew_ns if abs(skew_ns) > SKEW_NS else 0

    def _may_link(self, full: str, target: str) -> bool:
        arrival = self._arrival
        if not arrival.origin.is_untrusted:
            return True
        real = real_path(os.path.join(os.path.dirname(full), target))
        is_plain = stays_inside(os.path.relpath(full, arrival.top), target)
        if not (is_plain and arrival.may_touch(real)):
            return False
        try:
            return not os.path.isdir(real) or has_no_exit(real, arrival.may_touch)
        except OSError:
            return False

    # --- acting -----------------------------------------------------------------------

    def _commit(self, staged: StagedEntry, staging: Staging) -> None:
        arrival = self._arrival
        full = staged.destination
        action, status, writers = self._chooser.choose(staged)
        if action not in (Action.SKIP, Action.REPLACE, Action.REFRESH):
            arrival.disks.try_out()  # A file that could not be read looks like another.
        if action is Action.SKIP:
            arrival.note_placed(full)
        elif action is Action.REFRESH:
            assert status is not None
            arrival.keep_version(full, status, is_leaving=False)
            self._refresh(staged, status)
        elif action not in REPLACING:
            self._place_beside(staged, action, status)
            staging.placed(staged.temporary)
        elif status is not None and (writers or has_log(full, status)):
            refusal = InPlace(arrival, staged, status, writers).write(
                action is Action.BACK_UP, self._times[staged.entry.path]
            )
            if refusal:
                who = listed(sorted({writer.who for writer in writers}))
                self._place_beside(staged, refusal, status, who)
                staging.placed(staged.temporary)
        elif status is None or not self._write_hard_linked(staged, action, status):
            if status is not None:
                arrival.keep_version(full, status, action is Action.REPLACE)
            self._set_aside_logs(staged)
            self._replace(staged, action, status)
            staging.placed(staged.temporary)
        if status is not None or arrival.earlier:
            clean_up(staged.temporary)

    def _move(self, staged: StagedEntry, staging: Staging) -> None:
        """Rename an input, or write the result after all if anything has changed."""
        entry = staged.entry
        source = staging.equal_inputs[entry.digest]
        if not self._removals.rename(source, entry, staged.destination):
            try:
                self._write(entry, staged.temporary, staging)
            except ContentUnavailable:  # Other files may have been replaced by now.
                raise OSError(f"{source.path} changed while it was moved") from None
            sync_all([staged.temporary])
            with self._arrival.site.locked(staged.destination):
                self._commit(staged, staging)

    def _write_hard_linked(
        self, staged: StagedEntry, action: Action, status: os.stat_result
    ) -> bool:
        """Write into a file with hard links if the task did; return whether we did."""
        arrival = self._arrival
        entry = staged.entry
        if reaches_hard_links(arrival, staged, status):
            refusal = InPlace(arrival, staged, status, ()).write(
                action is Action.BACK_UP, self._times[entry.path]
            )
            if refusal is Action.YIELD_TO_USER:
                self._place_beside(staged, refusal, status)
            if refusal in (None, Action.YIELD_TO_USER):
                return True
        if status.st_nlink > 1 and entry.digest and entry.inode is not InodeFate.NEW:
            self._unlinked.append(entry.path)
        return False

    def _replace(
        self, staged: StagedEntry, action: Action, status: os.stat_result | None
    ) -> None:
        arrival = self._arrival
        entry = staged.entry
        full = staged.destination
        backup = note = ""
        if action is Action.BACK_UP:
            backup = arrival.free_name(entry, full, BACKUP)
            note = arrival.describe(action, entry, backup)
        elif status is None and entry.path in arrival.earlier:
            note = arrival.earlier[entry.path].note  # A crash came after the backup.
        self._set_attributes(staged, status)
        arrival.record(entry, full, note)
        if backup:
            os.rename(full, backup)
        if status is None or backup:
            rename_to_free_name(staged.temporary, full)
        else:
            os.rename(staged.temporary, full)
        arrival.note_placed(full)
        arrival.note(note)

    def _stray_logs(self, staged: StagedEntry) -> list[str]:
        """Return the logs that a removed database has left where a new one is to go."""
        logs = sqlite_files.logs_beside(staged.destination)
        if not (logs and sqlite_files.is_database(staged.temporary)):
            return []
        return [log for log in logs if not self._arrival.placed.find(log)]

    def _set_aside_logs(self, staged: StagedEntry) -> None:
        arrival = self._arrival
        for log in self._stray_logs(staged):
            entry = Entry(staged.entry.path + log[len(staged.destination) :], Kind.FILE)
            backup = arrival.free_name(entry, log, BACKUP)
            os.rename(log, backup)
            arrival.note(arrival.describe(Action.BACK_UP, entry, backup))

    def _place_beside(
        self,
        staged: StagedEntry,
        action: Action,
        status: os.stat_result | None,
        who: str = "",
    ) -> None:
        arrival = self._arrival
        entry = staged.entry
        other = arrival.free_name(entry, staged.destination, OTHER)
        note = arrival.describe(action, entry, other, who)
        self._set_attributes(staged, status, entry.mode)
        arrival.record(entry, other, note)
        rename_to_free_name(staged.temporary, other)
        arrival.note_placed(other)
        arrival.note_departure(note)

    def _refresh(self, staged: StagedEntry, status: os.stat_result) -> None:
        """Set the mode and time of a file that already has the right contents."""
        arrival = self._arrival
        entry = staged.entry
        full = staged.destination
        if entry.kind is Kind.FILE:
            arrival.change_mode(staged, status)
        if not (staged.is_behind_link and entry.reach is Reach.UNLIKELY):
            set_time(full, self._times[entry.path], is_link=entry.kind is Kind.LINK)
        provenance = Provenance.USER
        before = arrival.site.journal.at(full)
        if before is not None and before.version == entry.version:
            provenance = before.provenance
        if provenance is Provenance.LEFTOVER and arrival.origin.succeeded:
            provenance = Provenance.RESULT
        arrival.record(entry, full, "", provenance)
        arrival.note_placed(full)

    def _set_attributes(
        self, staged: StagedEntry, occupant: os.stat_result | None, limit: int = 0o777
    ) -> None:
        """Give a staged entry its time and mode.

        If a regular file has its name now, the entry inherits that file's permissions.
        """
        arrival = self._arrival
        entry = staged.entry
        temporary = staged.temporary
        set_time(temporary, self._times[entry.path], is_link=entry.kind is Kind.LINK)
        if entry.kind is not Kind.FILE:
            return
        if occupant is None or not stat.S_ISREG(occupant.st_mode):
            set_mode(temporary, arrival.new_mode(entry, temporary))
            return
        mode = arrival.changed_mode(entry, occupant.st_mode, staged.is_behind_link)
        limit &= permissions.inherit(temporary, staged.destination, occupant)
        set_mode(temporary, arrival.safe_mode(entry, temporary, mode & limit))
