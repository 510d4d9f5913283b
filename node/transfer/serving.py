"""Serving contents to other nodes. The stream services are:

    content  digest, is_file [, is_spare, is_coming]    its bytes, or the error MISSING
    small    digests    one answer: `sizes` (-1: missing), and their bytes as its body

The relay serves its comrade's files with this class too.
"""

from __future__ import annotations

import os
from functools import partial
from typing import Callable, Iterator, Sequence, Union

from net import Fields
from node.contents.content_store import DIGEST, SMALL_OUTPUT_BYTES, pieces_of
from node.futures import Event
from node.links.services import Service
from node.links.streams import Stream, Streams
from node.loop import Loop, Thread
from node.store import Store
from node.transfer.downloads import SPARE_WINDOW_BYTES, Download, yielding

MISSING = "it isn't here"
RELAY = "relay"  # the node that a ghost asks for the files of its clairvoyant
COMING_S = 3.0  # how long a node of a chain waits for its own download to begin
SHOWN_BYTES = 256 << 10  # of what a task prints, in one answer

Found = Union[None, bytes, str]  # a small output's bytes, or a file's path


class ContentServer:
    """Answers other nodes' requests for contents."""

    def __init__(self, loop: Loop, streams: Streams, store: Store) -> None:
        self.downloads: dict[str, Download] = {}  # in progress on this node, by digest
        self.download_began = Event(loop.timers)
        self.on_sent: Callable[[str, int], object] = lambda digest, size: None
        self._loop, self._store = loop, store
        self._urgent = 0  # uploads in progress that are not spare copies
        streams.handlers[Service.CONTENT] = self._serve
        streams.handlers[Service.SMALL] = self._serve_small

    async def _serve(
        self,
        stream: Stream,
        digest: str,
        is_file: bool,
        is_spare: bool = False,
        is_coming: bool = False,
    ) -> None:
        """Send one content. With `is_coming`, this node may yet have to get it."""
        _check(digest)
        small = None if is_file else await self._store.output(digest)
        if small is not None:
            stream.end(small)
            return
        pieces = await self._pieces(digest, is_coming)
        if pieces is None:
            small = await self._store.output(digest) if is_file else None
            if small is None:
                stream.close(MISSING)
            else:
                stream.end(small)
            return
        stream.on_progress = partial(self.on_sent, digest)
        if is_spare:
            stream.window_max = SPARE_WINDOW_BYTES
            pieces = yielding(_smaller(pieces), lambda: self._urgent > 0)
        self._urgent += not is_spare
        try:
            await self._loop.in_thread(stream.send, pieces)
        finally:
            self._urgent -= not is_spare
        if not stream.error:
            self._store.contents.on_served([digest])

    async def _pieces(self, digest: str, is_coming: bool) -> Iterator[bytes] | None:
        """Return a file's pieces for a thread to read, or None if it is not here."""
        path, until = self._store.contents.path(digest), self._loop.clock() + COMING_S
        while True:
            download = self.downloads.get(digest)
            if await self._store.disk.submit(os.path.exists, path):
                return pieces_of(path)
            if not is_coming:  # Two nodes that ask each other must not both wait.
                return None
            download = self.downloads.get(digest, download)
            if download is not None:
                return download.follow(self._store.contents)
            if self._loop.clock() >= until:
                return None
            await self.download_began.wait(until)

    async def _serve_small(self, stream: Stream, digests: list[str]) -> Fields:
        for digest in digests:
            _check(digest)
        found = await self._store.outputs(digests)
        missing = [digest for digest in digests if digest not in found]
        if missing:
            found.update(await self._store.disk.submit(self._read_small, missing))
        sizes = [len(found[digest]) if digest in found else -1 for digest in digests]
        body = b"".join(found.get(digest, b"") for digest in digests)
        return {"sizes": sizes, "body": body}

    def _read_small(self, digests: Sequence[str]) -> dict[str, bytes]:
        found = {}
        for digest in digests:
            try:
                with open(self._store.contents.path(digest), "rb") as file:
                    found[digest] = file.read(SMALL_OUTPUT_BYTES)
            except FileNotFoundError:
                continue
        self._store.contents.on_served(found)
        return found


def _check(digest: str) -> None:
    if not DIGEST.fullmatch(digest):
        raise ValueError("that is not a digest")


def _smaller(pieces: Iterator[bytes]) -> Iterator[bytes]:
    """Cut pieces to the window of a spare copy, and have each one sent at once."""
    for piece in pieces:
        for start in range(0, len(piece), SPARE_WINDOW_BYTES):
            yield piece[start : start + SPARE_WINDOW_BYTES]
            yield b""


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
