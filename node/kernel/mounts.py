"""Where the file systems of this machine come from."""

from __future__ import annotations

import os

from leoronic.inputs.remote_mounts import unescaped
from node.kernel.resources import read_kernel_file


def boot_id() -> str:
    """Return a text that differs between machines."""
    return read_kernel_file("/proc/sys/kernel/random/boot_id").decode().strip()


def mount_sources() -> dict[str, str]:
    """Return, by mount point, texts that are equal where the same files are mounted."""
    sources = {}
    machine = boot_id()
    for line in os.fsdecode(read_kernel_file("/proc/self/mountinfo")).splitlines():
        first, _, second = line.partition(" - ")
        device, root, point = first.split(" ")[2:5]
        kind, source = second.split(" ")[:2]
        is_remote = ":" in source or source.startswith("//")
        where = source if is_remote else f"{machine} {device}"
        sources[unescaped(point)] = f"{kind.rstrip('4')} {where} {root}"
    return sources


def mounted_devices(process: str = "self") -> dict[str, str]:
    """Return the device at each mount point that a process has."""
    lines = os.fsdecode(read_kernel_file(f"/proc/{process}/mountinfo")).split("\n")
    rows = (line.split(" ", 5) for line in lines[:-1])
    return {unescaped(row[4]): row[2] for row in rows}
