"""Noticing what happens to files, by inotify(7). Python has no module for that.

The parent process of tasks gets this source from its node, so it must not import
anything of Leoronic's.
"""

from __future__ import annotations

import errno
import os
import struct

TYPE_CHECKING = False  # typing would slow the start
if TYPE_CHECKING:
    from typing import Iterator

MODIFY, ATTRIB, OPEN, MOVED_FROM, MOVED_TO, DELETE = 0x2, 0x4, 0x20, 0x40, 0x80, 0x200
CREATE, IS_DIRECTORY = 0x100, 0x40000000
OVERFLOW = 0x4000  # Events have been lost.
IGNORED = 0x8000  # A watch has ended.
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
                if mask & IGNORED:
                    self._labels.pop(watch, None)

    def close(self) -> None:
        """Stop watching."""
        os.close(self.fd)


class OpenWatch(Inotify):
    """Notices which files are opened in some folders of one view after another."""

    def __init__(self) -> None:
        super().__init__()
        self._known: set[str] = set()

    def begin(self, folders: list[str]) -> None:
        """In a new view: watch those of the folders that it has."""
        self.take_opened()
        self._known = set()
        for folder in folders:
            try:
                self.add(folder, OPEN | CREATE, folder.rstrip("/") + "/")
            except OSError:
                pass

    def take_opened(self) -> list[str]:
        """Return the files that were opened for the first time, except new ones."""
        opened = []
        for mask, path in self.events():
            if mask & (OPEN | IS_DIRECTORY) == OPEN and path not in self._known:
                opened.append(path)
            self._known.add(path)
        return opened
