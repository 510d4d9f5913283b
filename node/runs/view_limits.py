"""What a run has met that no view can do, and what follows from that. May block.

A set-id program makes the run void. So does a refused rename (rename_filter.py), such
as the exchange of two names across the directory's border. At home, a failure is void
too if it came at a change of owner, at a hard link across that border, after a signal
had interrupted a rename, or because tar found a folder renumbered. Elsewhere, such a
failure is checked like any other. An interrupted rename in a run that succeeds is
reported.
"""

from __future__ import annotations

import os
import re

from leoronic.shared.file_status import TICK_S, is_touched_since
from node.contents.delivery_notes import abridged
from node.contents.filesystem import status_of
from node.running.interfaces import FinishedRun
from node.view.directory_index import Scope
from node.view.places import SCRATCH, is_nodes, is_within_any
from records.ended import HAD_WRITTEN, Lack, Void
from records.ways import Way

SET_ID_ERROR = re.compile(r"sudo: .*(?:uid|privileges)|\bsu: |must be (?:setuid|suid)")
# These count only after a failure.
ERRORS = {
    "a cross-device error": re.compile(r"(?i)cross-device link|EXDEV"),
    "a change of owner": re.compile(r"(?i)(?:owner|chown).*Invalid argument"),
    # An overlay gives a directory a new one when memory is short, and tar notices.
    "a changed inode number": re.compile("Directory renamed before its status"),
}
INTERRUPTED = (
    "a signal interrupted a rename, a lock or a connection. Unless the program tried "
    "again, that has not taken place"
)


def _sign_in(run: FinishedRun) -> str:
    """Return the limit of a view that a run may have met, or ''."""
    if SET_ID_ERROR.search(run.errors) and os.geteuid():
        return "a set-id program"
    if run.has_succeeded:
        return ""
    found = (sign for sign, error in ERRORS.items() if error.search(run.errors))
    return next(found, "an interrupted rename" if run.may_lack_a_rename else "")


def void_by_limit(run: FinishedRun, way: Way) -> Void | None:
    """Return what a run has lacked by a limit. In a full view, a sign is not enough."""
    if run.unrenamed:
        kind = Lack.HOME if way is Way.FULL else Lack.NO_VIEW
        return Void(
            kind, f"it renames {abridged(run.unrenamed)}, which a view cannot do"
        )
    sign = "" if way is Way.FULL else _sign_in(run)
    return Void(Lack.NO_VIEW, f"it met {sign} in a view") if sign else None


def as_last_resort(void: Void, run: FinishedRun, scope: Scope) -> Void:
    """Make a void run on the caller's machine final, if it has had a real effect."""
    written = _written(scope, int((run.at - TICK_S) * 1e9))
    if not written:
        return void
    return Void(Lack.VERSION, void.what + HAD_WRITTEN + scope.shown_path(written))


def _written(scope: Scope, since_ns: int) -> str:
    """Return a path outside that is spelled out and has changed, or ''."""
    for path in filter(_is_users, (*scope.written, *scope.named, *scope.spelled)):
        now = status_of(path)
        if now is not None and is_touched_since(now, since_ns):
            return path
    return next((p for p in scope.named if _is_users(p) and not status_of(p)), "")


def _is_users(path: str) -> bool:
    return not is_nodes(path) or is_within_any(os.path.dirname(path), SCRATCH)
