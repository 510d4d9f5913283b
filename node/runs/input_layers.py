"""Inputs as lower layers of a view, so that unchanged ones cost a task nothing.

One layer has what all tasks of a job share, and is built once on each node. Another
has the few files that the tasks of one batch are sent besides.

The inputs stay in the workspace if they need lasting inode numbers, or if the job
writes into several files, which upper_layers.py could not tell apart.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

from collections import ChainMap
from typing import Iterable, Mapping, Sequence

from node.contents.manifest import Entry, Kind, Manifest
from node.contents.repositories import is_store
from node.view.worker import lending
from node.view.worker.known_jobs import KnownJob
from node.view.writes.upper_layers import seal_complete
from node.workspace.layout import NO_MANIFEST, Layout
from node.workspace.lower_layers import LowerLayer, SharedLayer
from node.workspace.run_directory import RunDirectory
from node.workspace.snapshot import named_layers
from node.workspace.turns import MANY_PATHS
from records.needs import Layer
from records.record import Record
from records.submitter import DIRECTORY_NAME


def _split(record: Record) -> tuple[str, Sequence[Layer]]:
    """Return the manifest that a task takes whole, if any, and its other layers."""
    layers = named_layers(record.needs)
    if layers and not layers[0].only:
        return layers[0].manifest, layers[1:]
    return "", layers


def may_follow(first: Record, other: Record) -> bool:
    """Return whether a task can run in the view of another, and start like it."""
    ours = first.needs
    theirs = other.needs
    given = ours.workspace
    also = theirs.workspace
    if given is None or also is None or given.stdin or also.stdin:
        return False
    if ours.lacks_input or theirs.lacks_input:  # A read must be put down to one task.
        return False
    shared, own = _split(other)
    return (
        ours.submitter == theirs.submitter
        and ours.file(DIRECTORY_NAME) == theirs.file(DIRECTORY_NAME)
        and (given.env, given.umask) == (also.env, also.umask)
        and ours.conditions == theirs.conditions
        and ours.merges_output == theirs.merges_output
        and shared == _split(first)[0]
        and all(layer.only for layer in own)
    )


def folders_of(paths: Iterable[str]) -> set[str]:
    """Return the folders that some relative paths are in; '' is the top."""
    return {path.rpartition("/")[0] for path in paths}


def _suits(entries: Mapping[str, Entry]) -> bool:
    """Return whether inputs can be in a layer: none needs a lasting inode number."""
    return not any(
        e.stands_in or (e.kind is Kind.DIRECTORY and is_store(e.path))
        for e in entries.values()
    )


class InputLayers:
    """The lower layers that hold the inputs of a batch of `tasks`.

    The other public attributes are set by `build`.
    """

    def __init__(
        self, directory: RunDirectory, job: KnownJob, tasks: Sequence[Record]
    ) -> None:
        self.tasks = tasks
        self.paths: list[str] = []  # of the layers, the highest first
        self.entries: Mapping[str, Entry] = {}
        self.folders: set[str] = set()  # in which those are
        self.lent: dict[str, Entry] = {}
        self.originals: list[Entry] = []  # see LowerLayer
        self._directory = directory
        self._job = job
        self._digest = _split(tasks[0])[0]
        self._own = Layout()

    @classmethod
    def if_suitable(
        cls, directory: RunDirectory, job: KnownJob, tasks: Sequence[Record]
    ) -> InputLayers | None:
        """Return layers for the first of some tasks, and those that can share them."""
        submitter = tasks[0].needs.submitter
        if submitter is None or submitter.is_pool or not tasks[0].label:
            return None
        if job.rewrites_files or job.written or job.hides_inputs:
            return None
        layers = cls(directory, job, tasks)
        if len(tasks) == 1 and len(layers._shared().entries) < MANY_PATHS:
            return None
        layers._choose_tasks()
        return layers if layers.tasks else None

    def _shared(self) -> Manifest:
        slots = self._directory.slots
        return slots.read_manifest(self._digest) if self._digest else NO_MANIFEST

    def _choose_tasks(self) -> None:
        """Keep the first tasks whose inputs suit layers; lay out the unshared ones."""
        known = self._job.suits_layers
        shared = self._shared().entries
        if self._digest not in known:
            known[self._digest] = _suits(shared)
        candidates = self.tasks if known[self._digest] else ()
        self.tasks = []
        read = self._directory.slots.read_manifest
        for record in candidates:
            inputs = [(read(each.manifest), each.only) for each in _split(record)[1]]
            alone = Layout()
            for manifest, only in inputs:
                alone.add_inputs(manifest, only)
            entries = {path: item.entry for path, item in alone.items.items()}
            if not _suits(entries):
                break
            self._own.items.update(alone.items)
            self.tasks.append(record)

    def build(self, lends_all: bool) -> None:
        """Make the layers. Raises OSError or ValueError."""
        slot = self._directory.slot
        shared = slot.shared((self._job.key, self._digest))
        with shared.building:
            if self._digest and not shared.is_built:
                self._build_shared(shared, lends_all)
        self._fill(slot.own, self._own, lends_all)
        for layer in [each for each in (slot.own, shared) if each.entries]:
            self.paths.append(layer.directory.path)
            self.lent.update(layer.directory.lent)
            self.originals += layer.originals
        self.entries = ChainMap(slot.own.entries, shared.entries)
        known = self._job.layer_folders
        if self._digest not in known:
            known[self._digest] = folders_of(shared.entries)
        self.folders = known[self._digest] | folders_of(slot.own.entries)

    def _build_shared(self, layer: SharedLayer, lends_all: bool) -> None:
        layout = Layout()
        directory = layer.directory
        self._directory.files.copies.note(layer.name, directory.path)
        directory.remove()  # Another run may have been stopped halfway.
        layout.add_inputs(self._shared())
        self._fill(layer, layout, lends_all)
        seal_complete(directory.path, directory.placed, self._job.index)
        layer.is_built = True

    def _fill(self, layer: LowerLayer, layout: Layout, lends_all: bool) -> None:
        directory = self._directory
        submitter = self.tasks[0].needs.submitter
        if submitter is not None:
            for path, _ in submitter.links:
                layout.drop(path)  # The environment itself is there.
        if not (layout.items or layer.entries):
            return
        layer.entries = {path: item.entry for path, item in layout.items.items()}
        layer.originals = [each for each in layer.entries.values() if each.audience]
        data = self.tasks[0].needs.data
        lending.lend(layout, self._job, directory.files.contents, lends_all, data)
        layer.directory.build(layout, directory.is_cancelled)
        layer.directory.release()
