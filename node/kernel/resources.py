"""The cores and memory that this process may use, within the limits of its cgroups."""

from __future__ import annotations

import os
import re
from itertools import accumulate
from typing import Iterator

from records.compat import NamedTuple

CGROUPS = "/sys/fs/cgroup"
MEMINFO = "/proc/meminfo"
ZFS_CACHE = "/proc/spl/kstat/zfs/arcstats"
VMSTAT = "/proc/vmstat"
CPU_PERIOD_US = 100000  # the kernel's default, which container runtimes keep


class Resources(NamedTuple):
    """What this machine has for tasks. Sizes are in bytes."""

    cores: int
    memory: int
    free_memory: int


class MachineMemory(NamedTuple):
    """A machine's memory, in bytes."""

    total: int
    available: int
    free_swap: int


READ_BYTES = 16 << 10
_ZFS_ROW = rb"(?m)^(size|c_min|memory_all_bytes) +\d+ +(\d+)"  # name, type, value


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


def machine_memory() -> MachineMemory:
    """Measure the whole machine's memory, whatever the limits of this process."""
    *memory_kib, swap_kib = read_numbers(MEMINFO, "MemTotal|MemAvailable|SwapFree")
    total = memory_kib[0] << 10
    available = memory_kib[-1] << 10
    # Old kernels have only the total, which then counts as available.
    available = min(available + _spare_zfs_cache(total), total)
    return MachineMemory(total, available, swap_kib << 10)


def _spare_zfs_cache(total: int) -> int:
    """Return the bytes that ZFS would give back. The kernel counts them as used."""
    rows = re.findall(_ZFS_ROW, read_kernel_file(ZFS_CACHE))
    cache = {name: int(value) for name, value in rows}
    # An LXC container sees its own memory, but its host's cache.
    if cache.get(b"memory_all_bytes", total) > total:
        return 0
    return max(cache.get(b"size", 0) - cache.get(b"c_min", 0), 0)


def spare_memory() -> tuple[int, int]:
    """Return the bytes that programs can still get, of memory and of swap space."""
    return machine_memory()[1:]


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

    memory, free, _ = machine_memory()
    for group in _cgroups("memory"):  # No cgroup is charged for the cache of ZFS.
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
