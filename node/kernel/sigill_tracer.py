"""Traces the processes of a slot. It is a program; sigill_detector.py starts it.

A shell reports only the last command of a pipeline, and a script may hide any failure.
Without privileges, only ptrace(2) sees the signals of all processes. They stop when
they fork, execute a program or get a signal, and otherwise run at full speed.

It must not import anything of Leoronic's. It prints lines:

    watching        once, at the start; otherwise it exits
    illegal NAME    a program has got SIGILL, or is marked for a newer processor.
                    It stays stopped, so its task cannot end as if nothing had happened
    set-id PATH     outside a view, a program has been denied its privileges because
                    it is traced

It ends with the last process that it traces. If it is killed, so are they.
"""

from __future__ import annotations

import ctypes
import os
import signal
import stat
import sys

CONTINUE, SEIZE, LISTEN = 7, 0x4206, 0x4208
OPTIONS = 0x2 | 0x4 | 0x8 | 0x10 | 0x100000  # fork, vfork, clone, exec; kill at exit
EVENT_EXEC, EVENT_STOP = 4, 128
ALL_THREADS = 0x40000000
# GNU_PROPERTY_X86_ISA_1_NEEDED and its size. One bit for each level follows.
LEVEL_PROPERTY = bytes.fromhex("028000c0 04000000")
HEAD_BYTES = 4096  # A program's notes follow its headers.

ptrace = ctypes.CDLL(None).ptrace
ptrace.argtypes = [ctypes.c_ulong] * 4


def report(kind: str, text: str) -> None:
    """Print a line."""
    os.write(1, os.fsencode(" ".join([kind, *text.split()]) + "\n"))


def level_needed(pid: int) -> int:
    """Return the level of x86-64 that a new program is marked with, or 0."""
    with open(f"/proc/{pid}/maps", "rb", 0) as maps:
        start = int(maps.read(32).partition(b"-")[0], 16)
    with open(f"/proc/{pid}/mem", "rb", 0) as memory:
        head = os.pread(memory.fileno(), HEAD_BYTES, start)
    return sum(head.partition(LEVEL_PROPERTY)[2][:1]).bit_length()


def is_denied_privileges(pid: int) -> bool:
    """Return whether a new program would have gained privileges without a tracer."""
    mounts = (os.readlink(f"/proc/{each}/ns/mnt") for each in (pid, "self"))
    if not os.geteuid() or len(set(mounts)) > 1:
        return False
    path = f"/proc/{pid}/exe"
    is_set_id = os.stat(path).st_mode & (stat.S_ISUID | stat.S_ISGID)
    return bool(is_set_id) or "security.capability" in os.listxattr(path)


def program_of(pid: int) -> str:
    """Return the path of a process's program."""
    try:
        return os.readlink(f"/proc/{pid}/exe")
    except OSError:
        return "a program"


def may_start(pid: int, level: int) -> bool:
    """Return whether a program that has just been executed suits this processor."""
    try:
        if is_denied_privileges(pid):
            report("set-id", program_of(pid))
        return level_needed(pid) <= level
    except (OSError, ValueError):  # It has been killed, or may not be read.
        return True


def main(parent: int, level: int) -> None:
    """Trace a parent process, which is idle, and all that it starts."""
    if ptrace(SEIZE, parent, 0, OPTIONS):
        return
    report("watching", "")
    while True:
        try:
            thread, status = os.waitpid(-1, ALL_THREADS)
        except ChildProcessError:
            return
        if not os.WIFSTOPPED(status):
            continue
        event = status >> 16
        number = os.WSTOPSIG(status)
        is_refused = event == EVENT_EXEC and not may_start(thread, level)
        if is_refused or (number == signal.SIGILL and not event):
            report("illegal", os.path.basename(program_of(thread)))
        elif event == EVENT_STOP and number != signal.SIGTRAP:
            ptrace(LISTEN, thread, 0, 0)  # It stays stopped until SIGCONT.
        else:
            ptrace(CONTINUE, thread, 0, 0 if event else number)


if __name__ == "__main__":
    main(*map(int, sys.argv[2:]))  # The first argument only names this process in ps.
