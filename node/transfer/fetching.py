"""Getting contents from other nodes.

    fetch     one attempt from one node, at once: the core's placement decides
    want      from any node that has it, in its turn; an input is tried until it arrives
    abandon   stops either
    find      for a user or a delivery, who waits for the outcome. It stores no small
              output, since that may only be passing through to a ghost (D26)

Requests for the same file share one download, and bytes are stored only if they match
their digest. Small contents travel in batches, so that a thousand outputs do not cost a
thousand round trips and syncs. Differences that do not give the content, as from a
damaged base, are followed at once by a request for all of it. The other end is
serving.py.
"""

from __future__ import annotations

import errno
from collections import deque
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Iterable, Sequence

from net import Fields
from node import wire
from node.contents.content_store import SMALL_OUTPUT_BYTES
from node.contents.hashing import digest_of
from node.errors import FileChanged, words
from node.futures import spawn
from node.links.services import Service
from node.links.streams import Streams
from node.loop import Loop
from node.store import Store
from node.transfer.blocks import NO_BASE, WRONG_BYTES, expand_all
from node.transfer.downloads import ABANDONED, Download, yielding
from node.transfer.packed_copies import PackedCopy
from node.transfer.serving import MISSING, ContentServer, Found
from records.compat import NamedTuple, Protocol
from records.digests import is_in_place

COMING_MAX = 4  # wanted files that come at once, and as many batches of small ones
OUTPUTS_MAX = 10_000  # wanted at once; others are fetched when a user asks for them
BATCH_MAX = 100  # small contents in one request
GATHER_S = 2.0  # for outputs that nobody here waits for
STALL_S = 20.0  # without a byte, the next node is asked; nine may share 64 kbit/s
AGAIN_S = 2.0  # until nodes are asked again for what none of them had ...
AGAIN_EACH_S = 0.003  # ... plus this for each, so 10,000 cost no more than 600
ANSWER_BYTES = (BATCH_MAX + 1) * SMALL_OUTPUT_BYTES  # the most for a batch, expanded
RECENT_MAX = 500  # downloads that are remembered for display


class TransferHost(Protocol):
    """What transfers need from a comrade or a ghost."""

    def holders(self, node: str) -> list[str]:
        """Return the nodes that may have a content, this node or writer first."""

    def ways_to_files_of(self, node: str) -> list[str]:
        """Return the nodes to ask for that node's files; itself comes last."""


class TransferListener(Protocol):
    """The part of the core that follows transfers."""

    def on_fetch_failed(self, digest: str) -> None:
        """A `fetch` ended without the content."""

    def on_copied(self, digest: str, source: str) -> None:
        """A content has come from that node in another way than as a download."""

    def on_sent(self, digest: str, size: int) -> None:
        """Another node has received this many more bytes of a content."""

    def base_for(self, digest: str) -> str:
        """Return the content here from which another differs least, or ''."""


class TransferCore(Protocol):
    """What transfers need from the core."""

    @property
    def local_contents(self) -> TransferListener:
        """Where to report progress and failures."""

    def holders(self, digest: str) -> list[str]:
        """Return the nodes that are known to have a content, the best first."""


class Wanted(NamedTuple):
    """A content to get, and the node or writer to ask first."""

    digest: str
    size: int
    node: str
    is_file: bool  # otherwise it is a small output, which goes into the database


class FetchQueue:
    """Wanted contents that wait for their turn."""

    def __init__(self) -> None:
        self.waiting: dict[Wanted, None] = {}  # an ordered set
        self.workers = 0

    def take(self, most: int) -> list[Wanted]:
        """Remove the first one, with the next ones that ask the same node."""
        first = next(iter(self.waiting))
        nearby = islice(self.waiting, 4 * most)
        taken = [wanted for wanted in nearby if wanted.node == first.node][:most]
        for wanted in taken:
            del self.waiting[wanted]
        return taken


