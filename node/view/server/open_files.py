"""The files of this machine that a view's server is reading. Blocks on the disk.

The kernel asks for 128 KiB at a time. Opening the file for each request would lose the
disk's read-ahead, and cost a round trip on a file server.
"""

from __future__ import annotations

import os
from contextlib import suppress

from leoronic.shared.file_status import Stamp, is_undisturbed

OPEN_MAX = 64


class OpenFiles:
    """Keeps a file open until it has been read to its end, or until `close`."""

    def __init__(self) -> None:
        self._fds: dict[str, int] = {}  # by path

    @property
    def has_any(self) -> bool:
        """Whether a file is open."""
        return bool(self._fds)

    def read(
        self, path: str, offset: int, size: int, stamp: Stamp | None = None
    ) -> bytes:
        """Return so many bytes of a file that still has any stamp; otherwise b''."""
        data = b""
        is_done = True
        with suppress(OSError):
            if path not in self._fds:
                if len(self._fds) >= OPEN_MAX:
                    self.close()
                self._fds[path] = os.open(path, os.O_RDONLY)
            found = os.pread(self._fds[path], size, offset)
            status = os.fstat(self._fds[path])
            if len(found) == size and (stamp is None or is_undisturbed(stamp, status)):
                data = found
                is_done = offset + size >= status.st_size
        if is_done:
            self._close(path)
        return data

    def close(self) -> None:
        """Close all, since an open file keeps its disk from being unmounted."""
        for path in list(self._fds):
            self._close(path)

    def _close(self, path: str) -> None:
        with suppress(KeyError, OSError):
            os.close(self._fds.pop(path))
