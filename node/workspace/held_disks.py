"""Keeping the disks that a run uses from being unmounted, as a local process does.

A run works in a copy or a view, so the kernel does not count it as a user of the disk.
Yet a view's own mounts keep the file system alive: `umount` would succeed, write
nothing out, and invite the user to unplug the disk.

Only mount points are opened, in a way that asks no server. All of it runs in a thread.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Iterable

from node.kernel.mounts import mounted_devices

O_PATH = 0o10000000  # Some builds of Python lack the name.


class JobDisks:
    """The disks of a job's directory and of some other absolute paths."""

    def __init__(self, directory: str, others: Iterable[str]) -> None:
        folders = {"/", ""}
        for path in (directory, *others):
            while path not in folders:
                folders.add(path)
                path = os.path.dirname(path)
        points = mounted_devices().keys() - {"/"}
        self._top = directory + "/"
        self._common = points & folders
        self._inner = [point + "/" for point in points if point.startswith(self._top)]

    def points_for(self, inputs: Iterable[str]) -> set[str]:
        """Return their mount points, and those of some inputs in the directory."""
        paths = (self._top + name for name in (inputs if self._inner else ()))
        inner = (p for path in paths for p in self._inner if path.startswith(p))
        return self._common.union(inner)


class HeldDisks:
    """The disks that one workspace's run keeps busy."""

    def __init__(self) -> None:
        self._descriptors: list[int] = []

    def hold(self, points: Iterable[str]) -> None:
        """Add the disks at some mount points."""
        for point in points:
            with suppress(OSError):
                self._descriptors.append(os.open(point, O_PATH))

    def release(self) -> None:
        """Let go of all."""
        while self._descriptors:
            os.close(self._descriptors.pop())
