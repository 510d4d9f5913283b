"""A content on its way into the store, which can be read while it arrives.

That lets a file that many nodes need pass down a chain of them in the time of one copy.
"""

from __future__ import annotations

import threading
import time
from typing import Callable, Iterator

from node.contents.content_store import PIECE_BYTES, ContentStore, PartialContent
from node.futures import LoopFuture
from node.links.streams import Stream, Streams

YIELD_S = 0.5  # a spare copy's pause after each piece, while other transfers run
SPARE_WINDOW_BYTES = 256 << 10  # which then leaves it 4% of 100 Mbit/s

WRONG_BYTES = "its bytes do not match their digest"
ABANDONED = "it is no longer needed"


def yielding(pieces: Iterator[bytes], is_busy: Callable[[], bool]) -> Iterator[bytes]:
    """Yield the pieces of a spare copy, slowly while more urgent transfers run.

    It never stops completely, so that the other end does not give up.
    """
    for piece in pieces:
        yield piece
        resume_at = time.monotonic() + YIELD_S
        while piece and is_busy() and time.monotonic() < resume_at:
            time.sleep(YIELD_S / 25)


class Download:
    """One attempt to get one content from one node."""

    def __init__(self, digest: str, size: int, source: str, is_spare: bool) -> None:
        self.digest, self.size, self.source = digest, size, source
        self.is_spare = is_spare  # no run or user is waiting for it
        self.is_awaited = False  # by a user or a delivery, so it cannot be abandoned
        self.streams: Streams | None = None  # a detour's, in place of the node's own
        self.stream: Stream | None = None
        # '' once it is stored, or why it failed
        self.outcome: LoopFuture[str] = LoopFuture()
        self.is_disk_full = False  # it failed because this node has no space for it
        self.began, self.ended = time.time(), 0.0  # wall clock, for display
        self._part: PartialContent | None = None
        self._has_ended = False
        self._progress = threading.Condition()

    def abandon(self) -> None:
        """Stop it. The thread that receives it then fails with ABANDONED."""
        if self.stream is not None:
            self.stream.close(ABANDONED)

    def finish(self, error: str) -> None:
        """Tell those who wait for it how it ended."""
        self.stream, self.streams, self.ended = None, None, time.time()
        self.outcome.resolve(error)

    def receive(self, contents: ContentStore, pieces: Iterator[bytes]) -> None:
        """In a thread: store these pieces as the content, or raise OSError."""
        try:
            with contents.part(self.size, self.is_spare) as part:
                self._part = part
                for piece in pieces:
                    if part.written + len(piece) > self.size:
                        raise OSError(WRONG_BYTES)
                    part.write(piece)
                    with self._progress:
                        self._progress.notify_all()
                if part.close() != self.digest:
                    raise OSError(WRONG_BYTES)
                contents.adopt(part.path, self.digest, is_fresh=False)
        finally:
            with self._progress:
                self._has_ended = True
                self._progress.notify_all()

    def follow(self, contents: ContentStore) -> Iterator[bytes]:
        """In a thread: yield the content as it arrives; OSError if the download fails.

        The reader checks the digest itself. An empty piece comes before each wait.
        """
        if not self.size:
            return
        part = self._wait_for_more_than(0)
        try:
            file = open(part.path, "rb", 0)
        except FileNotFoundError:  # It has been completed meanwhile.
            file = open(contents.path(self.digest), "rb", 0)
        with file:
            while file.tell() < self.size:
                if part.written <= file.tell():
                    yield b""
                    self._wait_for_more_than(file.tell())
                piece = file.read(PIECE_BYTES)
                if not piece:
                    raise OSError(WRONG_BYTES)
                yield piece

    def _wait_for_more_than(self, offset: int) -> PartialContent:
        with self._progress:
            while self._part is None or self._part.written <= offset:
                if self._has_ended:
                    raise OSError("its own download failed")
                self._progress.wait()
            return self._part
