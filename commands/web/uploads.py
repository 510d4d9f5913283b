"""The files that are dropped on the page, in a directory for each job.

A file gets its name only when all of it is on the disk, and only its owner can read it.
It never writes through a link, and another file of that name is kept as NAME.~1~.
"""

from __future__ import annotations

import errno
import filecmp
import os
import stat
import tempfile
import threading
from contextlib import suppress
from itertools import count
from typing import Iterable, Sequence

from commands.web.access import HttpRefusal
from node.contents.spelling import BACKUP
from node.errors import words
from records.keys import is_name

TOP = "~/leoronic-page"  # The jobs' results come here too.
NEW_MODE = 0o600
NO_ROOM = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


def job_directory(job: str) -> str:
    """Return the directory for a job's uploads and results, or refuse its name."""
    if not is_name(job) or job.startswith("."):
        raise HttpRefusal(
            400,
            f"the name cannot be {job}. Begin with a letter or digit, and use up to 64 "
            "letters, digits, dots, dashes or underscores, but not all or last",
        )
    return os.path.join(os.path.expanduser(TOP), job)


class Uploads:
    """Stores files. Any thread may use it."""

    def __init__(self) -> None:
        self._partial: set[str] = set()
        self._naming = threading.Lock()

    def store(self, job: str, parts: Sequence[str], pieces: Iterable[bytes]) -> None:
        """Store a file at a path in a job's directory, or raise HttpRefusal."""
        name = "/".join(parts)
        if not parts or any(x in ("", ".", "..") or "/" in x for x in parts):
            raise HttpRefusal(400, "nothing was stored; use /api/upload/NAME/FILE")
        path = job_directory(job)
        try:
            for part in parts:
                if os.path.islink(path):
                    problem = f"{path} is a link; give the job another name"
                    raise HttpRefusal(409, f"{name} was not stored: {problem}")
                os.makedirs(path, exist_ok=True)
                path = os.path.join(path, part)
            self._write(path, pieces)
        except OSError as error:
            status = 507 if error.errno in NO_ROOM else 409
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
            with self._naming:
                _keep_other_version(path, partial)
                os.replace(partial, path)
        finally:
            with suppress(FileNotFoundError):
                os.unlink(partial)
            self._partial.remove(partial)


def _keep_other_version(path: str, new: str) -> None:
    if os.path.isfile(path) and not os.path.islink(path):
        if not filecmp.cmp(path, new, shallow=False):
            names = (path + BACKUP.format(number) for number in count(1))
            os.rename(path, next(x for x in names if not os.path.lexists(x)))


def _mode_for(path: str) -> int:
    """Keep the owner's permissions of a file that is replaced, and nobody else's."""
    try:
        mode = os.lstat(path).st_mode
    except FileNotFoundError:
        return NEW_MODE
    return mode & stat.S_IRWXU if stat.S_ISREG(mode) else NEW_MODE
