"""Serving contents to other nodes. The stream services are:

    content  digest, is_file [, is_spare, is_coming, base]    its bytes, or MISSING
    small    digests    one answer: `sizes` (-1: missing), and their bytes as its body

With `is_packed`, either answer travels as blocks (blocks.py).

The relay serves its comrade's files with this class too.
"""

from __future__ import annotations

import os
from contextlib import ExitStack
from functools import partial
from typing import Callable, Iterator, Sequence, Union

from net import Fields
from node import wire
from node.contents.content_store import SMALL_OUTPUT_BYTES
from node.contents.hashing import DIGEST
from node.futures import NEVER, Event
from node.links.services import Service
from node.links.streams import Stream, Streams
from node.loop import Loop, Thread
from node.store import Store
from node.transfer.blocks import Block, plain
from node.transfer.downloads import Download, open_base, yielding
from node.transfer.packed_copies import PackedCopy
from node.transfer.packing import Upload, pack_all
from records.compat import NamedTuple

MISSING = "it isn't here"
RELAY = "relay"  # the node that a ghost asks for the files of its clairvoyant
COMING_S = 3.0  # how long a node of a cascade waits for its own download to begin
SHOWN_BYTES = 256 << 10  # of what a task prints, in one answer
PACKED_MAX = 100  # packed copies that are kept; each is an open file
PACKED_S = 60.0  # ... and for how long, after the last one was made or used
AT_ONCE_BYTES = 8 << 10  # compressing less takes no longer than a trip to a thread

Found = Union[None, bytes, str]  # a small output's bytes, or a file's path


class ContentRequest(NamedTuple):
    """The arguments of Service.CONTENT."""

    digest: str
    is_file: bool
    is_spare: bool = False
    is_coming: bool = False  # this node may yet have to get it
    is_packed: bool = False
    base: str = ""  # a content that the other node has


