"""The stream services through which workers read the caller's files.

    view    the request is JSON; the answer is a line of JSON, and then bytes
    chunks  `names` of chunks in this node's cache; the same kind of answer

A chunk leaves the caller once (D18): a second worker is told which worker has it. Each
passes it on to two others, so that no link carries it for a whole room.
"""

from __future__ import annotations

import hmac
import json
import threading
import time
from collections import OrderedDict
from typing import TYPE_CHECKING, Awaitable, Callable, Mapping, Sequence

from node.contents.seen_bytes import SeenBytes
from node.kernel.mounts import have_mounts_changed
from node.links.streams import Stream
from node.loop import Loop
from node.view import entries
from node.view.caller import indexing, local_use
from node.view.caller.confirming import confirm
from node.view.caller.file_source import FileSource, Requester, SourceSite
from node.view.caller.job_queries import JobQueries
from node.view.caller.served_disks import served_from
from node.view.chunk_cache import ChunkCache
from node.view.directory_index import read_index
from node.view.entries import Denied, FileRow, parse_absolute, parse_row
from node.view.places import descent
from node.view.view_frames import join_message, with_length
from records.checks import DIGEST, flag, mapping, sequence, string
from records.needs import parse_optional_digest
from records.noted_disks import parse_disks

if TYPE_CHECKING:
    from node.view.packs.pack_service import PackService

REQUEST_BYTES_MAX = 16 << 20
CHUNKS_MAX = 64  # in one request
SEVERAL_MAX = 64  # requests that travel as one
SOURCES_MAX = 8  # indexes that are kept parsed
LINKED_MAX = 1000  # further indexes whose credentials' links are remembered
HOLDERS_MAX = 20_000  # chunks whose recipients are remembered: 2.5 GB of files
TURNS_MAX = 16  # of the recipients that are next to pass a chunk on
IDLE_S = 30.0  # after the last request, all of that is forgotten
COMING_S, LOOK_S = 2.0, 0.01  # a chunk may still be on its way to its first recipient
ASKED_BY_COPIES = "take", "locks", "server"
HOME = ""  # in place of a node's id: the caller's own node asks
# A worker stores its own share of an answer only with the rest. So a request claims all
# of its chunks in one step: two that took turns would wait for each other.
_CLAIMING = threading.Lock()

Find = Callable[[str, int], Awaitable[None]]


def answer(
    source: FileSource,
    request: Mapping[str, object],
    node: str,
    holders: OrderedDict[str, Sequence[str]],
) -> bytes:
    """In a thread: answer a node. Raises KeyError or ValueError for a bad request."""
    kind = request["ask"]
    if kind == "several":
        parts = [{**request, **mapping(each)} for each in sequence(request["requests"])]
        if len(parts) > SEVERAL_MAX or any(part["ask"] == kind for part in parts):
            raise ValueError("those are too many requests")
        answers = (answer(source, part, node, holders) for part in parts)
        return join_message({}, b"".join(map(with_length, answers)))
    path = string(request.get("path", source.scope.directory))
    is_about_path = kind not in ("confirm", "note")
    disks = parse_disks(request.get("disks", ())) if is_about_path else ()
    try:
        with served_from(disks, path, string(kind), source.report):
            return _answer_one(source, request, node, holders)
    except Denied as denial:
        return join_message({"denied": denial.why, "path": denial.path})


def _answer_one(
    source: FileSource,
    request: Mapping[str, object],
    node: str,
    holders: OrderedDict[str, Sequence[str]],
) -> bytes:
    requester = Requester(
        string(request["job"]),
        entries.whole(request["since"]),
        node == HOME,
        nearby=parse_optional_digest(request.get("nearby", "")),
        basis=string(request.get("basis", "")),
    )
    kind = request["ask"]
    if kind in ("list", "look up", "examine"):
        return _list(source, requester, request)
    if kind == "read":
        return _read(source, requester, request, node, holders)
    if kind == "compare":
        return _compare(source, requester, request)
    if kind in ("confirm", "note"):
        rows = mapping(request["read"]).items()
        read = {parse_absolute(path): parse_row(row) for path, row in rows}
        found = confirm(source, requester, request) if kind == "confirm" else {}
        changed = set(sequence(found.get("changed", [])))
        source.note_read(
            requester, {p: read[p] for p in read if changed.isdisjoint(descent(p))}
        )
        seen = mapping(request.get("seen", {})).items()
        source.note_seen(requester, [(p, read[p], string(s)) for p, s in seen])
        return join_message(found)
    if kind == "server":
        return join_message({"is_there": local_use.has_server(request)})
    if kind == "locks":
        return join_message({"locked": local_use.first_locked(request)})
    if kind == "take":
        needed, optional = (
            list(map(string, sequence(request[name])))
            for name in ("needed", "optional")
        )
        return join_message(source.take(requester, needed, optional)._asdict())
    raise ValueError("that is not a request")


