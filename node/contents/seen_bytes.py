"""Which bytes of a file have been read, and their checksums.

Where a file's status leaves it unsure whether it has changed (file_status.py), those
bytes are read again. An edit elsewhere in the file cannot have affected their reader.

A checksum is a CRC-32 and an Adler-32, which together cost a fraction of a hash. A CRC
alone would miss every edit of a block that ends in its own CRC.
"""

from __future__ import annotations

import os
import zlib
from bisect import bisect
from itertools import islice

from node.disk import PIECE_BYTES
from records.compat import NamedTuple

SPANS_MAX = 1000  # of one file; comparing them takes a seek for each
INCOMPLETE = "?"  # begins the text if more has been read than it lists
ADLER_PRIME = 65521
CRC_POLYNOMIAL = 0xEDB88320  # with x**0 in the highest bit


class SeenSpan(NamedTuple):
    """A span of a file, and its checksums."""

    start: int
    stop: int
    crc: int = 0
    adler: int = 1

    def extended(self, data: bytes | memoryview) -> SeenSpan:
        """Return it with the bytes that follow it."""
        sums = zlib.crc32(data, self.crc), zlib.adler32(data, self.adler)
        return SeenSpan(self.start, self.stop + len(data), *sums)

    def joined(self, later: SeenSpan) -> SeenSpan:
        """Return it with the span that follows it. Python's zlib cannot do that."""
        size = later.stop - later.start
        high, low = divmod(self.adler, 1 << 16)
        later_high, later_low = divmod(later.adler, 1 << 16)
        high = (high + later_high + size * (low - 1)) % ADLER_PRIME
        low = (low + later_low - 1) % ADLER_PRIME
        crc = _shifted(self.crc, size) ^ later.crc
        return SeenSpan(self.start, later.stop, crc, high << 16 | low)


class SeenBytes:
    """The parts of one file that have been read, each as it was at its first reading.

    The order of the reads makes no difference. `text` is from `encode`, and a malformed
    one raises ValueError.
    """

    __slots__ = "is_complete", "spans"

    def __init__(self, text: str = "") -> None:
        self.is_complete = not text.startswith(INCOMPLETE)  # No read is missing.
        self.spans: list[SeenSpan] = []  # sorted, with gaps between them
        end = -1
        for word in text.lstrip(INCOMPLETE).split():
            start, stop, crc, adler = (int(number, 16) for number in word.split(","))
            if not end < start < stop < 2**63 or len(self.spans) > SPANS_MAX:
                raise ValueError("those are not the parts of a file")
            self.spans.append(SeenSpan(start, stop, crc, adler))
            end = stop

    def encode(self, spans_max: int = SPANS_MAX) -> str:
        """Return it as text, which is empty only if nothing has been read."""
        is_complete = self.is_complete and len(self.spans) <= spans_max
        words = ("%x,%x,%x,%x" % span for span in self.spans[:spans_max])
        return ("" if is_complete else INCOMPLETE) + " ".join(words)

    @property
    def size(self) -> int:
        """How many bytes a comparison reads."""
        return sum(span.stop - span.start for span in self.spans)

    def gaps(self, start: int, stop: int) -> list[tuple[int, int]]:
        """Return the parts of a span that have not been read."""
        gaps = []
        for span in islice(self.spans, max(self._count_before(start) - 1, 0), None):
            if span.start >= stop:
                break
            if start < span.start:
                gaps.append((start, span.start))
            start = max(start, span.stop)
        return [*gaps, (start, stop)] if start < stop else gaps

    def is_comparable(self, file_bytes: int) -> bool:
        """Return whether it has all that was read of a file with this size."""
        return self.is_complete or not self.gaps(0, file_bytes)

    def add(self, offset: int, data: bytes) -> None:
        """Note a read."""
        for start, stop in self.gaps(offset, offset + len(data)):
            self._fill(start, memoryview(data)[start - offset : stop - offset])

    def _fill(self, start: int, data: memoryview) -> None:
        spans = self.spans
        index = self._count_before(start) - 1
        if index < 0 or spans[index].stop < start:
            if start and len(spans) >= SPANS_MAX:
                self.is_complete = False
                return
            index += 1
            spans.insert(index, SeenSpan(start, start))
        spans[index] = spans[index].extended(data)
        if index + 1 < len(spans) and spans[index + 1].start == spans[index].stop:
            spans[index] = spans[index].joined(spans.pop(index + 1))

    def _count_before(self, offset: int) -> int:
        return bisect(self.spans, SeenSpan(offset, offset))

    def read(self, fd: int, start: int, stop: int) -> None:
        """Add a span of an open file. Blocks on the disk."""
        for first, end in self.gaps(start, stop):
            for offset in range(first, end, PIECE_BYTES):
                data = os.pread(fd, min(PIECE_BYTES, end - offset), offset)
                if not data:
                    return
                self.add(offset, data)

    def matches(self, fd: int, fresh: SeenBytes | None = None) -> bool:
        """Return whether an open file still has these bytes. Blocks on the disk.

        `fresh` has those of them that have just been read again.
        """
        fresh = fresh or SeenBytes()
        for span in self.spans:
            fresh.read(fd, span.start, span.stop)
        return fresh.spans == self.spans


def _shifted(crc: int, size: int) -> int:
    """Return what a CRC contributes once so many further bytes have followed."""
    factor = 1 << 23  # x**8, for one byte
    while size:
        if size & 1:
            crc = _product(crc, factor)
        factor = _product(factor, factor)
        size >>= 1
    return crc


def _product(first: int, second: int) -> int:
    product = 0
    for bit in reversed(range(32)):
        product ^= second * (first >> bit & 1)
        second = second >> 1 ^ CRC_POLYNOMIAL * (second & 1)
    return product
