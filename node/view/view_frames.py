"""The form of messages about views: a line of JSON, and then any bytes. Pure.

Between a node and its view's server, each message follows its length.
"""

from __future__ import annotations

import json
import struct
from typing import Iterator, Mapping

from records.checks import mapping

LENGTH = struct.Struct("I")
Head = Mapping[str, object]


def join_message(head: Head, body: bytes = b"") -> bytes:
    """Return a message as it travels."""
    return json.dumps(head).encode("ascii") + b"\n" + body


def split_message(data: bytes) -> tuple[Head, bytes]:
    """Undo `join_message`. Raises ValueError."""
    head, _, body = data.partition(b"\n")
    try:
        return mapping(json.loads(head)), body
    except RecursionError:
        raise ValueError("a message is nested too deeply") from None


def framed(head: Head, body: bytes = b"") -> bytes:
    """Return a message with its length."""
    return with_length(join_message(head, body))


def with_length(message: bytes) -> bytes:
    """Like `framed`, for a message that is joined already."""
    return LENGTH.pack(len(message)) + message


def take_messages(received: bytearray) -> Iterator[tuple[Head, bytes]]:
    """Remove the complete messages from the start of a buffer, and yield them."""
    while len(received) >= LENGTH.size:
        end = LENGTH.size + LENGTH.unpack_from(received)[0]
        if len(received) < end:
            return
        message = bytes(received[LENGTH.size : end])
        del received[:end]
        yield split_message(message)
