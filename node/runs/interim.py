"""Interim results: what a pool's warm worker has written so far, while it lives on.

The script asks between two calls (commands/pool/pool_files.py). The files are captured
and delivered like those of a run that has ended, but nothing in the workspace is
changed. Only after their delivery are they *accepted*, and count as inputs. So whatever
fails here, the run's last result still has them.

Everything here may block, so it runs in the thread of the run's slot.
"""

from __future__ import annotations

import os
from typing import Collection, Sequence

import conditions
from node.contents import sqlite_files
from node.contents.manifest import Entry, Kind
from node.contents.repositories import root_of
from node.running.interfaces import WriteReport
from node.runs.live_files import LiveFiles, OutsidePart
from node.view.writes.upper_layers import UpperLayer
from node.workspace.changes import Changes
from node.workspace.result_capture import CapturedResult
from node.workspace.workspace import WorkspaceDirectory
from node.workspace.writing import with_writing
from records.ways import is_exact


class Interim:
    """One capture of the files that a run in progress has written so far.

    Its methods raise OSError or ValueError if those can only be delivered at its end.
    """

    def __init__(self, files: LiveFiles) -> None:
        self._files = files
        self._workspace = files.directory.slot.workspace
        files.directory.has_interims = True

    def capture(self, writes: WriteReport | None) -> tuple[CapturedResult, list[str]]:
        """Store what is new, and return it with its paths."""
        directory = self._files.directory
        outside = self._files.outside
        changes = self._inside()
        self._workspace.propose(changes.entries)
        changes = directory.without_program(changes)
        capture = directory.capture_at(self._workspace.path)
        capture.is_live = True
        if outside is not None:
            capture.root = outside.workspace.path
            has_removed = any(e.kind is Kind.REMOVED for e in changes.entries)
            changes.entries.extend(_outside(outside, self._workspace, has_removed))
        if changes.problems or any(root_of(entry.path) for entry in changes.entries):
            raise ValueError("a repository or an unreadable file has changed")
        patterns = conditions.split_list(directory.record.needs.results or "")
        if is_exact(directory.record.needs) and capture.first_unkept(changes, patterns):
            raise ValueError("it has made what no result can have")
        if writes is not None:
            top = self._files.top or os.path.realpath(self._workspace.path)
            layer = outside.workspace if outside else None
            changes = with_writing(changes, writes, top, self._workspace, layer)
        notes = directory.notes
        directory.notes = []
        result = (
            capture.store(changes, patterns, notes) if patterns else CapturedResult()
        )
        return result, [entry.path for entry in changes.entries]

    def accept(self) -> None:
        """Learn that the latest capture has been delivered."""
        self._workspace.accept()
        if self._files.outside is not None:
            self._files.outside.workspace.accept()

    def accept_given(self, paths: Collection[str]) -> None:
        """Learn that the script's own versions have been put at some paths."""
        entries = self._inside(ignores_logs=True).entries
        self._workspace.propose([entry for entry in entries if entry.path in paths])
        self._workspace.accept()

    def _inside(self, ignores_logs: bool = False) -> Changes:
        workspace = self._workspace
        lowers = self._files.lowers
        if workspace.dummies.signatures and workspace.dummies.used():
            raise ValueError("a dummy has been used")
        if lowers:
            given = workspace.placed, workspace.lent
            layer = UpperLayer(workspace.path, lowers, *given, is_live=True)
            workspace.beneath = layer.beneath
        changes = workspace.changes(is_live=True)
        if not ignores_logs:
            _refuse_open_databases(workspace, changes.entries)
        return changes


def _outside(
    outside: OutsidePart, inside: WorkspaceDirectory, has_removed: bool
) -> list[Entry]:
    job = outside.job
    changes, dropped, void = outside.files.read(
        job.index.scope, inside, job.is_local, True
    )
    if void is not None:
        raise ValueError(void.what)
    if dropped and has_removed:  # A removal must not take the only copy.
        raise ValueError(f"it may have moved a file to {dropped}")
    entries = changes.entries if changes else []
    relative = [entry._replace(path=entry.path[1:]) for entry in entries]
    _refuse_open_databases(outside.workspace, relative)
    outside.workspace.propose(relative)
    return entries


def _refuse_open_databases(
    workspace: WorkspaceDirectory, entries: Sequence[Entry]
) -> None:
    """A log can be folded in only when its database has been closed."""
    for entry in entries:
        database = sqlite_files.database_of(entry.path) or entry.path
        if sqlite_files.has_log(os.path.join(workspace.path, database)):
            raise ValueError(f"{database} is open")
