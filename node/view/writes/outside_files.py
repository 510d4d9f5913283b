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

A task without `is_exact` (records/ways.py) may only create files there, and is
otherwise void, for home.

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

    def __init__(self, contents: ContentStore, is_exact: bool = True) -> None:
        self._is_exact = is_exact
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
            void = self._void_by(entry, scope, is_local)
            if void is not None:
                return OutsideOutcome(void=void)
            if not scope.is_cache(entry.path):
                entries.append(entry)
            elif is_local and scope.may_deliver(entry.path):
                entries.append(entry)
            elif entry.size and not is_bytecode(entry.path):
                dropped = scope.shown_path(entry.path)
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

    def _void_by(self, entry: Entry, scope: Scope, is_local: bool) -> Void | None:
        path = entry.path
        what = f"it changes {scope.shown_path(path)}, which is "
        if scope.is_cache(path):
            is_lost = not is_local and _is_named(entry, scope)
            return Void(Lack.HOME, what + "in a cache") if is_lost else None
        if not scope.may_deliver(path):
            return Void(
                Lack.DIRECT if self._is_exact else Lack.HOME, what + "installed"
            )
        is_own = self.workspace is not None and path[1:] in self.workspace.placed
        if entry.base and not (self._is_exact or is_own):
            return Void(Lack.HOME, what + "outside the directory")
        return None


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
