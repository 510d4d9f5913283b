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


def _run(*words):
    return subprocess.run(words, check=True, capture_output=True, text=True).stdout


def _require_exfat():
    devices = "/dev/fuse", "/dev/loop-control"
    requires.as_root(all(map(os.path.exists, devices)), "needs FUSE and loop devices")
    requires.programs("mkfs.exfat", "mount.exfat-fuse")


def on_exfat(function):
    """Call a function with the disk's path, in a thread with its own mounts."""

    def in_thread(disk):
        assert ctypes.CDLL(None).unshare(CLONE_NEWNS) == 0
        _run("mount", "--make-rprivate", "/")
        with exfat_disk(disk):
            return function(disk)

    _require_exfat()
    with tempfile.TemporaryDirectory(dir="/dev/shm") as top:
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(in_thread, Path(top, "disk")).result()


@contextmanager
def exfat_disk(folder, uid=0):
    """Mount a user's empty disk on a new folder. The mounts must be private already."""
    _require_exfat()
    folder.mkdir()
    with tempfile.NamedTemporaryFile(dir="/dev/shm") as image:
        image.truncate(DISK_BYTES)
        _run("mkfs.exfat", image.name)
        device = _run("losetup", "--find", "--show", image.name).strip()
    try:
        _run("mount.exfat-fuse", "-o", f"uid={uid},gid={uid}", device, str(folder))
    finally:
        _run("losetup", "--detach", device)  # once it is unmounted
    try:
        yield folder
    finally:
        _run("umount", "--lazy", str(folder))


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
