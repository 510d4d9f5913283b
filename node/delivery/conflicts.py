"""What happens when a result meets a name that is taken. Nothing here does I/O.

the file at home                                  what happens
------------------------------------------------  -------------------------------
the task has only appended to it                  see appends.py
equal, and the task has made it from nothing      it stays
changed by another task, and this one has used    the run is void
  it or may have looked for it
made by another task, or changed by the user      it stays; the result is NAME.1.
                                                  In /tmp, the last task counts
any other, and a map's task has failed            it stays; the result is NAME.1
an edited result of an earlier try of the task    replaced; kept as NAME.~1~
the leftover of a task that failed                replaced
an input or an earlier delivery, and the task     replaced
  succeeded with everything that it named
anything else                                     replaced; kept as NAME.~1~

A task along --after is not "another task". A run that may not be repeated is not void;
both versions then stay too. For a pool's calls, every change by others makes it void.

Where the caller's directory has a symbolic link to a directory, the task saw a real
directory. A program may have entered it that would not have followed the link. So a
file behind a link counts as an input only if the command line names it, and it is not
replaced at all if nothing suggests that the command follows the link.
"""

from __future__ import annotations

from enum import Enum
from typing import Sequence

from node.contents import confinement
from node.contents.delivery_notes import BACKED_UP, COLLISION
from node.contents.manifest import Entry, Kind, Reach, Writing
from node.delivery.journal import APPENDED, Delivered, Provenance
from node.view.places import SCRATCH, is_within_any
from records.compat import NamedTuple

USUAL_UMASK = 0o002  # assumed for a caller whose own is unknown


class Origin(NamedTuple):
    """The facts about a run that decide how its result is placed."""

    run: str
    task: str  # the key of the task's first try
    task_order: int  # greater for a later try
    job: str  # its label, if it has one
    after: Sequence[str]  # the tasks that it ran after, by their first tries
    added_ns: int  # when the task was added, by the clock of the machine at home
    succeeded: bool
    had_everything: bool  # nothing that it names was withheld, and no disk seems full
    mirror: bool  # What the task has removed is removed at home too.
    umask: int = USUAL_UMASK  # the caller's
    is_untrusted: bool = False  # the worker is not one of the user's machines
    has_others: bool = False  # Unfinished tasks may still need a replaced file.
    may_write_outside: bool = False  # It ran in a view.
    key: str = ""  # of this try, after which release 1.0 named its temporary file
    is_large: bool = False  # see LargeData
    spent: Sequence[str] = ()  # the digests of its inputs that no unfinished task needs
    is_needed: bool = True  # Other tasks need a part of the result from the store.
    is_mirror_barred: bool = False  # --mirror was given, but a removal is a problem.
    line: str = ""  # its command
    named: Sequence[str] = ()  # its directory and the paths in its line, all absolute
    is_repeat: bool = False  # An earlier attempt may have placed a part of the result.
    is_exact: bool = False  # see records/ways.py
    may_run_directly: bool = False  # instead, if this result cannot arrive whole
    only_creates: bool = False  # It has failed, so it changes no file that exists.
    is_of_calls: bool = False  # of a pool, which may share any file with its script


class Occupant(NamedTuple):
    """The file or link that is at the path where an entry is to go."""

    version: str  # empty if it is certain to match none that we know
    is_recent: bool  # its status has changed since the task was added
    delivered: Delivered | None  # the journal's row, if the version is still that
    is_behind_link: bool = False
    edited: Delivered | None = None  # that row, if the version is another
    is_edited_result: bool = False  # The task is a repeat of the one that made it.
    is_cache: bool = False  # Any task can make it again.


class Action(Enum):
    """What to do with one entry of a result. The value is the note for the user."""

    REPLACE = "replace"
    REFRESH = "refresh"  # The contents are equal: set only the mode and time.
    SKIP = "skip"
    BACK_UP = BACKED_UP
    YIELD_TO_USER = "{path} changed while the task ran; the result is in {other}"
    YIELD_TO_TASK = COLLISION
    YIELD_TO_UPDATE = "{path} was changed by another task; this version is in {other}"
    YIELD_FAILED = "{path} stays as it was; the failed task's version is in {other}"
    YIELD = "{path} cannot be replaced; the result is in {other}"
    YIELD_AT_LINK = (
        "{path} lies behind a link, and the line does not name it; "
        "the result is in {other}"
    )
    YIELD_IN_USE = "{path} is a database that is in use; the result is in {other}"
    YIELD_TO_WRITER = "{path} is open for writing in {who}; the result is in {other}"
    CONFINE = confinement.MAY_NOT_WRITE
    KEEP_BOTH = "{path} exists; the result is in {other}"


