"""Rules for the system calls that a sealed copy's filter holds.

A held call that has no rule is a breach. A few are refused instead, but only those that
a program must expect to fail on some systems, and for which it then has another way.
"""

from __future__ import annotations

import errno
import fcntl
import os
import re
import signal
import socket
import struct
from typing import Callable, Sequence

from node.kernel.process_memory import read_memory
from node.kernel.rename_filter import AT_FDCWD, O_PATH, PATH_BYTES, as_c_int
from node.view.seal.interruptions import Interruptions
from node.view.seal.own_processes import is_own_process, number_of
from node.view.seal.path_rules import SYSTEM, Breach, PathRules, Target

F_SETOWN_EX, AT_SYMLINK_FOLLOW, SA_RESTART = 15, 0x400, 0x10000000
TIMER_SIGNALS = signal.SIGALRM, signal.SIGVTALRM, signal.SIGPROF  # by setitimer's kind
ADDRESS_BYTES_MAX = 128
# 32-bit x86 has one call for these, which takes their arguments from memory.
SOCKET_CALLS = {
    **{1: "socket", 2: "bind", 3: "connect", 4: "listen"},
    **{11: "sendto", 16: "sendmsg"},
}
USES_NETWORK, OPENS_SOCKET = "it uses the network", "it opens a socket for others"
# Each Java machine offers its counters to monitors here, whatever TMPDIR says.
_JAVA_COUNTERS = re.compile(r"/tmp/hsperfdata_[^/]+")


class CallRefused(Exception):
    """A call is to fail, and the copy goes on."""

    def __init__(self, error: int) -> None:
        self.error = error


class HeldCall:
    """A call that waits for its verdict. Methods take the positions of arguments."""

    def __init__(
        self, files: PathRules, signals: Interruptions, pid: int, words: Sequence[int]
    ) -> None:
        self.files = files
        self.signals = signals
        self.pid = pid
        self.words = words

    def judge(self, name: str) -> None:
        """Raise Breach or CallRefused unless it may proceed; OSError if unsure."""
        if name.isdigit():  # It is newer than libseccomp, so many kernels lack it too.
            raise CallRefused(errno.ENOSYS)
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
    if (flags or 0) & os.O_NOFOLLOW and _JAVA_COUNTERS.fullmatch(path):
        raise CallRefused(errno.EACCES)
    target = call.find(path, call.number(0) if at else AT_FDCWD)
    if flags is None or flags & O_PATH:
        call.files.look(target)
    else:
        call.files.open(target, flags, mode)


def _openat2(call: HeldCall) -> None:
    _read_or_open(call, 1, *struct.unpack("2Q", call.memory(2, 16)))


def _make_folder(call: HeldCall, target: Target, mode: int) -> None:
    if _JAVA_COUNTERS.fullmatch(target.path):
        raise CallRefused(errno.EACCES)
    call.files.make_folder(target, mode)


def _refuse(call: HeldCall) -> None:
    raise CallRefused(errno.ENOSYS)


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


def _affect(pid: int) -> None:
    """Judge a call that acts on a pid. A negative one names that process's group."""
    try:
        is_own = not pid or is_own_process(abs(pid))
    except (FileNotFoundError, ProcessLookupError):
        is_own = pid > 0  # The call fails, unless a group has outlived that process.
    if not is_own:
        raise Breach("it signals or changes another process")


def _set_priority(call: HeldCall, of_process: int) -> None:
    if call.number(0) != of_process:
        raise Breach("it changes the priority of other processes")
    _affect(call.number(1))


def _signal(call: HeldCall, pid: int, at: int) -> None:
    _affect(pid)
    call.signals.note_signal(pid, call.number(at))


def _signal_by_descriptor(call: HeldCall) -> None:
    pid = number_of(call.pid, "Pid", f"fdinfo/{call.number(0)}")
    if not pid:  # It is in another namespace.
        raise Breach("it signals or changes another process")
    if pid > 0:  # Otherwise it has ended.
        _signal(call, pid, 1)


def _set_handler(call: HeldCall) -> None:
    layout = struct.Struct("2L")
    handler, flags = layout.unpack(call.memory(1, layout.size) or bytes(layout.size))
    if handler > signal.SIG_IGN and not flags & SA_RESTART:
        call.signals.note_handler(call.pid, call.number(0))


