"""Finding, measuring and signalling the processes of tasks.

A process belongs to a task if any of these holds, so no single trick hides it:

1. It descends from the task's parent process, which adopts orphans (parent.py).
2. It is in that process's session.
3. It carries the task's *process mark*: a soft limit on file locks, which Linux does
   not enforce. Processes inherit limits, and /proc shows them.

Marks also work once the node and the parent processes are dead, for instance after
`killall -9 python3`. Then the *orphan killer*, a small sh, kills whatever carries one.
"""

from __future__ import annotations

import os
import re
import resource
import signal
from contextlib import contextmanager, suppress
from typing import Iterator, Mapping, Sequence

from node.kernel.resources import read_kernel_file, read_numbers
from records.compat import NamedTuple

RLIMIT_LOCKS = 10  # on every architecture; Python has no name for it
MARKS = 100000  # of one node: its pid, then five digits, which fits in 32 bits
MARK = re.compile(rb"file locks +(\d+)")
PAGE_BYTES = resource.getpagesize()
TICKS_PER_S = os.sysconf("SC_CLK_TCK")

# $0 is the node's pid. The script waits for the end of its input, then kills. It gives
# up after 100 rounds, because a process that is stuck in a disk cannot be killed.
ORPHAN_KILLER = r"""
trap '' HUP INT QUIT TERM PIPE
read -r _
tries=0
while all=$(grep -ls "file locks *$0[0-9]\{5\} " /proc/[0-9]*/limits |
		sed s/limits/stat/)
	pids=$(grep -Ls ') Z' /proc/0 $all | cut -d/ -f3)
	[ "$pids" ] && [ $((tries += 1)) -lt 100 ]; do kill -KILL $pids; done
"""


def spawn(
    path: str, argv: Sequence[str], environ: Mapping[str, str], fds: Sequence[int]
) -> int:
    """Start a program in a new session, with `fds` as 0, 1 and 2; return its pid."""
    try:
        copy = os.POSIX_SPAWN_DUP2  # novm
        return os.posix_spawnp(  # novm
            path,
            list(argv),
            environ,
            file_actions=[(copy, fd, target) for target, fd in enumerate(fds)],
            setsid=True,
            setsigmask=(),
            setsigdef=range(1, 32),
        )
    except (AttributeError, NotImplementedError):
        pass  # Python 3.7, or one built for an old C library (conda's)
    import subprocess

    process = subprocess.Popen(
        argv,
        executable=path,
        env=environ,
        stdin=fds[0],
        stdout=fds[1],
        stderr=fds[2],
        start_new_session=True,
    )
    process.returncode = 0  # Otherwise subprocess would reap it.
    return process.pid


def start_orphan_killer(node_pid: int | str, stdin: int, devnull: int) -> int:
    """Start an sh that kills the tasks of a node once `stdin` ends; return its pid."""
    argv = ["sh", "-c", ORPHAN_KILLER, str(node_pid)]
    return spawn("sh", argv, os.environ, (stdin, devnull, devnull))


def mark_number(index: int) -> int:
    """Return one of this node's marks."""
    return os.getpid() * MARKS + index


@contextmanager
def passing_on(mark: int) -> Iterator[None]:
    """Give this mark to the processes that are started in the block."""
    soft, hard = resource.getrlimit(RLIMIT_LOCKS)
    with suppress(ValueError):  # The user's hard limit is lower.
        resource.setrlimit(RLIMIT_LOCKS, (mark, hard))
    try:
        yield
    finally:
        resource.setrlimit(RLIMIT_LOCKS, (soft, hard))


def signal_name(number: int) -> str:
    """Return "TERM" for 15, and the number for a signal without a name."""
    try:
        return signal.Signals(number).name[len("SIG") :]
    except ValueError:
        return str(number)


def written_files(pid: int) -> Iterator[str]:
    """Yield the paths that a process has open for writing. This touches no disk."""
    with suppress(OSError):
        for link in (f"/proc/{pid}/fd/{fd}" for fd in os.listdir(f"/proc/{pid}/fd")):
            with suppress(OSError):
                path = os.readlink(link)
                has_name = path.startswith("/") and not path.endswith(" (deleted)")
                if has_name and os.lstat(link).st_mode & 0o200:
                    yield path


