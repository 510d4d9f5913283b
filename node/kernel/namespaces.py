"""Entering namespaces, and mounting a view in them.

The parent process of tasks starts each bash from a thread that has entered the view,
since a fork of Python costs twice as much as a short task. It gets this source from its
node, so this module must not import anything of Leoronic's. In a view, nothing may be
imported at all.

A *step* is a verb and its paths; mount_plan.py and lending.py make them.
"""

from __future__ import annotations

import ctypes
import os
import sys
import threading
import time

TYPE_CHECKING = False  # typing would slow the start
if TYPE_CHECKING:
    from typing import Callable

CLONE_FS, CLONE_NEWNS, CLONE_NEWUSER = 0x200, 0x20000, 0x10000000
MS_RDONLY, MS_NOSUID, MS_NODEV = 1, 2, 4
MS_BIND, MS_REC, MS_SLAVE = 0x1000, 0x4000, 0x80000
MNT_DETACH = 2
O_PATH = 0o10000000
LEAVING_S = 0.0001  # between two looks at a thread that is ending
# Without `volatile`, each unmount would sync the worker's whole disk.
OVERLAY = "userxattr,volatile,upperdir={},workdir={},lowerdir="
# Otherwise files have their layer's device, and `du -x` takes each for a mount point.
# The layer goes into the high bits of inode numbers, which 32-bit programs may reject.
# To list a merged folder, the kernel then looks up each name, even a mount that hangs.
ONE_DEVICE = "xino=on," if sys.maxsize > 2**32 else ""
REFERENCES = "userxattr,lowerdir={}::{}"  # The second layer supplies only data.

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
    uid = os.geteuid()
    gid = os.getegid()
    call("unshare", CLONE_NEWNS | (0 if ids is None else CLONE_NEWUSER))
    if ids is not None:
        maps = f"{ids[0]} {uid} 1", f"{ids[1]} {gid} 1"
        for name, text in zip(("setgroups", "uid_map", "gid_map"), ("deny", *maps)):
            with open("/proc/self/" + name, "wb", 0) as file:
                file.write(text.encode())
    call("mount", None, "/", None, MS_REC | MS_SLAVE, None)


def _mount_overlay(options: str, paths: tuple[str, ...], point: str) -> None:
    """Mount an overlay. Descriptors stand for the paths, which may contain commas."""
    fds = [os.open(path, O_PATH) for path in paths]
    options = options.format(*(f"/proc/self/fd/{fd}" for fd in fds))
    try:
        call("mount", "leoronic", point, "overlay", 0, options)
    finally:
        for fd in fds:
            os.close(fd)


def overlay(lower: str, upper: str, work: str, point: str, *between: str) -> None:
    """Mount an overlay, perhaps with further layers between the lower and the upper."""
    lowers = *between, lower
    options = ONE_DEVICE + OVERLAY + ":".join(["{}"] * len(lowers))
    _mount_overlay(options, (upper, work, *lowers), point)
    try:  # The kernel's own folders have mode 0, at which a user's `find` would fail.
        for folder in "work", "work/incompat", "work/incompat/volatile":
            os.chmod(f"{work}/{folder}", 0o700)
    except OSError:
        pass  # Another kernel may have other folders.


def _lend(held: list[int], point: str, folder: str, *files: str) -> list[str]:
    """Mount files of a folder under other names, and return the layers that this made.

    `files` has two words for each: its path in the folder, and how it is to appear.
    Opening each proves that it works, and protects it from removal while it is `held`.
    """
    try:
        call("mount", "leoronic", point, "tmpfs", 0, "mode=700")
        pairs = zip(files[::2], files[1::2])
        paths = [_make_reference(point, at, *look.split(" ", 3)) for at, look in pairs]
        _mount_overlay(REFERENCES, (point, folder), point)
        for path in paths:
            held.append(os.open(path, os.O_RDONLY))
    except (OSError, OverflowError):  # The server supplies the same bytes.
        while os.path.ismount(point):
            _detach(point)
        return []
    return [point]


def _make_reference(
    top: str, source: str, size: str, mode: str, time_ns: str, name: str
) -> str:
    path = f"{top}/{name}"
    os.makedirs(os.path.dirname(path), exist_ok=True)
    os.mknod(path)
    os.truncate(path, int(size))
    os.setxattr(path, "user.overlay.metacopy", b"")
    os.setxattr(path, "user.overlay.redirect", b"/" + os.fsencode(source))
    os.utime(path, ns=(time.time_ns(), int(time_ns)))
    os.chmod(path, int(mode))
    return path


