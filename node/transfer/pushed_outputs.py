"""Small outputs that travel ahead of their records, in OUTPUT frames.

Such a frame is built within a turn of the event loop, so its outputs must be in memory.
A peer fetches any that no longer are (fetching.py).
"""

from __future__ import annotations

import zlib
from collections import OrderedDict
from itertools import accumulate
from typing import Iterable, Mapping

from net import Fields
from node.loop import Loop
from node.wire import FRAME_BYTES_MAX

COMPRESSED_BYTES_MIN = 1200  # Less fits into one packet anyway.
KEPT_BYTES_MAX = 5 << 20  # somewhat more than may wait for one peer
ENTRY_BYTES = 1024  # is charged for each output, which also bounds their number
KEPT_S = 5.0  # after the last one; a peer gets its records within 1 s


def output_frame(outputs: Iterable[bytes]) -> Fields:
    """Return the fields of a frame. A body shorter than its sizes is compressed."""
    distinct = dict.fromkeys(outputs)
    body = b"".join(distinct)
    if len(body) >= COMPRESSED_BYTES_MIN:
        body = min(body, zlib.compress(body, 1), key=len)
    return {"sizes": list(map(len, distinct)), "body": body}


def outputs_in(fields: Fields) -> list[bytes]:
    """Return the outputs of a frame. Raises KeyError, TypeError or ValueError."""
    sizes = fields["sizes"]
    body = fields["body"]
    if min(sizes) < 0 or sum(sizes) > FRAME_BYTES_MAX:
        raise ValueError("the sizes of the outputs are out of range")
    if len(body) < sum(sizes):
        try:
            body = zlib.decompressobj().decompress(body, sum(sizes))
        except zlib.error:
            raise ValueError("the outputs are damaged") from None
    if len(body) != sum(sizes):
        raise ValueError("the outputs differ from their sizes")
    return [body[end - size : end] for size, end in zip(sizes, accumulate(sizes))]


class FreshOutputs:
    """The latest small outputs of the runs on a comrade and on its ghosts."""

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._forget()

    def keep(self, outputs: Mapping[str, bytes]) -> None:
        """Add outputs by digest, in place of the oldest if there are too many."""
        for digest, data in outputs.items():
            if self.by_digest.pop(digest, None) is None:
                self._bytes += len(data) + ENTRY_BYTES
            self.by_digest[digest] = data
            self._loop.timers[self._forget] = self._loop.clock() + KEPT_S
        while self._bytes > KEPT_BYTES_MAX:
            self._bytes -= len(self.by_digest.popitem(last=False)[1]) + ENTRY_BYTES

    def _forget(self) -> None:
        self.by_digest: OrderedDict[str, bytes] = OrderedDict()
        self._bytes: int = 0
