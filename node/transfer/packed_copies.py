"""The compressed and copied blocks of a content, kept as they arrived.

A node passes them on unchanged, so only the origin compresses a content or compares it
with its base. They are in a file without a name, which goes with its last reference and
leaves nothing after a crash. Losing it only costs time.
"""

from __future__ import annotations

import os
from typing import BinaryIO, Callable, Iterator

from node.contents.content_store import ContentStore
from node.contents.filesystem import write_all
from node.transfer.blocks import BLOCK_BYTES, COPIED, PLAIN, Block, plain
from records.compat import NamedTuple


class KeptBlock(NamedTuple):
    """Where a block belongs in its content, and where it is kept."""

    start: int
    kind: int
    size: int
    offset: int
    length: int


class PackedCopy:
    """The blocks of one content. One thread adds them while others read."""

    def __init__(self, base: str = "") -> None:
        self.base = base  # the digest to which its copied blocks refer
        self.kept: list[KeptBlock] = []
        self._fd = -1
        self._length = 0
        self._has_room = True

    def __del__(self, close: Callable[[int], None] = os.close) -> None:
        if self._fd >= 0:
            close(self._fd)

    def add(self, contents: ContentStore, start: int, block: Block) -> None:
        """Keep a block, unless it is plain or the disk has no space to spare."""
        if block.kind == PLAIN or not self._has_room:
            return
        try:
            self._has_room = contents.has_spare_room()
            if self._fd < 0:
                path = contents.scratch_path()
                self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
                os.unlink(path)
            write_all(self._fd, block.data)
        except OSError:
            self._has_room = False
            return
        length = len(block.data)
        self.kept.append(KeptBlock(start, block.kind, block.size, self._length, length))
        self._length += length

    def blocks(
        self, content: BinaryIO, sizes: Iterator[int], has_base: bool
    ) -> Iterator[Block]:
        """Yield a content: as the kept blocks where possible, and otherwise as plain.

        `sizes` says how much of it is there, again and again while it arrives. An empty
        block comes before each wait.
        """
        at = number = 0
        for size in sizes:
            while at < size:
                kept = self.kept[number] if number < len(self.kept) else None
                if kept is None or at < kept.start:
                    end = min(at + BLOCK_BYTES, size, kept.start if kept else size)
                    block = plain(_read(content.fileno(), end - at, at))
                elif kept.kind == COPIED and not has_base:
                    number += 1
                    continue
                else:
                    number += 1
                    data = _read(self._fd, kept.length, kept.offset)
                    block = Block(kept.kind, kept.size, data)
                yield block
                at += block.size
            yield plain(b"")


def _read(fd: int, length: int, offset: int) -> bytes:
    data = os.pread(fd, length, offset)
    if len(data) < length:
        raise OSError("its stored copy is cut short")
    return data