class ContentServer:
    """Answers other nodes' requests for contents."""

    def __init__(self, loop: Loop, streams: Streams, store: Store) -> None:
        self.downloads: dict[str, Download] = {}  # in progress on this node, by digest
        self.download_began = Event(loop.timers)
        self.on_sent: Callable[[str, int], object] = lambda digest, size: None
        self._loop = loop
        self._store = store
        self._urgent = 0  # uploads in progress that are not spare copies
        self._packed: dict[str, PackedCopy] = {}  # by digest; the newest is last
        streams.handlers[Service.CONTENT] = lambda stream, **args: self._serve(
            stream, ContentRequest(**args)
        )
        streams.handlers[Service.SMALL] = self._serve_small

    def keep_packed(self, digest: str, packed: PackedCopy) -> None:
        """Keep the blocks of a content for a while, to pass them on."""
        self._packed.pop(digest, None)
        if packed.kept:
            self._packed[digest] = packed
            self._loop.timers[self._expire_packed] = self._loop.clock() + PACKED_S
        for oldest in list(self._packed)[:-PACKED_MAX]:
            self._store.disk.do(partial(self._packed.pop, oldest, None))

    def drop_packed(self) -> None:
        """In a thread: free the space of all kept blocks."""
        self._packed.clear()

    def _expire_packed(self) -> None:
        self._store.disk.do(self.drop_packed)

    async def _serve(self, stream: Stream, request: ContentRequest) -> None:
        """Send one content."""
        digest = request.digest
        _check(digest)
        _check(request.base or digest)
        small = None if request.is_file else await self._store.output(digest)
        blocks = await self._blocks(request, stream.to) if small is None else None
        if blocks is not None:
            return await self._send(stream, request, blocks)
        if request.is_file:
            small = await self._store.output(digest)
        if small is None:
            stream.close(MISSING)
        else:
            await self._answer(stream, small, request.is_packed)

    async def _send(
        self, stream: Stream, request: ContentRequest, blocks: Iterator[Block]
    ) -> None:
        digest = request.digest
        is_spare = request.is_spare
        if request.is_packed:
            upload = Upload(stream)
            pieces = upload.pieces(blocks)
            stream.on_progress = lambda n: self.on_sent(digest, upload.content_bytes(n))
        else:
            pieces = (block.data for block in blocks)
            stream.on_progress = partial(self.on_sent, digest)
        if is_spare:
            pieces = yielding(pieces, lambda: self._urgent > 0)
        self._urgent += not is_spare
        try:
            await self._loop.in_thread(stream.send, pieces)
        finally:
            self._urgent -= not is_spare
        if not stream.error:
            self._store.contents.use.on_served([digest])

    async def _blocks(
        self, request: ContentRequest, reader: str
    ) -> Iterator[Block] | None:
        """Return a file's blocks for a thread to read, or None if it is not here."""
        digest = request.digest
        until = self._loop.clock() + COMING_S
        path = self._store.contents.path(digest)
        originals = self._store.contents.originals
        while True:
            download = self.downloads.get(digest)
            if originals.has(digest) and digest not in self._store.contents.held:
                return map(plain, originals.pieces(digest))
            if await self._store.disk.submit(os.path.exists, path):
                packed = download.packed if download else PackedCopy()
                packed = self._packed.get(digest, packed)
                self.keep_packed(digest, packed)
                return self._read(request, packed, None)
            if await self._store.disk.submit(originals.knows, digest):
                return map(plain, originals.pieces(digest))
            download = self.downloads.get(digest, download)
            if not request.is_coming or (download and download.source == reader):
                return None  # Two nodes that ask each other must not both wait.
            if download is not None:
                return self._read(request, download.packed, download)
            if self._loop.clock() >= until:
                return None
            await self.download_began.wait(until)

    def _read(
        self, request: ContentRequest, packed: PackedCopy, download: Download | None
    ) -> Iterator[Block]:
        """In a thread: yield the blocks as they arrived, if they suit the reader."""
        contents = self._store.contents
        has_same_base = request.base == packed.base
        with ExitStack() as stack:
            is_compared = request.is_packed and not has_same_base
            base = open_base(contents, request.base, stack) if is_compared else None
            if base is not None or not request.is_packed:
                packed = PackedCopy()
            if download is not None:
                blocks = download.follow(contents, packed, has_same_base)
            else:
                file = stack.enter_context(open(contents.path(request.digest), "rb", 0))
                sizes = iter([os.fstat(file.fileno()).st_size])
                blocks = packed.blocks(file, sizes, has_same_base)
            if base is not None:
                from node.transfer.differences import Differ

                blocks = Differ(base).blocks(blocks)
            yield from blocks

    async def _serve_small(
        self, stream: Stream, digests: list[str], is_packed: bool = False
    ) -> None:
        for digest in digests:
            _check(digest)
        found = await self._store.outputs(digests)
        missing = [digest for digest in digests if digest not in found]
        if missing:
            found.update(await self._store.disk.submit(self._read_small, missing))
        sizes = [len(found[digest]) if digest in found else -1 for digest in digests]
        body = b"".join(found.get(digest, b"") for digest in digests)
        answer = wire.encode({"sizes": sizes, "body": body}, NEVER)
        await self._answer(stream, answer, is_packed)

    async def _answer(self, stream: Stream, data: bytes, is_packed: bool) -> None:
        if is_packed and len(data) > AT_ONCE_BYTES:
            data = await self._loop.in_thread(pack_all, data, stream.link_bytes_s)
        elif is_packed:
            data = pack_all(data, stream.link_bytes_s)
        stream.end(data)

    def _read_small(self, digests: Sequence[str]) -> dict[str, bytes]:
        found = {}
        for digest in digests:
            try:
                with open(self._store.contents.path(digest), "rb") as file:
                    found[digest] = file.read(SMALL_OUTPUT_BYTES)
            except FileNotFoundError:
                continue
        self._store.contents.use.on_served(found)
        return found


def _check(digest: str) -> None:
    if not DIGEST.fullmatch(digest):
        raise ValueError("that is not a digest")


async def piece_of(found: bytes | str, at: int, thread: Thread) -> Fields:
    """Return the `size` of a content, and as its `body` a piece from that byte on."""

    def read() -> Fields:
        with open(found, "rb", 0) as file:
            size = file.seek(0, os.SEEK_END)
            file.seek(min(at, size))
            return {"size": size, "body": file.read(SHOWN_BYTES)}

    if isinstance(found, bytes):
        return {"size": len(found), "body": found[at:]}
    return await thread.submit(read)
