"""The version of a file that was not sent, and that a task has used through a view.

Such a file has no hash, because the task may not have read it. Its version is

    stat SIZE MODIFIED_NS CHANGED_NS INODE SEEN

where SEEN is what the view has served of it (seen_bytes.py). Until format 6, a version
has only the first two numbers. So does that of a file which the task could not open.
Comparing may block on the disk.
"""

from __future__ import annotations

import os
from contextlib import suppress

from leoronic.shared.file_status import (
    Likeness,
    Stamp,
    compare,
    has_size_and_time,
    is_undisturbed,
    stamp_of,
)
from node.contents.cached_times import checked_status
from node.contents.seen_bytes import SeenBytes
from node.disk import open_unblocked

PREFIX = "stat "
SPANS_MAX = 250  # in a version, which has to fit the answer to an ioctl


def stat_version(size: int, time_ns: int) -> str:
    """Return the version of a file of which nothing more is known."""
    return f"{PREFIX}{size} {time_ns}"


def served_version(stamp: Stamp, seen: SeenBytes) -> str:
    """Return the version of a file in a view."""
    return PREFIX + " ".join([*map(str, stamp), seen.encode(SPANS_MAX)])


def parse_served(version: str) -> tuple[Stamp, SeenBytes]:
    """Undo `served_version`."""
    words = version.split()[1:]
    count = len(Stamp._fields)
    return Stamp._make(map(int, words[:count])), SeenBytes(" ".join(words[count:]))


def was_read(version: str) -> bool:
    """Return whether a view has served any bytes of a file with such a version."""
    return len(version.split()) > 1 + len(Stamp._fields)


def has_unsent_version(version: str, path: str, status: os.stat_result) -> bool:
    """Return whether a file is known to be as a task saw it. Raises OSError."""
    if version.startswith(PREFIX):
        words = version.split()[1:]
        with suppress(ValueError):
            size, modified_ns, *more = map(int, words[:4])
            if not more:
                return has_size_and_time(status, size, modified_ns)
            changed_ns, inode = more
            known = Stamp(size, modified_ns, changed_ns, inode)
            status = checked_status(known, path, status)
            likeness = compare(known, status)
            if likeness is Likeness.UNSURE:
                return has_seen_bytes(SeenBytes(" ".join(words[4:])), path, status)
            return likeness is Likeness.SAME
    return False


def has_seen_bytes(seen: SeenBytes, path: str, status: os.stat_result) -> bool:
    """Return whether a file with some status has all that was read. Raises OSError."""
    if not seen.is_comparable(status.st_size):
        return False
    if not seen.spans:
        return True
    with open_unblocked(path) as file:
        is_equal = seen.matches(file.fileno())
    stamp = stamp_of(status)
    return is_equal and is_undisturbed(stamp, checked_status(stamp, path))
