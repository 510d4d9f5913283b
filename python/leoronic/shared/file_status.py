"""What a file's status tells about whether the file has changed.

    same     the status is equal, on a disk whose change times can be trusted
    changed  the size or the modification time differs, or the file is gone
    unsure   anything else. Only the contents can tell
    away     its disk does not answer

A program can restore a modification time, but not a change time. That one also advances
for a chmod, a link or a rename, so a new one proves no edit. And some disks *hide
edits*: FAT and exFAT have no change time, and SMB and most FUSE file systems report the
modification time in its place. They may also renumber their files at any moment.

This module reads no contents; node/contents/seen_bytes.py compares those. It may block.
"""

from __future__ import annotations

import errno
import os
import stat
import time
from contextlib import suppress
from enum import Enum
from functools import lru_cache
from typing import NamedTuple

# The kernel's clock for files ticks at least every 10 ms. So a file's times may lag
# behind the real clock by this much, and a write within it may leave them as they are.
TICK_NS = 2 * 10**7
TICK_S = TICK_NS / 1e9
COARSEST_NS = 2 * 10**9  # the same on FAT
_COARSE_NS = 10**7  # exFAT counts time in hundredths of a second, others in seconds
_TABLE_S = 0.25  # for which one reading of the table of mounts is used
_NUMBERS = 2**63  # Stored times and inode numbers are reduced to this range.

# The file systems that have real change times: by this machine's clock, or by another.
_LOCAL = frozenset(
    "ext2 ext3 ext4 xfs btrfs zfs f2fs bcachefs jfs reiserfs tmpfs ramfs rootfs "
    "overlay squashfs erofs".split()
)
_TRUSTED = _LOCAL.union("nfs nfs4 ceph lustre gpfs beegfs".split())
_GONE = errno.ENOENT, errno.ENOTDIR, errno.ELOOP


class Likeness(Enum):
    """How a file compares with an earlier status; see above."""

    SAME = "same"
    CHANGED = "changed"
    UNSURE = "unsure"
    AWAY = "away"


class Stamp(NamedTuple):
    """The parts of a file's status that a write may change."""

    size: int
    modified_ns: int
    changed_ns: int
    inode: int

    def reduced(self) -> Stamp:
        """Return it with numbers that SQLite can store. It compares alike."""
        return Stamp._make([number % _NUMBERS for number in self])


def stamp_of(status: os.stat_result) -> Stamp:
    """Return the stamp of a status."""
    return Stamp(status.st_size, status.st_mtime_ns, status.st_ctime_ns, status.st_ino)


class Signature(NamedTuple):
    """A stamp with the mode, for copies in which a chmod is a change too."""

    mode: int
    inode: int
    size: int
    modified_ns: int
    changed_ns: int


def signature(status: os.stat_result) -> Signature:
    """Return the signature of a file's status."""
    times = status.st_mtime_ns, status.st_ctime_ns
    return Signature(status.st_mode, status.st_ino, status.st_size, *times)


def has_signature(status: os.stat_result, known: Signature) -> bool:
    """Return whether a status has a signature. Making one would take twice as long."""
    times = status.st_mtime_ns, status.st_ctime_ns
    return (status.st_mode, status.st_ino, status.st_size) + times == known


# --- comparing ------------------------------------------------------------------------


def compare(known: Stamp, status: os.stat_result) -> Likeness:
    """Return how a status compares with that of a regular file."""
    if not has_size_and_time(status, known.size, known.modified_ns):
        return Likeness.CHANGED
    if has_stamp(status, known) and not hides_edits(status):
        return Likeness.SAME
    return Likeness.UNSURE


def compare_path(known: Stamp, path: str) -> Likeness:
    """Like `compare`, for the file that a path leads to now."""
    try:
        return compare(known, os.stat(path))
    except OSError as error:
        return Likeness.CHANGED if error.errno in _GONE else Likeness.AWAY


def has_size_and_time(status: os.stat_result, size: int, modified_ns: int) -> bool:
    """Return False if the answer is *changed*."""
    has_time = not (status.st_mtime_ns - modified_ns) % _NUMBERS
    return has_time and status.st_size == size and stat.S_ISREG(status.st_mode)


