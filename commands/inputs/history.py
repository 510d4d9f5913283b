"""Comparing the files that earlier tasks were sent with those that are here now."""

from __future__ import annotations

from contextlib import suppress
from typing import Iterable, Mapping, Sequence

from commands.inputs.input_request import ChosenInputs
from commands.port import remote_work
from commands.port.call import Call
from node.contents.content_store import ContentStore
from node.contents.manifest import DIGEST, BadManifest, Kind, read_outline
from node.contents.references import ManifestOutline
from node.workspace.loading import load_manifest
from node.workspace.snapshot import layers_of
from records.digests import is_in_place, unsalted
from records.needs import Layer
from records.record import Record

ABSENT = ""  # the version of a path that does not exist

Versions = Mapping[str, str]  # by path; only files and links


class History:
    """Reads the stored manifests of tasks, each once.

    `reply` has today's versions, from a `node` ('' is this one).
    """

    def __init__(self, call: Call, node: str, reply: ChosenInputs) -> None:
        self._call = call
        self._node = node
        self._reply = reply
        self._compared: dict[tuple[str, str], bool] = {}  # by path and version
        self._manifests: dict[str, Versions | None] = {}  # by digest
        self._replaced: dict[str, Sequence[str]] = {}  # by the digest of a result
        self._changed: dict[Layer, list[str]] = {}
        self._shared_beyond: dict[Layer | None, list[str]] = {}
        small_files = set(reply.small_files)
        self._shared = [path for path in reply.shared.paths if path not in small_files]

    async def load_results(self, records: Iterable[Record]) -> None:
        """Read what some tasks produced in one step, as far as it is on this node."""
        store = self._call.role.store
        manifests = {record.result_manifest() for record in records}
        digests = [d for _, d in manifests if d and d not in self._manifests]
        outlined = store.contents.originals.sizes
        small = await store.outputs([d for d in digests if d not in outlined])

        def load() -> dict[str, tuple[Versions | None, list[str]]]:
            sources = ((d, small.get(d) or _local(store.contents, d)) for d in digests)
            return {digest: _load(source) for digest, source in sources}

        for digest, (versions, replaced) in (await self._call.in_thread(load)).items():
            if versions is not None:
                self._manifests[digest] = versions
            if replaced:
                self._replaced[digest] = replaced

    async def results(self, record: Record) -> Versions | None:
        """Return what a task produced, or None if that is no longer stored."""
        size, digest = record.result_manifest()
        if not digest:
            return {}
        worker = record.runs[record.telling_run() or ""].worker
        return await self._read(digest, size, worker, is_file=False)

    async def replaced(self, record: Record) -> Versions:
        """Return those results of a task that took the place of a file it was given."""
        results = await self.results(record) or {}
        paths = self._replaced.get(record.result_manifest().digest, ())
        return {path: results[path] for path in paths}

    async def changes(self, record: Record, index: int) -> list[str] | None:
        """Return the inputs that differ between a task and one part of the reply.

        A small file that is merely new in the directory does not count. Returns None
        if the task's inputs are no longer stored.
        """
        sizes = {file.digest: file.size for file in record.needs.files}
        layers = layers_of(record.needs)
        sent = []
        changed = []
        for layer in layers:
            versions = await self._read(layer.manifest, sizes[layer.manifest], "", True)
            if versions is None:
                return None
            if layer.only:
                versions = {
                    path: versions[path] for path in layer.only if path in versions
                }
            if layer not in self._changed:
                self._changed[layer] = [
                    p for p in versions if not await self.is_current(p, versions[p])
                ]
            changed += self._changed[layer]
            sent.append(versions)
        first = layers[0] if layers else None  # Most tasks of a map share it.
        if first not in self._shared_beyond:
            self._shared_beyond[first] = self._beyond(self._shared, sent[:1])
        named = [*self._shared_beyond[first], *self._reply.parts[index].paths]
        return list(dict.fromkeys([*changed, *self._beyond(named, sent)]))

    async def is_current(self, path: str, version: str) -> bool:
        """Return whether an input of the reply has a version."""
        both = self._reply.versions.get(path, ABSENT), version
        if unsalted(both[0]) == unsalted(version):
            return True
        if not (any(map(is_in_place, both)) and all(map(DIGEST.fullmatch, both))):
            return False
        return await self.is_on_disk(path, version)

    async def is_on_disk(self, path: str, version: str) -> bool:
        """Return whether a file itself has a version, whatever the reply says."""
        if (path, version) not in self._compared:
            from commands.inputs.versions_in_place import has_version

            request = self._reply.roots[0], path, version
            self._compared[path, version] = await remote_work.run_on(
                self._call, self._node, has_version, request
            )
        return self._compared[path, version]

    def _beyond(self, paths: Iterable[str], sent: list[Versions]) -> list[str]:
        files = (path for path in paths if path in self._reply.versions)
        return [path for path in files if not any(path in each for each in sent)]

    async def _read(
        self, digest: str, size: int, node: str, is_file: bool
    ) -> Versions | None:
        if digest not in self._manifests:
            role = self._call.role
            originals = role.store.contents.originals
            outline = None
            if digest in originals.sizes:
                with suppress(OSError):
                    outline = await self._call.in_thread(originals.outline, digest)
            source = outline or await role.files.find(digest, size, node, is_file)
            versions, replaced = await self._call.in_thread(_load, source)
            self._manifests[digest] = versions
            if replaced and not is_file:
                self._replaced[digest] = replaced
        return self._manifests[digest]


def _local(contents: ContentStore, digest: str) -> str | ManifestOutline | None:
    with suppress(OSError):
        return contents.originals.outline(digest) or contents.path(digest)
    return None


def _load(
    source: bytes | str | ManifestOutline | None,
) -> tuple[Versions | None, list[str]]:
    """Return the versions in a manifest, and the paths that had another before."""
    if source is None:
        return None, []
    try:
        if isinstance(source, ManifestOutline):
            manifest = read_outline(source)
        else:
            manifest = load_manifest(source)
    except (BadManifest, OSError):
        return None, []
    outside = (e._replace(path="/" + e.path) for e in manifest.outside.values())
    entries = [*manifest.entries.values(), *outside]
    versions = {
        entry.path: ABSENT if entry.kind is Kind.REMOVED else entry.version
        for entry in entries
        if entry.kind is not Kind.DIRECTORY
    }
    given = (e for e in entries if e.base and e.path in versions)
    return versions, [e.path for e in given if e.base != versions[e.path]]
