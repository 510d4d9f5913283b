"""Names on the user's disk: numbered ones that fit, and two spellings of one name.

FAT, exFAT and SMB shares take a.JPG and a.jpg for the same name. Some also ignore how
an accent is encoded, or dots at the end. Everything here may block.

There, `mv a.JPG a.jpg` with --mirror renames the file. A folder exists under both
spellings, so `mv Trip trip` copies it into itself, and its removal is reported as not
done.
"""

from __future__ import annotations

import os
import re
from itertools import count
from typing import Iterator

from node.contents.filesystem import outline

BACKUP, OTHER = ".~{}~", ".{}"  # the endings for a previous version and for a result
NAME_BYTES_MAX = 255


def numbered(full: str, ending: str) -> Iterator[str]:
    """Yield a path with an ending for 1, 2 and so on, shortened where it must be."""
    directory, name = os.path.split(full)
    try:
        room = min(os.pathconf(directory, "PC_NAME_MAX"), NAME_BYTES_MAX)
    except OSError:
        room = NAME_BYTES_MAX
    for number in count(1):
        tail = ending.format(number)
        while name and len(os.fsencode(name + tail)) > room > 0:
            name = name[:-1]
        yield os.path.join(directory, name + tail)


def free_names(full: str, ending: str) -> Iterator[str]:
    """Yield those of the numbered paths that nothing has now."""
    return (other for other in numbered(full, ending) if not os.path.lexists(other))


class Spellings:
    """A set of paths that also finds them under spellings that their disk accepts."""

    def __init__(self) -> None:
        self._by_outline: dict[str, list[str]] = {}

    def add(self, full: str) -> None:
        """Add a path without links."""
        self._by_outline.setdefault(outline(full), []).append(full)

    def find(self, full: str) -> str:
        """Return the member that has the same name as a path without links; or ''."""
        members = self._by_outline.get(outline(full), ())
        return next((each for each in members if _is_same_name(each, full)), "")


def respell(full: str) -> None:
    """Make the disk list a name as it is spelled here."""
    directory, name = os.path.split(full)
    listed = os.listdir(directory)
    if name not in listed:
        # Linux ignores a rename between two spellings. The name in between is visible,
        # so that a crash hides nothing.
        between = next(free_names(full, OTHER))
        old = next((each for each in listed if outline(each) == outline(name)), name)
        os.rename(os.path.join(directory, old), between)
        os.rename(between, full)


def _is_same_name(one: str, other: str) -> bool:
    """Compare paths with equal outlines. FUSE gives each spelling its own inode."""
    directory = "/"
    for name, other_name in zip(one.split("/"), other.split("/")):
        if name != other_name:
            names = {name, other_name}
            exist = all(os.path.lexists(os.path.join(directory, n)) for n in names)
            if not exist or names.issubset(os.listdir(directory)):
                return False
        directory = os.path.join(directory, name)
    return True


def without_backup_ending(path: str) -> str:
    """Return the file whose backup a path is, or else the path itself."""
    return re.sub(r"\.~\d+~\Z", "", path)
