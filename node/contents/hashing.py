"""The SHA-256 that names a content: computing it, and finding it in a text."""

from __future__ import annotations

import os
import re
from functools import partial
from hashlib import sha256
from typing import Callable, Iterable, Iterator

from node.disk import PIECE_BYTES

DIGEST = re.compile("[0-9a-f]{64}")
_HEX_AS_ZERO, _ZEROS = bytes.maketrans(b"123456789abcdef", b"0" * 15), b"0" * 64


def digest_of(data: bytes) -> str:
    """Return the SHA-256 that names a content."""
    return sha256(data).hexdigest()


def digests_in(text: str) -> Iterator[str]:
    """Yield what `DIGEST.findall` would, in a tenth of the time."""
    marks = text.encode("ascii", "replace").translate(_HEX_AS_ZERO)
    start = marks.find(_ZEROS)
    while start >= 0:
        yield text[start : start + len(_ZEROS)]
        start = marks.find(_ZEROS, start + len(_ZEROS))


def digest_of_all(
    pieces: Iterable[bytes], also: Callable[[bytes], object] = len
) -> str:
    """Return the SHA-256 of these pieces, and `also` pass each to a function."""
    summary = sha256()
    for piece in pieces:
        summary.update(piece)
        also(piece)
    return summary.hexdigest()


def pieces_of(content: bytes | str) -> Iterator[bytes]:
    """Yield a content that is given as its bytes or as its path."""
    if isinstance(content, bytes):
        yield content
    else:
        with open(content, "rb", 0) as file:
            size = min(os.fstat(file.fileno()).st_size or PIECE_BYTES, PIECE_BYTES)
            yield from iter(partial(file.read, size), b"")
