"""Whether the disks that an add has noted are there now (D25).

A path alone cannot tell: without its disk, a file seems to have been removed, and a new
one lands beneath the mount point. So whoever uses such paths first *holds* their disks.
As for a local process, `umount` then refuses. A lazy unmount or a pulled cable can
still take them away, and a server may restart. So what was learned or written counts
only after another check.

Everything here may block, unless it says otherwise.
"""

from __future__ import annotations

import errno
import os
import time
from contextlib import closing, suppress
from typing import Callable, Iterable, Iterator, Mapping

from node.disk import total_bytes
from node.kernel import mounts
from node.kernel.mounts import O_PATH, Mount, mount_table
from records.noted_disks import (
    EXCHANGED,
    RECONNECTED,
    SILENT,
    UNMOUNTED,
    Disks,
    NotedDisk,
)

NO_ROOM = errno.ENOSPC, errno.EDQUOT
# What a file server's client returns while it has no connection, or opens files again.
UNCONNECTED = (
    *(errno.EAGAIN, errno.EBADF),
    *(errno.ENOTCONN, errno.ECONNABORTED, errno.ECONNRESET, errno.ECONNREFUSED),
    *(errno.EHOSTDOWN, errno.EHOSTUNREACH, errno.ENETUNREACH, errno.ETIMEDOUT),
)
# These may also concern a single file, such as one with a bad sector.
UNANSWERED = (*UNCONNECTED, errno.EIO, errno.ESTALE, errno.ENODEV, errno.ENXIO)
# Linux allocates in large pieces, so a refused write may leave this much free.
FULL_BYTES, FULL_SHARE = 2 << 20, 16  # The latter is for tiny disks.
AFTERMATH_S = 3.0  # for which errors are blamed on a new connection, once it is noticed


class DiskAway(BlockingIOError):
    """A disk cannot be used for now. That says nothing about the files on it."""

    def __init__(self, disk: NotedDisk, fault: str) -> None:
        super().__init__(errno.EAGAIN, disk.shown(fault))
        self.disk = disk
        self.fault = fault


def may_pass(error: Exception) -> bool:
    """Return whether a write that has failed may succeed later, with nothing typed."""
    return isinstance(error, OSError) and error.errno in (*NO_ROOM, *UNANSWERED)


def _kind_of(mount: Mount) -> str:
    return "nfs" if mount.kind == "nfs4" else mount.kind


def _mounts_of(disk: NotedDisk) -> Iterator[Mount]:
    return (m for m in mount_table().values() if (m.point, _kind_of(m)) == disk[:2])


def is_listed(disk: NotedDisk) -> bool:
    """Return whether a disk of this kind is at its mount point. Does not block."""
    return any(_mounts_of(disk))


def connection_to(disk: NotedDisk) -> int:
    """Return a number that changes if its server has been away. Does not block."""
    return sum(map(mounts.connection_of, _mounts_of(disk)))


def _open_point(disk: NotedDisk) -> tuple[int, Mount]:
    """Open whatever is mounted in a disk's place. Raises DiskAway."""
    # Asking for a directory wakes an automounter, but may also ask a server.
    flags = O_PATH if is_listed(disk) else O_PATH | os.O_DIRECTORY
    try:
        fd = os.open(disk.point, flags)
    except OSError:
        raise DiskAway(disk, SILENT if is_listed(disk) else UNMOUNTED) from None
    mount = mounts.mount_of(fd)
    if mount is None or mount.point != disk.point or mount.kind == "autofs":
        os.close(fd)
        raise DiskAway(disk, UNMOUNTED)
    return fd, mount


def _as_mounted(disk: NotedDisk, fd: int, mount: Mount) -> NotedDisk:
    try:
        return disk._replace(kind=_kind_of(mount), uuid=mounts.uuid_of(mount, fd))
    except OSError:
        raise DiskAway(disk, SILENT) from None


def in_place_of(disk: NotedDisk) -> NotedDisk | None:
    """Return the disk that is at another's mount point now, if there is one."""
    with suppress(DiskAway):
        fd, mount = _open_point(disk)
        try:
            return _as_mounted(disk, fd, mount)
        finally:
            os.close(fd)
    return None


def disk_of(mount: Mount, use: int) -> NotedDisk | None:
    """Return a mount as a noted disk, unless its path leads elsewhere."""
    return in_place_of(NotedDisk(mount.point, _kind_of(mount), "", use))


def room_at(path: str) -> int | None:
    """Return the free bytes of a writable disk that counts them. Raises OSError."""
    status = os.statvfs(path)
    if status.f_flag & os.ST_RDONLY or not status.f_blocks:
        return None
    if status.f_files and not status.f_favail and status.f_fsid:  # FUSE may invent it.
        return 0
    return (status.f_bavail if os.geteuid() else status.f_bfree) * status.f_frsize


