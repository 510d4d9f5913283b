"""The file systems that are mounted on this machine, and where they come from."""

from __future__ import annotations

import os
import re
import select
import threading
from collections import deque
from contextlib import suppress
from itertools import islice
from typing import Iterable, Mapping

from leoronic.shared.remote_mounts import unescaped
from node.kernel.resources import read_kernel_file
from records.compat import NamedTuple

O_PATH = 0o10000000  # Some builds of Python lack the name.
BY_UUID = "/dev/disk/by-uuid"
DEVICES = "/sys/dev/block"
SMB_SERVERS = "/proc/fs/cifs/DebugData"
CHANGES_MAX = 1000  # that are remembered; an earlier one may have been anywhere


class Mount(NamedTuple):
    """A row of the kernel's table."""

    number: int  # It is reused once nothing refers to the mount.
    parent: int
    device: str  # MAJOR:MINOR
    root: str
    point: str
    kind: str
    source: str


def _read_mounts(process: str = "self") -> list[Mount]:
    mounts = []
    text = os.fsdecode(read_kernel_file(f"/proc/{process}/mountinfo"))
    for line in text.split("\n")[:-1]:
        first, _, second = line.partition(" - ")
        number, parent, device, root, point = first.split(" ")[:5]
        kind, source = second.split(" ")[:2]
        numbers = int(number), int(parent)
        mounts.append(Mount(*numbers, device, root, unescaped(point), kind, source))
    return mounts


class _MountTable:
    """Reads this process's table only if the kernel has announced a change."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._changes = select.poll()
        self._is_open = False
        self._mounts: dict[int, Mount] = {}
        self._version = 0  # how many mounts have come or gone
        self._points: deque[str] = deque(maxlen=CHANGES_MAX)  # of the latest of those

    def read(self) -> Mapping[int, Mount]:
        """Return the top mount at each point, by number. This asks no disk.

        The answer is the same object for as long as nothing is mounted or unmounted.
        """
        with self._lock:
            if not self._is_open:
                with suppress(OSError):
                    table = os.open("/proc/self/mountinfo", os.O_RDONLY)
                    self._changes.register(table, select.POLLPRI)
                    self._is_open = True
            if self._changes.poll(0) or not (self._is_open and self._mounts):
                self._update(_read_mounts())
            return self._mounts

    def _update(self, mounts: list[Mount]) -> None:
        covered = {(each.parent, each.point) for each in mounts}
        tops = [each for each in mounts if (each.number, each.point) not in covered]
        changed = set(tops).symmetric_difference(self._mounts.values())
        self._mounts = {each.number: each for each in tops}
        self._points.extendleft(each.point for each in changed)
        self._version += len(changed)

    def version(self) -> int:
        """Return a number that stands for the present mounts."""
        self.read()
        return self._version

    def have_changed(self, version: int, folders: Iterable[str]) -> bool:
        """Return whether a mount at, above or below some folders has come or gone.

        A desktop mounts much else all day, such as containers and packages.
        """
        self.read()
        with self._lock:
            count = self._version - version
            points = set(islice(self._points, count)) if count <= CHANGES_MAX else {"/"}
        return any(_are_nested(each, point) for each in folders for point in points)


def _are_nested(first: str, second: str) -> bool:
    first = os.path.join(first, "")
    second = os.path.join(second, "")
    return first.startswith(second) or second.startswith(first)


_table = _MountTable()
mount_table = _table.read
mounts_version = _table.version
have_mounts_changed = _table.have_changed


def mount_of(fd: int) -> Mount | None:
    """Return the mount of an open file, unless it has been unmounted or covered."""
    _, found, rest = read_kernel_file(f"/proc/self/fdinfo/{fd}").partition(b"mnt_id:")
    return mount_table().get(int(rest.split()[0])) if found else None


def uuid_of(mount: Mount, fd: int) -> str:
    """Return what tells the disk of an open file from others, or ''. Raises OSError."""
    if mount.kind in ("ext2", "ext3", "ext4"):  # Others derive this from the device.
        return f"{os.statvfs(fd).f_fsid:x}"
    if mount.source.startswith("/dev/"):
        device = os.path.realpath(unescaped(mount.source))
        with suppress(FileNotFoundError, PermissionError):
            for name in sorted(os.listdir(BY_UUID)):
                if os.path.realpath(f"{BY_UUID}/{name}") == device:
                    return name
    return ""


def is_unplugged(mount: Mount) -> bool:
    """Return whether a mount has outlived its device."""
    if mount.device.startswith("0:") or not os.path.isdir(DEVICES):
        return False
    return not os.path.lexists(f"{DEVICES}/{mount.device}")


def is_smb(mount: Mount) -> bool:
    """Return whether a mount is a share of a Windows or Samba server."""
    return mount.source.startswith("//")


def connection_of(mount: Mount) -> int:
    """Return a number that grows with each new connection to an SMB server, or else 0.

    Unlike NFS, that client does not hide a restart of its server. Calls fail with any
    error meanwhile, and writes that were not synced are lost. This asks no server.
    """
    if not is_smb(mount):
        return 0
    share = "\\".join(unescaped(mount.source).split("/")[:4])
    text = os.fsdecode(read_kernel_file(SMB_SERVERS))
    parts = re.split(r"Instance: (\d+)", text)  # A server's shares follow its number.
    pairs = zip(parts[1::2], parts[2::2])
    return sum(int(number) for number, rest in pairs if f"{share} Mounts:" in rest)


def write_out(point: str) -> None:
    """Sync the file system at a mount point. Raises OSError if a write has failed."""
    from node.kernel.namespaces import call

    with suppress(PermissionError):
        fd = os.open(point, os.O_RDONLY | os.O_DIRECTORY)
        try:
            call("syncfs", fd)
        finally:
            os.close(fd)


def boot_id() -> str:
    """Return a text that differs between machines."""
    return read_kernel_file("/proc/sys/kernel/random/boot_id").decode().strip()


SHARE_KINDS = "nfs", "cifs", "smb", "ceph", "lustre"


def mount_sources() -> dict[str, str]:
    """Return, by mount point, texts that are equal where the same files are mounted."""
    sources = {}
    machine = boot_id()
    for mount in _read_mounts():
        # The source of a FUSE mount may mean something else on each machine.
        is_remote = mount.kind.startswith(SHARE_KINDS)
        where = mount.source if is_remote else f"{machine} {mount.device}"
        sources[mount.point] = f"{mount.kind.rstrip('4')} {where} {mount.root}"
    return sources


def mounted_devices(process: str = "self") -> dict[str, str]:
    """Return the device at each mount point that a process has."""
    return {mount.point: mount.device for mount in _read_mounts(process)}
