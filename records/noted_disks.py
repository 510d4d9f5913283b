"""The disks of a caller's machine, as the add has noted them for a task (D25). Pure.

node/contents/disk_presence.py compares them with what is mounted now.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Tuple

from records.checks import NUMBER, many, number_to, sequence, text_to
from records.compat import NamedTuple

DISKS_MAX = 32  # of one task

# How a task uses a disk. Each use includes those before it.
REACHABLE = 0  # A mount or a link in its directory leads there.
NEEDED = 1  # It has the directory, or an input in it.
DIRECT = 2  # It has a path outside the directory, which a run at home uses as it is.
WRITTEN = 3  # That path does not exist yet, so it is probably a result.

# What can be wrong with one.
UNMOUNTED = "is not mounted"
EXCHANGED = "has been replaced by another one"
SILENT = "does not answer"
RECONNECTED = "was disconnected for a moment"
FULL = "is full"


class NotedDisk(NamedTuple):
    """A mounted file system. Its device may have another name at the next mount."""

    point: str
    kind: str
    uuid: str  # '' if it has none, or none that an ordinary user can learn
    use: int

    def has(self, path: str) -> bool:
        """Return whether a path without links lies at or below its mount point."""
        return (path + "/").startswith(self.point + "/")

    def shown(self, fault: str) -> str:
        """Return a clause such as "the disk at /mnt/usb is full"."""
        return f"the disk at {self.point} {fault}"


Disks = Tuple[NotedDisk, ...]
_word = text_to(5000)


def parse_disk(value: object) -> NotedDisk:
    point, kind, uuid, use = sequence(value)
    return NotedDisk(_word(point), _word(kind), _word(uuid), number_to(WRITTEN)(use))


def parse_disks(value: object) -> Disks:
    return _shared(many(parse_disk, DISKS_MAX)(value))


@lru_cache(maxsize=64)
def _shared(disks: Disks) -> Disks:
    return disks


def parse_accepted(value: object) -> tuple[int, Disks]:
    number, disks = sequence(value)
    return NUMBER(number), parse_disks(disks)


def parse_fault(value: object) -> tuple[NotedDisk, str]:
    disk, fault = sequence(value)
    return parse_disk(disk), _word(fault)
