"""Small file system operations. Each may block, so none belongs in the event loop."""

from __future__ import annotations

import contextlib
import errno
import os
import threading
import time
from typing import BinaryIO, Iterator

PIECE_BYTES = 1 << 20  # of a file, read at once


class PathLocks:
    """A lock for each path, so that a disk which hangs holds up only its own files."""

    def __init__(self) -> None:
        self._busy: set[str] = set()
        self._released = threading.Condition()

    @contextlib.contextmanager
    def held(self, path: str) -> Iterator[None]:
        """Keep other threads away from one path."""
        with self._released:
            self._released.wait_for(lambda: path not in self._busy)
            self._busy.add(path)
        try:
            yield
        finally:
            with self._released:
                self._busy.remove(path)
                self._released.notify_all()


class Precedence:
    """Lets urgent work have the disk and the processor, for a bounded time."""

    def __init__(self) -> None:
        self._deadlines: list[float] = []
        self._ended = threading.Condition()

    @contextlib.contextmanager
    def taken(self, seconds: float) -> Iterator[None]:
        """Have other threads give way, for at most so long."""
        deadline = time.monotonic() + seconds
        self._deadlines.append(deadline)
        try:
            yield
        finally:
            with self._ended:
                self._deadlines.remove(deadline)
                self._ended.notify_all()

    def give_way(self) -> None:
        """Wait for the urgent work that is under way."""
        with self._ended:
            wait_s = max(self._deadlines, default=0.0) - time.monotonic()
            self._ended.wait_for(lambda: not self._deadlines, max(wait_s, 0.0))


def open_unblocked(path: str) -> BinaryIO:
    """Open a file for reading, without blocking if a FIFO has taken its place."""
    return open(
        path, "rb", 0, opener=lambda p, flags: os.open(p, flags | os.O_NONBLOCK)
    )


def attributes_of(file: str | int) -> dict[str, bytes]:
    """Return the extended attributes of a file, which include its ACL."""
    attributes = {}
    with contextlib.suppress(OSError):  # Its disk has none.
        for name in sorted(os.listxattr(file)):
            attributes[name] = os.getxattr(file, name)
    return attributes


def total_bytes(path: str) -> int:
    """Return the size of the disk of `path`."""
    status = os.statvfs(path)
    return status.f_blocks * status.f_frsize


def free_bytes(path: str) -> int:
    """Return the space that this user can still use on the disk of `path`."""
    status = os.statvfs(path)
    return status.f_bavail * status.f_frsize


def no_space() -> OSError:
    """Return the error that a full disk raises."""
    return OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def discard(path: str) -> None:
    """Remove a file if it exists."""
    with contextlib.suppress(FileNotFoundError):
        os.unlink(path)


def discard_folder(path: str) -> None:
    """Remove a folder that holds only files, if it exists."""
    if os.path.isdir(path):
        for name in os.listdir(path):
            os.unlink(os.path.join(path, name))
        os.rmdir(path)


def sync(path: str) -> None:
    """Flush a file, or the names in a folder, to the disk."""
    fd = os.open(path, os.O_RDONLY)
    try:
        os.fsync(fd)
    except OSError as problem:
        if problem.errno != errno.EINVAL:  # FAT cannot sync a folder
            raise
    finally:
        os.close(fd)


def start_flushing(fd: int, start: int, end: int) -> None:
    """Have bytes that were just written go to the disk, without waiting for that.

    A later `sync` then has little left to do. Linux answers this advice by starting to
    write the pages, and keeps them cached because they are not yet written.
    """
    with contextlib.suppress(OSError):
        os.posix_fadvise(fd, start, end - start, os.POSIX_FADV_DONTNEED)


def write_atomically(path: str, data: bytes) -> None:
    """Create or replace a small file, so that a crash leaves the old or the new one."""
    with open(path + ".part", "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    os.replace(path + ".part", path)
    sync(os.path.dirname(path))
