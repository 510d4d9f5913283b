"""On a node: a process that hears of every path that this one and its children use.

Hooks in Python would miss libraries written in C, and other programs. So the monitor
uses ptrace(2), with a filter that lets all system calls without a path pass at full
speed. Unlike seccomp's notifications, that works on old kernels, and cannot make a
stat fail with EINTR.

The monitor is no child of this process, so a call's os.wait() does not see it. It ends
with the last process that it monitors.
"""

from __future__ import annotations

import ctypes
import os
import signal
import stat
import struct
from contextlib import suppress
from typing import Callable, NoReturn

from . import system_calls
from .system_calls import CALLS, COLUMNS, INSTRUCTION, SECCOMP, Act

# Is given a thread's id, an act and an absolute path, before the act takes place.
Listener = Callable[[int, Act, str], None]

CONTINUE, GET_EVENT, SEIZE, LISTEN = 7, 0x4201, 0x4206, 0x4208
# Follow fork, vfork, clone, exec and the filter; kill all if the monitor is killed.
OPTIONS = 0x2 | 0x4 | 0x8 | 0x10 | 0x80 | 0x100000
EVENT_FILTER, EVENT_STOP = 7, 128
ALL_THREADS = 0x40000000
PR_SET_NO_NEW_PRIVS, PR_SET_PTRACER = 38, 0x59616D61
SET_FILTER = 1
KEEP_SPECULATION = 4  # Before Linux 5.16, any filter would otherwise slow all code.
AT_FDCWD = 2**32 - 100
SHORT_PATH, LONGEST_PATH = 256, 4096
PID = struct.Struct("i")

_libc = ctypes.CDLL(None, use_errno=True)
_libc.ptrace.argtypes = _libc.syscall.argtypes = [ctypes.c_ulong] * 4
_libc.prctl.argtypes = [ctypes.c_ulong] * 5


def start(listener: Listener, kept_descriptor: int) -> None:
    """Have a new process call `listener`. This one must have a single thread.

    Raises OSError if the system does not allow it.
    """
    number = SECCOMP[_column()]
    monitored = os.getpid()
    (answers, to_monitored), (orders, to_monitor) = os.pipe(), os.pipe()
    child = os.fork()
    if not child:
        _become_monitor(monitored, listener, (orders, to_monitored, kept_descriptor))
    os.close(to_monitored)
    os.close(orders)
    with open(answers, "rb", 0) as answer, open(to_monitor, "wb", 0):
        os.waitpid(child, 0)
        for (monitor,) in PID.iter_unpack(answer.read(PID.size)):
            _libc.prctl(PR_SET_PTRACER, monitor, 0, 0, 0)  # for Ubuntu
            os.write(to_monitor, b".")
        if not answer.read(1):
            raise OSError("ptrace is not allowed")
    _install_filter(number)


def _column() -> int:
    with open("/proc/self/exe", "rb") as file:
        head = file.read(20)
    is_wide = head[4] == 2
    is_little_endian = head[5] == 1
    machine = head[18]
    architecture = is_wide << 31 | is_little_endian << 30 | machine
    if architecture not in COLUMNS:
        raise OSError("its architecture is not known")
    return COLUMNS[architecture]


