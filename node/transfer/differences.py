"""Finding the parts of a content that an earlier version, its *base*, also has.

The sender has both, so it compares bytes and needs no checksums from the receiver. It
follows the base for as long as they agree. After a change it looks for the next bytes
in the base, at growing intervals, and further away the longer it has found nothing.
The search therefore costs a bounded multiple of the bytes that changed.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import os
from typing import BinaryIO, Iterator

from node.transfer.blocks import Block, copied, plain

MATCH_BYTES = 4 << 10  # with shorter matches, compressing everything is quicker
NEEDLE_BYTES = 64  # what is searched for; a long needle can make `find` quadratic
NEEDLE_TRIES = 8  # places with the needle that are compared, in one window
STEP_BYTES_MAX = 64 << 10  # between two searches
NEAR_BYTES = 32 << 10  # how far each search looks, in both directions
REACH = 16  # ... and whenever the changed bytes have doubled: so many times as far
WINDOW_BYTES = 1 << 20  # of the base, searched at once
PROBES = 8  # places at which two versions are compared for an estimate


class Differ:
    """Compares a content with a base."""

    def __init__(self, base: BinaryIO) -> None:
        self._fd = base.fileno()
        self._size = os.fstat(self._fd).st_size
        self._next = 0  # the offset in the base at which the last match ended
        self._missed = 0  # bytes of the content since then
        self._far_at = MATCH_BYTES  # `_missed` at the next far search

    def blocks(self, content: Iterator[Block]) -> Iterator[Block]:
        """Yield plain blocks again, with copies in place of what the base has."""
        for block in content:
            yield from self._compare(block.data) if block.size else [block]

    def shared_part(self, content: BinaryIO) -> float:
        """Return about which share of a content the base has, from a few samples."""
        size = os.fstat(content.fileno()).st_size
        found = 0
        radius = min(size // (4 * PROBES), WINDOW_BYTES)
        for number in range(PROBES):
            at = (2 * number + 1) * size // (2 * PROBES)
            wanted = os.pread(content.fileno(), MATCH_BYTES, at)
            found += self._find(wanted, (at, at + self._size - size), radius) >= 0
        return found / PROBES

    def _compare(self, data: bytes) -> Iterator[Block]:
        done = at = 0  # `data` is yielded up to `done`, and searched up to `at`
        while at + MATCH_BYTES <= len(data):
            radius = NEAR_BYTES
            if self._missed >= self._far_at:
                radius = radius + REACH * self._missed
                self._far_at = 2 * self._missed
            # Bytes were either replaced or inserted.
            places = self._next + self._missed, self._next
            found = self._find(data[at : at + MATCH_BYTES], places, radius)
            if found < 0:
                step = min(max(self._missed, MATCH_BYTES), STEP_BYTES_MAX)
                step = min(step, len(data) - at)
                at = at + step
                self._missed = self._missed + step
                continue
            before = self._agreeing_before(data, done, at, found)
            size = before + self._agreeing_after(data, at, found)
            if at - before > done:
                yield plain(data[done : at - before])
            yield copied(found - before, size)
            done = at = at - before + size
            self._next = found - before + size
            self._missed = 0
            self._far_at = MATCH_BYTES
        self._missed += len(data) - at
        if done < len(data):
            yield plain(data[done:])

    def _find(self, wanted: bytes, places: tuple[int, int], radius: int) -> int:
        """Return an offset near some places where the base has these bytes, or -1."""
        for place in places:
            if self._read(place, len(wanted)) == wanted:
                return place
        low, high = sorted(places)
        spans = [(low, high + radius), (low - radius, low)]
        if high - low > 2 * radius:
            spans[:1] = (low, low + radius), (high - radius, high + radius)
        for start, end in spans:
            end = min(end, self._size)
            for offset in range(max(start, 0), end, WINDOW_BYTES):
                length = min(end - offset, WINDOW_BYTES) + len(wanted)
                at = _search(self._read(offset, length), wanted)
                if at >= 0:
                    return offset + at
        return -1

    def _agreeing_after(self, data: bytes, at: int, offset: int) -> int:
        """Return how many bytes agree from `at` in data and `offset` in the base."""
        count = 0
        while True:
            ours = data[at + count : at + count + STEP_BYTES_MAX]
            agreeing = _common_start(ours, self._read(offset + count, len(ours)))
            count += agreeing
            if agreeing < STEP_BYTES_MAX:
                return count

    def _agreeing_before(self, data: bytes, start: int, at: int, offset: int) -> int:
        """Return how many bytes before `at` equal those before `offset` in the base.

        It looks no further back than `start`.
        """
        most = min(at - start, offset)
        theirs = self._read(offset - most, most)
        return _common_start(data[at - most : at][::-1], theirs[::-1])

    def _read(self, offset: int, length: int) -> bytes:
        return os.pread(self._fd, length, offset) if offset >= 0 else b""


def _search(window: bytes, wanted: bytes) -> int:
    at = -1
    for _ in range(NEEDLE_TRIES):
        at = window.find(wanted[:NEEDLE_BYTES], at + 1)
        if at < 0 or window.startswith(wanted, at):
            return at
    return -1


def _common_start(one: bytes, other: bytes) -> int:
    """Return the length of the common beginning, by bisection."""
    if one == other:
        return len(one)
    low = 0
    high = min(len(one), len(other))
    while low < high:
        middle = (low + high + 1) // 2
        if one.startswith(other[low:middle], low):
            low = middle
        else:
            high = middle - 1
    return low
