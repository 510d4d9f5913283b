"""The system calls that take a path, and a seccomp filter that reports them. Pure.

The filter forbids nothing. It stops a process for its monitor, and gives that the
number of a row in CALLS.
"""

from __future__ import annotations

import os
import struct
from enum import Enum, auto
from typing import NamedTuple


class Act(Enum):
    """What a system call does with a path."""

    OPEN = auto()  # one of the others, as the flags in the next argument say
    STAT = auto()
    READ = auto()
    RUN = auto()
    LIST = auto()
    APPEND = auto()  # adds to a file without learning anything about it
    REPLACE = auto()  # leaves nothing of a file, and learns nothing about it
    ALTER = auto()  # STAT, and then a change
    REMOVE = auto()  # a kind of that
    CLAIM = auto()  # another kind, which fails if the path exists
    UPDATE = auto()  # READ, and then a change
    CROSS = auto()  # is told of the target of a rename or link that a view may refuse
    LOCK = auto()  # waits for a lock on a descriptor
    TRY_LOCK = auto()  # takes an exclusive one if it is free
    CONNECT = auto()  # makes a socket; the path is its family
    HIDE = auto()  # Files may be used without a system call from now on.
    PTRACE = auto()  # fails in a process that is being monitored


class SystemCall(NamedTuple):
    """One row of CALLS."""

    name: str
    numbers: tuple[int, int, int, int]  # by column; 0 if there is no such call
    acts: dict[int, Act]  # by the position of the path among the arguments
    exemptions: tuple[tuple[int, int], ...] = ()  # positions, with values that pass
    only_with: int = 0  # a bit of the first argument, without which it passes
    only_for: tuple[int, ...] = ()  # values of the second, without which it passes
    has_descriptor: bool = False  # That is its first argument, in place of a path.

    @property
    def has_directories(self) -> bool:
        """Whether the descriptor of a directory precedes each path."""
        return 0 not in self.acts and self.name != "symlink"


# The kernel's codes for x86_64, i386, arm, aarch64 and riscv64, with their columns.
COLUMNS = {0xC000003E: 0, 0x40000003: 1, 0x40000028: 2, 0xC00000B7: 3, 0xC00000F3: 3}
SECCOMP = 317, 354, 383, 277
AT_EMPTY_PATH = 0x1000  # turns fstatat into fstat
# An absolute path needs no directory, so that argument can carry this mark instead.
UNREPORTED = 0x7FFFFF4C
MARKED = 0, UNREPORTED
TRYING = 6  # LOCK_EX | LOCK_NB
CALLS = (
    SystemCall("io_uring_setup", (425, 425, 425, 425), {0: Act.HIDE}),  # must be first
    SystemCall("openat", (257, 295, 322, 56), {1: Act.OPEN}, (MARKED,)),
    SystemCall("open", (2, 5, 5, 0), {0: Act.OPEN}),
    SystemCall("openat2", (437, 437, 437, 437), {1: Act.UPDATE}),
    SystemCall("creat", (85, 8, 8, 0), {0: Act.REPLACE}),
    SystemCall(
        "fstatat", (262, 300, 327, 79), {1: Act.STAT}, (MARKED, (3, AT_EMPTY_PATH))
    ),
    SystemCall("statx", (332, 383, 397, 291), {1: Act.STAT}, (MARKED,)),
    SystemCall("stat", (4, 106, 106, 0), {0: Act.STAT}),
    SystemCall("lstat", (6, 107, 107, 0), {0: Act.STAT}),
    SystemCall("stat64", (0, 195, 195, 0), {0: Act.STAT}),
    SystemCall("lstat64", (0, 196, 196, 0), {0: Act.STAT}),
    SystemCall("access", (21, 33, 33, 0), {0: Act.STAT}),
    SystemCall("faccessat", (269, 307, 334, 48), {1: Act.STAT}),
    SystemCall("faccessat2", (439, 439, 439, 439), {1: Act.STAT}),
    SystemCall("readlink", (89, 85, 85, 0), {0: Act.STAT}),
    SystemCall("readlinkat", (267, 305, 332, 78), {1: Act.STAT}),
    SystemCall("chdir", (80, 12, 12, 49), {0: Act.STAT}),
    SystemCall("execve", (59, 11, 11, 221), {0: Act.RUN}),
    SystemCall("execveat", (322, 358, 387, 281), {1: Act.RUN}),
    SystemCall("getdents", (78, 141, 141, 0), {0: Act.LIST}, has_descriptor=True),
    SystemCall("getdents64", (217, 220, 217, 61), {0: Act.LIST}, has_descriptor=True),
    SystemCall("mkdir", (83, 39, 39, 0), {0: Act.CLAIM}),
    SystemCall("mkdirat", (258, 296, 323, 34), {1: Act.CLAIM}),
    SystemCall("rmdir", (84, 40, 40, 0), {0: Act.REMOVE}),
    SystemCall("unlink", (87, 10, 10, 0), {0: Act.REMOVE}),
    SystemCall("unlinkat", (263, 301, 328, 35), {1: Act.REMOVE}),
    SystemCall("symlink", (88, 83, 83, 0), {1: Act.ALTER}),
    SystemCall("symlinkat", (266, 304, 331, 36), {2: Act.ALTER}),
    SystemCall("link", (86, 9, 9, 0), {0: Act.READ, 1: Act.ALTER}),
    SystemCall("linkat", (265, 303, 330, 37), {1: Act.READ, 3: Act.ALTER}),
    SystemCall("rename", (82, 38, 38, 0), {0: Act.UPDATE, 1: Act.REPLACE}),
    SystemCall("renameat", (264, 302, 329, 38), {1: Act.UPDATE, 3: Act.REPLACE}),
    SystemCall("renameat2", (316, 353, 382, 276), {1: Act.UPDATE, 3: Act.ALTER}),
    SystemCall("truncate", (76, 92, 92, 45), {0: Act.ALTER}),
    SystemCall("truncate64", (0, 193, 193, 0), {0: Act.ALTER}),
    SystemCall("chmod", (90, 15, 15, 0), {0: Act.ALTER}),
    SystemCall("fchmodat", (268, 306, 333, 53), {1: Act.ALTER}),
    SystemCall("utimensat", (280, 320, 348, 88), {1: Act.ALTER}),
    SystemCall("utimensat_time64", (0, 412, 412, 0), {1: Act.ALTER}),
    SystemCall("ftruncate", (77, 194, 194, 46), {0: Act.ALTER}, has_descriptor=True),
    # LOCK_SH, LOCK_EX and TRYING; then F_SETLKW and its variants
    SystemCall("flock", (73, 143, 143, 32), {0: Act.LOCK}, (), 0, (1, 2, TRYING), True),
    SystemCall("fcntl", (72, 221, 221, 25), {0: Act.LOCK}, (), 0, (7, 14, 38), True),
    SystemCall("socket", (41, 359, 281, 198), {0: Act.CONNECT}),
    SystemCall("ptrace", (101, 26, 26, 117), {0: Act.PTRACE}),
    # CLONE_UNTRACED, as in a sanitizer. The filter would fail that child's calls.
    SystemCall("clone", (56, 120, 120, 220), {0: Act.PTRACE}, only_with=0x800000),
)

