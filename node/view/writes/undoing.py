"""Taking a task's writes out of a view, so that the next task of a batch can use it.

The parent process of tasks gets this source from its node, so it must not import
anything of Leoronic's.

The inputs of a batch are lower layers, so the upper one has only what the last task has
written. New files and folders are linked into a folder for the node to collect, and
then removed *through the overlay*, because the kernel forbids changing a mounted layer.
Nothing else is undone: after any other write the batch ends, and the node reads the
upper layer itself.
"""

from __future__ import annotations

import os
import select
import stat

O_PATH = 0o10000000
AUTOMATIC = "user.overlay.", "security."  # attributes that the kernel sets by itself
OPAQUE = "user.overlay.opaque"
OLD_FOLDERS_MAX = 16  # They stay in the upper layer, and are examined after each task.


class NotUndoable(Exception):
    """A task has done something that cannot be undone."""


class WriteUndoer:
    """Takes one task's writes out of a view, so that the next task can use it.

    Create it in the scratch directory, and call `begin` in the view. The arguments are
    those of Undoing, in node/running/interfaces.py.
    """

    def __init__(self, upper: str, lowers: list[str], others: list[str], denials: str):
        self._fds: list[int] = []
        try:
            self._scratch = self._open(".")
            self._upper = self._open(upper)
            self._lowers = [self._open(path, O_PATH) for path in lowers]
            self._others = [self._open(path) for path in others]
            self._denials = self._open(denials)
        except OSError:
            self.close()
            raise
        self._top = os.fstat(self._upper)
        self._state = self._current_state()
        self._mounts = select.poll()
        self._old_folders: dict[str, os.stat_result] = {}  # as the lower layers have it

    def _open(self, path: str, flags: int = os.O_RDONLY) -> int:
        self._fds.append(os.open(path, flags))
        return self._fds[-1]

    def begin(self) -> None:
        """Note the mounts of the view, which a task of root could change."""
        self._mounts.register(self._open("/proc/thread-self/mounts"), select.POLLPRI)

    def close(self) -> None:
        """Let go of the layers."""
        while self._fds:
            os.close(self._fds.pop())

    def _current_state(self) -> list[object]:
        """Return what no task of a batch may change."""
        state: list[object] = [os.fstat(self._denials).st_size, _look(self._upper)]
        for folder in self._others:
            state += _look(folder), os.listdir(folder)
        return state

    def undo(self, folder: str) -> bool | None:
        """Move a task's writes into an empty folder, and return whether it made any.

        None means that no task may follow. The writes are then still in the view.
        """
        new: list[tuple[str, os.stat_result]] = []  # outermost first
        try:
            self._scan("", self._upper, True, new)
            if self._mounts.poll(0) or self._current_state() != self._state:
                return None
            if new:
                self._link(new, folder)
        except (OSError, NotUndoable):
            return None
        self._remove(new)
        return bool(new)

    def _scan(
        self, prefix: str, fd: int, is_old: bool, new: list[tuple[str, os.stat_result]]
    ) -> None:
        for name in os.listdir(fd):
            path = prefix + name
            now = os.lstat(name, dir_fd=fd)
            before = self._beneath(path) if is_old else None
            if before is None:
                new.append((path, now))
            if stat.S_ISDIR(now.st_mode):
                inner = os.open(name, os.O_RDONLY, dir_fd=fd)
                try:
                    self._check_folder(path, inner, before)
                    self._scan(path + "/", inner, before is not None, new)
                finally:
                    os.close(inner)
            elif (
                before is not None or not stat.S_ISREG(now.st_mode) or now.st_nlink > 1
            ):
                raise NotUndoable

    def _beneath(self, path: str) -> os.stat_result | None:
        if path in self._old_folders:
            return self._old_folders[path]
        for lower in self._lowers:
            try:
                return os.lstat(path, dir_fd=lower)
            except FileNotFoundError:
                pass
        return None

    def _check_folder(self, path: str, fd: int, before: os.stat_result | None) -> None:
        mode, group, attributes = _look(fd)
        if attributes or group != self._top.st_gid or mode & 0o7700 != 0o700:
            raise NotUndoable
        if before is not None:
            self._old_folders[path] = before
            is_replaced = mode != before.st_mode or OPAQUE in os.listxattr(fd)
            if is_replaced or len(self._old_folders) > OLD_FOLDERS_MAX:
                raise NotUndoable

    def _link(self, new: list[tuple[str, os.stat_result]], folder: str) -> None:
        scratch = self._scratch
        old = [
            (path, status)
            for path, status in self._old_folders.items()
            if any(each.startswith(path + "/") for each, _ in new)
        ]
        folders = sorted([*old, *(each for each in new if stat.S_ISDIR(each[1][0]))])
        self._claim(folder)
        for path, _ in folders:
            os.mkdir(f"{folder}/{path}", 0o700, dir_fd=scratch)
        for path, status in new:
            if stat.S_ISREG(status.st_mode):
                kept = f"{folder}/{path}"
                os.link(path, kept, src_dir_fd=self._upper, dst_dir_fd=scratch)
        for path, status in folders:
            os.chmod(f"{folder}/{path}", stat.S_IMODE(status.st_mode), dir_fd=scratch)
            os.utime(f"{folder}/{path}", ns=_times(status), dir_fd=scratch)

    def _claim(self, folder: str) -> None:
        """Make a folder, or take the one that the node has emptied after a batch."""
        try:
            os.mkdir(folder, 0o700, dir_fd=self._scratch)
        except FileExistsError:
            fd = os.open(folder, os.O_RDONLY | os.O_NOFOLLOW, dir_fd=self._scratch)
            try:
                if os.listdir(fd):
                    raise
            finally:
                os.close(fd)

    def _remove(self, new: list[tuple[str, os.stat_result]]) -> None:
        """The current directory is the view's. An error makes the run void."""
        for path, status in reversed(new):
            (os.rmdir if stat.S_ISDIR(status.st_mode) else os.unlink)(path)
        for path, before in ((".", self._top), *self._old_folders.items()):
            if os.lstat(path, dir_fd=self._upper).st_mtime_ns != before.st_mtime_ns:
                os.utime(path, ns=_times(before))


def _look(folder: int) -> tuple[int, int, list[str]]:
    """Return a directory's mode, its group and the attributes that a task has set."""
    status = os.fstat(folder)
    names = os.listxattr(folder)
    return (
        status.st_mode,
        status.st_gid,
        [n for n in names if not n.startswith(AUTOMATIC)],
    )


def _times(status: os.stat_result) -> tuple[int, int]:
    return status.st_atime_ns, status.st_mtime_ns
