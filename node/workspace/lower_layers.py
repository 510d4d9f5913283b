"""Folders of inputs that lie beneath workspaces; see node/runs/input_layers.py.

No task can write to such a folder, so all workspaces of a node share the one that has a
job's common inputs. Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import threading
from typing import Hashable

from node.contents.manifest import Entry
from node.workspace.copies import run_name
from node.workspace.run_files import RunFiles
from node.workspace.workspace import WorkspaceDirectory


class LowerLayer:
    """A folder of inputs that is a lower layer of a view's overlay."""

    def __init__(self, directory: WorkspaceDirectory) -> None:
        self.directory = directory
        self.entries: dict[str, Entry] = {}  # by path, including those that are lent
        self.originals: list[Entry] = []  # those whose copies must keep an audience


class SharedLayer(LowerLayer):
    """A layer that several workspaces use. Whoever holds `building` may build it."""

    def __init__(self, files: RunFiles, source: Hashable, name: str) -> None:
        super().__init__(WorkspaceDirectory(files.folder_of(name), files.contents))
        self.source = source
        self.name = name
        self.users = 0
        self.building = threading.Lock()
        self.is_built = False


class SharedLayers:
    """The shared layers of one node. Each lasts as long as a workspace uses it."""

    def __init__(self, files: RunFiles) -> None:
        self._files = files
        self._lock = threading.Lock()
        self._by_source: dict[Hashable, SharedLayer] = {}
        self._count = 0

    def take(self, source: Hashable, workspace_name: str) -> SharedLayer:
        """Return the layer for a source. It may not have been built yet."""
        with self._lock:
            layer = self._by_source.get(source)
            if layer is None:
                self._count += 1
                name = run_name(f"{workspace_name} {self._count}")
                layer = self._by_source[source] = SharedLayer(self._files, source, name)
            layer.users += 1
            return layer

    def release(self, layer: SharedLayer) -> None:
        """Undo `take`. The last user removes the layer."""
        with self._lock:
            layer.users -= 1
            if layer.users:
                return
            del self._by_source[layer.source]
        self._files.copies.remove(layer.name)
