"""Storing the caller's standard input, to be sent to a task."""

from __future__ import annotations

import os
from functools import partial

from commands.adding.options import Options
from commands.bash import compilers
from commands.port import remote_work
from commands.port.call import Call
from commands.port.errors import UsageError
from commands.port.wording import amount
from records.compat import NamedTuple
from records.needs import File

NAME = "(standard input)"  # stands in `Needs.files` where a file's name would
BYTES_MAX = 1 << 30  # `yes | leoronic_run ...` must not fill the disk
SHORT_BYTES = 1 << 20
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
    if options.verb == "map":
        files = [*options.all("-a"), *options.all("--csv")]
        if "-" in files or not (files or _SEPARATORS.intersection(options.words)):
            return False  # Its values have used it up.
    return call.caller.stdin_kind == "shared" and not compilers.ignores_input(command)


async def store(call: Call, ghost: str) -> Stdin:
    """Read standard input to its end, and store it on a ghost or on this node ('')."""
    source = call.caller.stdin()
    start = bytearray()
    size = 0

    async def read() -> bytes:
        nonlocal size
        piece = await source.read()
        size += len(piece)
        if size > BYTES_MAX:
            raise UsageError(
                f"standard input is longer than {amount(BYTES_MAX)}, the limit. "
                "Name a file in the command instead. To send none, give -n and not -i"
            )
        if size < SHORT_BYTES:
            start.extend(piece)
        else:
            call.progress(f"reading standard input: {amount(size)}")
        return piece

    file = await remote_work.store(call, ghost, NAME, read)
    text = os.fsdecode(bytes(start)) if size < SHORT_BYTES else ""
    return Stdin(file if size else None, text)
