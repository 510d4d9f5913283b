"""A run's files outside its directory: the upper layer of its view's root.

That layer is a second workspace, apart from the task's own, so nothing that the task
makes in its directory can pass for such a file. It is compared like the first, and each
change then has one of these fates:

    the path                          on the caller's machine  elsewhere
    --------------------------------  -----------------------  -------------------
    a cache that the line names       is delivered             void, for home
    any other cache (places.py)       is delivered             is dropped
    one that may not be delivered     void, for a direct run   the same
    any other                         is delivered             the same

All of this may block.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Callable

from node.contents.content_store import ContentStore
from node.contents.delivery_notes import listed
from node.contents.manifest import Entry, Kind
from node.view.directory_index import Scope
from node.view.places import is_within
from node.view.writes.upper_layers import UpperLayer
from node.workspace.cache_names import is_bytecode
from node.workspace.changes import Changes
from node.workspace.layout import Layout
from node.workspace.result_index import ResultIndex
from node.workspace.workspace import WorkspaceDirectory
from records.compat import NamedTuple
from records.ended import Lack, Void


class OutsideOutcome(NamedTuple):
    """What a run has done outside its directory. Paths are absolute."""

    changes: Changes | None = None  # those that are to be delivered
    dropped: str = ""  # a file with contents that it has left in a cache
    void: Void | None = None


class OutsideFiles:
    """The files that one run has outside its directory. It has none until `build`."""

    def __init__(self, contents: ContentStore) -> None:
        self.path = ""
        self.lower = ""  # shows the caller's files
        self.workspace: WorkspaceDirectory | None = None
        self._contents = contents
        self._inherited: Layout | None = None

    def inherit(self, results: ResultIndex, scope: Scope) -> Layout:
        """Lay out what earlier tasks have done there."""
        layout = self._inherited = Layout()
        layout.add_results(results, ())
        # An entry without a mark may have come out of an archive.
        refused = [
            path
            for path, (entry, manifest) in layout.items.items()
            if not (manifest.is_marked or entry.kind is Kind.DIRECTORY)
            and not scope.may_deliver("/" + path)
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

    @property
    def is_written(self) -> bool:
        """Whether the layer has anything in it."""
        return bool(self.path and os.listdir(self.path))

    def read(
        self,
        scope: Scope,
        inside: WorkspaceDirectory,
        is_local: bool,
        is_live: bool = False,
    ) -> OutsideOutcome:
        """Compare the layer with the caller's files. Raises OSError."""
        workspace = self.workspace
        if workspace is None or not self.is_written:
            return OutsideOutcome()
        layer = UpperLayer(self.path, [self.lower], workspace.placed, {}, is_live)
        workspace.beneath = layer.beneath
        inputs = (placed.entry for placed in inside.placed.values())
        workspace.originals = [*inside.originals, *inputs]
        own = workspace.changes(is_live)
        entries = []
        dropped = ""
        for entry in (each._replace(path="/" + each.path) for each in own.entries):
            path, shown = entry.path, scope.shown_path(entry.path)
            if not scope.is_cache(path):
                if not scope.may_deliver(path):
                    void = Void(Lack.DIRECT, f"it changes {shown}, which is installed")
                    return OutsideOutcome(void=void)
                entries.append(entry)
            elif is_local and scope.may_deliver(path):
                entries.append(entry)
            elif _is_named(entry, scope) and not is_local:
                void = Void(Lack.HOME, f"it changes {shown}, which is in a cache")
                return OutsideOutcome(void=void)
            elif entry.size and not is_bytecode(path):
                dropped = shown
        present = {"/" + path: status for path, status in own.present.items()}
        changes = own._replace(
            entries=entries,
            special=["/" + p for p in own.special if not scope.is_cache("/" + p)],
            problems=["/" + text for text in own.problems],
            present={
                p: status for p, status in present.items() if not scope.is_cache(p)
            },
        )
        return OutsideOutcome(changes, dropped)


def _is_named(entry: Entry, scope: Scope) -> bool:
    """Naming ~ or a project does not ask for the caches in it."""
    named = filter(scope.is_cache, (*scope.named, *scope.written))
    return any(is_within(entry.path, each) for each in named)


def joined(inside: Changes, outside: Changes | None) -> Changes:
    """Return the changes in the directory and, by absolute path, those outside."""
    if outside is None:
        return inside
    return inside._replace(
        entries=inside.entries + outside.entries,
        special=inside.special + outside.special,
        problems=inside.problems + outside.problems,
        present={**inside.present, **outside.present},
    )
