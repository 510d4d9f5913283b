"""What it means for a run that its caller has not supplied something."""

from __future__ import annotations

from typing import Callable

from node.view import abilities
from node.view.directory_index import Scope
from node.view.entries import (
    AWAY,
    CHANGED,
    FORBIDDEN,
    NO_DISK,
    SET_ID,
    TOO_LARGE,
    TOUCHED,
    UNFOLLOWED,
)
from node.view.places import is_within
from node.workspace.earlier_results import ReceivedResults
from node.workspace.run_directory import RunDirectory
from records.ended import Lack, Void
from records.record import Record
from records.ways import Way

EARLIER_RESULTS = "a result of an earlier task"  # a miss that is not a path
RUNS_SET_ID = "it runs the set-id program "
TOUCHES_MAX = 3  # runs of a task that are repeated for a new status of one file
DELIVERY_LOOK_S = 0.1
NOT_RECEIVED = (
    "without a full view, it did not see what an earlier task wrote outside the "
    "directory"
)


def misses_of(record: Record) -> list[str]:
    """Return what the earlier runs of a task needed, and had not been sent."""
    submitter = record.needs.submitter
    runs = record.runs.values()
    own = filter(None, (run.evidence.missed for run in runs))
    return [*(submitter.missed if submitter else ()), *own]


def void_by_denial(
    why: str,
    path: str,
    record: Record,
    scope: Scope,
    is_unsent_result: Callable[[str], bool],
    way: Way,
) -> Void:
    """Return what a run lacks, given the reason for which a path was denied."""
    shown = scope.shown_path(path) if path else "a file"
    if is_unsent_result(shown):
        return Void(Lack.FILE, EARLIER_RESULTS)
    if why == AWAY:
        text = f"it needs {shown}, and {record.adder} does not answer"
        return Void(_lack_of_answer(path, scope), text)
    if why == NO_DISK:
        return Void(Lack.DISK, f"it needs {shown}, whose disk is away")
    if why == CHANGED:
        text = f"{shown} has changed since the task was added"
        return Void(_lack_of_version(path, text, record, scope, way), text)
    if why == TOUCHED:
        return void_by_touch(shown, record)
    if why == FORBIDDEN:
        return Void(Lack.VERSION, f"it opens {shown}, which cannot be read")
    if why == SET_ID:
        kind = Lack.HOME if way is Way.FULL else Lack.NO_VIEW
        return Void(kind, RUNS_SET_ID + shown)
    reasons = {
        TOO_LARGE: f"the listing for {shown} is over 64 MiB or 500,000 names",
        UNFOLLOWED: f"{shown} did not answer at the add",
    }
    return Void(Lack.HOME, reasons.get(why, f"it reads {shown}, which is private"))


def void_by_touch(shown: str, record: Record) -> Void:
    """Return the verdict on a run that may have read two versions of an input."""
    text = f"the status of {shown} changed while it was read"
    count = sum(run.evidence.void == text for run in record.runs.values())
    return Void(Lack.SERVER if count < TOUCHES_MAX else Lack.VERSION, text)


def _lack_of_answer(path: str, scope: Scope) -> Lack:
    """Return what a run lacks if its caller does not answer about a path."""
    if not path or is_within(path, scope.directory):  # Dummies would notice that.
        return Lack.CALLER
    ends = scope.directory, scope.home, *scope.prefixes
    is_on_the_way = any(is_within(end, path) for end in ends) or path.count("/") == 1
    is_data = scope.is_data(path) and not is_on_the_way
    return Lack.CALLERS_FILE if is_data else Lack.CALLERS_PROGRAM


def _lack_of_version(
    path: str, text: str, record: Record, scope: Scope, way: Way
) -> Lack:
    """A new look finds a program that was upgraded, but only once.

    Data outside the directory may have any version on the caller's machine, where a
    local bash would find it so. A client that judges its tasks adds a new one instead.
    """
    submitter = record.needs.submitter
    if is_within(path, scope.directory) or (submitter and submitter.is_pool):
        return Lack.VERSION
    is_repeated = any(run.evidence.void == text for run in record.runs.values())
    is_pinned = scope.is_data(path) and way is not Way.LOCAL
    return Lack.HOME if is_pinned or is_repeated else Lack.SERVER


async def await_outside(directory: RunDirectory, received: ReceivedResults) -> None:
    """Wait for what earlier tasks wrote outside the directory, or note its absence.

    Without a full view, only a delivery to this machine can supply that.
    """
    record = directory.record
    keys = received.wrote_outside
    submitter = record.needs.submitter
    if submitter is None or submitter.site != abilities.site():
        directory.notes.append(NOT_RECEIVED)
        return
    while not directory.is_cancelled():
        links = await directory.slots.chains.links(record)
        if not any(link.is_due and link.key in keys for link in links):
            break
        await directory.files.loop.sleep(DELIVERY_LOOK_S)
