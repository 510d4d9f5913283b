"""On a node: notices what calls print."""

from __future__ import annotations

import os
import sys

CHUNK_BYTES = 1 << 20
KEPT_BYTES = 16 << 20  # of output that has been reported; then the file is emptied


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
        self._file = open_scratch(folder)
        self._offset = 0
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
