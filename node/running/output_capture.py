"""Capturing what a task prints.

A task prints into pipes. Small outputs stay in memory, so a short task touches no disk.
A thread writes larger ones to a file, which the store adopts when the run ends.
"""

from __future__ import annotations

import errno
import fcntl
import os
import re
from contextlib import suppress
from typing import Callable

from node.contents.content_store import SMALL_OUTPUT_BYTES
from node.contents.hashing import digest_of
from node.disk import discard, free_bytes
from node.loop import Thread
from node.running.disks import FETCHED_S, Evictor
from records.compat import Protocol

PIPE_BYTES = 256 << 10  # for a large output; all of a user's pipes may hold 64 MiB
F_SETPIPE_SZ, F_GETPIPE_SZ = 1031, 1032  # in fcntl since Python 3.10
TAIL_BYTES = 2000  # kept in memory: the last line of stderr says why a task failed
KEPT_BYTES = 16 << 20  # the start of an endless output; a shorter one is never cut
CUT = b"\n[leoronic: %d bytes were dropped here: this node's disk was full]\n"
CUT_MARK = re.compile(rb"\n\[leoronic: (?:at least )?([0-9]+) bytes were dropped here")
BASH_PREFIX = re.compile(r"^bash: (-c: )?line \d+: *(\d+ )?")


class OutputStore(Protocol):
    """Where large outputs end up. It is used in threads."""

    @property
    def eviction(self) -> Evictor: ...

    def adopt(self, path: str) -> str:
        """Move a file into the store; return its digest."""


class Output:
    """One stream of a run."""

    def __init__(self, path: str, store: OutputStore) -> None:
        self.path = path  # of its file, once it is large
        self.size = 0
        self.dropped = 0  # bytes, from its middle
        self.has_file = False  # also if the first write to it failed
        self.head = b""  # all of it, while it is small
        self.sought = b""  # a text whose appearance sets `has_sought`
        self.has_sought = False
        self._tail = b""
        self._store = store

    @property
    def is_large(self) -> bool:
        """Whether its bytes are in the file."""
        return self.size > SMALL_OUTPUT_BYTES

    def fits_in_memory(self, piece: bytes) -> bool:
        """Return whether `write` can take this piece without touching a disk."""
        return self.size + len(piece) <= SMALL_OUTPUT_BYTES

    def write(self, piece: bytes) -> None:
        """Append a piece. An output that fills half the disk loses its middle."""
        if self.sought and self.sought in self._tail + piece:
            self.has_sought = True
        if self.fits_in_memory(piece):
            self.head += piece
        else:
            self.has_file = True
            self._store.eviction.make_room(KEPT_BYTES, FETCHED_S)
            with open(self.path, "r+b" if self.is_large else "wb") as file:
                limit = max(2 * KEPT_BYTES, free_bytes(self.path))
                if file.seek(0, os.SEEK_END) > limit:
                    file.seek(file.truncate(KEPT_BYTES))
                    self.dropped = self.size - KEPT_BYTES
                    file.write(CUT % self.dropped)
                file.write(piece if self.is_large else self.head + piece)
        self.size += len(piece)
        self._tail = (self._tail + piece[-TAIL_BYTES:])[-TAIL_BYTES:]

    def last_line(self) -> str:
        """Return the last line, without the prefix of bash's own messages."""
        text = self._tail.decode("utf-8", "replace").strip()
        return BASH_PREFIX.sub("", text.rpartition("\n")[2])

    def excerpt(self) -> str:
        """Return all of a small output, or else its start and its end."""
        return (self.head + self._tail * self.is_large).decode("utf-8", "replace")

    def keep(self, small: dict[str, bytes]) -> tuple[int, str]:
        """Move it into the store, or into `small`; return its size and digest."""
        if self.is_large:
            return os.path.getsize(self.path), self._store.adopt(self.path)
        if not self.size:
            return 0, ""
        digest = digest_of(self.head)
        small[digest] = self.head
        return self.size, digest

    def forget(self) -> None:
        """Make `keep` take it for empty."""
        self.size = 0
        self.head = b""

    def discard(self) -> None:
        """Remove its file, unless the store has taken it."""
        if self.has_file:
            discard(self.path)


class OutputCapture:
    """The stdout and stderr of one run.

    `writer` writes large outputs. `on_write` is called before each such write.
    """

    def __init__(
        self,
        folder: str,
        name: str,
        store: OutputStore,
        writer: Thread,
        on_write: Callable[[], None],
    ) -> None:
        self.out = Output(f"{folder}/out-{name}", store)
        self.err = Output(f"{folder}/err-{name}", store)
        self.pipes: dict[int, Output] = {}  # those that are open, by our descriptor
        self.error: OSError | None = None  # why the output is incomplete
        self.is_merged = False  # stderr goes into stdout, which keeps their order
        self._writer = writer
        self._on_write = on_write

    @property
    def errors(self) -> Output:
        """The stream that has its error messages."""
        return self.out if self.is_merged else self.err

    @property
    def is_on_disk(self) -> bool:
        """Whether `keep` touches a disk."""
        return self.out.has_file or self.err.has_file

    def connect(self, launch: Callable[[list[int]], None]) -> None:
        """Create the pipes, and lend their writing ends to `launch`."""
        writing_ends = []
        try:
            for output in dict.fromkeys([self.out, self.errors]):
                ours, theirs = os.pipe()
                os.set_blocking(ours, False)
                self.pipes[ours] = output
                writing_ends.append(theirs)
            launch([writing_ends[0], writing_ends[-1]])
        finally:
            for fd in writing_ends:
                os.close(fd)

    def adopt(self, pipes: list[int]) -> None:
        """Read from pipes that a batch has made, for stdout and for stderr."""
        for fd, output in zip(pipes, (self.out, self.errors)):
            os.set_blocking(fd, False)
            self.pipes[fd] = output
        if len(pipes) < 2:
            self.error = OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    async def read(self) -> int:
        """Take everything that is in the pipes now; return how many bytes that was."""
        total = 0
        for fd, output in list(self.pipes.items()):
            try:
                piece = os.read(fd, fcntl.fcntl(fd, F_GETPIPE_SZ))
            except BlockingIOError:
                continue
            total += len(piece)
            if not piece:
                del self.pipes[fd]
                os.close(fd)
            elif self.error is not None:
                pass  # Nothing is kept after a gap.
            elif output.fits_in_memory(piece):
                output.write(piece)
            else:
                await self._write_to_disk(fd, output, piece)
        return total

    async def _write_to_disk(self, fd: int, output: Output, piece: bytes) -> None:
        with suppress(OSError):  # This user has too many large pipes.
            fcntl.fcntl(fd, F_SETPIPE_SZ, PIPE_BYTES)
        self._on_write()
        try:
            await self._writer.submit(output.write, piece)
        except OSError as error:
            self.error = error

    async def add_error(self, text: str) -> None:
        """Append a message of the node's to stderr, if there is room for it."""
        if self.err.fits_in_memory(text.encode()):
            self.err.write(text.encode())
        elif self.error is None:
            with suppress(OSError):
                await self._writer.submit(self.err.write, text.encode())

    def close(self) -> None:
        """Close the pipes."""
        for fd in self.pipes:
            os.close(fd)
        self.pipes.clear()

    def keep(self, small: dict[str, bytes]) -> tuple[tuple[int, str], tuple[int, str]]:
        """Keep both outputs, as `Output.keep` does."""
        try:
            return self.out.keep(small), self.err.keep(small)
        finally:
            self.out.discard()
            self.err.discard()
