"""Storing bytes of unknown length, such as a command's standard input.

The inputs of a `run` stay on the caller's machine (D26). If that is a ghost's, the
comrade that carries out the command sends them there, through the stream service
`keep`. It answers with the `size` and the `digest`.
"""

from __future__ import annotations

from contextlib import ExitStack, closing
from functools import partial
from typing import Awaitable, Callable

from net import Fields
from node import wire
from node.contents.content_store import ContentStore
from node.contents.partial_content import PartialContent
from node.futures import NEVER, from_callback
from node.links.services import Service
from node.links.streams import Stream, Streams
from records.record import NO_CONTENT, Content

CHUNK_BYTES = 1 << 20

Read = Callable[[], Awaitable[bytes]]  # returns the next bytes, or b"" at the end


async def store(
    streams: Streams, contents: ContentStore, ghost: str, read: Read
) -> Content:
    """Store all that `read` returns on a ghost, or here (''). Raises OSError."""
    chunk = await _read_chunk(read)
    if not chunk:
        return NO_CONTENT
    if ghost:
        with closing(streams.open(ghost, Service.KEEP, NEVER)) as stream:
            return await _send(stream, read, chunk)
    if len(chunk) >= CHUNK_BYTES:
        return await _store_long(streams, contents, read, chunk)
    digest = await streams.loop.in_thread(contents.keep, [chunk], len(chunk))
    return Content(len(chunk), digest)


async def serve(streams: Streams, contents: ContentStore, stream: Stream) -> Fields:
    """Serve Service.KEEP."""

    async def read() -> bytes:
        data = await stream.read()
        if stream.error:
            raise OSError(stream.error)
        return data

    stream.patience = NEVER
    return (await store(streams, contents, "", read))._asdict()


async def _read_chunk(read: Read) -> bytes:
    """Return at least CHUNK_BYTES, unless the bytes end first."""
    chunk = bytearray()
    while len(chunk) < CHUNK_BYTES:
        piece = await read()
        if not piece:
            break
        chunk += piece
    return bytes(chunk)


async def _send(stream: Stream, read: Read, chunk: bytes) -> Content:
    def write(then: Callable[[None], object]) -> None:
        stream.write(chunk, partial(then, None))

    while chunk and not stream.error:
        await from_callback(write)
        chunk = await _read_chunk(read)
    stream.end()
    return Content(**wire.decode(await stream.read_all()))


async def _store_long(
    streams: Streams, contents: ContentStore, read: Read, chunk: bytes
) -> Content:
    cleanup = ExitStack()
    thread = streams.loop.thread()  # One thread keeps cleaning up behind writing.
    try:
        part = await thread.submit(cleanup.enter_context, contents.part(len(chunk)))
        while chunk:
            await thread.submit(_append, contents, part, chunk)
            chunk = await _read_chunk(read)
        digest = await thread.submit(lambda: contents.adopt(part.path, part.close()))
        return Content(part.written, digest)
    finally:
        thread.do(cleanup.close)
        thread.close(0)


def _append(contents: ContentStore, part: PartialContent, chunk: bytes) -> None:
    # The total is not known in advance, so room is made for each chunk as it comes.
    with contents.part(len(chunk)):
        part.write(chunk)
