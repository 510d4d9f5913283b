"""Noticing that a disk was unmounted here, but lives on among the mounts of a view.

That happens where mounts are private, as without systemd: the kernel then does not pass
the unmount on to the copy of the mounts that each view's server has.
"""

from __future__ import annotations

import os
import select
from typing import Callable

from node.kernel.mounts import mounted_devices
from node.loop import Loop


class UnmountWatch:
    """Calls `on_kept` if the process with a pid keeps a disk that we have lost."""

    def __init__(self, loop: Loop, pid: int, on_kept: Callable[[], None]) -> None:
        self._loop = loop
        self._pid = pid
        self._on_kept = on_kept
        self._table = os.open("/proc/self/mountinfo", os.O_RDONLY)
        self._devices = set(mounted_devices().values())
        # The loop has no urgent events. The table is always readable, but an edge comes
        # only with a change.
        self._poller = select.epoll()
        self._poller.register(self._table, select.EPOLLIN | select.EPOLLET)
        loop.watch(self._poller.fileno(), self._look)

    def _look(self) -> None:
        self._poller.poll(0)
        before = self._devices
        self._devices = set(mounted_devices().values())
        gone = before - self._devices
        if gone and not gone.isdisjoint(mounted_devices(str(self._pid)).values()):
            self._on_kept()

    def close(self) -> None:
        """Stop watching."""
        self._loop.unwatch(self._poller.fileno())
        self._poller.close()
        os.close(self._table)
