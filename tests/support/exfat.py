"""Disks that ignore the case of names: a real exFAT one, and an imitation."""

import builtins
import ctypes
import io
import os
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support import requires

CLONE_NEWNS = 0x20000
DISK_BYTES = 256 << 20


def on_exfat(function):
    """Call a function with the disk's path, in a thread with its own mounts."""
    if os.geteuid() or not all(map(os.path.exists, ["/dev/fuse", "/dev/loop-control"])):
        pytest.skip("needs root, FUSE and loop devices")
    requires.programs("mkfs.exfat", "mount.exfat-fuse")
    with tempfile.TemporaryDirectory(dir="/dev/shm") as top:
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(_mounted, Path(top), function).result()


def _mounted(top, function):
    def run(*words):
        return subprocess.run(words, check=True, capture_output=True, text=True).stdout

    image, disk = top / "image", top / "disk"
    disk.mkdir()
    with image.open("wb") as file:
        file.truncate(DISK_BYTES)
    run("mkfs.exfat", str(image))
    assert ctypes.CDLL(None).unshare(CLONE_NEWNS) == 0
    run("mount", "--make-rprivate", "/")
    device = run("losetup", "--find", "--show", str(image)).strip()
    try:
        run("mount.exfat-fuse", device, str(disk))
    finally:
        run("losetup", "--detach", device)  # once it is unmounted
    try:
        return function(disk)
    finally:
        run("umount", "--lazy", str(disk))


@contextmanager
def ignoring_case(top):
    """Make this process find the names below a directory under any spelling.

    The FUSE driver caches each spelling separately, so it can return stale contents.
    """
    listdir, prefix = os.listdir, f"{top}/"

    def as_listed(path):
        if not isinstance(path, (str, Path)) or not str(path).startswith(prefix):
            return path
        found = str(top)
        for name in str(path)[len(prefix) :].split("/"):
            try:
                name = next(
                    (n for n in listdir(found) if n.lower() == name.lower()), name
                )
            except OSError:
                pass
            found = f"{found}/{name}"
        return found

    def folding(function):
        return lambda *args, **options: function(*map(as_listed, args), **options)

    names = "stat lstat open listdir scandir mkdir rmdir unlink link rename chmod utime"
    with pytest.MonkeyPatch.context() as patch:
        for name in [*names.split(), "chown"]:
            patch.setattr(os, name, folding(getattr(os, name)))
        for module in (builtins, io):
            patch.setattr(module, "open", folding(module.open))
        yield