class Transfers:
    """One node's downloads, and the server for other nodes' downloads."""

    def __init__(
        self,
        loop: Loop,
        streams: Streams,
        store: Store,
        owner: TransferHost,
        core: TransferCore,
    ) -> None:
        self.server = ContentServer(loop, streams, store)
        self.server.on_sent = core.local_contents.on_sent
        store.contents.eviction.shed_packed = self.server.drop_packed
        self.recent: deque[Download] = deque(maxlen=RECENT_MAX)
        # The contents whose source has lately said that the user's file has changed.
        self.changed: deque[str] = deque(maxlen=RECENT_MAX)
        self._loop = loop
        self._streams = streams
        self._store = store
        self._owner = owner
        self._core = core
        self._downloads = self.server.downloads
        self._wanted: set[tuple[str, bool]] = set()  # digest and is_file
        self._gathered: list[Wanted] = []  # those that are in no queue yet
        # Two queues, so that a small content never waits for a large one.
        self._small = FetchQueue()
        self._large = FetchQueue()

    # --- what the core asks for -------------------------------------------------------

    def fetch(self, digest: str, size: int, source: str, is_spare: bool) -> None:
        """Get a file from one node, which may itself still be receiving it."""
        spawn(self._fetch(digest, size, source, is_spare))

    async def _fetch(self, digest: str, size: int, source: str, is_spare: bool) -> None:
        for way in self._owner.ways_to_files_of(source):
            download = Download(digest, size, way, is_spare)
            error = await self._download(download, is_coming=way == source)
            if error != MISSING:
                break
        if error not in ("", ABANDONED):
            self._core.local_contents.on_fetch_failed(digest)

    async def fetch_directly(self, download: Download, may_be_relayed: bool) -> None:
        """Like `fetch`, over a link between two ghosts."""
        download.is_direct = True
        error = "there is no direct link"
        if (
            may_be_relayed
            or await self._streams.shortest_to(download.source) is not self._streams
        ):
            error = await self._download(download, is_coming=True)
        else:
            self._loop.log(f"{download.digest} from {download.source}: {error}")
        if error not in ("", ABANDONED):
            self._core.local_contents.on_fetch_failed(download.digest)

    def want(
        self, digest: str, size: int, node: str, is_file: bool, may_wait: bool = False
    ) -> None:
        """Get a content in its turn. A file is tried until it arrives."""
        is_new = (digest, is_file) not in self._wanted
        if is_new and (is_file or len(self._wanted) < OUTPUTS_MAX):
            self._wanted.add((digest, is_file))
            self._gathered.append(Wanted(digest, size, node, is_file))
        if not may_wait:
            self._enqueue_gathered()
        elif self._gathered:
            due = self._loop.clock() + GATHER_S
            self._loop.timers.setdefault(self._enqueue_gathered, due)

    def _enqueue_gathered(self) -> None:
        self._loop.timers.pop(self._enqueue_gathered, None)
        gathered = self._gathered
        self._gathered = []
        for wanted in gathered:
            self._enqueue(wanted)

    def on_assembled(self, digest: str, source: str) -> None:
        """Learn that a view's chunks have become a file. Others then get it here."""
        self._core.local_contents.on_copied(digest, source)

    def abandon(self, digest: str) -> None:
        """Stop getting a file, unless a `find` is waiting for it."""
        self._wanted.discard((digest, True))
        download = self._downloads.get(digest)
        if download is not None and not download.is_awaited:
            download.abandon()

    async def remove_stray(self, digest: str) -> None:
        """After `abandon`: remove what was downloaded, unless it was used since."""
        contents = self._store.contents
        download = next((d for d in reversed(self.recent) if d.digest == digest), None)
        if download and not await download.outcome and not download.is_awaited:
            await self._store.disk.submit(
                contents.drop_copy, digest, download.finished_at
            )
        await self._is_here(digest)  # If so, the core learns of it again.

    # --- the lines of wanted contents -------------------------------------------------

    def _enqueue(self, wanted: Wanted) -> None:
        is_small = wanted.size <= SMALL_OUTPUT_BYTES and not is_in_place(wanted.digest)
        line = self._small if is_small else self._large
        line.waiting[wanted] = None
        if line.workers < COMING_MAX:
            line.workers += 1
            # Later, so that everything wanted in this turn can join a batch.
            self._loop.call_soon(lambda: spawn(self._work(line)))

    async def _work(self, line: FetchQueue) -> None:
        try:
            while line.waiting:
                taken = line.take(BATCH_MAX if line is self._small else 1)
                batch = [wanted for wanted in taken if self._is_wanted(wanted)]
                if line is self._small:
                    missing = await self._get_small(batch)
                else:
                    missing = [w for w in batch if not await self._get_large(w)]
                for wanted in batch:
                    if wanted.is_file and wanted in missing:
                        again = partial(self._enqueue, wanted)
                        self._loop.timers[again] = self._loop.clock() + self.pause_s()
                    else:
                        self._wanted.discard((wanted.digest, wanted.is_file))
        finally:
            line.workers -= 1

    def _is_wanted(self, wanted: Wanted) -> bool:
        return (wanted.digest, wanted.is_file) in self._wanted

    def pause_s(self) -> float:
        """Return how long to wait before asking again for what no node had."""
        return AGAIN_S + AGAIN_EACH_S * len(self._wanted)

    # --- getting a content from any node ----------------------------------------------

    async def find(
        self, digest: str, size: int, node: str, is_file: bool = False
    ) -> Found:
        """Return a content from here, from `node` or from any other node, or None.

        A large content is returned as its path. So is any with `is_file`, and it then
        counts as fresh (see content_use.py) until the caller releases it.
        """
        wanted = Wanted(digest, size, node, is_file or size > SMALL_OUTPUT_BYTES)
        if not wanted.is_file:
            return (await self.find_small([wanted])).get(digest)
        contents = self._store.contents
        contents.use.mark_used(digest, is_fresh=is_file)
        if digest not in contents.held and contents.originals.has(digest):
            with suppress(OSError):
                await self._loop.in_thread(contents.restore, digest)
        if await self._get_large(wanted, is_awaited=True):
            return contents.path(digest)
        return None

    async def find_small(self, outputs: Sequence[Wanted]) -> dict[str, bytes]:
        """Like `find` for many small outputs; return those that exist, by digest."""
        found = await self._store.outputs([wanted.digest for wanted in outputs])
        by_node: dict[str, dict[str, Wanted]] = {}
        for wanted in outputs:
            if wanted.digest not in found:
                by_node.setdefault(wanted.node, {})[wanted.digest] = wanted
        for missing in by_node.values():
            digests = list(missing)
            for start in range(0, len(digests), BATCH_MAX):
                some = digests[start : start + BATCH_MAX]
                for source in self._sources(missing[some[0]]):
                    found.update(await self._ask_for_small(source, some))
                    some = [digest for digest in some if digest not in found]
                    if not some:
                        break
        return found

    async def read(self, digest: str, node: str) -> bytes | None:
        """Return a content of moderate size from one node, without storing it."""
        args = {"digest": digest, "is_file": False}
        stream = self._streams.open(node, Service.CONTENT, STALL_S, **args)
        with suppress(OSError):
            return await stream.read_all()
        return None

    def _sources(self, wanted: Wanted) -> list[str]:
        """Return the nodes to ask, in order. The last, '', is the nearest comrade."""
        others = [*self._core.holders(wanted.digest), *self._owner.holders(wanted.node)]
        return [*dict.fromkeys(filter(None, others)), ""]

    async def _get_large(self, wanted: Wanted, is_awaited: bool = False) -> bool:
        """Try one node after another; return whether the file is here now."""
        if await self._is_here(wanted.digest):
            return True
        for source in self._sources(wanted):
            download = Download(wanted.digest, wanted.size, source, is_spare=False)
            download.is_awaited = is_awaited
            error = await self._download(download)
            if not error:
                return True
            if download.is_disk_full:
                break  # No other node can help with that.
            if not is_awaited and not self._is_wanted(wanted):
                break
        return False

    async def _is_here(self, digest: str) -> bool:
        confirm = self._store.contents.confirm
        return bool(await self._store.disk.submit(confirm, [digest]))

    async def _download(self, download: Download, is_coming: bool = False) -> str:
        """Perform a download, after any other of that file; return an error or ''."""
        digest = download.digest
        while digest in self._downloads:
            other = self._downloads[digest]
            other.is_spare = other.is_spare and download.is_spare
            other.is_awaited = other.is_awaited or download.is_awaited
            error = await other.outcome
            if not error:
                return ""
        if digest in self._store.contents.held and await self._is_here(digest):
            return ""
        if digest in self._downloads:  # Another began while the disk was asked.
            return await self._download(download, is_coming)
        download.base = self._core.local_contents.base_for(digest)
        download.packed = PackedCopy(download.base)
        self._downloads[digest] = download
        self.recent.append(download)
        self.server.download_began.set()
        spawn(self._complete(download, is_coming))  # even if this caller is cancelled
        return await download.outcome

    async def _complete(self, download: Download, is_coming: bool) -> None:
        digest = download.digest
        error = await self._receive(download, is_coming)
        if download.base and error in (WRONG_BYTES, NO_BASE):
            download.start_again()
            error = await self._receive(download, is_coming)
        del self._downloads[digest]
        if not error:
            self.server.keep_packed(digest, download.packed)
        if error == FileChanged.TEXT:
            self.changed.append(digest)
        if error and download in self.recent:
            self.recent.remove(download)
        if error not in ("", MISSING, ABANDONED):
            self._loop.log(f"{digest} from {download.source}: {error}")
        download.finish(error)

    async def _receive(self, download: Download, is_coming: bool) -> str:
        streams = self._streams
        if download.is_direct:  # The next node of a cascade can follow it meanwhile.
            streams = await streams.shortest_to(download.source)
        stream = download.stream = streams.open(
            download.source,
            Service.CONTENT,
            STALL_S,
            digest=download.digest,
            is_file=True,
            is_spare=download.is_spare,
            is_coming=is_coming,
            is_packed=True,
            base=download.base,
        )

        def must_yield() -> bool:
            others = list(self._downloads.values())  # at once: the loop changes it
            return download.is_spare and not all(other.is_spare for other in others)

        pieces = yielding(stream.pieces(), must_yield)
        try:
            await self._loop.in_thread(download.receive, self._store.contents, pieces)
        except OSError as problem:
            download.is_disk_full = problem.errno == errno.ENOSPC
            stream.close(words(problem))
            return words(problem)
        return ""

    # --- small contents ---------------------------------------------------------------

    async def _get_small(self, batch: Sequence[Wanted]) -> list[Wanted]:
        """Get small contents that have the same `node`; return those still missing."""
        missing = await self._not_here(batch)
        if not missing:
            return missing
        for source in self._sources(missing[0]):
            found = await self._ask_for_small(source, [w.digest for w in missing])
            try:
                await self._keep_small(missing, found)
            except OSError as problem:
                self._loop.log(f"can't store small inputs: {words(problem)}")
                break
            missing = [wanted for wanted in missing if wanted.digest not in found]
            if not missing:
                break
        return missing

    async def _ask_for_small(self, source: str, digests: list[str]) -> dict[str, bytes]:
        args = {"digests": digests, "is_packed": True}
        stream = self._streams.open(source, Service.SMALL, STALL_S, **args)
        try:
            answer = wire.decode(expand_all(await stream.read_all(), ANSWER_BYTES))
        except (OSError, wire.Closed):
            return {}
        return _split(digests, answer)

    async def _not_here(self, batch: Sequence[Wanted]) -> list[Wanted]:
        outputs = await self._store.outputs([w.digest for w in batch if not w.is_file])
        files = [wanted.digest for wanted in batch if wanted.is_file]
        if files:
            files = await self._store.disk.submit(self._store.contents.confirm, files)
        return [w for w in batch if w.digest not in (files if w.is_file else outputs)]

    async def _keep_small(
        self, batch: Iterable[Wanted], found: dict[str, bytes]
    ) -> None:
        arrived = [wanted for wanted in batch if wanted.digest in found]
        outputs = {w.digest: found[w.digest] for w in arrived if not w.is_file}
        if outputs:
            self._store.printed.update(outputs)
            self._store.write()
        files = [([found[w.digest]], w.size) for w in arrived if w.is_file]
        if files:
            await self._store.disk.submit(self._store.contents.keep_many, files, False)


def _split(digests: Sequence[str], answer: Fields) -> dict[str, bytes]:
    """Return the contents in an answer of Service.SMALL that match their digests."""
    found = {}
    start = 0
    for digest, size in zip(digests, answer.get("sizes", ())):
        if size >= 0:
            data = answer.get("body", b"")[start : start + size]
            start += size
            if digest_of(data) == digest:
                found[digest] = data
    return found
