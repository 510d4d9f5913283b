"""Keeping the disks beneath a view from being unmounted, as a local process does.

A view's own mounts keep such a file system alive: `umount` would succeed, write nothing
out, and invite the user to unplug the disk. On the caller's machine, a run also holds
its other disks (node/runs/callers_disks.py).

Only mount points are opened, in a way that asks no server. All of it runs in a thread.
"""

from __future__ import annotations

import os
from contextlib import suppress

from node.kernel.mounts import O_PATH, mount_table


class HeldDisks:
    """The disks that one workspace's run keeps busy."""

    def __init__(self) -> None:
        self._descriptors: list[int] = []

    def hold_around(self, directory: str) -> None:
        """Add the disks on the way to a directory."""
        for mount in mount_table().values():
            if (directory + "/").startswith(mount.point + "/"):
                with suppress(OSError):
                    self._descriptors.append(os.open(mount.point, O_PATH))

    def release(self) -> None:
        """Let go of all."""
        while self._descriptors:
            os.close(self._descriptors.pop())
