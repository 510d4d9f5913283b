"""The files that are dropped on the page, in a directory for each job.

A file gets its name only when all of it is on the disk. It replaces a link rather than
writing through it, and only its owner can read it.
"""

from __future__ import annotations

import errno
import os
import re
import stat
import tempfile
from contextlib import suppress
from typing import Iterable

from commands.web.access import HttpRefusal
from node.errors import words

TOP = "~/leoronic-page"  # The jobs' results come here too.
NEW_MODE = 0o600
NO_ROOM = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


def job_directory(job: str) -> str:
    """Create and return the directory for a job's uploads and results."""
    if not re.fullmatch(r"\w[\w.-]{0,40}", job):
        raise HttpRefusal(
            400, f"the name cannot be {job}; use letters, digits and dashes"
        )
    directory = os.path.join(os.path.expanduser(TOP), job)
    os.makedirs(directory, exist_ok=True)
    return directory


class Uploads:
    """Stores files. Any thread may use it."""

    def __init__(self) -> None:
        self._partial: set[str] = set()

    def store(self, job: str, name: str, pieces: Iterable[bytes]) -> None:
        """Store a file for a job, or raise HttpRefusal and keep an existing one."""
        name = os.path.basename(name)
        if name in ("", ".", ".."):
            raise HttpRefusal(400, "nothing was stored, because the file has no name")
        try:
            directory = job_directory(job)
            if os.path.islink(directory):
                problem = f"{TOP}/{job} is a link; give the job another name"
                raise HttpRefusal(409, f"{name} was not stored: {problem}")
            self._write(os.path.join(directory, name), pieces)
        except OSError as error:
            status = 507 if error.errno in NO_ROOM else 503
            text = f"{name} was not stored in {TOP}/{job}: {words(error)}"
            raise HttpRefusal(status, text) from None

    def close(self) -> None:
        """Remove the files that are still arriving."""
        for path in list(self._partial):
            with suppress(OSError):
                os.unlink(path)

    def _write(self, path: str, pieces: Iterable[bytes]) -> None:
        fd, partial = tempfile.mkstemp(prefix=".upload-", dir=os.path.dirname(path))
        self._partial.add(partial)
        try:
            with open(fd, "wb") as file:
                for piece in pieces:
                    file.write(piece)
                file.flush()
                with suppress(PermissionError):  # FAT has no modes.
                    os.fchmod(fd, _mode_for(path))
                os.fsync(fd)  # Some file systems report a full disk only now.
            os.replace(partial, path)
        finally:
            with suppress(FileNotFoundError):
                os.unlink(partial)
            self._partial.remove(partial)


def _mode_for(path: str) -> int:
    """Keep the owner's permissions of a file that is replaced, and nobody else's."""
    try:
        mode = os.lstat(path).st_mode
    except FileNotFoundError:
        return NEW_MODE
    return mode & stat.S_IRWXU if stat.S_ISREG(mode) else NEW_MODE
