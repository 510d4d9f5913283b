"""Moves a background node out of its terminal's cgroup, into a systemd scope.

systemd-oomd kills whole cgroups, so a task that runs out of memory would take the
user's terminal along. The move must change nothing else:

- Only a desktop application's cgroup is left. It is under the user's systemd, as the
  new scope is, so a logout treats both alike. A login session, as of ssh, may outlast
  that systemd, and a node stays in it.
- A cgroup that the user has chosen for the node, or that has a limit, is not left.
- If systemd is missing, refuses or hangs, the node starts where it is.
"""

from __future__ import annotations

import os
import re
import signal
import time
from contextlib import suppress
from itertools import accumulate

from node.kernel import processes, resources
from node.kernel.resources import read_kernel_file, read_numbers
from node.loop import clock

WAIT_S = 2.0  # for systemd, which usually needs a few milliseconds
POLL_S = 0.005
LIMITS = ("memory.max", "memory.high", "cpu.max")
# The path of the innermost slice, its name, and the path below it.
APPLICATION = r"(?m)^0::(.*/user@\d+\.service(?=/app\.slice/).*/([^/]+\.slice))/(.+)$"
START_UNIT = """busctl --user call org.freedesktop.systemd1 /org/freedesktop/systemd1
    org.freedesktop.systemd1.Manager StartTransientUnit ssa(sv)a(sa(sv))"""


def leave_terminal() -> None:
    """Move this process, which must have no children yet, if that is safe."""
    before = _cgroups_of("self")
    deadline = clock() + WAIT_S
    slice_name = _slice_shared_with_terminal(before)
    if not slice_name:
        return
    properties = [
        ["PIDs", "au", "1", str(os.getpid())],
        ["Slice", "s", slice_name],  # so that its limits still apply
        ["Description", "s", "Leoronic"],
        ["CollectMode", "s", "inactive-or-failed"],
    ]
    # Otherwise systemd stops the scope when the kernel kills one task. An older systemd
    # never does that, and refuses the property.
    lenient = [*properties, ["OOMPolicy", "s", "continue"]]
    with suppress(OSError):
        if _start_scope(lenient, deadline) or _start_scope(properties, deadline):
            while _cgroups_of("self") == before and clock() < deadline:
                time.sleep(POLL_S)


def _cgroups_of(process: int | str) -> str:
    return os.fsdecode(read_kernel_file(f"/proc/{process}/cgroup"))


def _slice_shared_with_terminal(cgroups: str) -> str:
    """Return the slice for the new scope, or "" if this process is to stay."""
    found = re.search(APPLICATION, cgroups)
    # In a sandbox with its own pids, systemd would take ours for another process's.
    if not found or read_kernel_file("/proc/1/comm") != b"systemd\n":
        return ""
    terminal = read_kernel_file("/proc/self/stat").rpartition(b")")[2].split()[4]
    if terminal == b"0" or _cgroups_of(os.getsid(0)) != cgroups:
        return ""
    slice_path, slice_name, below = found.groups()
    _, *left = accumulate([slice_path, *below.split("/")], os.path.join)
    paths = (f"{resources.CGROUPS}{group}/{name}" for group in left for name in LIMITS)
    return "" if any(map(read_numbers, paths)) else slice_name


def _start_scope(properties: list[list[str]], deadline: float) -> bool:
    """Return whether systemd has accepted the request. Raise OSError if it cannot."""
    words = [*START_UNIT.split(), f"leoronic-{os.urandom(4).hex()}.scope", "fail"]
    words += [str(len(properties)), *(word for row in properties for word in row), "0"]
    with open(os.devnull, "r+b", 0) as null:
        pid = processes.spawn(words[0], words, os.environ, [null.fileno()] * 3)
    while clock() < deadline:
        has_ended, status = os.waitpid(pid, os.WNOHANG)
        if has_ended:
            return status == 0
        time.sleep(POLL_S)
    os.killpg(pid, signal.SIGKILL)
    os.waitpid(pid, 0)
    raise TimeoutError
