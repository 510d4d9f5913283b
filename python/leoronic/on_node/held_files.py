"""On a node: puts the script's changes into a worker's files, which may be open.

As in a process pool, a descriptor or a mapping follows a file that the script rewrites,
and keeps one that it replaces. Where that is not certain, the worker must be replaced.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from typing import Callable, Iterator

from ..inputs.states import LOGS
from ..messages import NewFile
from ..shared.file_status import has_stamp, stamp_of


def held_files() -> set[str]:
    """Return the files that the processes of this task have open or mapped."""
    return _of_task(_opened_by) | _of_task(_mapped_by)


def processes_of_task() -> Iterator[str]:
    """Yield the folders in /proc of this task's processes."""
    session = os.getsid(0)
    yield "self"
    for name in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):
            if int(name) != os.getpid() and os.getsid(int(name)) == session:
                yield name


def _of_task(files_of: Callable[[str], set[str]]) -> set[str]:
    paths = set()
    for process in processes_of_task():
        with suppress(OSError):
            paths |= files_of(process)
    return paths


def _mapped_by(process: str) -> set[str]:
    with open(f"/proc/{process}/maps", errors="surrogateescape") as file:
        return {line[line.find("/") : -1] for line in file}


def _opened_by(process: str) -> set[str]:
    paths = set()
    for name in os.listdir(f"/proc/{process}/fd"):
        with suppress(OSError):
            paths.add(os.readlink(f"/proc/{process}/fd/{name}"))
    return paths


def put(path: str, update: NewFile, has_reader: bool, may_have_writer: bool) -> None:
    """Carry out an update. Raises OSError if only a new worker would be right."""
    if os.path.realpath(path) != path:
        raise OSError(f"{update.path} lies behind a link")
    if stat.S_ISDIR(update.mode):
        os.makedirs(path, exist_ok=True)
        return
    keeps_file = update.data is not None and (
        _is_followed(path, update, may_have_writer) if has_reader else may_have_writer
    )
    if os.path.lexists(path) and not keeps_file:
        (os.rmdir if os.path.isdir(path) else os.unlink)(path)
    if update.data is not None:
        os.makedirs(os.path.dirname(path), exist_ok=True)
        # Truncating it first would kill a thread that is reading its mapping.
        with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
            file.write(update.data)
            file.truncate()
        os.chmod(path, update.mode)
        os.utime(path, ns=(update.modified_ns, update.modified_ns))


def _is_followed(path: str, update: NewFile, may_have_writer: bool) -> bool:
    """Return whether those who have a file open are to see its update."""
    if any(os.path.exists(path + suffix) for suffix in LOGS):
        raise OSError(f"{update.path} is open with a log")
    if update.is_same_file is None or (may_have_writer and not update.is_same_file):
        raise OSError(f"{update.path} is open, and may have been replaced")
    if update.is_same_file and _is_copied_up(path) and path in _of_task(_mapped_by):
        raise OSError(f"{update.path} is mapped from the lower layer of a view")
    return update.is_same_file


def _is_copied_up(path: str) -> bool:
    """Return whether opening a file for writing copies it. Only descriptors follow."""
    before = stamp_of(os.stat(path))
    os.close(os.open(path, os.O_WRONLY))
    return not has_stamp(os.stat(path), before)
