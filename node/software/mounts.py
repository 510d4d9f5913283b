"""Where the file systems of this machine come from."""

from __future__ import annotations

import os
import re

from leoronic.inputs.remote_mounts import unescaped
from node.running.resources import read_kernel_file

FORGETFUL = r"vfat|msdos|exfat|cifs|smb3|fuse\S*"  # kinds of file systems


def boot_id() -> str:
    """Return a text that differs between machines."""
    return read_kernel_file("/proc/sys/kernel/random/boot_id").decode().strip()


def forgets_inodes(device: int) -> bool:
    """Return whether a disk renumbers the files that the kernel has evicted."""
    table = os.fsdecode(read_kernel_file("/proc/self/mountinfo"))
    number = f"{os.major(device)}:{os.minor(device)}"
    return re.search(rf"(?m)^\d+ \d+ {number} .* - (?:{FORGETFUL}) ", table) is not None


def mount_sources() -> dict[str, str]:
    """Return, by mount point, texts that are equal where the same files are mounted."""
    sources, machine = {}, boot_id()
    for line in os.fsdecode(read_kernel_file("/proc/self/mountinfo")).splitlines():
        first, _, second = line.partition(" - ")
        device, root, point = first.split(" ")[2:5]
        kind, source = second.split(" ")[:2]
        is_remote = ":" in source or source.startswith("//")
        where = source if is_remote else f"{machine} {device}"
        sources[unescaped(point)] = f"{kind.rstrip('4')} {where} {root}"
    return sources