def _list(
    source: FileSource, requester: Requester, request: Mapping[str, object]
) -> bytes:
    path = parse_absolute(request["path"])
    if request["ask"] == "look up":
        found = source.look_up(requester, path, string(request["name"]))
    elif request["ask"] == "examine":
        names = list(map(string, sequence(request["names"])))
        found = source.examine(requester, path, names)
    else:
        lookups = request.get("unless_huge") and source.lookups_in(requester, path)
        if lookups:
            return join_message({"lookups": lookups})
        return join_message({}, source.packed_listing(requester, path))
    return join_message({}, entries.pack(found))


def _for_input(
    source: FileSource, requester: Requester, request: Mapping[str, object]
) -> Requester:
    """Check the input that a request is about, if any. Raises Denied."""
    if not request.get("input"):
        return requester
    digest = DIGEST(request["input"])
    source.check_input(digest, parse_absolute(request["path"]))
    return requester._replace(job="", basis="", input=digest)  # Its receipt has it.


def _compare(
    source: FileSource, requester: Requester, request: Mapping[str, object]
) -> bytes:
    version = parse_absolute(request["path"]), parse_row(request["row"])
    seen = SeenBytes(string(request["seen"]))
    if seen.size > entries.COMPARED_BYTES_MAX:
        raise ValueError("those are too many bytes")
    requester = _for_input(source, requester, request)
    try:
        return join_message({"is_equal": source.has_bytes(requester, *version, seen)})
    except Denied as denial:
        return _later_version(source, requester, *version, denial)


def _later_version(
    source: FileSource, requester: Requester, path: str, row: FileRow, denial: Denied
) -> bytes:
    """Answer with a version that may stand for a denied one, or raise the denial."""
    now = (
        source.successor(requester, path, row) if denial.why == entries.CHANGED else row
    )
    if now == row:
        raise denial
    return join_message({"denied": denial.why, "path": path, "now": now})


def _read(
    source: FileSource,
    requester: Requester,
    request: Mapping[str, object],
    node: str,
    holders: OrderedDict[str, Sequence[str]],
) -> bytes:
    path = parse_absolute(request["path"])
    row = parse_row(request["row"])
    pairs = map(sequence, sequence(request["chunks"])[:CHUNKS_MAX])
    wanted = {entries.whole(n, 0, row.chunks - 1): string(own) for n, own in pairs}
    key = entries.version_key(path, row)
    may_refer = flag(request["may_refer"])
    referred: dict[int, str] = {}

    def claim(numbers: Sequence[int]) -> Sequence[int]:
        if node == HOME:
            return numbers
        with _CLAIMING:
            for number in numbers:
                name = f"{key}.{number}"
                turns = holders.get(name, ())
                if may_refer and turns and node not in turns:
                    referred[number] = turns[0]
                    holders[name] = (*turns[1:], node, node)[:TURNS_MAX]
                else:
                    holders[name] = node, node
            while len(holders) > HOLDERS_MAX:
                holders.popitem(last=False)
        return [number for number in numbers if number not in referred]

    if request.get("is_small"):  # a guess, which a receipt must not count
        requester = requester._replace(job="", basis="")
    requester = _for_input(source, requester, request)
    try:
        chunks = source.read(requester, path, row, wanted, claim)
    except Denied as denial:
        return _later_version(source, requester, path, row, denial)
    sizes = [(number, len(data)) for number, data in chunks.items()]
    stays = requester.is_at_home and bool(chunks)
    stays = stays and (
        bool(requester.input) or source.is_withheld(requester, path, row)
    )
    fields = {"sizes": sizes, "referred": list(referred.items()), "stays": stays}
    return join_message(fields, b"".join(chunks.values()))


