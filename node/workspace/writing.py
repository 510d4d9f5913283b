"""Marking a run's changes with how it has written each file. Pure.

node/kernel/write_log.py observes that, and node/delivery/conflicts.py uses it. Whether
it has read a file first comes from node/kernel/inotify.py, and serves its receipt.
"""

from __future__ import annotations

import os
from typing import Mapping

from node.contents.manifest import Entry, Kind, Writing
from node.contents.repositories import root_of
from node.running.interfaces import AS_GIVEN, WriteReport
from node.workspace.changes import Changes
from node.workspace.workspace import WorkspaceDirectory


def with_writing(
    changes: Changes,
    report: WriteReport,
    top: str,
    inside: WorkspaceDirectory,
    outside: WorkspaceDirectory | None = None,
) -> Changes:
    """Return marked changes. The task has seen the workspace `inside` at `top`."""

    def marked(entry: Entry) -> Entry:
        is_outside = entry.path.startswith("/")
        seen = entry.path if is_outside else f"{top}/{entry.path}"
        if seen in report.appended and not root_of(entry.path):
            workspace = (outside if is_outside else None) or inside
            path = entry.path.lstrip("/")
            given = workspace.placed.get(path) or workspace.beneath.get(path)
            look = given and (given.signature.size, given.signature.modified_ns)
            size = look[0] if look else 0
            if report.appended[seen] in (look, AS_GIVEN) and size <= entry.size:
                return entry._replace(writing=Writing.APPEND, added_from=size)
        is_update = seen in report.updated
        return entry._replace(writing=Writing.UPDATE if is_update else Writing.PLAIN)

    entries = [marked(e) if e.kind is Kind.FILE else e for e in changes.entries]
    return changes._replace(entries=entries)


def with_reads(changes: Changes, reads: Mapping[str, bool], top: str) -> Changes:
    """Return changes that say which replaced files the task at `top` has read."""
    if not reads:
        return changes
    entries = [
        e._replace(was_read=reads.get(os.path.join(top, e.path))) if e.base else e
        for e in changes.entries
    ]
    return changes._replace(entries=entries)
