"""Making many files and directories survive a power cut at once. May block."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Collection

from node.disk import sync
from node.kernel.mounts import write_out

SYNC_EACH_MAX = 32  # for more paths, one sync of the whole file system is quicker


def sync_all(paths: Collection[str]) -> None:
    """Sync those of some paths that still exist. Raises OSError."""
    if len(paths) > SYNC_EACH_MAX and _sync_file_systems(paths):
        return
    closed = []
    for path in paths:
        try:
            with suppress(FileNotFoundError, NotADirectoryError):
                sync(path)
        except PermissionError:  # A directory may be writable but not readable.
            closed.append(path)
    if closed and not _sync_file_systems(closed):
        os.sync()


def _sync_file_systems(paths: Collection[str]) -> bool:
    try:
        folders = set(map(_nearest_open_folder, paths))
        for folder in {os.stat(each).st_dev: each for each in folders}.values():
            write_out(folder)
    except (ImportError, OSError):  # Python may lack ctypes.
        return False
    return True


def _nearest_open_folder(path: str) -> str:
    while path != "/" and not os.access(path + "/", os.R_OK):
        path = os.path.dirname(path)
    return path