def sure_room_at(path: str) -> int | None:
    """Like `room_at`, without the rest that may be left after a refused write."""
    room = room_at(path)
    rest = min(FULL_BYTES, total_bytes(path) // FULL_SHARE)
    return None if room is None else max(room - rest, 0)


def is_full(path: str) -> bool:
    """Return whether the disk of a path may refuse any write."""
    with suppress(OSError):
        return sure_room_at(path) == 0
    return False


def _answers(mount: Mount, top: str) -> bool:
    if mounts.is_unplugged(mount):
        return False
    try:
        os.statvfs(top)
    except OSError as error:  # A server that is starting may not have the share yet.
        return not (error.errno in UNANSWERED or mounts.is_smb(mount))
    try:  # A local file system that has shut down still reports its size.
        os.getxattr(top, "user.leoronic")
    except OSError as error:
        return error.errno not in UNANSWERED
    return True


class DiskHold:
    """Some disks that are in use, until `close`. Its methods raise DiskAway."""

    def __init__(self) -> None:
        self._held: dict[NotedDisk, tuple[int, Mount]] = {}
        self._connections: dict[NotedDisk, int] = {}  # when each was first held
        self.minds_reconnections = True

    def add(self, disks: Iterable[NotedDisk]) -> None:
        """Hold further disks."""
        for disk in disks:
            if disk not in self._held:
                self._held[disk] = fd, mount = _open_point(disk)
                self._connections[disk] = mounts.connection_of(mount)
                now = _as_mounted(disk, fd, mount)
                if now.kind != disk.kind or disk.uuid not in ("", now.uuid):
                    raise DiskAway(disk, EXCHANGED)

    def path_to(self, disk: NotedDisk) -> str:
        """Return a path to the top of a held disk, which outlasts a lazy unmount."""
        return f"/proc/self/fd/{self._held[disk][0]}"

    def path_of(self, path: str) -> str:
        """Like `path_to`, for a path without links; '' if it is on no held disk."""
        around = (each for each in self._held if each.has(path))
        disk = max(around, default=None)
        if disk is None:
            return ""
        return self.path_to(disk) + path[len(disk.point) :]

    def unmounted(self) -> Iterator[NotedDisk]:
        """Yield the disks to which their paths no longer lead. Does not block."""
        for disk, (_, mount) in self._held.items():
            now = mount_table().get(mount.number)
            if now is None or now.point != mount.point:
                yield disk

    def check(self) -> None:
        """Check that all have stayed mounted and connected. Does not block."""
        for disk in self.unmounted():
            raise DiskAway(disk, UNMOUNTED)
        for disk in self._held:
            self._check_connection(disk)

    def _check_connection(self, disk: NotedDisk) -> None:
        is_new = mounts.connection_of(self._held[disk][1]) != self._connections[disk]
        if is_new and self.minds_reconnections:
            raise DiskAway(disk, RECONNECTED)

    def try_out(self, disks: Iterable[NotedDisk] | None = None) -> None:
        """Check that some of them answer, or that all are mounted and answer."""
        if disks is None:
            self.check()
        for disk in self._held if disks is None else disks:
            if not _answers(self._held[disk][1], self.path_to(disk)):
                raise DiskAway(disk, SILENT)
            self._check_connection(disk)

    def close(self) -> None:
        """Let go of all. That may complete a lazy unmount."""
        while self._held:
            os.close(self._held.popitem()[1][0])


def fault_of(disk: NotedDisk) -> str:
    """Return why a disk is away, or ''."""
    try:
        with closing(DiskHold()) as hold:
            hold.add([disk])
            hold.try_out()
    except DiskAway as away:
        return away.fault
    return ""


class NeededDisks:
    """The disks of this machine that unfinished tasks have noted.

    Any thread that finds a fault calls `report`, so that further tasks wait for it.
    """

    def __init__(self) -> None:
        self.disks: Disks = ()
        self.report: Callable[[DiskAway], object] = lambda away: None
        self.faults: Mapping[NotedDisk, str] = {}  # those that tasks wait for
        # Each one's latest connection, and until when errors are blamed on that.
        self._connections: dict[NotedDisk, tuple[int, float]] = {}

    def follow(self, disks: Disks) -> None:
        """Learn which disks are needed. Does not block."""
        known = self._connections
        self._connections = {d: known.get(d) or (connection_to(d), 0.0) for d in disks}
        self.disks = disks

    def check_around(self, path: str) -> None:
        """Raise DiskAway if that explains why a file cannot be read."""
        real = os.path.realpath(path) if self.disks else path
        for disk in self.disks:
            is_around = disk.has(real) or disk.has(path)
            fault = fault_of(disk) or self._recent_fault(disk) if is_around else ""
            if fault:
                self.report(DiskAway(disk, fault))
                raise DiskAway(disk, fault)

    def _recent_fault(self, disk: NotedDisk) -> str:
        connection = connection_to(disk)
        known, until = self._connections.get(disk, (connection, 0.0))
        if known != connection:
            until = time.monotonic() + AFTERMATH_S
            self._connections[disk] = connection, until
        return RECONNECTED if time.monotonic() < until else ""
