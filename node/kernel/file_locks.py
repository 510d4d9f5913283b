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


def is_locked_for_writing(path: str, status: os.stat_result, ours: bytes) -> bool:
    """Return whether a path has an exclusive flock or POSIX lock. Raises OSError.

    `ours` comes from `own_locks`. Closing any descriptor of those would release them.
    """
    is_plain = stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode)
    if not is_plain or b":%d " % status.st_ino in ours:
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


def own_locks() -> bytes:
    """Return the kernel's notes on the files on which this process has POSIX locks."""
    fds = filter(_is_file, os.listdir("/proc/self/fd"))
    notes = (read_kernel_file(f"/proc/self/fdinfo/{n}") for n in fds)
    return b"".join(note for note in notes if b" POSIX " in note)


def _is_file(fd: str) -> bool:
    """Most of a node's descriptors are not, and their notes are slow to read."""
    try:
        return os.readlink(f"/proc/self/fd/{fd}").startswith("/")
    except OSError:
        return False
