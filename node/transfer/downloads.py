"""A content on its way into the store, which can be read while it arrives.

That lets a file that many nodes need pass down a cascade of them in the time of one
copy.
"""

from __future__ import annotations

import threading
import time
from contextlib import ExitStack
from typing import BinaryIO, Callable, Iterator

from node.contents.content_store import ContentStore
from node.contents.partial_content import PartialContent
from node.disk import open_unblocked
from node.futures import LoopFuture
from node.links.streams import Stream
from node.loop import clock
from node.transfer.blocks import WRONG_BYTES, Block, BlockReader
from node.transfer.packed_copies import PackedCopy

YIELD_S = 0.5  # a spare copy's pause after each piece, while other transfers run
YIELD_BYTES = 256 << 10  # of such a piece, which leaves it 4% of 100 Mbit/s

ABANDONED = "it is no longer needed"
FAILED = "its own download failed"


def yielding(pieces: Iterator[bytes], is_busy: Callable[[], bool]) -> Iterator[bytes]:
    """Yield the pieces of a spare copy, slowly while more urgent transfers run.

    It never stops completely, so that the other end does not give up. An empty piece
    comes before each pause.
    """
    for piece in pieces:
        at = 0
        while at < len(piece) and is_busy():
            yield piece[at : at + YIELD_BYTES]
            yield b""
            at += YIELD_BYTES
            resume_at = time.monotonic() + YIELD_S
            while is_busy() and time.monotonic() < resume_at:
                time.sleep(YIELD_S / 10)
        yield piece[at:]


class Download:
    """One attempt to get one content from one node."""

    def __init__(self, digest: str, size: int, source: str, is_spare: bool) -> None:
        self.digest = digest
        self.size = size
        self.source = source
        self.is_spare = is_spare  # no run or user is waiting for it
        self.is_awaited = False  # by a user or a delivery, so it cannot be abandoned
        self.base = ""  # an earlier version that is here, from which it may differ
        self.packed = PackedCopy()
        self.is_direct = False  # It takes a direct link, if there is one.
        self.stream: Stream | None = None
        # '' once it is stored, or why it failed
        self.outcome: LoopFuture[str] = LoopFuture()
        self.is_disk_full = False  # it failed because this node has no space for it
        self.began, self.ended = time.time(), 0.0  # wall clock, for display
        self.finished_at = 0.0  # by the monotonic clock
        self._part: PartialContent | None = None
        self._has_ended = False
        self._news = 0  # counts the signs of progress
        self._progress = threading.Condition()

    def abandon(self) -> None:
        """Stop it. The thread that receives it then fails with ABANDONED."""
        if self.stream is not None:
            self.stream.close(ABANDONED)

    def start_again(self) -> None:
        """After a failure with a base: prepare to receive all of it."""
        self.base = ""
        self.packed = PackedCopy()
        self._part = None
        self._has_ended = False
        self._news = 0

    def finish(self, error: str) -> None:
        """Tell those who wait for it how it ended."""
        self.stream = None
        self.ended = time.time()
        self.finished_at = clock()
        self.packed = PackedCopy()  # `Transfers.recent` must not keep its file open.
        self.outcome.resolve(error)

    def receive(self, contents: ContentStore, pieces: Iterator[bytes]) -> None:
        """In a thread: store the blocks in these pieces, or raise OSError."""
        reader = BlockReader(self.size)
        try:
            with ExitStack() as stack:
                base = open_base(contents, self.base, stack)
                part = stack.enter_context(
                    contents.part(self.size, self.is_spare, self.digest)
                )
                self._part = part
                for piece in pieces:
                    for block in reader.feed(piece):
                        data = block.expanded(base)
                        self.packed.add(contents, part.written, block)
                        part.write(data)
                        self._announce()
                    self._announce()
                if part.close() != self.digest:
                    raise OSError(WRONG_BYTES)
                contents.adopt(part.path, self.digest, is_fresh=False)
        finally:
            self._has_ended = True
            self._announce()

    def _announce(self) -> None:
        with self._progress:
            self._news += 1
            self._progress.notify_all()

    def follow(
        self, contents: ContentStore, packed: PackedCopy, has_base: bool
    ) -> Iterator[Block]:
        """In a thread: yield the content as it arrives; OSError if the download fails.

        The reader checks the digest itself. It gets nothing before this node does: in a
        ring of followers, their signs of life would otherwise circle for ever.
        """
        self._wait_for_news(0)
        part = self._part
        if part is None:
            raise OSError(FAILED)
        try:
            file = open(part.path, "rb", 0)
        except FileNotFoundError:  # It has been completed meanwhile.
            file = open(contents.path(self.digest), "rb", 0)
        with file:
            yield from packed.blocks(file, self._sizes(part), has_base)

    def _sizes(self, part: PartialContent) -> Iterator[int]:
        """Yield how much has been written, whenever anything has arrived."""
        while True:
            news = self._news
            has_ended = self._has_ended
            size = part.written
            yield size
            if size == self.size:
                return
            if has_ended or part is not self._part:
                raise OSError(FAILED)
            self._wait_for_news(news)

    def _wait_for_news(self, seen: int) -> None:
        with self._progress:
            self._progress.wait_for(lambda: self._news != seen)


def open_base(contents: ContentStore, base: str, stack: ExitStack) -> BinaryIO | None:
    """In a thread: open a base if it is here. It stays whole even if it is evicted."""
    try:
        if base not in contents.held and contents.originals.has(base):
            # It needs no check, since the digest of the result proves it.
            reference, _ = contents.originals.locate(base)
            return stack.enter_context(open_unblocked(reference.path))
        return stack.enter_context(open(contents.path(base), "rb", 0)) if base else None
    except OSError:
        return None
