"""Making many files and directories survive a power cut at once. May block."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Collection

from node.disk import sync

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
    """Sync the file systems that hold these paths; Python has no call for that."""
    import subprocess

    quiet = subprocess.DEVNULL
    try:
        folders = set(map(_nearest_open_folder, paths))
        command = ["sync", "-f", *{os.stat(f).st_dev: f for f in folders}.values()]
        return subprocess.call(command, stdin=quiet, stdout=quiet, stderr=quiet) == 0
    except OSError:
        return False


def _nearest_open_folder(path: str) -> str:
    while path != "/" and not os.access(path + "/", os.R_OK):
        path = os.path.dirname(path)
    return path
