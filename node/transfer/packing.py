"""Compressing blocks where the link is the limit. All of it is for threads.

A sample of each block shows how much it would shrink, and how fast this processor
compresses it. The stream knows how fast its link has been. Tasks want the processor
too, so a block is compressed only if that takes less time than it saves the link.
If they leave so little of it that the link has to wait, the next blocks stay plain.
"""

from __future__ import annotations

import time
import zlib
from typing import Callable, Iterator

from node.links.streams import Stream
from node.transfer.blocks import BLOCK_BYTES, DEFLATED, PLAIN, Block, plain

LEVEL = 1  # on text, level 6 takes four times as long to save another quarter
# Where a sample's slices lie in the quarters of the data. At even distances, they would
# find repetitions that are too far apart for zlib, as among similar files in a bundle.
PLACES, SLICE_BYTES = (0.5, 0.13, 0.89, 0.37), 2 << 10
BYTES_MIN = 1 << 10  # less fits one packet anyway
SHARE_MAX = 0.9  # of its size; what shrinks less is not worth the receiver's time
MARGIN = 1.25  # of the time saved, over the time spent
SKIPPED_MAX = 7  # blocks that get no sample, after several that stayed plain
FAST_BYTES_S = 30e6  # a link that is faster than this outruns an old disk anyway
LEAD_BYTES = 8 << 20  # of the content; the receiver stores so much in well under 1 s


def sample_of(read: Callable[[int, int], bytes], size: int) -> bytes:
    """Return slices from all over some bytes. `read` takes a length and an offset."""
    step = max(size // len(PLACES), SLICE_BYTES)
    starts = (n * step + int(at * (step - SLICE_BYTES)) for n, at in enumerate(PLACES))
    return b"".join(read(SLICE_BYTES, start) for start in starts if start < size)


def packed_share(sample: bytes) -> float:
    """Return the share of its size that data like a sample would travel as."""
    share = len(zlib.compress(sample, LEVEL)) / max(len(sample), 1)
    return share if share <= SHARE_MAX else 1.0


def packed(block: Block, link_bytes_s: float) -> Block:
    """Return a block, compressed if it is plain and that is worth the time."""
    data = block.data
    if block.kind != PLAIN or block.size < BYTES_MIN or link_bytes_s > FAST_BYTES_S:
        return block
    sample = sample_of(lambda length, at: data[at : at + length], len(data))
    began = time.thread_time()
    share = packed_share(sample)
    saved_s = (1 - share) * len(sample) / link_bytes_s
    if MARGIN * (time.thread_time() - began) >= saved_s:
        return block
    data = zlib.compress(data, LEVEL)
    return Block(DEFLATED, block.size, data) if len(data) < block.size else block


def pack_all(data: bytes, link_bytes_s: float) -> bytes:
    """Return some bytes as they travel."""
    parts = (data[at : at + BLOCK_BYTES] for at in range(0, len(data), BLOCK_BYTES))
    return b"".join(packed(plain(part), link_bytes_s).encoded() for part in parts)


class Upload:
    """Turns the blocks of one content into the pieces for a stream."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream
        self._content_bytes = self._wire_bytes = 0  # so far
        self._reported_bytes = 0  # of the content
        self._plain = 0  # samples in a row whose blocks stayed plain, or were late
        self._skipped = 0  # blocks since the last sample

    def content_bytes(self, wire_bytes: int) -> int:
        """Return about how much of the content the next bytes of the stream stand for.

        The ratio changes with each block, so the sum is limited to what has been read.
        """
        estimate = wire_bytes * self._content_bytes // max(self._wire_bytes, 1)
        size = min(estimate, self._content_bytes - self._reported_bytes)
        self._reported_bytes += size
        return size

    def _packed(self, block: Block) -> Block:
        if block.kind != PLAIN or block.size < BYTES_MIN:
            return block
        if self._skipped < min(self._plain, SKIPPED_MAX):
            self._skipped += 1
            return block
        began = time.monotonic()
        link_bytes_s = self._stream.link_bytes_s
        block = packed(block, link_bytes_s)
        is_slow = time.monotonic() - began > block.size / link_bytes_s
        self._skipped = 0
        self._plain = self._plain + 1 if block.kind == PLAIN or is_slow else 0
        return block

    def pieces(self, blocks: Iterator[Block]) -> Iterator[bytes]:
        """Yield the pieces for `Stream.send`.

        A few bytes can stand for gigabytes, so the stream's window does not keep the
        sender near the receiver. Without the waits here, the transfer would seem to
        have stopped while the receiver is still writing.
        """
        stream = self._stream
        marked_content = 0
        marked_wire = 0
        for block in blocks:
            piece = self._packed(block).encoded()
            self._content_bytes += block.size
            self._wire_bytes += len(piece)
            yield piece
            if not block.size:
                yield b""
            if self._content_bytes >= marked_content + LEAD_BYTES:
                yield b""
                stream.wait_until_read(marked_wire)
                marked_content = self._content_bytes
                marked_wire = self._wire_bytes
        if self._wire_bytes < self._content_bytes and stream.needs_timing:
            yield b""
            stream.wait_until_read(self._wire_bytes)  # After its end, nothing is heard.