INSTRUCTION = struct.Struct("HBBI")  # a code, how far to jump if true or false, a value
LOAD, IF_EQUAL, IF_SET, RETURN = 0x20, 0x15, 0x45, 0x06
NUMBER_AT, ARCHITECTURE_AT, ARGUMENTS_AT = 0, 4, 16
ALLOW, REPORT = 0x7FFF0000, 0x7FF00000


def act_of_open(flags: int) -> Act:
    """Return what opening a file with these flags does."""
    if flags & (os.O_DIRECTORY | 0o10000000):  # O_PATH
        return Act.STAT
    if flags & os.O_EXCL:
        return Act.CLAIM
    if flags & os.O_TRUNC:
        return Act.REPLACE
    if flags & os.O_WRONLY and flags & os.O_APPEND:
        return Act.APPEND
    return Act.UPDATE if flags & (os.O_ACCMODE | os.O_CREAT) else Act.READ


def filter_program() -> bytes:
    """Return the filter. All calls of any other architecture count as Act.HIDE."""
    steps = [(LOAD, 0, 0, ARCHITECTURE_AT)]
    for architecture, column in COLUMNS.items():
        block = [(LOAD, 0, 0, NUMBER_AT)]
        for row, call in enumerate(CALLS):
            then = [(RETURN, 0, 0, REPORT | row)]
            for position, value in call.exemptions:
                load = LOAD, 0, 0, ARGUMENTS_AT + 8 * position
                then[:0] = load, (IF_EQUAL, 0, 1, value), (RETURN, 0, 0, ALLOW)
            if call.only_with:
                load = LOAD, 0, 0, ARGUMENTS_AT
                then[:0] = load, (IF_SET, 1, 0, call.only_with), (RETURN, 0, 0, ALLOW)
            if call.only_for:
                tests = enumerate(reversed(call.only_for), 1)
                then[:0] = (
                    (LOAD, 0, 0, ARGUMENTS_AT + 8),
                    *reversed([(IF_EQUAL, far, 0, value) for far, value in tests]),
                    (RETURN, 0, 0, ALLOW),
                )
            if call.numbers[column]:
                block += [(IF_EQUAL, 0, len(then), call.numbers[column]), *then]
        block.append((RETURN, 0, 0, ALLOW))
        steps += [(IF_EQUAL, 0, len(block), architecture), *block]
    steps.append((RETURN, 0, 0, REPORT))
    return b"".join(INSTRUCTION.pack(*step) for step in steps)
