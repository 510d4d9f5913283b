"""How busy this machine is, for the page's node cards.

Everything is read from the kernel on request, so it works without psutil and costs an
idle node nothing. Processor and network figures are counters: the reader derives rates
from two samples.
"""

from __future__ import annotations

import os

from node.kernel.resources import machine_memory
from node.loop import clock
from records.compat import NamedTuple


class LoadSample(NamedTuple):
    """One sample. Sizes are in bytes, and processor time is in clock ticks."""

    at: float  # seconds since boot
    cpu_busy: int
    cpu_all: int
    memory: int
    memory_free: int
    disk: int
    disk_free: int
    received: int
    sent: int


def sample(directory: str) -> LoadSample:
    """Measure this machine, and the disk of a directory. This may block."""
    ticks = [int(word) for word in _lines("/proc/stat")[0].split()[1:9]]
    idle = ticks[3] + ticks[4]  # including time spent waiting for I/O
    memory = machine_memory()
    disk = os.statvfs(directory)
    disk_used = (disk.f_blocks - disk.f_bfree) * disk.f_frsize
    disk_free = disk.f_bavail * disk.f_frsize
    received = sent = 0
    for line in _lines("/proc/self/net/dev")[2:]:
        interface, _, counters = line.partition(":")
        if interface.strip() != "lo":
            received += int(counters.split()[0])
            sent += int(counters.split()[8])
    return LoadSample(
        at=clock(),
        cpu_busy=sum(ticks) - idle,
        cpu_all=sum(ticks),
        memory=memory.total,
        memory_free=memory.available,
        disk=disk_used + disk_free,  # without the blocks reserved for root, as in df
        disk_free=disk_free,
        received=received,
        sent=sent,
    )


def _lines(path: str) -> list[str]:
    with open(path, encoding="ascii", errors="replace") as file:
        return file.read().splitlines()
