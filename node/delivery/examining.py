"""Examining the place where one file of a result is to go. Blocks on the disk.

This gathers the facts from which conflicts.py decides, and placing.py then acts.
"""

from __future__ import annotations

import os
import stat
from itertools import chain, takewhile
from typing import Sequence

from leoronic.shared.file_status import is_touched_since, signature
from leoronic.shared.tree import real_path
from node.contents import sqlite_files
from node.contents.filesystem import status_of
from node.contents.manifest import (
    Entry,
    InodeFate,
    Kind,
    Reach,
    Writing,
    is_link_version,
)
from node.contents.spelling import OTHER, numbered
from node.contents.unsent_versions import PREFIX, was_read
from node.delivery.arrival import Arrival
from node.delivery.conflicts import (
    FOR_A_DIRECT_RUN,
    Action,
    Occupant,
    RunIsVoid,
    decide,
    is_from_rival,
    is_own_leftover,
)
from node.delivery.destination import has_entry, has_log, version_as_sent
from node.delivery.in_place import was_interrupted
from node.delivery.journal import REMOVED, Delivered
from node.delivery.staging import StagedEntry
from node.delivery.writers import Writer
from records.compat import NamedTuple

LOOKS_MAX = 3  # how often a file is examined if it changes meanwhile
REPLACING = (Action.REPLACE, Action.BACK_UP)
CHANGING = (*REPLACING, Action.REFRESH)


class Choice(NamedTuple):
    """The decision about one staged entry, and what it was based on."""

    action: Action
    status: os.stat_result | None  # of what has the name now
    writers: Sequence[Writer] = ()  # of a file that is to be replaced


