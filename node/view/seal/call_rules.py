"""Rules for the system calls that a sealed copy's filter holds.

A held call that has no rule is a breach.
"""

from __future__ import annotations

import fcntl
import os
import socket
import struct
from typing import Callable, Sequence

from node.kernel.process_memory import read_memory
from node.kernel.rename_filter import AT_FDCWD, O_PATH, PATH_BYTES, as_c_int
from node.view.seal.path_rules import SYSTEM, Breach, PathRules, Target, is_own_process

F_SETOWN_EX, AT_SYMLINK_FOLLOW = 15, 0x400
ADDRESS_BYTES_MAX = 128
# 32-bit x86 has one call for these, which takes their arguments from memory.
SOCKET_CALLS = {1: "socket", 2: "bind", 3: "connect", 11: "sendto", 16: "sendmsg"}
USES_NETWORK = "it uses the network"


class HeldCall:
    """A call that waits for its verdict. Methods take the positions of arguments."""

    def __init__(self, files: PathRules, pid: int, words: Sequence[int]) -> None:
        self.files = files
        self.pid = pid
        self.words = words

    def judge(self, name: str) -> None:
        """Raise Breach unless it is harmless. OSError means that this is not known."""
        if name not in _RULE_OF:
            raise Breach(f"it makes the system call {name}")
        _RULE_OF[name](self)

    def number(self, at: int) -> int:
        """Return an argument of the type int."""
        return as_c_int(self.words[at])

    def memory(self, at: int, size: int) -> bytes:
        """Return up to so many of the bytes to which an argument points."""
        if not self.words[at]:
            return b""
        return read_memory(self.pid, self.words[at], size)

    def text(self, at: int) -> str:
        """Return the string to which an argument points."""
        return os.fsdecode(self.memory(at, PATH_BYTES).partition(b"\0")[0])

    def find(self, path: str, start: int = AT_FDCWD, follows: bool = True) -> Target:
        """Resolve a path, which may be relative to a descriptor."""
        if path.startswith("/"):
            return self.files.resolve(self.pid, path, follows)
        folder = "cwd" if start == AT_FDCWD else f"fd/{start}"
        full = f"/proc/{self.pid}/{folder}/{path}"
        return self.files.resolve(self.pid, full, follows or not path)

    def file(self, at: int, follows: bool = True) -> Target:
        """Return where a path leads."""
        return self.find(self.text(at), AT_FDCWD, follows)

    def file_at(self, at: int, follows: bool = True) -> Target:
        """Return where a path leads that is relative to the descriptor before it."""
        return self.find(self.text(at), self.number(at - 1), follows)

    def opened(self) -> Target:
        """Return the file whose descriptor is the first argument."""
        return self.find("", self.number(0))


# --- files ----------------------------------------------------------------------------


def _read_or_open(call: HeldCall, at: int, flags: int | None, mode: int = 0) -> None:
    """Judge an open, or without `flags` a lookup. Reads of SYSTEM pass unresolved."""
    path = call.text(at)
    may_write = (flags or 0) & (os.O_ACCMODE | os.O_CREAT | os.O_TRUNC)
    if path.startswith(SYSTEM) and not (may_write or "/fd/" in path or ".." in path):
        return
    target = call.find(path, call.number(0) if at else AT_FDCWD)
    if flags is None or flags & O_PATH:
        call.files.look(target)
    else:
        call.files.open(target, flags, mode)


def _openat2(call: HeldCall) -> None:
    _read_or_open(call, 1, *struct.unpack("2Q", call.memory(2, 16)))


def _rename(call: HeldCall, source: Target, target: Target) -> None:
    call.files.replace(source)
    call.files.replace(target)


def _linkat(call: HeldCall) -> None:
    source = call.file_at(1, bool(call.words[4] & AT_SYMLINK_FOLLOW))
    call.files.link(source, call.file_at(3, False))


def _make_node(call: HeldCall, target: Target, device: int) -> None:
    if device:
        raise Breach("it makes a device")
    call.files.create(target, None)


def _fcntl(call: HeldCall) -> None:
    if call.number(1) in (fcntl.F_SETOWN, F_SETOWN_EX):
        raise Breach("it has signals sent to a process")
    call.files.control(call.opened())


# --- processes ------------------------------------------------------------------------


def _affect(call: HeldCall, at: int = 0) -> None:
    """Judge a call that acts on a pid. A negative one names that process's group."""
    pid = call.number(at)
    try:
        is_own = not pid or is_own_process(abs(pid))
    except (FileNotFoundError, ProcessLookupError):
        is_own = pid > 0  # The call fails, unless a group has outlived that process.
    if not is_own:
        raise Breach("it signals or changes another process")


