"""Noticing that a run opens one of some files, by inotify(7).

Executing a program or loading a library opens it, so this catches a sent executable
that cannot run here even if the error is hidden. The file itself stays as it is.
"""

from __future__ import annotations

import os
import struct
from typing import Mapping

IN_OPEN = 0x20
EVENT = struct.Struct("iIII")  # the watch, the mask, a cookie, and the name's length
READ_BYTES = 4096


class Tripwire:
    """Watches files, given each with what a run lacks if it opens that one.

    Creating one blocks on the disk. It raises OSError if the files cannot be watched.
    """

    def __init__(self, lacks: Mapping[str, str]) -> None:
        try:
            import ctypes  # Most nodes never need it.

            libc = ctypes.CDLL(None)
            self.fd: int = libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        except (AttributeError, ImportError):  # a Python built without ctypes
            self.fd = -1
        if self.fd < 0:
            raise OSError("inotify is not available")
        self._lacks = {
            libc.inotify_add_watch(self.fd, os.fsencode(path), IN_OPEN): lack
            for path, lack in lacks.items()
        }
        if -1 in self._lacks:
            self.close()
            raise OSError("no further file can be watched")

    def tripped(self) -> str:
        """Return what the run lacks, or ''. A full queue would begin with an open."""
        while True:
            try:
                events = os.read(self.fd, READ_BYTES)
            except BlockingIOError:
                return ""
            for watch, mask, _, _ in EVENT.iter_unpack(events):
                if mask & IN_OPEN:
                    return self._lacks[watch]

    def close(self) -> None:
        """Stop watching."""
        os.close(self.fd)
