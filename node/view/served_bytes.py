"""Which bytes of a file the kernel has been given, and their checksum.

A new extended attribute changes a file's status just as a write does that restores the
modification time. A view may go on reading such a file only if the part that it has
served is still the same. Otherwise a task would see a mixture of two versions.
"""

from __future__ import annotations

import os
import zlib
from typing import Sequence, Tuple

from node.view.entries import CHUNK_BYTES, whole
from records.checks import sequence

BYTES_MAX = 256 << 20  # The caller must read them again before its answer is overdue.
SPANS_MAX = 1000  # ... with a seek for each

Span = Tuple[int, int]  # the offsets of a start and an end


class ServedBytes:
    """The parts of one file that the kernel was given, in the order of the reads."""

    __slots__ = "checksum", "is_known", "size", "spans"

    def __init__(self) -> None:
        self.spans: list[Span] = []
        self.size = self.checksum = 0
        self.is_known = True  # Otherwise the spans are incomplete.

    def add(self, offset: int, data: bytes) -> None:
        """Note a read."""
        self.size += len(data)
        self.is_known &= self.size <= BYTES_MAX and len(self.spans) < SPANS_MAX
        if self.is_known:
            is_sequential = self.spans and self.spans[-1][1] == offset
            start = self.spans.pop()[0] if is_sequential else offset
            self.spans.append((start, offset + len(data)))
            self.checksum = zlib.crc32(data, self.checksum)


def parse_spans(value: object) -> list[Span]:
    """Parse the spans of a request. Raises ValueError."""
    pairs = map(sequence, sequence(value))
    spans = [(whole(start), whole(end, whole(start))) for start, end in pairs]
    if len(spans) > SPANS_MAX or sum(end - start for start, end in spans) > BYTES_MAX:
        raise ValueError("those are too many bytes")
    return spans


def checksum_of(fd: int, spans: Sequence[Span]) -> int:
    """Return the checksum that these reads would have now. Blocks on the disk."""
    checksum = 0
    for start, end in spans:
        for offset in range(start, end, CHUNK_BYTES):
            data = os.pread(fd, min(CHUNK_BYTES, end - offset), offset)
            checksum = zlib.crc32(data, checksum)
    return checksum
