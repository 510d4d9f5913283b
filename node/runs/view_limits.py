"""What a run has met that no view can do, and what follows from that. May block.

A refused rename (rename_filter.py), such as the exchange of two names across the
directory's border, makes the run void. At home, a failure is void too if it followed a
sign (question_filter.py), or a call that a signal has interrupted. Elsewhere, such a
failure is checked like any other. An interruption in a run that succeeds is reported.
"""

from __future__ import annotations

import os

from leoronic.shared.file_status import TICK_S, is_touched_since
from node.contents.delivery_notes import abridged
from node.contents.filesystem import status_of
from node.running.interfaces import FinishedRun
from node.view.directory_index import Scope
from node.view.places import SCRATCH, is_nodes, is_within_any
from records.ended import HAD_WRITTEN, Lack, Void
from records.ways import Way

INTERRUPTED = (
    "a signal interrupted a rename, a link, a lock or a connection. Unless the program "
    "tried again, that has not taken place"
)


def void_by_limit(run: FinishedRun, way: Way) -> Void | None:
    """Return what a run has lacked by a limit. In a full view, a sign is not enough."""
    if run.unrenamed:
        kind = Lack.HOME if way is Way.FULL else Lack.NO_VIEW
        return Void(
            kind, f"it renames {abridged(run.unrenamed)}, which a view cannot do"
        )
    if run.has_succeeded or way is Way.FULL:
        return None
    sign = run.sign or ("an interrupted rename" if run.may_lack_a_rename else "")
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
