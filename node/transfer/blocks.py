"""Blocks: the form in which a content travels.

    kind (1 byte) | bytes of the content (4) | bytes that follow (4) | those bytes

Each block is independent of the others, so a node can pass it on as it arrived. An
empty plain block only shows that the sender is still there.

Invariant: whatever a peer sends, one block expands to at most BLOCK_BYTES, and all of
them together to no more than the receiver expects. Only the digest proves the result.
"""

from __future__ import annotations

import os
import struct
import zlib
from typing import BinaryIO, Iterator

from node.disk import PIECE_BYTES
from records.compat import NamedTuple

PLAIN = 0  # the bytes themselves
DEFLATED = 1  # a zlib stream
COPIED = 2  # an offset in the base, an earlier version that the receiver has

BLOCK_BYTES = PIECE_BYTES
HEAD = struct.Struct(">BII")
OFFSET = struct.Struct(">q")

WRONG_BYTES = "its bytes do not match their digest"
NO_BASE = "differences from that content are not available"


class Block(NamedTuple):
    """A part of a content, which has `size` bytes once it is expanded."""

    kind: int
    size: int
    data: bytes

    def encoded(self) -> bytes:
        """Return the block as it is sent: its header, then its data."""
        return HEAD.pack(self.kind, self.size, len(self.data)) + self.data

    def expanded(self, base: BinaryIO | None = None) -> bytes:
        """Return its part of the content, or raise OSError. A copy reads the disk."""
        data = self.data
        try:
            if self.kind == DEFLATED:
                data = zlib.decompressobj().decompress(data, self.size + 1)
            elif self.kind == COPIED and base is not None:
                data = os.pread(base.fileno(), self.size, *OFFSET.unpack(data))
        except (OSError, struct.error, zlib.error):
            raise OSError(WRONG_BYTES) from None
        if len(data) != self.size:
            raise OSError(WRONG_BYTES)
        return data


def plain(data: bytes) -> Block:
    """Return at most BLOCK_BYTES as a block."""
    return Block(PLAIN, len(data), data)


def copied(offset: int, size: int) -> Block:
    """Return the block that stands for some bytes of the base."""
    return Block(COPIED, size, OFFSET.pack(offset))


class BlockReader:
    """Cuts a stream into blocks that expand to at most `most` bytes in all."""

    def __init__(self, most: int) -> None:
        self._room = most
        self._rest = b""  # the beginning of a block
        self._plain = 0  # bytes that the current plain block still lacks

    def feed(self, piece: bytes) -> Iterator[Block]:
        """Yield the blocks that a piece completes, or raise OSError.

        A plain block is yielded in parts, as it arrives.
        """
        data = self._rest + piece
        at = 0
        while at < len(data):
            if self._plain:
                part = data[at : at + self._plain]
                at = at + len(part)
                self._plain = self._plain - len(part)
                yield plain(part)
                continue
            if len(data) - at < HEAD.size:
                break
            kind, size, length = self._head(data, at)
            end = at + HEAD.size + (0 if kind == PLAIN else length)
            if end > len(data):
                break
            self._room -= size
            if kind == PLAIN:
                self._plain = size
            else:
                yield Block(kind, size, data[end - length : end])
            at = end
        self._rest = data[at:]

    def _head(self, data: bytes, at: int) -> tuple[int, int, int]:
        kind, size, length = HEAD.unpack_from(data, at)
        is_sound = length == size if kind == PLAIN else 0 < length < size
        if kind > COPIED or not is_sound or size > min(BLOCK_BYTES, self._room):
            raise OSError(WRONG_BYTES)
        return kind, size, length


def expand_all(data: bytes, most: int) -> bytes:
    """Return what some blocks without a base stand for, or raise OSError."""
    return b"".join(block.expanded() for block in BlockReader(most).feed(data))
