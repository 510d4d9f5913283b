"""Small operations on files and directory trees. All of them may block."""

from __future__ import annotations

import errno
import os
import stat
import time
from typing import BinaryIO, Generator

from leoronic.shared.file_status import has_stamp, stamp_of
from node.disk import PIECE_BYTES

PART_PREFIX = ".leoronic_part_"  # of a file that is still being written
OVERFLOW_PREFIX = ".leoronic_result_"  # of a content that did not fit the state disk
CHANGED = "it changed while it was read"
DEEP_PATH_CHARS = 2000  # well below the longest path that Linux accepts


def status_of(path: str) -> os.stat_result | None:
    """Return the status of a path without following a link; None if it is free."""
    try:
        return os.lstat(path)
    except (FileNotFoundError, NotADirectoryError):
        return None


def outline(path: str) -> str:
    """Return a text that is equal for all spellings which any disk may confuse."""
    if not path.isascii():
        from unicodedata import normalize

        path = normalize("NFD", path)
    return "/".join(name.rstrip(". ") for name in path.upper().split("/"))


def keeping_atime(path: str, flags: int) -> int:
    """Open a file so that it keeps its access time, which a task may ask for."""
    try:
        return os.open(path, flags | os.O_NOATIME)
    except PermissionError:  # Only its owner may do that.
        return os.open(path, flags)


def unchanging_pieces(path: str) -> Generator[bytes, None, None]:
    """Yield the bytes of a regular file. Raises OSError if it changes meanwhile."""
    fd = keeping_atime(path, os.O_RDONLY | os.O_NONBLOCK)  # a FIFO must not block us
    try:
        before = os.fstat(fd)
        if stat.S_ISDIR(before.st_mode):
            raise OSError(errno.EISDIR, os.strerror(errno.EISDIR))
        if not stat.S_ISREG(before.st_mode):
            raise OSError(errno.EINVAL, "it is not a regular file")
        # Setting up a buffer of the usual size takes longer than reading a small file.
        total = 0
        size = min(before.st_size or PIECE_BYTES, PIECE_BYTES)
        for piece in iter(lambda: os.read(fd, size), b""):
            total += len(piece)
            if before.st_size and total > before.st_size:  # files of /proc claim 0
                raise OSError(errno.EAGAIN, CHANGED)
            yield piece
        if not has_stamp(os.fstat(fd), stamp_of(before)):
            raise OSError(errno.EAGAIN, CHANGED)
    finally:
        os.close(fd)


def create_private(path: str) -> BinaryIO:
    """Create a file that only we can read, whatever its directory's default ACL."""
    return open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb", 0)


def write_all(fd: int, data: bytes) -> None:
    """Write all of `data` to a descriptor."""
    view = memoryview(data)
    while view:
        view = view[os.write(fd, view) :]


def make_directories(path: str, mode: int = 0o755) -> None:
    """Create a directory and its parents with this mode, whatever the node's umask."""
    for missing in missing_directories(path):
        try:
            os.mkdir(missing)
        except FileExistsError:
            if not os.path.isdir(missing):  # otherwise another thread made it
                raise
        set_mode(missing, mode)


def missing_directories(path: str) -> list[str]:
    """Return which of an absolute path and its parents are missing, outermost first."""
    missing = []
    while path not in ("", "/") and not os.path.isdir(path):
        missing.append(path)
        path = os.path.dirname(path)
    return missing[::-1]


def set_mode(file: str | int, mode: int) -> None:
    """Set a mode where the file system allows it: FAT and many servers do not."""
    try:
        os.chmod(file, mode)
    except OSError:
        pass


def set_time(file: str | int, time_ns: int, is_link: bool = False) -> None:
    """Set the modification time where the file system allows it.

    The file counts as just used, or a program that removes unused files would take it.
    """
    try:
        os.utime(file, ns=(time.time_ns(), time_ns), follow_symlinks=not is_link)
    except (OSError, OverflowError):
        pass


def remove_tree(top: str) -> None:
    """Remove a file, or a directory with all that is in it, whatever its modes."""
    if not stat.S_ISDIR(os.lstat(top).st_mode):
        os.unlink(top)
        return
    set_mode(top, 0o700)
    pending = [top]
    while pending:
        subdirectories = _remove_files(pending[-1])
        if not subdirectories:
            os.rmdir(pending.pop())
        for path in subdirectories:
            set_mode(path, 0o700)
            if len(path) > len(top) + DEEP_PATH_CHARS:  # a task can nest without limit
                nearer = os.path.join(top, PART_PREFIX + os.urandom(8).hex())
                os.rename(path, nearer)
                path = nearer
            pending.append(path)


def empty_directory(top: str) -> None:
    """Remove all that is in a directory, which costs less than making a new one."""
    for path in _remove_files(top):
        remove_tree(path)


def _remove_files(directory: str) -> list[str]:
    """Remove all but the subdirectories of a directory, and return those."""
    subdirectories = []
    for child in list(os.scandir(directory)):
        if child.is_dir(follow_symlinks=False):
            subdirectories.append(child.path)
        else:
            os.unlink(child.path)
    return subdirectories