def _set_priority(call: HeldCall, of_process: int) -> None:
    if call.number(0) != of_process:
        raise Breach("it changes the priority of other processes")
    _affect(call, 1)


# --- sockets --------------------------------------------------------------------------


def _socket(call: HeldCall) -> None:
    if call.number(0) not in (socket.AF_UNIX, socket.AF_INET, socket.AF_INET6):
        raise Breach(USES_NETWORK)


def _address(call: HeldCall) -> tuple[int, bytes]:
    address = call.memory(1, min(call.number(2), ADDRESS_BYTES_MAX))
    return struct.unpack_from("H", address)[0], address[2:]


def _bind(call: HeldCall) -> None:
    """Allow only a bind to any free port, with which libraries test for IPv6."""
    family, rest = _address(call)
    if family == socket.AF_UNIX or any(rest[:2]):
        raise Breach("it opens a socket for others")


def _connect(call: HeldCall) -> None:
    family, rest = _address(call)
    if family != socket.AF_UNIX:
        raise Breach(USES_NETWORK)
    path = os.fsdecode(rest.partition(b"\0")[0])
    if not path or call.find(path).status is not None:
        raise Breach(f"it connects to {path or 'a socket'}")


def _send(has_address: bool) -> None:
    if has_address:
        raise Breach(USES_NETWORK)


def _socketcall(call: HeldCall) -> None:
    inner = HeldCall(call.files, call.pid, struct.unpack("6I", call.memory(1, 24)))
    inner.judge(SOCKET_CALLS.get(call.number(0), "for a socket"))


RULES: dict[str, Callable[[HeldCall], None]] = {
    "open": lambda c: _read_or_open(c, 0, *c.words[1:3]),
    "openat": lambda c: _read_or_open(c, 1, *c.words[2:4]),
    "openat2": _openat2,
    "creat": lambda c: _read_or_open(c, 0, os.O_CREAT | os.O_WRONLY),
    "stat lstat stat64 lstat64 access readlink chdir": (
        lambda c: _read_or_open(c, 0, None)
    ),
    "newfstatat fstatat64 statx faccessat faccessat2 readlinkat": (
        lambda c: _read_or_open(c, 1, None)
    ),
    "getdents getdents64": lambda c: c.files.list_folder(c.opened()),
    "mkdir": lambda c: c.files.make_folder(c.file(0, False), c.words[1]),
    "mkdirat": lambda c: c.files.make_folder(c.file_at(1, False), c.words[2]),
    "mknod": lambda c: _make_node(c, c.file(0, False), c.number(2)),
    "mknodat": lambda c: _make_node(c, c.file_at(1, False), c.number(3)),
    "symlink": lambda c: c.files.create(c.file(1, False)),
    "symlinkat": lambda c: c.files.create(c.file_at(2, False)),
    "link": lambda c: c.files.link(c.file(0, False), c.file(1, False)),
    "linkat": _linkat,
    "unlink rmdir": lambda c: c.files.remove(c.file(0, False)),
    "unlinkat": lambda c: c.files.remove(c.file_at(1, False)),
    "rename": lambda c: _rename(c, c.file(0, False), c.file(1, False)),
    "renameat renameat2": (
        lambda c: _rename(c, c.file_at(1, False), c.file_at(3, False))
    ),
    "truncate truncate64 chmod chown chown32 utime utimes setxattr removexattr": (
        lambda c: c.files.alter(c.file(0))
    ),
    "lchown lchown32 lsetxattr lremovexattr": lambda c: c.files.alter(c.file(0, False)),
    "fchmodat fchmodat2 fchownat futimesat utimensat utimensat_time64": (
        lambda c: c.files.alter(c.file_at(1))
    ),
    "fchmod fchown fchown32 fsetxattr fremovexattr": (
        lambda c: c.files.alter(c.opened())
    ),
    "flock ioctl": lambda c: c.files.control(c.opened()),
    "fcntl fcntl64": _fcntl,
    "kill tkill tgkill rt_sigqueueinfo rt_tgsigqueueinfo pidfd_open prlimit64": _affect,
    "sched_setaffinity sched_setscheduler sched_setparam sched_setattr": _affect,
    "setpriority": lambda c: _set_priority(c, os.PRIO_PROCESS),
    "ioprio_set": lambda c: _set_priority(c, 1),
    "socket": _socket,
    "bind": _bind,
    "connect": _connect,
    "sendto": lambda c: _send(bool(c.words[4])),
    "sendmsg": lambda c: _send(any(c.memory(1, struct.calcsize("P")))),
    "socketcall": _socketcall,
    "exit_group": lambda c: None,  # It is held to reveal an interrupted call before it.
}
_RULE_OF = {name: rule for names, rule in RULES.items() for name in names.split()}
