"""This node's workspaces, and the manifests that their runs have read.

Each workspace has a thread of its own, so a large copy holds up no other run. While
more tasks are waiting, the workspace and its thread are kept for a moment, because the
job's next task usually follows at once and needs the same files.
"""

from __future__ import annotations

import threading
from functools import lru_cache
from typing import Hashable, Sequence

from node.contents.manifest import Manifest
from node.legacy.loading import load_manifest
from node.workspace.earlier_results import EarlierResults
from node.workspace.folders_above import FoldersAbove
from node.workspace.held_disks import HeldDisks
from node.workspace.layout import Layout
from node.workspace.lower_layers import LowerLayer, SharedLayer, SharedLayers
from node.workspace.run_files import LINGER_LARGE_S, RunFiles
from node.workspace.workspace import WorkspaceDirectory

LINGER_S = 0.3  # a small idle workspace waits this long for the next task
MANIFESTS_MAX = 256  # of inputs, kept parsed; neighbours in a job share theirs
MANIFESTS_S = 5.0  # after the last workspace has gone, parsed manifests go too


class ReusableWorkspace:
    """A workspace, with the thread that works on it.

    The task's directory is the private `folder` itself, or the path `inner` within it.
    """

    def __init__(self, owner: ReusableWorkspaces, name: str, inner: str) -> None:
        files = owner.files
        self.name = name
        self.job = ""
        self.folder = files.folder_of(name)
        self.workspace = WorkspaceDirectory(self.folder + inner, files.contents)
        self.thread = files.loop.thread()
        self.layout: Layout | None = None  # of the latest run
        self.disks = HeldDisks()  # during a run
        self.above: FoldersAbove | None = None  # of a copy at home
        self.is_noted = False  # so that it is removed after a crash
        # In a view, the layers beneath the workspace.
        self.own = LowerLayer(WorkspaceDirectory(self.folder + "/own", files.contents))
        self._shared: SharedLayer | None = None
        self._owner = owner

    @property
    def is_slow_to_build(self) -> bool:
        """Whether it has many files, or a large one."""
        return self.workspace.is_slow_to_build or self._has_slow_layer()

    @property
    def is_slow_to_remove(self) -> bool:
        """Whether its removal would be a noticeable part of a task's time."""
        return self.workspace.is_slow_to_remove or self._has_slow_layer()

    def _has_slow_layer(self) -> bool:
        layers = filter(None, (self.own, self._shared))
        return any(layer.directory.is_slow_to_build for layer in layers)

    def shared(self, source: Hashable) -> SharedLayer:
        """In the thread: return the layer for a source, and let go of any other."""
        if self._shared is None or self._shared.source != source:
            self._release_shared()
            self._shared = self._owner.shared_layers.take(source, self.name)
        return self._shared

    def _release_shared(self) -> None:
        layer = self._shared
        self._shared = None
        if layer is not None:
            self._owner.shared_layers.release(layer)

    def remove(self) -> None:
        """In the thread: remove its folder."""
        if self.above is not None:
            self.above.close()
        self._owner.files.copies.remove(self.name)
        self._release_shared()

    def retire(self) -> None:
        """Remove it, once its thread has finished what it is doing."""
        self._owner.forget(self)
        self.thread.do(self.disks.release)
        self.thread.do(self.workspace.release)
        self.thread.do(self.workspace.dummies.close)
        self.thread.do(self.remove)
        self.thread.close(0)


class ReusableWorkspaces:
    """Creates this node's workspaces, and keeps idle ones for the next tasks."""

    def __init__(self, files: RunFiles, chains: EarlierResults) -> None:
        self.files = files
        self.chains = chains
        self._loop = files.loop
        self.shared_layers = SharedLayers(files)
        self._idle: list[ReusableWorkspace] = []
        self._load_manifest = lru_cache(MANIFESTS_MAX)(load_manifest)
        self._loading = threading.Lock()  # A job's first runs all want the same one.

    def take(self, name: str, jobs: Sequence[str], inner: str) -> ReusableWorkspace:
        """Return an idle workspace of one of these jobs, best first, or a new one."""
        self._loop.timers.pop(self.forget_manifests, None)
        idle = {reusable.job: reusable for reusable in self._idle}
        for reusable in filter(None, map(idle.get, jobs)):
            self._idle.remove(reusable)
            del self._loop.timers[reusable.retire]
            return reusable
        reusable = ReusableWorkspace(self, name, inner)
        self.files.threads.add(reusable.thread)
        return reusable

    def park(self, reusable: ReusableWorkspace, job: str) -> None:
        """Keep a workspace for the next task of a job."""
        reusable.job = job
        self._idle.append(reusable)
        linger_s = LINGER_LARGE_S if reusable.is_slow_to_build else LINGER_S
        self._loop.timers[reusable.retire] = self._loop.clock() + linger_s

    def retire_idle(self) -> None:
        """Remove all idle workspaces: they may be in the user's way."""
        for reusable in list(self._idle):
            reusable.retire()

    def forget(self, reusable: ReusableWorkspace) -> None:
        """Forget a workspace that is being removed."""
        self.files.threads.discard(reusable.thread)
        if reusable in self._idle:
            self._idle.remove(reusable)
            self._loop.timers.pop(reusable.retire, None)
        if not self.files.threads:
            self._loop.timers[self.forget_manifests] = self._loop.clock() + MANIFESTS_S

    def forget_manifests(self) -> None:
        """Let go of all manifests that have been read."""
        self._load_manifest.cache_clear()
        self.chains.forget()

    def read_manifest(self, digest: str) -> Manifest:
        """In a thread: return a stored manifest, which is read only once."""
        with self._loading:
            return self._load_manifest(self.files.contents.path(digest))
