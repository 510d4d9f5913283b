"""Operations on files for which Python has no function. All of them may block."""

from __future__ import annotations

import fcntl
import os
import signal
import struct
from contextlib import suppress

FICLONE = 0x40049409  # the ioctl that makes a reflink; fcntl names it since 3.12
LONG_BYTES = struct.calcsize("l")
FS_IOC_GETVERSION = 0x80007601 | LONG_BYTES << 16
AT_FDCWD, FORCE_SYNC, BASIC_STATS, STATX_BYTES = -100, 0x2000, 0x7FF, 256
VERSION_BYTES_MAX = 16383  # No ioctl can return more.
GET_SERVED_VERSION = (
    0x80004CF0 | VERSION_BYTES_MAX << 16
)  # Only a view's server has it.


def reflink(source_fd: int, target_fd: int) -> None:
    """Make one open file share the blocks of another. Raises OSError."""
    fcntl.ioctl(target_fd, FICLONE, source_fd)


def generation_of(fd: int) -> bytes:
    """Return the generation of an open file, or b'' if its file system tells none."""
    try:
        return fcntl.ioctl(fd, FS_IOC_GETVERSION, bytes(LONG_BYTES)).rstrip(b"\0")
    except OSError:
        return b""


def refresh_status(path: str) -> None:
    """Have the kernel ask a file's server for its status, if that is possible."""
    with suppress(AttributeError, ImportError):  # an old C library, or no ctypes
        import ctypes

        answer = ctypes.create_string_buffer(STATX_BYTES)
        statx = ctypes.CDLL(None).statx
        statx(AT_FDCWD, os.fsencode(path), FORCE_SYNC, BASIC_STATS, answer)


def ask_served_version(path: str) -> str:
    """Ask a view's server for the version of one of its files. Raises OSError."""
    buffer = bytearray(VERSION_BYTES_MAX)
    with open(path, "rb", 0) as file:
        return buffer[: fcntl.ioctl(file, GET_SERVED_VERSION, buffer)].decode("ascii")


def is_lease_refused(path: str) -> bool | None:
    """Return whether a read lease is refused as busy; None if we cannot ask for one."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW)
    except OSError:
        return None
    try:
        # A writer that arrives now breaks the lease. The usual signal for that, SIGIO,
        # would end the node, whereas SIGURG is ignored.
        fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)  # A fork may share `fd`.
    except BlockingIOError:
        return True
    except OSError:
        return None
    finally:
        os.close(fd)
    return False