# These lose nothing, but give another result than a local bash, which a direct run has.
FOR_A_DIRECT_RUN = {
    Action.YIELD_TO_UPDATE: "several tasks change {path}",
    Action.YIELD: "it replaces {path}, which no delivery can do",
    Action.YIELD_AT_LINK: "it changes {path}, which lies behind a link",
    Action.YIELD_IN_USE: "it changes {path}, which is in use",
    Action.YIELD_TO_WRITER: "it changes {path}, which is open in {who}",
}


class RunIsVoid(Exception):
    """A result cannot arrive whole, and nothing of it has. The text says why."""


def decide(
    entry: Entry, occupant: Occupant, origin: Origin, is_trusted: bool
) -> Action:
    """Choose an action. `is_trusted`: the task succeeded, and its result is whole."""
    is_equal = occupant.version == entry.version
    if occupant.is_behind_link and entry.reach is Reach.UNLIKELY:
        return Action.REFRESH if is_equal else Action.YIELD_AT_LINK
    is_claim = origin.is_of_calls and entry.writing is Writing.UPDATE
    is_empty = entry.kind is Kind.LINK or (entry.size == 0 and not is_claim)
    if is_equal and (entry.base == entry.version or is_empty):
        return Action.REFRESH
    conflict = _conflict(entry, occupant, origin)
    if occupant.is_cache:
        return Action.SKIP if conflict else Action.REPLACE
    # Equal contents alone prove nothing: two equal appends or updates are two changes.
    if conflict and is_equal and entry.writing is Writing.PLAIN and not entry.base:
        return Action.SKIP
    is_harmless = is_equal or is_own_leftover(occupant.delivered, origin)
    if origin.only_creates and not is_harmless:
        return Action.YIELD_FAILED
    is_scratch = entry.writing is Writing.PLAIN and is_within_any(entry.path, SCRATCH)
    if conflict is Action.YIELD_TO_TASK and is_scratch:
        return Action.REPLACE
    if origin.is_of_calls and (conflict or entry.base not in ("", occupant.version)):
        return Action.YIELD_TO_UPDATE
    if conflict or is_equal:
        return conflict or Action.REFRESH
    if origin.is_of_calls and entry.base and is_trusted:
        return Action.REPLACE  # It had the current version.
    return _replacement(entry, occupant, is_trusted)


def _replacement(entry: Entry, occupant: Occupant, is_trusted: bool) -> Action:
    """Choose whether a file that is to be replaced needs a backup."""
    if occupant.is_edited_result:
        return Action.BACK_UP  # The task may have been given the file, and not read it.
    provenance = occupant.delivered.provenance if occupant.delivered else None
    if provenance is Provenance.LEFTOVER:
        return Action.REPLACE
    is_reached = entry.reach is Reach.NAMED or not occupant.is_behind_link
    was_input = bool(entry.base) and occupant.version == entry.base and is_reached
    if is_trusted and (was_input or provenance is Provenance.RESULT):
        return Action.REPLACE
    return Action.BACK_UP


def is_own_leftover(row: Delivered | None, origin: Origin) -> bool:
    """Return whether a delivery is of a failed try of a run's own task."""
    return bool(
        row and (row.task, row.provenance) == (origin.task, Provenance.LEFTOVER)
    )


def is_from_rival(row: Delivered, origin: Origin) -> bool:
    """Return whether a delivery is of a result that a run cannot have seen."""
    if row.task == origin.task:
        return row.task_order > origin.task_order
    is_same_job = bool(origin.job) and row.job == origin.job
    return row.task not in origin.after and (
        is_same_job or row.time_ns > origin.added_ns
    )


def _conflict(entry: Entry, occupant: Occupant, origin: Origin) -> Action | None:
    """Return how to yield if the user or another task changed the file, or None."""
    delivered = occupant.delivered
    if occupant.edited is not None and occupant.edited.version == APPENDED:
        delivered = occupant.edited if occupant.version != entry.base else None
    if delivered is not None:
        is_used = bool(entry.base) or entry.writing is Writing.UPDATE
        if is_from_rival(delivered, origin):
            if not (is_used and origin.is_exact):
                return Action.YIELD_TO_TASK
            return None if occupant.version == entry.base else Action.YIELD_TO_UPDATE
        if delivered.task == origin.task or delivered.task in origin.after:
            return None
    if entry.base:
        has_changed = occupant.version != entry.base
    else:
        has_changed = occupant.is_recent and delivered is None
    return Action.YIELD_TO_USER if has_changed else None
