"""Placeholders: empty files with the names, sizes and times of those not sent.

A run that opens, moves, links, changes or removes one is void. inotify(7) reports that
at once. It watches directories, because old kernels allow few watches, and misses a
new hard link; so after the run each placeholder's status is compared too.

Only `tripped` may be used in the event loop.
"""

from __future__ import annotations

import errno
import os
import struct
import threading
from contextlib import suppress
from typing import Mapping

from node.contents.filesystem import (
    Signature,
    has_signature,
    set_mode,
    set_time,
    signature,
    status_of,
)
from node.contents.manifest import Entry
from node.workspace.turns import in_turn

# MODIFY, ATTRIB, OPEN, MOVED_FROM, MOVED_TO and DELETE
EVENTS = 0x2 | 0x4 | 0x20 | 0x40 | 0x80 | 0x200
OVERFLOW = 0x4000
EVENT = struct.Struct("iIII")  # the watch, the mask, a cookie, and the name's length
READ_BYTES = 1 << 16
EVERYTHING = "."  # what a run has missed if that is not known


class PlaceholderFiles:
    """Those of the workspace at `top`."""

    def __init__(self, top: str) -> None:
        self.fd = -1
        self.signatures: dict[str, Signature] = {}  # by path
        self._top = top
        self._entries: Mapping[str, Entry] = {}
        self._watched: dict[int, str] = {}  # a watch -> its directory, with a slash
        self._tripped = ""
        self._lock = threading.Lock()

    def remove_others(self, wanted: Mapping[str, Entry]) -> None:
        """Remove those that the next run is not to find."""
        for path in list(self.signatures):
            old, new = self._entries[path], wanted.get(path)
            if new is not old and new != old:
                os.unlink(f"{self._top}/{path}")
                del self.signatures[path]

    def create(self, wanted: Mapping[str, Entry], is_sparse: bool) -> None:
        """Create those that are missing. Without `is_sparse`, they have no size."""
        self._entries = wanted
        for path in wanted.keys() - self.signatures.keys():
            # FAT, which has no sparse files, does not accept every name either.
            refusals = suppress(*([] if is_sparse else [OSError]))
            with refusals, open(f"{self._top}/{path}", "xb", 0) as file:
                file.truncate(wanted[path].size if is_sparse else 0)
                set_mode(file.fileno(), wanted[path].mode)
                set_time(file.fileno(), wanted[path].time_ns)
                self.signatures[path] = signature(os.fstat(file.fileno()))

    def watch(self) -> None:
        """Begin to notice their use. If that is impossible, the run is void."""
        if self.signatures:
            try:
                self._add_watches()
            except (AttributeError, ImportError, OSError):  # no ctypes, or a limit
                self._tripped = EVERYTHING
                return
        self.tripped()  # These events are our own.
        self._tripped = ""

    def _add_watches(self) -> None:
        import ctypes  # An idle node does without it.

        libc = ctypes.CDLL(None)
        if self.fd < 0:
            self.fd = libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        for prefix in {path[: path.rfind("/") + 1] for path in self.signatures}:
            folder = os.fsencode(f"{self._top}/{prefix}")
            watch = libc.inotify_add_watch(self.fd, folder, EVENTS)
            if watch < 0:
                raise OSError(errno.ENOSPC, "no further directory can be watched")
            self._watched[watch] = prefix

    def tripped(self) -> str:
        """Return the first one that has been used, EVERYTHING, or ''."""
        with self._lock, suppress(BlockingIOError):
            while self.fd >= 0:
                self._take(os.read(self.fd, READ_BYTES))
        return self._tripped

    def _take(self, events: bytes) -> None:
        offset = 0
        while offset < len(events) and not self._tripped:
            watch, mask, _, length = EVENT.unpack_from(events, offset)
            offset += EVENT.size + length
            name = os.fsdecode(events[offset - length : offset].rstrip(b"\0"))
            path = self._watched.get(watch, "") + name
            if mask & OVERFLOW or path in self.signatures:
                self._tripped = EVERYTHING if mask & OVERFLOW else path

    def used(self) -> str:
        """Like `tripped`, and also by their status. The task must be gone."""
        with in_turn(len(self.signatures)):
            return self.tripped() or self._first_changed()

    def _first_changed(self) -> str:
        for path, before in self.signatures.items():
            try:
                status = status_of(f"{self._top}/{path}")
            except OSError:
                return path
            if (
                status is None
                or status.st_nlink > 1
                or not has_signature(status, before)
            ):
                return path
        return self._tripped

    def close(self) -> None:
        """Stop watching, and forget them."""
        with self._lock:
            if self.fd >= 0:
                os.close(self.fd)
            self.fd, self.signatures, self._watched = -1, {}, {}
