"""Observing the connections and the writes of a task that has no view.

Outside a user namespace, an ordinary user gets a filter only by giving up the rights of
set-id programs for good. So the start of each program is held too. One that would lack
its rights makes the run void, and the task runs again without a filter.

Where no listener can be had, the task is not observed, and keeps its rights.

The parent process of tasks gets this source from its node, with what it imports.
"""

from __future__ import annotations

import ctypes
import errno
import os
import re
import stat
import threading

from node.kernel.process_memory import READ_BYTES_MAX, read_memory
from node.kernel.question_filter import CONNECTING, TRYING, Questioner, rules_for
from node.kernel.rename_filter import ALLOW_ALL, AT_FDCWD, as_c_int, listen
from node.kernel.write_log import WRITING

TYPE_CHECKING = False  # typing would slow the start
if TYPE_CHECKING:
    from typing import Sequence

STARTING = "execve", "execveat"
IN_A_COPY = (*CONNECTING, *WRITING, "flock")
KERNEL_MIN = [5, 5]  # An older one cannot let a held call proceed.
PR_SET_NO_NEW_PRIVS = 38
SET_GROUP = stat.S_ISGID | stat.S_IXGRP


def _give_up_rights() -> None:
    """This concerns only the calling thread, and what it starts."""
    ctypes.CDLL(None).prctl(PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0)))


def _may_observe() -> bool:
    """Return whether a listener would work. A thread tries it, and loses its rights."""
    listeners: list[int] = []

    def try_it() -> None:
        _give_up_rights()
        try:
            listeners.append(listen(ALLOW_ALL))
        except OSError:
            pass

    trial = threading.Thread(target=try_it)
    trial.start()
    trial.join()
    for fd in listeners:
        os.close(fd)
    release = list(map(int, re.findall("[0-9]+", os.uname().release)))
    return bool(listeners) and release >= KERNEL_MIN and _may_read_children()


def _may_read_children() -> bool:
    try:
        with open("/proc/sys/kernel/yama/ptrace_scope", "rb") as file:
            return int(file.read()) <= 1
    except OSError:
        return True


def _gains_rights(path: bytes) -> bool:
    status = os.stat(path)
    if status.st_mode & stat.S_ISUID and status.st_uid != os.geteuid():
        return True
    if status.st_mode & SET_GROUP == SET_GROUP and status.st_gid != os.getegid():
        return stat.S_ISREG(status.st_mode)
    return "security.capability" in os.listxattr(path)


class CopyQuestioner(Questioner):
    """Asks about the connections of all that the creating thread starts later.

    If it `holds_starts`, its thread must be able to run while a program is started.
    """

    calls: Sequence[str] = IN_A_COPY
    starts: Sequence[str] = STARTING
    holds_starts = False

    def _listen(self) -> None:
        if not _may_observe():
            return
        try:
            self._fd = listen(rules_for(self.calls) + ALLOW_ALL)
        except OSError as error:
            if error.errno != errno.EACCES:
                raise
            _give_up_rights()
            self._fd = listen(rules_for((*self.calls, *self.starts)) + ALLOW_ALL)
            self.holds_starts = bool(self.starts)

    def _question(
        self, name: str, pid: int, is_wide: bool, words: Sequence[int]
    ) -> tuple[str, ...]:
        if name in STARTING:
            start, pointer = words[:2] if name == "execveat" else (AT_FDCWD, words[0])
            return self._about_program(pid, as_c_int(start), pointer)
        if os.stat(f"/proc/{pid}/mem").st_uid != os.geteuid() != 0:
            return () if name in ("bind", "flock") else ("hidden",)
        if name == "flock" and (name, as_c_int(words[1])) != TRYING:
            return ()
        return super()._question(name, pid, is_wide, words)

    def _about_program(self, pid: int, start: int, pointer: int) -> tuple[str, ...]:
        given = read_memory(pid, pointer, READ_BYTES_MAX).partition(b"\0")[0]
        base = b"/proc/%d/%s" % (pid, b"cwd" if start == AT_FDCWD else b"fd/%d" % start)
        path = os.path.join(base, given) if given else base
        return ("set-id", os.path.realpath(path).hex()) if _gains_rights(path) else ()
