"""Noting how a task writes its files, from the system calls that a filter holds.

Two tasks may write one file, and their results alone do not say what a loop would have
left there. So these two kinds of files are told apart from the rest:

    appended   It was opened for writing only with O_APPEND, and neither cut nor renamed
               over. Its size and time before that show whether it was still the given.
    updated    It was opened to be read and written, or another was renamed over it. If
               it is new, the task would have used an existing one, as zip does.

A file that it creates in the node's memory counts as updated too (undelivered.py).
Until a task has appended to a file, its other opens for writing are examined only for
that.

The parent process of tasks gets this source from its node, with what it imports.
"""

from __future__ import annotations

import os
import stat

from node.kernel.process_memory import READ_BYTES_MAX, read_memory
from node.kernel.rename_filter import AT_FDCWD, O_PATH, as_c_int

TYPE_CHECKING = False  # typing would slow the start
if TYPE_CHECKING:
    from typing import Sequence

OPENING = "open", "openat", "creat"
CUTTING = "ftruncate", "ftruncate64"
RENAMING = "rename", "renameat", "renameat2"
WRITING = *OPENING, *CUTTING, *RENAMING
PATHS_MAX = 1000  # of each kind; any other file counts as simply written
ABSENT = "-"
IN_MEMORY = "/dev/shm/", "/run/user/"


def _given(pid: int, start: int, pointer: int) -> tuple[str, str]:
    """Return a link to the folder at which a path begins, and that path."""
    given = os.fsdecode(read_memory(pid, pointer, READ_BYTES_MAX).partition(b"\0")[0])
    base = "cwd" if as_c_int(start) == AT_FDCWD else f"fd/{as_c_int(start)}"
    return f"/proc/{pid}/{'root' if given[:1] == '/' else base}", given


def _is_in_memory(pid: int, start: int, pointer: int) -> bool:
    base, given = _given(pid, start, pointer)
    return (given if given[:1] == "/" else os.readlink(base) + "/").startswith(
        IN_MEMORY
    )


def _path_of(pid: int, start: int, pointer: int) -> tuple[str, str]:
    """Return a path as a process names it without links, and how that file looks."""
    base, given = _given(pid, start, pointer)
    folder, name = os.path.split(given)
    fd = os.open(f"{base}/{folder}", O_PATH)
    try:
        path = os.path.join(os.readlink(f"/proc/self/fd/{fd}"), name)
        try:
            status = os.lstat(name, dir_fd=fd)
        except FileNotFoundError:
            return path, ABSENT
    finally:
        os.close(fd)
    is_file = stat.S_ISREG(status.st_mode)
    return path, f"{status.st_size},{status.st_mtime_ns}" if is_file else ""


class WriteLog:
    """What the present task has done so far."""

    def __init__(self) -> None:
        self._appended: dict[str, str] = {}  # with its first look; '' if it is spoiled
        self._updated: set[str] = set()

    def note(self, call: str, pid: int, words: Sequence[int]) -> None:
        """Take in one of the WRITING calls, before the kernel carries it out."""
        try:
            if call in CUTTING:
                if self._appended:
                    self._spoil(os.readlink(f"/proc/{pid}/fd/{as_c_int(words[0])}"))
            elif call == "creat":
                self._note_open(pid, AT_FDCWD, words[0], os.O_WRONLY | os.O_CREAT)
            elif call == "open":
                self._note_open(pid, AT_FDCWD, words[0], words[1])
            elif call == "openat":
                self._note_open(pid, words[0], words[1], words[2])
            elif call == "rename":
                self._note_update(pid, AT_FDCWD, words[1])
            else:
                self._note_update(pid, words[2], words[3])
        except (OSError, ValueError):  # The kernel finds a bad argument too.
            pass

    def _note_open(self, pid: int, start: int, pointer: int, flags: int) -> None:
        kind = flags & (os.O_ACCMODE | os.O_APPEND | os.O_TRUNC)
        if kind == os.O_WRONLY | os.O_APPEND:
            path, look = _path_of(pid, start, pointer)
            if path in self._appended:
                if look == ABSENT:  # The task has removed it.
                    self._spoil(path)
            elif look and len(self._appended) < PATHS_MAX:
                self._appended[path] = look
        elif kind & os.O_RDWR and not flags & (os.O_TRUNC | os.O_EXCL):
            self._note_update(pid, start, pointer)
        elif flags & os.O_CREAT and _is_in_memory(pid, start, pointer):
            self._note_update(pid, start, pointer)
        elif kind & os.O_ACCMODE and self._appended:
            self._spoil(_path_of(pid, start, pointer)[0])

    def _note_update(self, pid: int, start: int, pointer: int) -> None:
        path = _path_of(pid, start, pointer)[0]
        self._spoil(path)
        if len(self._updated) < PATHS_MAX:
            self._updated.add(path)

    def _spoil(self, path: str) -> None:
        if path in self._appended:
            self._appended[path] = ""

    def take(self) -> str:
        """After a task: return the parent's reply about it, and start anew."""
        looks = dict.fromkeys(self._updated, "")
        looks.update((path, look) for path, look in self._appended.items() if look)
        self._appended = {}
        self._updated = set()
        words = (f"{os.fsencode(path).hex()}:{look}" for path, look in looks.items())
        return " ".join(["wrote", *words])
