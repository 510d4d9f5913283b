"""The cores and memory that this process may use, within the limits of its cgroups."""

from __future__ import annotations

import os
import re
from itertools import accumulate
from typing import Iterator

from records.compat import NamedTuple

CGROUPS = "/sys/fs/cgroup"
VMSTAT = "/proc/vmstat"
CPU_PERIOD_US = 100000  # the kernel's default, which container runtimes keep


class Resources(NamedTuple):
    """What this machine has for tasks. Sizes are in bytes."""

    cores: int
    memory: int
    free_memory: int


READ_BYTES = 16 << 10


def read_kernel_file(path: str) -> bytes:
    """Read a file in /proc or /sys; return b"" if it does not exist (any more)."""
    try:
        with open(path, "rb", 0) as file:
            # A read of a table ends after a page, however much is asked for.
            return b"".join(iter(lambda: file.read(READ_BYTES), b""))
    except OSError:
        return b""


def read_numbers(path: str, name: str = "") -> list[int]:
    """Return the number that follows `name` (a regex) on each line of a kernel file."""
    pattern = rb"(?m)^(?:%s):? *(\d+)" % name.encode()
    return [int(number) for number in re.findall(pattern, read_kernel_file(path))]


def oom_kills() -> int:
    """Return how many processes the kernel has killed for lack of memory."""
    return sum(read_numbers(VMSTAT, "oom_kill"))


def spare_memory() -> tuple[int, int]:
    """Return the bytes that programs can still get, of memory and of swap space."""
    *memory_kib, swap_kib = read_numbers(
        "/proc/meminfo", "MemTotal|MemAvailable|SwapFree"
    )
    return min(memory_kib) << 10, swap_kib << 10  # Old kernels have only the total.


def quota_cores() -> float:
    """Return how many cores the quotas of this process's cgroups are worth."""
    cores = float("inf")
    for group in _cgroups("cpu"):
        for quota_us in _either(group, "cpu.max", "cpu.cfs_quota_us"):
            periods_us = read_numbers(f"{group}/cpu.max", r"\d+ ")
            periods_us += read_numbers(f"{group}/cpu.cfs_period_us")
            cores = min(cores, quota_us / max(periods_us, default=CPU_PERIOD_US))
    return cores


def measure() -> Resources:
    """Measure this machine now."""
    cores = max(int(min(len(os.sched_getaffinity(0)), quota_cores())), 1)

    memory = read_numbers("/proc/meminfo", "MemTotal")[0] << 10
    available_kib = read_numbers("/proc/meminfo", "MemAvailable")
    free = available_kib[0] << 10 if available_kib else memory
    for group in _cgroups("memory"):
        for limit in _either(group, "memory.max", "memory.limit_in_bytes"):
            used = sum(_either(group, "memory.current", "memory.usage_in_bytes"))
            cached = read_numbers(group + "/memory.stat", "(?:total_)?inactive_file")
            memory = min(memory, limit)
            free = min(free, max(limit - used + max(cached, default=0), 0))
    return Resources(cores, memory, free)


def _either(group: str, v2_name: str, v1_name: str) -> list[int]:
    """Read a cgroup's value by either name; the list is empty if there is no limit."""
    return read_numbers(f"{group}/{v2_name}") or read_numbers(f"{group}/{v1_name}")


def _cgroups(controller: str) -> Iterator[str]:
    """Yield the directories of this process's cgroup and of the ones above it."""
    for line in os.fsdecode(read_kernel_file("/proc/self/cgroup")).splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers:  # version 2 has one hierarchy
            top = CGROUPS
        elif controller in controllers.split(","):
            top = os.path.join(CGROUPS, controller)
        else:
            continue
        yield from accumulate([top, *filter(None, path.split("/"))], os.path.join)
