"""Noticing what happens to files, by inotify(7). Python has no module for that."""

from __future__ import annotations

import errno
import os
import struct
from typing import Iterator

MODIFY, ATTRIB, OPEN, MOVED_FROM, MOVED_TO, DELETE = 0x2, 0x4, 0x20, 0x40, 0x80, 0x200
OVERFLOW = 0x4000  # Events have been lost.
EVENT = struct.Struct("iIII")  # the watch, the mask, a cookie, and the name's length
READ_BYTES = 1 << 16


class Inotify:
    """An inotify instance with its watches. Creating one may raise OSError."""

    def __init__(self) -> None:
        try:
            import ctypes  # An idle node does without it.

            self._libc = ctypes.CDLL(None)
            self.fd: int = self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        except (AttributeError, ImportError):  # a Python built without ctypes
            self.fd = -1
        if self.fd < 0:
            raise OSError("inotify is not available")
        self._labels: dict[int, str] = {}  # by watch

    def add(self, path: str, mask: int, label: str) -> None:
        """Watch a file, or the entries of a directory. May block, and raise OSError."""
        watch = self._libc.inotify_add_watch(self.fd, os.fsencode(path), mask)
        if watch < 0:
            raise OSError(errno.ENOSPC, "no further file can be watched")
        self._labels[watch] = label

    def events(self) -> Iterator[tuple[int, str]]:
        """Yield the mask of each event so far, and its label followed by its name."""
        while True:
            try:
                data = os.read(self.fd, READ_BYTES)
                offset = 0
            except BlockingIOError:
                return
            while offset < len(data):
                watch, mask, _, length = EVENT.unpack_from(data, offset)
                offset += EVENT.size + length
                name = os.fsdecode(data[offset - length : offset].rstrip(b"\0"))
                yield mask, self._labels.get(watch, "") + name

    def close(self) -> None:
        """Stop watching."""
        os.close(self.fd)