class Chooser:
    """Chooses the actions for the files of one result."""

    def __init__(self, arrival: Arrival) -> None:
        self._arrival = arrival
        self._choices: dict[str, tuple[object, Choice]] = {}  # see `check`

    def is_append(self, staged: StagedEntry) -> bool:
        """Return whether an entry's addition goes to the end of its destination."""
        arrival = self._arrival
        if staged.entry.writing is not Writing.APPEND or not arrival.overwrite:
            return False
        full = staged.destination
        status = status_of(full)
        if arrival.origin.only_creates or not arrival.may_touch(full):
            return False
        if staged.is_behind_link and staged.entry.reach is Reach.UNLIKELY:
            return False
        if status is None:
            return True
        row = None if staged.entry.base else arrival.site.journal.at(full)
        if is_own_leftover(row, arrival.origin) and arrival.delivery_at(full, status):
            return False  # It takes the place of what its failed try has left.
        return stat.S_ISREG(status.st_mode) and arrival.is_replaceable(full, status)

    def writes_through(self, entry: Entry, full: str) -> bool:
        """Return whether the task wrote into a file whose name is a link at home."""
        is_new_file = entry.is_recreated or is_link_version(entry.base)
        if entry.kind is not Kind.FILE or is_new_file or not self._arrival.overwrite:
            return False
        return os.path.islink(full) and os.path.isfile(full)

    def check(self, staged: StagedEntry) -> None:
        """Raise RunIsVoid if only a direct run could make a change."""
        arrival = self._arrival
        entry = staged.entry
        if self.is_append(staged):
            return
        state = sqlite_files.state(staged.destination)
        action, status, writers = choice = self.choose(staged)
        self._choices[entry.path] = state, choice  # Choosing again would hash again.
        is_database = bool(writers) and sqlite_files.is_database(staged.destination)
        for writer in () if is_database else writers:  # That takes one transaction.
            raise arrival.void_for(Action.YIELD_TO_WRITER, entry, writer.who)
        if action in FOR_A_DIRECT_RUN:
            raise arrival.void_for(action, entry)
        if status is None and entry.base and entry.base != entry.version:
            row = arrival.site.journal.at(staged.destination)
            if row and row.version == REMOVED and is_from_rival(row, arrival.origin):
                raise arrival.void_for(Action.YIELD_TO_UPDATE, entry)
        if action in REPLACING and status is not None and status.st_nlink > 1:
            if entry.base and entry.digest and entry.inode is InodeFate.UNKNOWN:
                raise RunIsVoid(f"it changes {arrival.shown(entry.path)}, a hard link")

    def choose(self, staged: StagedEntry) -> Choice:
        """Decide what to do with an entry, as its destination is now."""
        arrival = self._arrival
        entry = staged.entry
        full = staged.destination
        state, known = self._choices.pop(entry.path, (None, None))
        if known and known.action in CHANGING and state == sqlite_files.state(full):
            if arrival.is_trusted and not arrival.placed.find(full):
                return known
        status = status_of(full)
        if status is not None and not arrival.overwrite:
            others = takewhile(os.path.lexists, numbered(full, OTHER))
            is_there = any(has_entry(path, entry) for path in chain([full], others))
            return Choice(Action.SKIP if is_there else Action.KEEP_BOTH, status)
        if not arrival.may_touch(full):
            return Choice(Action.CONFINE, status)
        database = sqlite_files.database_of(full)
        is_companion = database and sqlite_files.is_database(database)
        if is_companion and not arrival.placed.find(database):
            # Another database's log would damage it.
            return Choice(Action.YIELD, status)
        for _ in range(LOOKS_MAX):
            if status is None:
                return Choice(Action.REPLACE, None)
            before = sqlite_files.state(full)
            action = self._decide(staged, status)
            writers = arrival.writers(full, status) if action in REPLACING else []
            # Hashing takes time, in which the user may save.
            if before[0] == signature(status) and sqlite_files.state(full) == before:
                return Choice(action, status, writers)
            status = status_of(full)
        return Choice(Action.YIELD_TO_USER, status)

    def _decide(self, staged: StagedEntry, status: os.stat_result) -> Action:
        arrival = self._arrival
        entry = staged.entry
        full = staged.destination
        if not arrival.is_replaceable(full, status) or arrival.placed.find(full):
            return Action.SKIP if has_entry(full, entry) else Action.YIELD
        if self.writes_through(entry, full):  # Staging has declined to follow it.
            is_barred = not arrival.may_touch(real_path(full))
            return Action.CONFINE if is_barred else Action.YIELD_AT_LINK
        if entry.version == entry.base and has_log(full, status):
            return Action.REFRESH  # The task has only read it, whatever came since.
        is_base = arrival.site.is_unhashed_base(entry.base, full, status)
        occupant = self._occupant(staged, status, is_base)
        if is_base and not _is_secretly_edited(entry, occupant, status):
            entry = entry._replace(base=occupant.version)
        action = decide(entry, occupant, arrival.origin, arrival.is_trusted)
        if action is Action.YIELD_TO_USER and was_interrupted(staged.temporary):
            return Action.BACK_UP  # The change is our own, but perhaps not all of it.
        replaces_link = stat.S_ISLNK(status.st_mode) and entry.kind is Kind.FILE
        replaces_link |= status.st_nlink > 1 and entry.inode is InodeFate.NEW
        return Action.REPLACE if action is Action.REFRESH and replaces_link else action

    def _occupant(
        self, staged: StagedEntry, status: os.stat_result, is_base: bool
    ) -> Occupant:
        entry = staged.entry
        full = staged.destination
        delivered = self._arrival.site.journal.at(full)
        sizes = (entry.size, delivered.size if delivered else None)
        may_match = (
            bool(entry.base) or status.st_size in sizes or stat.S_ISLNK(status.st_mode)
        )
        if is_base and stat.S_ISREG(status.st_mode) and status.st_size not in sizes:
            version = entry.base  # Its hash could match nothing.
        else:
            version = version_as_sent(full, status, entry.base) if may_match else ""
        is_recent = is_touched_since(status, self._arrival.added_ns)
        occupant = Occupant(version, is_recent, delivered, staged.is_behind_link)
        if delivered is not None and delivered.version != version:
            occupant = occupant._replace(delivered=None, edited=delivered)
        return occupant._replace(
            is_edited_result=self._is_edited_result(full, occupant.edited),
            is_cache=self._arrival.is_cache(entry.path),
        )

    def _is_edited_result(self, full: str, edited: Delivered | None) -> bool:
        """A map's receipts know that. For any other task, the journal does."""
        origin = self._arrival.origin
        if self._arrival.edited is not None:
            return full in self._arrival.edited
        is_later_try = origin.key not in ("", origin.task)
        return is_later_try and edited is not None and edited.task == origin.task


def _is_secretly_edited(
    entry: Entry, occupant: Occupant, status: os.stat_result
) -> bool:
    """Return whether the hash of a delivery shows an edit that kept size and time.

    Nothing else would, if the task has overwritten the file without reading it.
    """
    is_unread = entry.base.startswith(PREFIX) and not was_read(entry.base)
    has_size = occupant.edited is not None and occupant.edited.size == status.st_size
    return is_unread and has_size and occupant.is_recent
