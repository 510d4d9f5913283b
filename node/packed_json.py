"""Reading compressed JSON that comes from another node. Pure.

A few bytes can expand to much text, and that to far more memory: `[],` is 3 bytes, and
its list takes 64. So the text is bounded, and its values are counted before parsing.
"""

from __future__ import annotations

import json
import zlib

# What each uses up of a limit. A row of a listing, with 10 values, takes about 128.
CONTAINER_BYTES, VALUE_BYTES = 128, 13


class OverLimit(ValueError):
    """The data would need too much memory."""


def expand(data: bytes, most_bytes: int) -> bytes:
    """Return the text, if it is safe to parse. Raises OverLimit or ValueError."""
    try:
        text = zlib.decompressobj().decompress(data, most_bytes + 1)
    except zlib.error:
        raise ValueError("compressed data is damaged") from None
    containers = text.count(b"[") + text.count(b"{")
    values = text.count(b",") + text.count(b":")
    if max(len(text), containers * CONTAINER_BYTES, values * VALUE_BYTES) > most_bytes:
        raise OverLimit(f"compressed data exceeds the limit of {most_bytes >> 20} MiB")
    return text


def parse(text: bytes) -> object:
    """Return the value of expanded text. Raises ValueError."""
    try:
        return json.loads(text.decode("ascii"))
    except RecursionError:
        raise ValueError("compressed data is nested too deeply") from None


def load(data: bytes, most_bytes: int) -> object:
    """Return the value. Raises OverLimit or ValueError."""
    return parse(expand(data, most_bytes))
