"""Read the body of an HTTP request (RFC 9112, sections 6 and 7).

A body counts only if the client has said where it ends and has sent all of it. Anything
else raises HttpRefusal, so that a part is never taken for the whole.
"""

from __future__ import annotations

import re
import socket
from email.message import Message
from io import BufferedIOBase
from typing import Iterator

from commands.web.access import HttpRefusal

PIECE_BYTES = 1 << 20
LINE_BYTES_MAX = 8192  # of a chunk's size or a trailer
INCOMPLETE = "the request ended early, so nothing was changed; send it again"
MALFORMED = "the request's chunks are malformed, so nothing was changed"


def declared_length(headers: Message) -> int | None:
    """Return the length of the body, or None if it comes in chunks."""
    lengths = {str(text).strip() for text in headers.get_all("Content-Length", [])}
    codings = [str(text).strip() for text in headers.get_all("Transfer-Encoding", [])]
    if "Content-Range" in headers:
        raise HttpRefusal(400, "a part cannot be stored; send the whole file")
    if not codings and not lengths:
        raise HttpRefusal(
            411, "nothing was changed; send Content-Length or a chunked body"
        )
    if not lengths and ",".join(codings).lower() == "chunked":
        return None
    if codings or not re.fullmatch("[0-9]{1,18}", ",".join(lengths)):
        raise HttpRefusal(
            400, "nothing was changed, because the body's length is unclear"
        )
    return int(lengths.pop())


def pieces(stream: BufferedIOBase, length: int | None) -> Iterator[bytes]:
    """Yield a body of the declared length."""
    try:
        yield from _chunks(stream) if length is None else _exactly(stream, length)
    except socket.timeout:
        raise HttpRefusal(408, "the request stalled, so nothing was changed") from None
    except OSError:
        raise HttpRefusal(400, INCOMPLETE) from None


def _exactly(stream: BufferedIOBase, length: int) -> Iterator[bytes]:
    while length > 0:
        piece = stream.read1(min(length, PIECE_BYTES))
        if not piece:
            raise HttpRefusal(400, INCOMPLETE)
        length -= len(piece)
        yield piece


def _chunks(stream: BufferedIOBase) -> Iterator[bytes]:
    size = _chunk_size(stream)
    while size:
        yield from _exactly(stream, size)
        if _line(stream):
            raise HttpRefusal(400, MALFORMED)
        size = _chunk_size(stream)
    while _line(stream):  # trailers, up to an empty line
        pass


def _chunk_size(stream: BufferedIOBase) -> int:
    found = re.fullmatch(rb"([0-9A-Fa-f]{1,16})[ \t]*(;.*)?", _line(stream))
    if not found:
        raise HttpRefusal(400, MALFORMED)
    return int(found[1], 16)


def _line(stream: BufferedIOBase) -> bytes:
    line = stream.readline(LINE_BYTES_MAX)
    if not line.endswith(b"\r\n"):
        is_cut = len(line) < LINE_BYTES_MAX and not line.endswith(b"\n")
        raise HttpRefusal(400, INCOMPLETE if is_cut else MALFORMED)
    return line[:-2]