class FileService:
    """Answers workers' requests for the files of the jobs that this node has added.

    `find` gets a content into the store.
    """

    def __init__(
        self,
        loop: Loop,
        site: SourceSite,
        find: Find,
        serves_views: bool,
        queries: JobQueries,
    ) -> None:
        self._loop = loop
        self._site = site
        self._find = find
        self._serves_views = serves_views
        self._queries = queries
        self._packs: PackService | None = None
        self._cache = ChunkCache(site.own[0])
        self._sources: dict[tuple[str, bool], FileSource] = {}  # as for `source`
        # By index: where credentials' links lead. A listing reveals that, and workers
        # keep their listings for longer than this keeps a source.
        self._credentials: dict[str, set[str]] = {}
        self._holders: OrderedDict[str, Sequence[str]] = (
            OrderedDict()
        )  # by a chunk's name

    async def serve(self, stream: Stream) -> None:
        """Serve Service.VIEW."""
        request = bytearray()

        def take(data: bytes) -> None:
            request.extend(data)
            if len(request) > REQUEST_BYTES_MAX:
                raise ValueError("the request is too long")

        await stream.receive(take)
        stream.end(await self.answer(bytes(request), stream.to or "?"))

    async def answer(self, data: bytes, node: str) -> bytes:
        """Answer a request of a node. Raises KeyError, OSError or ValueError."""
        try:
            request = mapping(json.loads(data))
        except RecursionError:
            raise ValueError("that is not a request") from None
        if not self._serves_views and request["ask"] not in ASKED_BY_COPIES:
            raise ValueError("this node serves no views")
        size, digest = sequence(request["index"])
        points = [disk.point for disk in parse_disks(request.get("disks", ()))]
        source = await self.source(
            DIGEST(digest), entries.whole(size), flag(request["outer"]), points
        )
        if request["ask"] in ("packs", "sources", "used"):
            return await self.packs().answer(source, request, node)
        return await self._loop.in_thread(answer, source, request, node, self._holders)

    def packs(self) -> PackService:
        """Return this node's packs, which jobs of short tasks at home never load."""
        if self._packs is None:
            from node.view.packs.library import PackLibrary
            from node.view.packs.pack_service import PackService

            library = PackLibrary(self._site.own[0], self._site.contents)
            self._packs = PackService(self._loop, library, self._queries)
        return self._packs

    def on_run_over(self) -> None:
        """Learn that this machine may have become idle."""
        if self._packs is not None:
            self._packs.on_run_over()

    async def source(
        self, digest: str, size: int, is_outer: bool, points: Sequence[str] = ()
    ) -> FileSource:
        """Return the answers for an index. Raises OSError or ValueError.

        `points` are the mount points of its job's disks.
        """
        self._loop.timers[self.forget] = self._loop.clock() + IDLE_S
        source = self._sources.get((digest, is_outer))
        if source is None or have_mounts_changed(
            source.mounts_version, [source.scope.directory, *points]
        ):
            self._forget_finished()
            await self._find(digest, size)
            source = await self._loop.in_thread(self._load, digest, is_outer)
            source.share_credentials(self._credentials.setdefault(digest, set()))
            if len(self._sources) >= SOURCES_MAX:
                del self._sources[next(iter(self._sources))]
            self._sources[digest, is_outer] = source
        return source

    def _load(self, digest: str, is_outer: bool) -> FileSource:
        index = read_index(self._site.contents.path(digest))
        index = index.of_first_caller() if is_outer else index
        expected = index.scope.signature(indexing.signing_key(self._site.own[0]))
        if not hmac.compare_digest(expected.encode(), index.signature.encode()):
            raise ValueError("that job was not added here")
        return FileSource(index, self._site)

    def _forget_finished(self) -> None:
        may_need = self._queries.may_need
        self._sources = {k: v for k, v in self._sources.items() if may_need(k[0])}
        loaded = {digest for digest, _ in self._sources}
        others = [digest for digest in self._credentials if digest not in loaded]
        kept = [d for d in others if self._credentials[d] and may_need(d)]
        for digest in set(others).difference(kept[-LINKED_MAX:]):
            del self._credentials[digest]

    def forget(self) -> None:
        """Free what only running jobs need."""
        self._sources.clear()
        self._forget_finished()
        if self._packs is not None:
            self._packs.forget()
        self._holders = OrderedDict()  # A thread may still use the old one.

    async def serve_chunks(self, stream: Stream, names: list[str]) -> None:
        """Serve Service.CHUNKS."""
        until = self._loop.clock() + COMING_S

        def read(name: object) -> bytes:
            data = self._cache.stored(string(name))
            while not data and self._loop.clock() < until:
                time.sleep(LOOK_S)
                data = self._cache.stored(string(name))
            return data

        found = await self._loop.in_thread(lambda: [*map(read, names[:CHUNKS_MAX])])
        stream.end(join_message({"sizes": list(map(len, found))}, b"".join(found)))