def _set_timer(call: HeldCall, number: int) -> None:
    call.signals.note_signal(call.pid, number)


def _make_timer(call: HeldCall) -> None:
    layout = struct.Struct("Pi")
    event = call.memory(1, layout.size)
    _set_timer(call, layout.unpack(event)[1] if event else signal.SIGALRM)


# --- sockets --------------------------------------------------------------------------


def _socket(call: HeldCall) -> None:
    if call.number(0) not in (socket.AF_UNIX, socket.AF_INET, socket.AF_INET6):
        raise Breach(USES_NETWORK)


def _address(call: HeldCall) -> tuple[int, bytes]:
    address = call.memory(1, min(call.number(2), ADDRESS_BYTES_MAX))
    return struct.unpack_from("H", address)[0], address[2:]


def _socket_file(call: HeldCall, address: bytes) -> Target:
    """Return the file of a Unix socket's address. An abstract one is anybody's."""
    path = os.fsdecode(address.partition(b"\0")[0])
    if not path:
        raise Breach("it uses a socket that has no file")
    return call.find(path)


def _bind(call: HeldCall) -> None:
    """Allow its own TMPDIR, and any free port, with which libraries test for IPv6."""
    family, rest = _address(call)
    if family == socket.AF_UNIX:
        target = _socket_file(call, rest)
        if not call.files.is_in_tmpdir(target.path):
            raise Breach(OPENS_SOCKET)
        call.files.create(target)
    elif any(rest[:2]):
        raise Breach(OPENS_SOCKET)


def _listen(call: HeldCall) -> None:
    """A Unix socket cannot listen without a `bind`, but others can."""
    descriptor = f"/proc/{call.pid}/fd/{call.number(0)}"
    if not os.getxattr(descriptor, "system.sockprotoname").startswith(b"UNIX"):
        raise Breach(OPENS_SOCKET)


def _connect(call: HeldCall) -> None:
    family, rest = _address(call)
    if family != socket.AF_UNIX:
        raise Breach(USES_NETWORK)
    path, status, _ = _socket_file(call, rest)
    if status is not None and not call.files.is_in_tmpdir(path):
        raise Breach(f"it connects to {path}")


def _send(has_address: bool) -> None:
    if has_address:
        raise Breach(USES_NETWORK)


def _socketcall(call: HeldCall) -> None:
    words = struct.unpack("6I", call.memory(1, 24))
    inner = HeldCall(call.files, call.signals, call.pid, words)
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
    "mkdir": lambda c: _make_folder(c, c.file(0, False), c.words[1]),
    "mkdirat": lambda c: _make_folder(c, c.file_at(1, False), c.words[2]),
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
    "ftruncate ftruncate64": lambda c: None,  # It was allowed to open that file.
    "flock ioctl": lambda c: c.files.control(c.opened()),
    "fcntl fcntl64": _fcntl,
    "io_uring_setup": _refuse,  # Many systems switch it off.
    "kill tkill rt_sigqueueinfo": lambda c: _signal(c, c.number(0), 1),
    "tgkill rt_tgsigqueueinfo": lambda c: _signal(c, c.number(0), 2),
    "pidfd_send_signal": _signal_by_descriptor,
    "rt_sigaction": _set_handler,
    "alarm": lambda c: _set_timer(c, signal.SIGALRM),
    "setitimer": lambda c: _set_timer(c, TIMER_SIGNALS[c.number(0)]),
    "timer_create": _make_timer,
    "exit_group": lambda c: c.signals.note_exit(c.pid),
    "pidfd_open prlimit64 sched_setaffinity sched_setscheduler sched_setparam "
    "sched_setattr": lambda c: _affect(c.number(0)),
    "setpriority": lambda c: _set_priority(c, os.PRIO_PROCESS),
    "ioprio_set": lambda c: _set_priority(c, 1),
    "socket": _socket,
    "bind": _bind,
    "listen": _listen,
    "connect": _connect,
    "sendto": lambda c: _send(bool(c.words[4])),
    "sendmsg": lambda c: _send(any(c.memory(1, struct.calcsize("P")))),
    "socketcall": _socketcall,
}
_RULE_OF = {name: rule for names, rule in RULES.items() for name in names.split()}