def send_signal(pid: int, number: int) -> bool:
    """Signal a process; return False if it belongs to another user."""
    try:
        os.kill(pid, number)
    except ProcessLookupError:
        pass
    except PermissionError:
        return False
    return True


class Process(NamedTuple):
    """A living process, as /proc shows it."""

    pid: int
    parent: int
    session: int
    is_stopped: bool
    cpu_s: float  # including the children that it has reaped
    resident_bytes: int
    mark: int  # 0: none, or not read
    is_held: bool = False  # A tracer has stopped it, perhaps only for a moment.


def read_process(pid: int, with_mark: bool = False) -> Process | None:
    """Describe a process; return None if it has ended."""
    # The fields after the command's name, which may contain anything; see proc(5).
    fields = read_kernel_file("/proc/%d/stat" % pid).rpartition(b")")[2].split()
    # A process whose main thread has ended looks like a zombie while other threads run.
    if not fields or (fields[0] in b"ZX" and int(fields[17]) <= 1):
        return None
    limits = read_kernel_file("/proc/%d/limits" % pid) if with_mark else b""
    mark = MARK.search(limits)
    return Process(
        pid=pid,
        parent=int(fields[1]),
        session=int(fields[3]),
        is_stopped=fields[0] in b"Tt",
        cpu_s=sum(map(int, fields[11:15])) / TICKS_PER_S,
        resident_bytes=int(fields[21]) * PAGE_BYTES,
        mark=int(mark.group(1)) if mark else 0,
        is_held=fields[0] == b"t",
    )


class ProcessTable:
    """A snapshot of every process on this machine, with its mark.

    With `below`, it may have only those processes and their descendants, and no marks.
    That costs far less, and is enough for a measurement.
    """

    def __init__(self, below: Sequence[int] = ()) -> None:
        pids = _families(below) or map(int, filter(str.isdigit, os.listdir("/proc")))
        self._all = list(filter(None, (read_process(pid, not below) for pid in pids)))
        self._children: dict[int, list[Process]] = {}
        for process in self._all:
            self._children.setdefault(process.parent, []).append(process)

    def of_task(self, parent: int, mark: int) -> list[Process]:
        """Return a task's processes, each one before its children."""
        found = [p for p in self._all if p.session == parent or p.mark == mark]
        members = {process.pid: process for process in self._with_descendants(found)}
        tops = [
            process for process in members.values() if process.parent not in members
        ]
        return [p for p in self._with_descendants(tops) if p.pid != parent]

    def _with_descendants(self, tops: list[Process]) -> list[Process]:
        ordered = list(tops)
        seen = {process.pid for process in tops}
        for process in ordered:  # It grows as we go.
            for child in self._children.get(process.pid, ()):
                if child.pid not in seen:
                    seen.add(child.pid)
                    ordered.append(child)
        return ordered


def _families(parents: Sequence[int]) -> list[int]:
    """Return some processes and their descendants; [] if the kernel lists none."""
    if not (parents and os.path.exists("/proc/thread-self/children")):
        return []
    pids = list(parents)
    seen = set(parents)
    for pid in pids:  # It grows as we go.
        with suppress(OSError):
            for thread in os.listdir("/proc/%d/task" % pid):
                with open("/proc/%d/task/%s/children" % (pid, thread), "rb") as file:
                    children = set(map(int, file.read().split())) - seen
                pids += children
                seen |= children
    return pids


def memory_of(processes: Sequence[Process]) -> int:
    """Return the bytes that these processes use together, shared pages counted once."""
    if len(processes) == 1:
        return processes[0].resident_bytes
    total = 0
    for process in processes:
        share_kib = read_numbers("/proc/%d/smaps_rollup" % process.pid, "Pss")
        total += sum(share_kib) << 10
    # Before Linux 4.14 there is no smaps_rollup; the largest process is a lower bound.
    return max([total, *(process.resident_bytes for process in processes)])
