"""Storing the caller's standard input, to be sent to a task."""

from __future__ import annotations

import os
from contextlib import ExitStack
from functools import partial

from commands.adding.options import Options
from commands.bash import compilers
from commands.port.call import Call
from commands.port.caller import Reply
from commands.port.errors import Refused, UsageError
from commands.port.wording import amount
from node.contents.content_store import ContentStore
from node.contents.partial_content import PartialContent
from records.compat import NamedTuple
from records.needs import File

NAME = "(standard input)"  # stands in `Needs.files` where a file's name would
BYTES_MAX = 1 << 30  # `yes | leoronic_run ...` must not fill the disk
CHUNK_BYTES = 1 << 20
_SEPARATORS = {"--", ":::", "::::"}  # between the command of a map and its values


class Stdin(NamedTuple):
    """Standard input as it was stored."""

    file: File | None = None  # None: it is empty, or not sent
    text: str = ""  # all of it, if it is short


async def is_wanted(call: Call, options: Options, command: str) -> bool:
    """Return whether to send standard input."""
    if "-i" in options or "-n" in options:
        return "-i" in options
    if call.name != "run":
        return False
    if call.caller.stdin_kind == "own":
        return True
    # Without its source, a compiler would succeed. Even an idle pipe may bring one.
    reads_input = partial(compilers.reads_input, command)
    return call.caller.can_ask and await call.parse_aside(command, reads_input)


def is_withheld(call: Call, options: Options, command: str, given: Stdin) -> bool:
    """Return whether a local bash would have given the tasks an input that they lack.

    An inherited input may belong to a surrounding loop, so it is left unread.
    """
    if given.file or "-i" in options or "-n" in options or options.verb == "submit":
        return False
    if options.verb == "map" and not _SEPARATORS.intersection(options.words):
        return False  # Its values have used it up.
    return call.caller.stdin_kind == "shared" and not compilers.ignores_input(command)


async def store(call: Call) -> Stdin:
    """Read standard input to its end, and store it on this node."""
    source = call.caller.stdin()
    contents = call.role.store.contents
    chunk = await _read_chunk(source)
    if not chunk:
        return Stdin()
    try:
        if len(chunk) >= CHUNK_BYTES:
            return Stdin(await _store_long(call, source, chunk))
        digest = await call.in_thread(contents.keep, [chunk], len(chunk))
    except OSError as error:
        raise Refused(error.strerror or str(error), nothing_added=True) from None
    return Stdin(File(NAME, digest, len(chunk), 0o600), os.fsdecode(chunk))


async def _read_chunk(source: Reply) -> bytes:
    """Return at least CHUNK_BYTES, unless the input ends first."""
    chunk = bytearray()
    while len(chunk) < CHUNK_BYTES:
        piece = await source.read()
        if not piece:
            break
        chunk += piece
    return bytes(chunk)


async def _store_long(call: Call, source: Reply, chunk: bytes) -> File:
    contents = call.role.store.contents
    cleanup = ExitStack()
    thread = call.role.loop.thread()  # One thread keeps cleaning up behind writing.
    try:
        part = await thread.submit(cleanup.enter_context, contents.part(len(chunk)))
        while chunk:
            if part.written + len(chunk) > BYTES_MAX:
                raise UsageError(
                    f"standard input is longer than {amount(BYTES_MAX)}, the limit. "
                    "Name a file in the command instead, or add -n to send none"
                )
            await thread.submit(_append, contents, part, chunk)
            call.progress(f"reading standard input: {amount(part.written)}")
            chunk = await _read_chunk(source)
        digest = await thread.submit(lambda: contents.adopt(part.path, part.close()))
        return File(NAME, digest, part.written, 0o600)
    finally:
        thread.do(cleanup.close)
        thread.close(0)


def _append(contents: ContentStore, part: PartialContent, chunk: bytes) -> None:
    # The total is not known in advance, so room is made for each chunk as it comes.
    with contents.part(len(chunk)):
        part.write(chunk)
