"""Notices when a node's small storage fills up during a run (D20).

That storage is far smaller than the caller's disk, and an exit code does not tell: in
`sort big | head`, sort gives up and removes its temporary files, and the line succeeds.
The kernel keeps no count of refused writes, so the free space has to be sampled.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Callable

from node.futures import NEVER
from node.loop import Loop, clock
from node.running.memory_guard import FILL_BYTES_S, LOOK_MOST_S

FULL_BYTES = 10 << 20  # With less free, a write may have failed between two looks.
FULL_INODES = 100


class StorageGuard:
    """Samples the free space while tasks run, and more often when there is little.

    The storage is in memory and cannot hang, so this needs no thread.
    """

    def __init__(self, loop: Loop, folder: str, is_busy: Callable[[], bool]) -> None:
        self._loop = loop
        self._folder = folder
        self._is_busy = is_busy
        self._full_at = -NEVER

    def look(self) -> None:
        """Look now, and again for as long as any task runs."""
        with suppress(OSError):  # DiskWatch reports a missing folder.
            disk = os.statvfs(self._folder)
            free = disk.f_bavail * disk.f_frsize
            if free < FULL_BYTES or disk.f_favail < min(FULL_INODES, disk.f_files):
                self._full_at = clock()
            if self._is_busy():
                wait_s = min(max(free / 2, FULL_BYTES) / FILL_BYTES_S, LOOK_MOST_S)
                self._loop.timers[self.look] = clock() + wait_s

    def was_full(self, seconds: float) -> bool:
        """Return whether the storage has been full within so many seconds."""
        since = clock() - seconds
        self.look()
        return self._full_at >= since
