"""The state of a path, written alike by a worker and by the script that checks it."""

from __future__ import annotations

import os
import re
import stat
from typing import Iterable

from ..messages import digest_of

ABSENT, DIRECTORY, SPECIAL = "", "directory", "special"
HASHED_BYTES = 1 << 20  # of a file that a call has written; a larger one goes by size
# By-products that differ between a directory and its copies.
_UNLISTED = re.compile(r"__pycache__|\.leoronic(?:[-_].*)?|leoronic-[0-9a-f]{12}")
LOGS = "-wal", "-shm", "-journal"  # beside a SQLite database
TEMPORARY = "/tmp", "/var/tmp", "/dev/shm"


def status_at(path: str) -> os.stat_result | None:
    """Return the status of what a path leads to; None if that is nothing."""
    try:
        return os.stat(path)
    except OSError:
        return None


def state_of(status: os.stat_result | None) -> str:
    """Return one of the words above, or the size and time of a file."""
    if status is None:
        return ABSENT
    if stat.S_ISREG(status.st_mode):
        return f"{status.st_size} {status.st_mtime_ns}"
    return DIRECTORY if stat.S_ISDIR(status.st_mode) else SPECIAL


def is_file(state: str) -> bool:
    """Return whether a state is that of a file."""
    return state[:1].isdigit()


def contents_at(path: str) -> str:
    """Return a state that stays the same when a result is delivered."""
    status = status_at(path)
    if status is None or not stat.S_ISREG(status.st_mode):
        return state_of(status)
    if status.st_size > HASHED_BYTES or not os.access(path, os.R_OK):
        return str(status.st_size)
    try:
        with open(path, "rb") as file:
            return f"{status.st_size} {digest_of(file.read())}"
    except OSError:
        return ABSENT


def is_listed(name: str) -> bool:
    """Return whether a name counts in a listing."""
    return not _UNLISTED.fullmatch(name)


def names_at(path: str) -> set[str]:
    """Return the names of a directory's files, directories and links."""
    try:
        entries = list(os.scandir(path))
        return {e.name for e in entries if e.is_symlink() or e.is_file() or e.is_dir()}
    except OSError:
        return set()


def listing_of(names: Iterable[str]) -> str:
    """Return the state of a directory that has been listed."""
    listed = set(filter(is_listed, names))
    logs = {n for n in listed if n.endswith(LOGS) and n.rpartition("-")[0] in listed}
    return "/".join(sorted(listed - logs))


def lies_in(path: str, *tops: str) -> bool:
    """Return whether an absolute path is one of some others, or is below one."""
    return (path + "/").startswith(tuple(top.rstrip("/") + "/" for top in tops))
