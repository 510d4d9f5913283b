"""Noticing what happens to files, by inotify(7). Python has no module for that.

The parent process of tasks gets this source from its node, so it must not import
anything of Leoronic's.
"""

from __future__ import annotations

import errno
import os
import stat
import struct

TYPE_CHECKING = False  # typing would slow the start
if TYPE_CHECKING:
    from typing import Iterator

MODIFY, ATTRIB, OPEN, MOVED_FROM, MOVED_TO, DELETE = 0x2, 0x4, 0x20, 0x40, 0x80, 0x200
ACCESS, CLOSE_NOWRITE, CREATE, MOVE_SELF = 0x1, 0x10, 0x100, 0x800
IS_DIRECTORY, ONESHOT = 0x40000000, 0x80000000
OVERFLOW = 0x4000  # Events have been lost.
IGNORED = 0x8000  # A watch has ended.
EVENT = struct.Struct("iIII")  # the watch, the mask, a cookie, and the name's length
READ_BYTES = 1 << 16
FIRST_USE = ACCESS | MODIFY | CLOSE_NOWRITE | MOVE_SELF
FILES_MAX = 1000  # of one task; an old kernel allows a user 8,192 watches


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

    def add(self, path: str, mask: int, label: str) -> int:
        """Watch a file, or the entries of a directory. May block, and raise OSError."""
        watch: int = self._libc.inotify_add_watch(self.fd, os.fsencode(path), mask)
        if watch < 0:
            raise OSError(errno.ENOSPC, "no further file can be watched")
        self._labels[watch] = label
        return watch

    def remove(self, watch: int) -> None:
        """End a watch, unless it has ended."""
        self._libc.inotify_rm_watch(self.fd, watch)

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
    """Notices how one task after another uses its files.

    Of some folders, it tells which files are opened. Of a task's own files, it tells
    whether they are read before they are written or replaced. Each of those causes only
    one event. Moving a file aside counts as reading it. A file that is only opened may
    have been mapped, so nothing is said of that.
    """

    def __init__(self) -> None:
        super().__init__()
        self._known: set[str] = set()
        self._opened: list[str] = []
        self._files: dict[int, str] = {}  # by watch
        self._first_uses: dict[str, int] = {}  # masks, by path
        self._has_gaps = False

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
        self._catch_up()
        opened, self._opened = self._opened, []
        return opened

    def on_task(self, paths: list[str]) -> None:
        """Before a task: watch those of its inputs that are regular files."""
        self.take_reads()  # of a task that was abandoned
        for path in paths:
            try:
                if stat.S_ISREG(os.lstat(path).st_mode):
                    self._files[self.add(path, FIRST_USE | ONESHOT, path)] = path
            except OSError:
                pass

    def take_reads(self) -> list[str]:
        """After a task: return the parent's reply about it, if there is one."""
        self._catch_up()
        words = []
        for watch, path in self._files.items():
            use = self._first_uses.get(path)
            if use is None:
                self.remove(watch)
            if use != CLOSE_NOWRITE and (use or not self._has_gaps):
                words.append(
                    f"{os.fsencode(path).hex()}:{use in (ACCESS, MOVE_SELF):d}"
                )
        self._files, self._first_uses, self._has_gaps = {}, {}, False
        return [" ".join(["read", *words])] if words else []

    def _catch_up(self) -> None:
        for mask, path in self.events():
            self._has_gaps |= bool(mask & OVERFLOW)
            if mask & FIRST_USE:
                self._first_uses[path] = mask & FIRST_USE
            elif mask & (OPEN | CREATE):
                if mask & (OPEN | IS_DIRECTORY) == OPEN and path not in self._known:
                    self._opened.append(path)
                self._known.add(path)