def has_stamp(status: os.stat_result, known: Stamp) -> bool:
    """Return whether a status is equal to an earlier one."""
    now = status.st_size, status.st_mtime_ns, status.st_ctime_ns, status.st_ino
    return now == known or Stamp._make(now).reduced() == known


def is_undisturbed(known: Stamp, status: os.stat_result) -> bool:
    """Return whether a status gives no sign that anything has happened to a file.

    That is enough to go on reading it, as a local program would, but not to replace it.
    """
    if not has_size_and_time(status, known.size, known.modified_ns):
        return False
    if has_stamp(status, known):
        return True
    # After a new mount, such a disk may show another inode and a rounded change time.
    return status.st_ctime_ns <= known.changed_ns and hides_edits(status)


def may_skip(known: Stamp, status: os.stat_result) -> bool:
    """Return whether finished work counts as current, without reading the file.

    Where a disk hides edits, an equal size and time must do, as they do for rsync.
    Otherwise every --resume would read the whole library.
    """
    is_alike = has_size_and_time(status, known.size, known.modified_ns)
    return is_alike and (has_stamp(status, known) or hides_edits(status))


def may_have_grown(known: Stamp, status: os.stat_result) -> bool:
    """Return whether a file is longer, and shows no sign of being another one."""
    is_same_file = not (status.st_ino - known.inode) % _NUMBERS or hides_edits(status)
    return status.st_size > known.size and stat.S_ISREG(status.st_mode) and is_same_file


def proves_untouched(status: os.stat_result, known: Signature, since_ns: int) -> bool:
    """Return whether a copy is the *same* as at a time of its disk's clock."""
    is_settled = known.changed_ns < since_ns and not is_coarse(known.changed_ns)
    return is_settled and has_signature(status, known) and not hides_edits(status)


def is_as_written(path: str, size: int, time_ns: int) -> bool:
    """Return whether a copy has the size and time that it was given, or a rounding."""
    try:
        status = os.lstat(path)
    except OSError:
        return False
    stored_ns = status.st_mtime_ns
    is_rounded = is_coarse(stored_ns) and abs(stored_ns - time_ns) < COARSEST_NS
    return has_size_and_time(status, size, stored_ns if is_rounded else time_ns)


def is_touched_since(status: os.stat_result, time_ns: int) -> bool:
    """Return whether anything has happened to a file after a time of its disk's clock.

    This is for files whose earlier status is unknown. It is no proof of an edit.
    """
    return status.st_ctime_ns > time_ns


def is_written_since(status: os.stat_result, time_ns: int) -> bool:
    """Like `is_touched_since`, but a chmod, a rename or a new link does not count."""
    return min(status.st_mtime_ns, status.st_ctime_ns) > time_ns


# --- disks and their clocks -----------------------------------------------------------


def hides_edits(status: os.stat_result) -> bool:
    """Return whether a file can be edited without a trace in its status."""
    kind = _kind_of(status.st_dev)
    return kind not in _TRUSTED if kind else is_coarse(status.st_ctime_ns)


def has_exact_times(status: os.stat_result) -> bool:
    """Return whether each change of a file shows at once, with this machine's time."""
    kind = _kind_of(status.st_dev)
    return kind in _LOCAL if kind else not is_coarse(status.st_ctime_ns)


def is_coarse(time_ns: int) -> bool:
    """Return whether a file's time seems to have been rounded by its disk."""
    return not time_ns % _COARSE_NS


def unsettled_s(changed_ns: int) -> float:
    """Return for how long a further write could leave a change time as it is."""
    tick_ns = TICK_NS if changed_ns % 10**9 else COARSEST_NS
    age_ns = time.time_ns() - changed_ns
    return (tick_ns - age_ns) / 1e9 if 0 <= age_ns < tick_ns else 0.0


def _kind_of(device: int) -> str:
    """Return '' for a device that is not listed, such as a subvolume of btrfs."""
    return _kinds(time.monotonic() // _TABLE_S).get(device, "")


@lru_cache(maxsize=1)
def _kinds(period: float) -> dict[int, str]:
    kinds = {}
    with suppress(FileNotFoundError), open("/proc/self/mountinfo", "rb") as file:
        for line in file:
            first, _, rest = line.partition(b" - ")
            major, minor = map(int, first.split(b" ")[2].split(b":"))
            kinds[os.makedev(major, minor)] = os.fsdecode(rest.partition(b" ")[0])
    return kinds
