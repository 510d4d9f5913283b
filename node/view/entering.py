"""Entering namespaces, and mounting a view in them.

The parent process of tasks runs `enter` between fork and exec. It gets this source from
its node, so this module must not import anything of Leoronic's. After a pivot, nothing
can be imported at all.

A *step* is a verb and its paths; mount_plan.py makes them.
"""

from __future__ import annotations

import ctypes
import os

CLONE_NEWNS, CLONE_NEWUSER = 0x20000, 0x10000000
MS_RDONLY, MS_NOSUID, MS_NODEV = 1, 2, 4
MS_BIND, MS_REC, MS_SLAVE = 0x1000, 0x4000, 0x80000
MNT_DETACH = 2
O_PATH = 0o10000000
# Without `volatile`, each unmount would sync the worker's whole disk.
OVERLAY = "lowerdir={},upperdir={},workdir={},userxattr,volatile"

_libc = ctypes.CDLL(None, use_errno=True)


def call(name: str, *arguments: str | int | None) -> None:
    """Call a function of the C library. Raises OSError."""
    converted = [
        os.fsencode(each) if isinstance(each, str) else ctypes.c_ulong(each or 0)
        for each in arguments
    ]
    if getattr(_libc, name)(*converted) < 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{name} {arguments[:2]}: {os.strerror(number)}")


def make_namespaces(ids: tuple[int, int] | None) -> None:
    """Get mounts of our own; with a user and a group id, a user namespace too."""
    uid, gid = os.geteuid(), os.getegid()
    call("unshare", CLONE_NEWNS | (0 if ids is None else CLONE_NEWUSER))
    if ids is not None:
        maps = f"{ids[0]} {uid} 1", f"{ids[1]} {gid} 1"
        for name, text in zip(("setgroups", "uid_map", "gid_map"), ("deny", *maps)):
            with open("/proc/self/" + name, "wb", 0) as file:
                file.write(text.encode())
    call("mount", None, "/", None, MS_REC | MS_SLAVE, None)


def overlay(lower: str, upper: str, work: str, point: str) -> None:
    """Mount an overlay. Descriptors stand for the paths, which may contain commas."""
    fds = [os.open(path, O_PATH) for path in (lower, upper, work)]
    options = OVERLAY.format(*(f"/proc/self/fd/{fd}" for fd in fds))
    try:
        call("mount", "leoronic", point, "overlay", 0, options)
    finally:
        for fd in fds:
            os.close(fd)


def _bind(source: str, point: str) -> None:
    call("mount", source, point, None, MS_BIND | MS_REC, None)


def _bind_if_there(source: str, point: str) -> None:
    if os.path.exists(source) and os.path.exists(point):
        _bind(source, point)


def _alias(source: str, point: str) -> None:
    call("mount", source, point, None, MS_BIND, None)


def _pivot(root: str, old: str) -> None:
    call("pivot_root", root, root + old)
    os.chdir("/")


def _detach(point: str) -> None:
    call("umount2", point, MNT_DETACH)


def enter(server: int, scratch: str, steps: list[list[str]], directory: str) -> None:
    """Copy the mounts of the view's server with this pid, and add a run's own."""
    fds = [
        os.open(f"/proc/{server}/ns/{name}", os.O_RDONLY) for name in ("user", "mnt")
    ]
    if not os.path.samestat(os.fstat(fds[0]), os.stat("/proc/self/ns/user")):
        call("setns", fds[0], CLONE_NEWUSER)
    call("setns", fds[1], CLONE_NEWNS)
    call("unshare", CLONE_NEWNS)
    os.chdir(scratch)
    for verb, *paths in steps:
        if verb == "overlay":
            overlay(*paths)
        elif verb == "detach":
            _detach(*paths)
        else:
            _WITH_TWO_PATHS[verb](*paths)
    os.chdir(directory)


_WITH_TWO_PATHS = {
    "bind": _bind,
    "bind if there": _bind_if_there,
    "alias": _alias,  # without the mounts below it
    "pivot": _pivot,
}