def _install_filter(seccomp: int) -> None:
    code = system_calls.filter_program()
    steps = ctypes.create_string_buffer(code)
    head = struct.pack("HP", len(code) // INSTRUCTION.size, ctypes.addressof(steps))
    program = ctypes.create_string_buffer(head)
    _libc.prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    for flags in KEEP_SPECULATION, 0:
        if not _libc.syscall(seccomp, SET_FILTER, flags, ctypes.addressof(program)):
            return
    raise OSError("seccomp is not available")


def _become_monitor(
    monitored: int, listener: Listener, descriptors: tuple[int, int, int]
) -> NoReturn:
    orders, answers, _ = descriptors
    try:
        if not os.fork():
            # It must outlast the handlers of signals that the whole task gets.
            signal.pthread_sigmask(signal.SIG_BLOCK, range(1, 32))
            for descriptor in set(map(int, os.listdir("/proc/self/fd"))):
                if descriptor not in descriptors:
                    os.closerange(descriptor, descriptor + 1)
            os.write(answers, PID.pack(os.getpid()))
            os.read(orders, 1)
            StoppedThread(monitored)  # Some kernels lack its files.
            if not _libc.ptrace(SEIZE, monitored, 0, OPTIONS):
                os.write(answers, b".")
                PathMonitor(listener, monitored).run()
    finally:
        os._exit(0)


class StoppedThread:
    """Reads the arguments of the system call at which a thread has stopped."""

    def __init__(self, thread: int) -> None:
        self.id = thread
        self._registers = open(f"/proc/{thread}/syscall", "rb", 0)
        self._memory = open(f"/proc/{thread}/mem", "rb", 0)

    def arguments(self) -> list[bytes]:
        """Return them in hexadecimal."""
        return os.pread(self._registers.fileno(), 256, 0).split()[1:]

    def text(self, argument: bytes) -> str:
        """Return the string that an argument points to."""
        address = int(argument, 16)
        data = (
            os.pread(self._memory.fileno(), SHORT_PATH, address) if address else b"\0"
        )
        if b"\0" not in data:
            data = os.pread(self._memory.fileno(), LONGEST_PATH, address)
        return os.fsdecode(data.partition(b"\0")[0])

    def directory(self, argument: bytes | None) -> str:
        """Return the path of a descriptor; for None, the working directory."""
        descriptor = AT_FDCWD if argument is None else int(argument, 16) & 0xFFFFFFFF
        name = "cwd" if descriptor == AT_FDCWD else f"fd/{descriptor}"
        return os.readlink(f"/proc/{self.id}/{name}")


class PathMonitor:
    """The loop of the monitor's process."""

    def __init__(self, listener: Listener, worker: int) -> None:
        self._listener = listener
        # On an older processor, it shares the SIGILL of any process, so that the
        # node learns of it. See node/software/old_processor.py.
        self._worker = worker if "LEORONIC_OLDER_PROCESSOR" in os.environ else 0
        self._latest: StoppedThread | None = None  # Opening its files takes time.
        self._row = ctypes.c_ulong()

    def run(self) -> None:
        """Let each thread go on after each stop, until there is none."""
        with suppress(ChildProcessError):
            while True:
                thread, status = os.waitpid(-1, ALL_THREADS)
                event, number = status >> 16, os.WSTOPSIG(status)
                if event == EVENT_FILTER:
                    self._on_system_call(thread)
                else:  # It may have ended, or have a new program.
                    self._latest = None
                is_illegal = os.WIFSTOPPED(status) and number == signal.SIGILL
                if is_illegal and self._worker and not self._is_workers(thread):
                    os.kill(self._worker, signal.SIGILL)
                    _libc.ptrace(CONTINUE, thread, 0, signal.SIGKILL)
                elif event == EVENT_STOP and number != signal.SIGTRAP:
                    _libc.ptrace(LISTEN, thread, 0, 0)  # It waits for SIGCONT.
                elif os.WIFSTOPPED(status):
                    _libc.ptrace(CONTINUE, thread, 0, 0 if event else number)

    def _is_workers(self, thread: int) -> bool:
        return os.path.exists(f"/proc/{self._worker}/task/{thread}")

    def _on_system_call(self, thread: int) -> None:
        try:
            if self._is_stopped(thread):
                if self._latest is None or thread != self._latest.id:
                    self._latest = StoppedThread(thread)
                self._tell(self._latest, CALLS[self._row.value])
        except FileNotFoundError:
            pass  # It has ended, or its descriptor is not open.
        except (IndexError, OSError, OverflowError):
            if self._is_stopped(thread):  # Otherwise it has just been killed.
                self._listener(thread, Act.HIDE, "")

    def _is_stopped(self, thread: int) -> bool:
        return not _libc.ptrace(GET_EVENT, thread, 0, ctypes.addressof(self._row))

    def _tell(self, thread: StoppedThread, call: system_calls.SystemCall) -> None:
        arguments = thread.arguments()
        paths = []
        for position, act in call.acts.items():
            if act is Act.HIDE or act is Act.PTRACE:
                return self._listener(thread.id, act, "")
            if act is Act.CONNECT:
                return self._listener(thread.id, act, str(int(arguments[0], 16)))
            if call.has_descriptor:
                path = thread.directory(arguments[0])
            else:
                path = thread.text(arguments[position])
            if path[:1] not in ("", "/") and not call.has_descriptor:
                start = arguments[position - 1] if call.has_directories else None
                path = os.path.join(thread.directory(start), path)
            if path[:1] == "/":  # Otherwise it is a pipe, or has been opened before.
                paths.append(path)
                self._listener(thread.id, _refined(act, arguments, position + 1), path)
        if len(paths) == 2 and _may_be_refused(*paths):
            self._listener(thread.id, Act.CROSS, paths[1])


def _refined(act: Act, arguments: list[bytes], after: int) -> Act:
    """Return what an act turns out to be, given the arguments after its path."""
    if act is Act.OPEN:
        act = system_calls.act_of_open(int(arguments[after], 16))
        after += 1
    if act is Act.CLAIM and not int(arguments[after], 16) & 0o077:
        return Act.UPDATE  # Temporary files are made so.
    is_try = act is Act.LOCK and int(arguments[after], 16) == system_calls.TRYING
    return Act.TRY_LOCK if is_try else act


def _may_be_refused(source: str, target: str) -> bool:
    """An overlay moves no name to another mount, and renames no lower directory."""
    with suppress(OSError):
        folders = (os.path.dirname(path.rstrip("/")) for path in (source, target))
        is_apart = len({os.stat(folder).st_dev for folder in folders}) > 1
        return stat.S_ISDIR(os.lstat(source).st_mode) or is_apart
    return False
