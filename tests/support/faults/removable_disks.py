"""Real ext4 disks that are unmounted, pulled out or filled. Mounts must be private."""

import fcntl
import os
import struct
import subprocess
import tempfile
from contextlib import contextmanager, suppress

from tests.support.faults.disk_kinds import QUIET, require_disk
from tests.support.helpers import until
from tests.support.machines.netlab import run

SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, 2  # an ioctl of ext4, and its argument


class RemovableDisk:
    """A user's disk at `point`. That folder is the user's too, so mistakes show."""

    def __init__(self, image, point, uid):
        self.point, self._image, self._uid = point, image, uid
        self.device = ""
        self.is_mounted = False

    def mount(self):
        """Mount it under another device name, once nothing uses it any more."""
        until("the disk is released", lambda: not run("losetup", "-j", self._image), 90)
        assert self.beneath() == [], f"beneath the mount point: {self.beneath()}"
        attach = "losetup", "--find", "--show", self._image
        devices = [run(*attach).strip() for _ in range(2)]
        try:
            self.device = next(each for each in devices if each != self.device)
            run("mount", self.device, str(self.point))
        finally:
            run("losetup", "--detach", *devices)  # The one in use goes with its mount.
        self.is_mounted = True

    def beneath(self):
        return sorted(self.point.rglob("*"))

    def unmount(self):
        run("umount", "--lazy", str(self.point))
        self.is_mounted = False

    def pull(self):
        """Lose all that is not synced, and answer with errors. The mount stays."""
        fd = os.open(str(self.point), os.O_RDONLY)
        try:
            fcntl.ioctl(fd, SHUTDOWN, struct.pack("I", WITHOUT_FLUSH))
        finally:
            os.close(fd)

    def give_to_user(self):
        run("chown", "-R", f"{self._uid}:{self._uid}", str(self.point))
        run("sync", "-f", str(self.point))


@contextmanager
def removable_disk(point, uid, megabytes=64):
    """Mount an empty disk."""
    require_disk("ext4")
    point.mkdir(parents=True, exist_ok=True)
    os.chown(str(point), uid, uid)
    with tempfile.NamedTemporaryFile(dir="/dev/shm") as image:
        image.truncate(megabytes << 20)
        run("mkfs.ext4", "-q", "-m0", "-b4096", image.name)
        disk = RemovableDisk(image.name, point, uid)
        disk.mount()
        try:
            (point / "lost+found").rmdir()
            disk.give_to_user()
            yield disk
        finally:
            if disk.is_mounted:
                subprocess.call(["umount", "--lazy", str(point)], **QUIET)


@contextmanager
def filled(folder, leaving=0):
    """Keep the disk of a folder full, except for so many bytes."""
    with tempfile.TemporaryFile(dir=str(folder)) as file:
        size = 0
        for step in 1 << 24, 1 << 18, 1 << 12:
            with suppress(OSError):
                while True:
                    os.posix_fallocate(file.fileno(), size, step)
                    size += step
        if leaving:
            file.truncate(size - leaving)
        yield


def files_in(folder):
    """Return the bytes of all files below a folder, by path."""
    paths = (path for path in folder.rglob("*") if not path.is_dir())
    return {str(path.relative_to(folder)): path.read_bytes() for path in paths}
