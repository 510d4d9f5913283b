"""A run that removes a file, and leaves another where no delivery looks. May block.

It may have moved the file there, so applying the removal could destroy the only copy.
Such a run is void (D17).
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from itertools import islice

from leoronic.shared.file_status import TICK_S, is_touched_since
from node.contents.manifest import Kind
from node.running.interfaces import FinishedRun
from node.view.worker.known_jobs import KnownJob
from node.workspace.changes import Changes
from records.ended import Lack, Void
from records.record import Record
from records.ways import asks_for_nodes_programs, is_exact, removes_at_home

FOLDERS_MAX = 1000  # that are searched in one place
SEMAPHORE = "sem."  # begins the name of one
ADVICE = ". To keep removed files, add --no-remove"


def removes_files(run: FinishedRun, changes: Changes | None) -> bool:
    """Return whether the delivery of some changes would remove anything."""
    if changes is None or not (run.has_succeeded and removes_at_home(run.record.needs)):
        return False
    return any(entry.kind is Kind.REMOVED for entry in changes.entries)


def void_by_removal(
    run: FinishedRun, changes: Changes | None, left: Void | None
) -> Void | None:
    """Return why a run is void. `left` names a place, and says what would serve."""
    if left is None or not removes_files(run, changes):
        return None
    needs = run.record.needs
    what = f"it removes a file, which it may have moved to {left.what}"
    if needs.submitter and asks_for_nodes_programs(needs, needs.submitter):
        return Void(Lack.VERSION, what + ADVICE + "; to remove them, --mirror")
    return Void(left.kind if is_exact(needs) else Lack.HOME, what)


def left_on_node(job: KnownJob, record: Record) -> Void | None:
    """For a run without the caller's tree: name a path to which it may have written.

    With --mirror, the user has asked for the removals whatever the line does.
    """
    needs = record.needs
    if job.is_local or (needs.workspace and needs.workspace.mirror):
        return None
    path = needs.submitter.outside if needs.submitter else ""
    written = (p for p in job.index.scope.written if os.path.lexists(p) and p != "/")
    path = path or next(written, "")
    return Void(Lack.HOME, f"{path} on another machine") if path else None


def left_in_memory(run: FinishedRun) -> Void | None:
    """Name a file that a run may have left in the node's /dev/shm."""
    path = first_file("/dev/shm", int((run.at - TICK_S) * 1e9))
    return Void(Lack.HOME, path) if path else None


def first_file(top: str, since_ns: int = 0) -> str:
    """Return a file of ours with contents in a tree, if it has changed since a time."""
    for folder, _, files in islice(os.walk(top), FOLDERS_MAX):
        for path in (f"{folder}/{n}" for n in files if not n.startswith(SEMAPHORE)):
            with suppress(OSError):
                status = os.lstat(path)
                is_ours = status.st_uid == os.geteuid() and stat.S_ISREG(status.st_mode)
                if is_ours and status.st_size and is_touched_since(status, since_ns):
                    return path
    return ""
