"""Comparing the files that earlier tasks were sent with those that are here now."""

from __future__ import annotations

from contextlib import suppress
from typing import Iterable, Mapping, Sequence

from commands.inputs.input_request import ChosenInputs
from commands.port import remote_work
from commands.port.call import Call
from commands.port.remote_work import Json, WorkSite
from node.contents.content_store import ContentStore
from node.contents.manifest import (
    DIGEST,
    BadManifest,
    Kind,
    Writing,
    is_manifest,
    read_files,
)
from node.contents.references import ManifestOutline
from node.workspace.loading import load_manifest
from node.workspace.snapshot import layers_of
from records.compat import NamedTuple
from records.digests import is_in_place, is_keyed, unsalted
from records.needs import Layer
from records.record import SMALL_BYTES, Record

ABSENT = ""  # the version of a path that does not exist
UNKNOWN = "?"  # that of a file before a direct run

Versions = Mapping[str, str]  # by path; only files and links
EXTENDED = "extended"  # in place of the version to which a task has appended


class Question(NamedTuple):
    """Whether a file has a version."""

    path: str
    version: str
    is_made: bool = False  # A task has delivered it, and was given no file there.


class History:
    """Reads the stored manifests of tasks, and compares them with today's versions.

    Those are on a `node` ('' is this one). Call `use` first.
    """

    _reply: ChosenInputs

    def __init__(self, call: Call, node: str) -> None:
        self._call = call
        self._node = node
        self._compared: dict[tuple[str, str], bool] = {}  # by path and version
        self._manifests: dict[str, Versions] = {}  # of inputs, by digest
        self._results: dict[str, Versions] = {}  # likewise
        self._lost: set[str] = set()  # manifests that no node could supply
        self._bases: dict[str, Versions] = {}  # by result: the versions before it
        self._changed: dict[str, list[str]] = {}  # by the digest of a whole layer
        self._shared_beyond: dict[Layer | None, list[str]] = {}
        self._shared: Sequence[str] = ()

    def use(self, reply: ChosenInputs, is_continuation: bool = False) -> None:
        """Take today's versions. A later portion has the same shared files."""
        self._reply = reply
        if not is_continuation:
            self._changed = {}
            self._shared_beyond = {}
            small_files = set(reply.small_files)
            self._shared = [p for p in reply.shared.paths if p not in small_files]
        self._compared = {}
        self._manifests = {}

    def forget_results(self) -> None:
        """Free the results that have been read."""
        self._results = {}
        self._bases = {}

    async def load_results(self, records: Iterable[Record]) -> None:
        """Read what some tasks produced in one step, as far as it is on this node."""
        store = self._call.role.store
        manifests = {record.result_manifest() for record in records}
        digests = [d for _, d in manifests if d and d not in self._results]
        outlined = store.contents.originals.sizes
        small = await store.outputs([d for d in digests if d not in outlined])

        def load() -> dict[str, tuple[Versions | None, Versions]]:
            sources = ((d, small.get(d) or _local(store.contents, d)) for d in digests)
            return {digest: _load(source) for digest, source in sources}

        for digest, found in (await self._call.in_thread(load)).items():
            self._note_result(digest, *found)

    async def results(self, record: Record) -> Versions | None:
        """Return what a task produced, or None if that is no longer stored."""
        if record.touched():
            return {path: version for path, version, _ in record.touched()}
        size, digest = record.result_manifest()
        if not digest or digest in self._results:
            return self._results.get(digest, {})
        call = self._call
        run = record.runs[record.telling_run() or ""]
        if size > SMALL_BYTES and call.is_passed_through(record, run):
            found = await remote_work.run_on(call, call.ghost, stored_versions, digest)
            self._note_result(digest, *found)
            return self._results.get(digest)
        return await self._read(digest, size, run.worker, is_file=False)

    def _note_result(
        self, digest: str, versions: Versions | None, bases: Versions
    ) -> None:
        if versions is not None:
            self._results[digest] = versions
        if bases:
            self._bases[digest] = bases

    async def replaced(self, record: Record) -> Versions:
        """Return those results of a task that took the place of a file it was given."""
        results = await self.results(record) or {}
        bases = self._bases_of(record)
        return {path: results[path] for path in bases if bases[path] != results[path]}

    async def created(self, record: Record) -> list[str]:
        """Return the paths of those results of a task where it had found no file."""
        results = await self.results(record) or {}
        bases = self._bases_of(record)
        return [path for path in results if path not in bases]

    def extended(self, record: Record) -> list[str]:
        """After `results`: return the files to which a task has only appended."""
        return [p for p, base in self._bases_of(record).items() if base == EXTENDED]

    def _bases_of(self, record: Record) -> Versions:
        """Return the versions that a task's results have replaced."""
        found = {each.path: UNKNOWN for each in record.touched() if each.was_there}
        return found or self._bases.get(record.result_manifest().digest, {})

    async def changes(self, record: Record, index: int) -> list[str] | None:
        """Return the inputs that differ between a task and one part of the reply.

        A small file that is merely new in the directory does not count. Returns None
        if the task's inputs are no longer stored.
        """
        layers = layers_of(record.needs)
        sent = await self._sent(record)
        if sent is None:
            return None
        changed = []
        for layer, versions in zip(layers, sent):
            if layer.only:
                changed += await self._changed_among(versions)
                continue
            if layer.manifest not in self._changed:
                self._changed[layer.manifest] = await self._changed_among(versions)
            changed += self._changed[layer.manifest]
        first = layers[0] if layers and not layers[0].only else None  # the shared one
        if first not in self._shared_beyond:
            given = sent[:1] if first else []
            self._shared_beyond[first] = self._beyond(self._shared, given)
        named = [*self._shared_beyond[first], *self._reply.parts[index].paths]
        return list(dict.fromkeys([*changed, *self._beyond(named, sent)]))

    async def _sent(self, record: Record) -> list[Versions] | None:
        """Return what a task has taken from each layer; None if one is not stored."""
        sizes = {file.digest: file.size for file in record.needs.files}
        sent = []
        for digest, only in layers_of(record.needs):
            versions = await self._read(digest, sizes[digest], "", True)
            if versions is None:
                return None
            if only:
                versions = {path: versions[path] for path in only if path in versions}
            sent.append(versions)
        return sent

    async def _changed_among(self, versions: Versions) -> list[str]:
        unequal = [Question(*each) for each in self._unequal(versions)]
        if not unequal:
            return []
        await self._ask([each for each in unequal if self._may_have(*each[:2])])
        return [p for p, version, _ in unequal if not await self.is_current(p, version)]

    def _unequal(self, versions: Versions) -> list[tuple[str, str]]:
        now = self._reply.versions
        return [
            (path, version)
            for path, version in versions.items()
            if unsalted(now.get(path, ABSENT)) != unsalted(version)
        ]

    async def look_ahead(self, records: Iterable[Record]) -> None:
        """Find out in one step whether some tasks' own files and results are there."""
        questions = []
        for record in records:
            layers = layers_of(record.needs)
            for layer, versions in zip(layers, await self._sent(record) or ()):
                if layer.only:
                    questions += [Question(*each) for each in self._unequal(versions)]
            replaced = await self.replaced(record)
            for path, version in self._unequal(await self.results(record) or {}):
                questions.append(Question(path, version, path not in replaced))
        await self._ask([each for each in questions if self._is_open(each)])

    def _is_open(self, question: Question) -> bool:
        path, version, is_made = question
        is_replaced_outside = path[0] == "/" and not is_made and version != ABSENT
        return is_replaced_outside or self._may_have(path, version)

    def _may_have(self, path: str, version: str) -> bool:
        """Return whether an input may have a version that differs from the reply's."""
        both = self._reply.versions.get(path, ABSENT), version
        is_indirect = is_keyed(version) or any(map(is_in_place, both))
        return is_indirect and all(map(DIGEST.fullmatch, both))

    async def is_current(self, path: str, version: str) -> bool:
        """Return whether an input of the reply has a version."""
        if unsalted(self._reply.versions.get(path, ABSENT)) == unsalted(version):
            return True
        return self._may_have(path, version) and await self.is_on_disk(path, version)

    async def is_on_disk(self, path: str, version: str) -> bool:
        """Return whether a file itself has a version, whatever the reply says."""
        if (path, version) not in self._compared:
            await self._ask([Question(path, version)])
        return self._compared[path, version]

    async def is_any_on_disk(self, path: str, versions: Iterable[str]) -> bool:
        """Like `is_on_disk`, for several versions in at most one step."""
        digests = list(filter(DIGEST.fullmatch, dict.fromkeys(versions)))
        if not any([self._compared.get((path, digest)) for digest in digests]):
            await self._ask([Question(path, digest) for digest in digests])
        return any([self._compared.get((path, digest)) for digest in digests])

    async def _ask(self, questions: Sequence[Question]) -> None:
        new = [each for each in questions if each[:2] not in self._compared]
        if new:
            from commands.inputs.versions_in_place import have_versions

            now = {q.path: self._reply.versions.get(q.path, ABSENT) for q in new}
            request = self._reply.roots[0], new, now
            call = self._call
            answers = await remote_work.run_on(call, self._node, have_versions, request)
            self._compared.update(zip((each[:2] for each in new), answers))

    def _beyond(self, paths: Iterable[str], sent: list[Versions]) -> list[str]:
        files = [path for path in paths if path in self._reply.versions]
        for versions in sent:
            files = [path for path in files if path not in versions]
        return files

    async def _read(
        self, digest: str, size: int, node: str, is_file: bool
    ) -> Versions | None:
        known = self._manifests if is_file else self._results
        if not (digest in known or digest in self._lost):
            role = self._call.role
            originals = role.store.contents.originals
            outline = None
            if digest in originals.sizes:
                with suppress(OSError):
                    outline = await self._call.in_thread(originals.outline, digest)
            source = outline or await role.files.find(digest, size, node, is_file)
            versions, bases = await self._call.in_thread(_load, source)
            if versions is None:
                self._lost.add(digest)
            else:
                known[digest] = versions
            if bases and not is_file:
                self._bases[digest] = bases
        return known.get(digest)


def stored_versions(site: WorkSite, digest: Json) -> Json:
    """A remote function: return the versions in a manifest that stays there (D26)."""
    return _load(_local(site.contents, digest))


def _local(contents: ContentStore, digest: str) -> str | ManifestOutline | None:
    with suppress(OSError):
        return contents.originals.outline(digest) or contents.path(digest)
    return None


def _load(
    source: bytes | str | ManifestOutline | None,
) -> tuple[Versions | None, Versions]:
    """Return the versions in a manifest, and those that its paths had before."""
    if source is None:
        return None, {}
    try:
        if isinstance(source, ManifestOutline) or is_manifest(source):
            entries = read_files(source)
        else:
            entries = list(load_manifest(source).entries.values())
    except (BadManifest, OSError):
        return None, {}
    versions = {
        entry.path: ABSENT if entry.kind is Kind.REMOVED else entry.version
        for entry in entries
        if entry.kind is not Kind.DIRECTORY
    }
    bases = {
        entry.path: EXTENDED if entry.writing is Writing.APPEND else entry.base
        for entry in entries
        if entry.base and entry.path in versions
    }
    return versions, bases
