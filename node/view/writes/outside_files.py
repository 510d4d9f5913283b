"""A run's files outside its directory: the upper layer of a full view's root.

That layer is a second workspace, apart from the task's own, so nothing that the task
makes in its directory can pass for such a file. All of this may block.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Callable, Sequence

from node.contents.content_store import ContentStore
from node.contents.delivery_notes import listed
from node.contents.manifest import Kind
from node.view.directory_index import Scope
from node.view.writes.outside_writes import OutsideWrites
from node.view.writes.upper_layers import OutsideLayer
from node.workspace.changes import Changes
from node.workspace.layout import Layout
from node.workspace.result_index import ResultIndex
from node.workspace.workspace import WorkspaceDirectory
from records.targets import OutsideTarget


class OutsideFiles:
    """The files that one run has outside its directory. It has none until `build`."""

    def __init__(self, contents: ContentStore) -> None:
        self.path = ""
        self._contents = contents
        self._inherited: Layout | None = None
        self.workspace: WorkspaceDirectory | None = None
        self._may_differ = False

    def inherit(self, results: ResultIndex, scope: Scope) -> Layout:
        """Lay out what earlier tasks have written there."""
        layout = self._inherited = Layout()
        layout.add_results(results, ())
        rules = OutsideWrites(scope)
        # An entry without a mark may have come out of an archive.
        refused = [
            path
            for path, (entry, manifest) in layout.items.items()
            if not (manifest.is_marked or entry.kind is Kind.DIRECTORY)
            and not rules.may_create("/" + path)
        ]
        for path in refused:
            layout.drop(path)
        if refused:
            paths = listed([scope.shown_path("/" + path) for path in refused])
            layout.notes.append(f"it did not get {paths} from an earlier task")
        return layout

    def build(self, path: str, is_cancelled: Callable[[], bool]) -> None:
        """Make the layer at a path, where an earlier run may have left its own."""
        with suppress(FileExistsError):
            os.mkdir(path)
        self.path = path
        self.workspace = WorkspaceDirectory(path, self._contents)
        self.workspace.take_over(0o755)
        if self._inherited is not None:
            self.workspace.build(self._inherited, is_cancelled)
            self.workspace.release()

    def read(
        self, lower: str, scope: Scope, targets: Sequence[OutsideTarget]
    ) -> OutsideLayer:
        """After the run: reduce the layer to what goes home."""
        assert self.workspace is not None
        inherited = {"/" + path for path in self.workspace.placed}
        layer = OutsideLayer(self.path, lower, scope, inherited, targets=targets)
        self.workspace.beneath = layer.beneath
        self._may_differ = layer.has_new_files or bool(inherited)
        return layer

    def added_to(self, changes: Changes, inside: WorkspaceDirectory) -> Changes:
        """Return the changes in the directory and, by absolute path, those here."""
        if self.workspace is None or not self._may_differ:
            return changes
        inputs = (placed.entry for placed in inside.placed.values())
        self.workspace.originals = [*inside.originals, *inputs]
        own = self.workspace.changes()
        entries = [entry._replace(path="/" + entry.path) for entry in own.entries]
        return changes._replace(
            entries=changes.entries + entries,
            special=changes.special + ["/" + path for path in own.special],
            problems=changes.problems + ["/" + text for text in own.problems],
        )
