"""On a node: notices what calls print, and which files they read and write."""

from __future__ import annotations

import os
import sys
from typing import Iterator

from ..messages import PROGRAM, Plan

CHUNK_BYTES = 1 << 20
KEPT_BYTES = 16 << 20  # of output that has been reported; then the file is emptied
LONG_AGO_NS = 10**18  # in 2001; some file systems cannot store times before 1980
NEVER_READ_NS = LONG_AGO_NS + 10**17


def open_scratch(folder: str) -> int:
    """Return the descriptor of a new file that has no name, and so needs no cleanup."""
    path = os.path.join(folder, ".leoronic-" + os.urandom(8).hex())
    flags = os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_APPEND
    descriptor = os.open(path, flags, 0o600)
    os.unlink(path)
    return descriptor


class DescriptorCapture:
    """Collects what is written to a file descriptor, also by C code and children."""

    def __init__(self, descriptor: int, folder: str) -> None:
        self.original = os.dup(descriptor)
        self._file, self._offset = open_scratch(folder), 0
        os.dup2(self._file, descriptor)

    def take(self, is_quiet: bool) -> bytes:
        """Return what is new. `is_quiet`: no call is running."""
        chunks = []
        size = os.fstat(self._file).st_size
        self._offset = min(self._offset, size)  # `>/dev/stdout` truncates the file.
        while self._offset < size:
            chunks.append(os.pread(self._file, CHUNK_BYTES, self._offset))
            self._offset += len(chunks[-1]) or size
        if is_quiet and self._offset > KEPT_BYTES:
            os.ftruncate(self._file, 0)
            self._offset = 0
        return b"".join(chunks)


def flush_streams() -> None:
    """Flush Python's own buffers, whatever a call has done to them."""
    for stream in sys.stdout, sys.stderr:
        try:
            stream.flush()
        except (AttributeError, OSError, ValueError):
            continue


def _signature(path: str) -> tuple[int, ...]:
    try:
        status = os.lstat(path)
    except OSError:
        return ()
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


class FileWatch:
    """Watches a workspace.

    Reads are detected by access times, which also catches libraries written in C. On a
    file system that does not record them, every file counts as read.
    """

    def __init__(self, workspace: str, plan: Plan) -> None:
        self._workspace, self._plan = workspace, plan
        self._unread = dict(plan.files)
        self._records_reads = not plan.files or self._probe()
        if self._records_reads:
            for place in plan.files:
                _mark_unread(os.path.join(workspace, place))
        self._originals = {path: _signature(path) for path in plan.originals.values()}
        self._baseline = self._list()
        self._has_written = False

    def _probe(self) -> bool:
        path = os.path.join(self._workspace, PROGRAM, "start")
        _mark_unread(path)
        with open(path, "rb") as file:
            file.read(1)
        return os.stat(path).st_atime_ns > NEVER_READ_NS

    def _entries(self, folder: str) -> Iterator[tuple[str, tuple[int, ...]]]:
        try:
            entries = list(os.scandir(folder))
        except OSError:
            return
        for entry in entries:
            if not entry.is_dir(follow_symlinks=False):
                yield entry.path, _signature(entry.path)
            elif entry.name not in (PROGRAM, "__pycache__"):
                yield entry.path, ()
                yield from self._entries(entry.path)

    def _list(self) -> dict[str, tuple[int, ...]]:
        return dict(self._entries(self._workspace))

    def forgive_writes(self) -> None:
        """Accept what the initializer has written, so that it delays no result."""
        self._baseline = self._list()

    def has_written(self) -> bool:
        """Return whether anything has been created, changed or removed."""
        self._has_written = self._has_written or self._list() != self._baseline
        return self._has_written

    def newly_read(self) -> dict[str, str]:
        """Return the files read since the last look, with their digests."""
        read = [place for place in self._unread if self._was_read(place)]
        return {place: self._unread.pop(place) for place in read}

    def _was_read(self, place: str) -> bool:
        try:
            accessed = os.stat(os.path.join(self._workspace, place)).st_atime_ns
        except OSError:
            return True  # It was moved or removed, which depends on it too.
        return accessed > NEVER_READ_NS or not self._records_reads

    def originals_read(self) -> dict[str, str]:
        """Return the files that calls could read directly, and that they left alone."""
        return {
            place: self._plan.files[place]
            for place, path in self._plan.originals.items()
            if place in self._plan.files
            and self._originals[path]
            and self._originals[path] == _signature(path)
        }


def _mark_unread(path: str) -> None:
    try:
        os.utime(path, ns=(LONG_AGO_NS, os.stat(path).st_mtime_ns))
    except OSError:
        pass  # It keeps a recent access time, and counts as read.
