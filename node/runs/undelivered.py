"""A run that removes a file, and leaves another where no delivery looks. May block.

It may have moved the file there, so applying the removal could destroy the only copy.
Such a run is void (D17).
"""

from __future__ import annotations

import os
import stat

from node.contents.filesystem import status_of
from node.contents.manifest import Kind
from node.running.interfaces import FinishedRun
from node.view.places import is_nodes
from node.view.worker.known_jobs import KnownJob
from node.workspace.changes import Changes
from records.ended import Lack, Void
from records.ways import asks_for_nodes_programs, is_exact, removes_at_home

ADVICE = ". To keep removed files, add --no-remove"


def removes_files(run: FinishedRun, changes: Changes | None) -> bool:
    """Return whether the delivery of some changes would remove anything."""
    if changes is None or not (run.has_succeeded and removes_at_home(run.record.needs)):
        return False
    return any(entry.kind is Kind.REMOVED for entry in changes.entries)


def void_by_removal(run: FinishedRun, left: Void | None) -> Void | None:
    """Return why a run that `removes_files` is void, if it has `left` any somewhere."""
    if left is None:
        return None
    needs = run.record.needs
    what = f"it removes a file, which it may have moved to {left.what}"
    if needs.submitter and asks_for_nodes_programs(needs, needs.submitter):
        return Void(Lack.VERSION, what + ADVICE + "; to remove them, --mirror")
    return Void(left.kind if is_exact(needs) else Lack.HOME, what)


def left_on_node(job: KnownJob, run: FinishedRun) -> Void | None:
    """For a run without the caller's tree: name a path to which it may have written.

    With --mirror, the user has asked for the removals whatever the line does.
    """
    needs = run.record.needs
    scope = job.index.scope
    if job.is_local or (needs.workspace and needs.workspace.mirror):
        return None
    written = (p for p in scope.written if not scope.is_nodes(p) and os.path.lexists(p))
    path = (needs.submitter and needs.submitter.outside) or next(written, "")
    return (
        Void(Lack.HOME, f"{path} on another machine") if path else left_in_memory(run)
    )


def left_in_memory(run: FinishedRun) -> Void | None:
    """Name a file that a run has left in the node's /dev/shm or the like."""
    written = (*run.writes.appended, *run.writes.updated) if run.writes else ()
    for path in written:
        if (
            path.startswith(("/dev/", "/run/user/"))
            and is_nodes(path)
            and _has_contents(path)
        ):
            return Void(Lack.HOME, path)
    return None


def has_files(top: str) -> bool:
    """Return whether a tree has a file that is not empty."""
    paths = (f"{folder}/{name}" for folder, _, names in os.walk(top) for name in names)
    return any(map(_has_contents, paths))


def _has_contents(path: str) -> bool:
    status = status_of(path)
    return status is not None and stat.S_ISREG(status.st_mode) and status.st_size > 0
