"""Whether another process has locked a file for writing. May block.

The file itself is asked. /proc/locks is slow to read, lacks the locks of a file
server's other clients, and has other device numbers on btrfs.
"""

from __future__ import annotations

import fcntl
import os
import stat
import struct

from node.kernel.resources import read_kernel_file

# A struct flock for reading a whole file. All but its first field is zero, so its
# layout, which differs between architectures, does not matter.
FOR_READING = struct.pack("h62x", fcntl.F_RDLCK)
PAGE_BYTES_MIN = 512  # of a database, which consists of whole pages


def is_locked_for_writing(path: str, status: os.stat_result) -> bool:
    """Return whether a path has an exclusive flock or POSIX lock. Raises OSError."""
    is_plain = stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode)
    if not is_plain or _has_own_lock(path, status):
        return False
    fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        return _excludes_readers(fd)
    finally:
        os.close(fd)


def _excludes_readers(fd: int) -> bool:
    try:
        fcntl.flock(fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    fcntl.flock(fd, fcntl.LOCK_UN)  # A process that is being started may inherit it.
    (kind,) = struct.unpack_from("h", fcntl.fcntl(fd, fcntl.F_GETLK, FOR_READING))
    return bool(kind != fcntl.F_UNLCK)


def _has_own_lock(path: str, status: os.stat_result) -> bool:
    """Return whether closing a descriptor of a file would release this process's lock.

    Only SQLite takes such locks here, so most files need no search.
    """
    is_paged = stat.S_ISREG(status.st_mode) and not status.st_size % PAGE_BYTES_MIN
    if not (is_paged or path.endswith("-shm")):
        return False
    fds = filter(_is_file, os.listdir("/proc/self/fd"))
    notes = (read_kernel_file(f"/proc/self/fdinfo/{n}") for n in fds)
    return any(b" POSIX " in note and b":%d " % status.st_ino in note for note in notes)


def _is_file(fd: str) -> bool:
    """Most of a node's descriptors are not, and their notes are slow to read."""
    try:
        return os.readlink(f"/proc/self/fd/{fd}").startswith("/")
    except OSError:
        return False