def _empty(folder: str) -> None:
    for each in list(os.scandir(folder)):
        if each.is_dir(follow_symlinks=False):
            _empty(each.path)
            os.rmdir(each.path)
        else:
            os.unlink(each.path)


def _bind(source: str, point: str) -> None:
    call("mount", source, point, None, MS_BIND | MS_REC, None)


def _bind_if_there(source: str, point: str) -> None:
    try:  # Unlike a status, this needs no answer from a mount's server.
        for path in source, point:
            os.close(os.open(path, O_PATH))
    except OSError:
        return
    _bind(source, point)


def _alias(source: str, point: str) -> None:
    call("mount", source, point, None, MS_BIND, None)


def _pin(point: str) -> None:
    """Keep a disk at its mount point here, even if it is unmounted elsewhere."""
    fd = os.open(point, O_PATH)
    try:
        source = f"/proc/self/fd/{fd}"
        call("mount", None, source, None, MS_SLAVE, None)  # It must be a mount.
        _bind(source, point)
    finally:
        os.close(fd)


def _pivot(root: str, old: str) -> None:
    call("pivot_root", root, root + old)
    os.chdir("/")


def _detach(point: str) -> None:
    call("umount2", point, MNT_DETACH)


def _take_steps(steps: list[list[str]], held: list[int]) -> None:
    lent: list[str] = []  # a layer for the next overlay
    for verb, *paths in steps:
        if verb == "overlay":
            _empty(paths[2])  # A volatile overlay leaves a mark against another mount.
            try:
                overlay(*paths[:4], *lent, *paths[4:])
            except OSError:
                if not lent:
                    raise
                # On a stacked file system, the layer of lent files is one too many.
                _empty(paths[2])
                overlay(*paths)
            lent = []
        elif verb == "lend":
            lent = _lend(held, *paths)
        elif verb == "pin":
            _pin(*paths)
        elif verb == "detach":
            _detach(*paths)
        else:
            _WITH_TWO_PATHS[verb](*paths)


class ViewClient:
    """Lets this process enter the views of the server that has a given pid.

    The process must have one thread. It joins the server's user namespace for good.
    """

    def __init__(self, server: int) -> None:
        self._server = server
        self._is_in_view = False
        self._root = ""  # of the thread that is in a view
        self._entered = threading.Lock()
        self._left = threading.Lock()
        self._entered.acquire()  # Each is released to wake the other thread.
        self._left.acquire()
        try:  # Before Python 3.9, the end of a thread would load it from the view.
            ctypes.CDLL("libgcc_s.so.1")
        except OSError:
            pass
        if os.readlink(f"/proc/{server}/ns/user") != os.readlink("/proc/self/ns/user"):
            self._join("user", CLONE_NEWUSER)

    def _join(self, name: str, kind: int) -> None:
        fd = os.open(f"/proc/{self._server}/ns/{name}", os.O_RDONLY)
        try:
            call("setns", fd, kind)
        finally:
            os.close(fd)

    def start(
        self,
        scratch: str,
        steps: list[list[str]],
        directory: str,
        spawn: Callable[[str], None],
    ) -> None:
        """Add a run's mounts to a copy of the server's, and call `spawn(root)` there.

        `root` is a path that leads into the view until `leave`, and never into another.
        """
        errors: list[Exception] = []

        def enter() -> None:
            held: list[int] = []
            try:
                thread = os.readlink("/proc/thread-self").rpartition("/")[2]
                self._root = f"/proc/{thread}/root"
                call("unshare", CLONE_FS)
                self._join("mnt", CLONE_NEWNS)
                call("unshare", CLONE_NEWNS)
                os.chdir(scratch)
                _take_steps(steps, held)
                os.chdir(directory)
                spawn(self._root)
            except Exception as error:  # It is raised again below.
                errors.append(error)
            self._entered.release()
            self._left.acquire()
            for fd in held:
                os.close(fd)

        try:
            threading.Thread(target=enter, daemon=True).start()
        except RuntimeError:
            raise BlockingIOError("no thread can be started") from None
        self._is_in_view = True
        self._entered.acquire()
        if errors:
            self.leave()
            raise errors[0]

    def leave(self) -> None:
        """End the thread in a view, if there is one, and wait until it has unmounted.

        The kernel does that after the point at which a thread can be joined.
        """
        if self._is_in_view:
            self._left.release()
        while self._is_in_view:
            time.sleep(LEAVING_S)
            self._is_in_view = os.path.lexists(self._root)


_WITH_TWO_PATHS = {
    "bind": _bind,
    "bind if there": _bind_if_there,
    "alias": _alias,  # without the mounts below it
    "pivot": _pivot,
}
