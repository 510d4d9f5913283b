"""Proving that a file in a workspace is still the inode that was placed there.

Its number is no proof, since ext4 reuses one at once: two runs of `sed -i` restore it.
Such file systems give each use of a number a *generation*. All of this may block.
"""

from __future__ import annotations

import os
from contextlib import suppress
from functools import lru_cache

from node.contents.manifest import InodeFate
from node.kernel.file_calls import generation_of


def compare_inode(
    full: str, status: os.stat_result, number: int, generation: bytes
) -> InodeFate:
    """Return whether a file is the one that had this number and generation."""
    if status.st_ino != number:
        return InodeFate.NEW
    if not generation:
        return InodeFate.SAME if _is_tmpfs(status.st_dev) else InodeFate.UNKNOWN
    with open(full, "rb", 0) as file:
        return (
            InodeFate.SAME
            if generation_of(file.fileno()) == generation
            else InodeFate.NEW
        )


@lru_cache(maxsize=8)
def _is_tmpfs(device: int) -> bool:
    """Return whether a device is a tmpfs, whose inode numbers only count up."""
    name = b"%d:%d" % (os.major(device), os.minor(device))
    with suppress(OSError), open("/proc/self/mountinfo", "rb") as mounts:
        return any(line.split()[2] == name and b" - tmpfs " in line for line in mounts)
    return False
