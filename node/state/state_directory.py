"""The state directory as a whole: its lock, its format number and what is set aside."""

from __future__ import annotations

import contextlib
import fcntl
import itertools
import os
import time

from node.config.homes import LOCK_NAME
from node.disk import write_atomically
from node.errors import Misuse, Quit
from node.version import FORMAT

FORMAT_NAME = "format"  # the file with the number; formats 1 and 2 have none
UNUSED = "unused"  # a file: no start has succeeded here yet; `leoronic` looks for it
DAMAGED = "damaged-"  # the prefix of what could not be read and was set aside
EXAMINED = "examined"  # a file in such a folder: it has no more format 1 tasks to give


class InUse(Misuse):
    """Another process has this state directory; nothing in it was touched."""


def take(home: str) -> int:
    """Create the directory if necessary, check it and lock it; return the lock."""
    os.makedirs(home, 0o700, exist_ok=True)
    status = os.stat(home)
    was_exposed = status.st_mode & 0o022 and os.listdir(home)
    if status.st_uid != os.geteuid() or was_exposed:
        raise Quit(
            f"the state directory {home} belongs to another user, or others could "
            "write to it; set LEORONIC_HOME to a new one"
        )
    _refuse_unknown_format(home)
    lock_fd = lock(home)
    with contextlib.suppress(OSError):  # a full disk, or a file system without modes
        os.chmod(home, 0o700)
        os.pwrite(lock_fd, b"%-10d\n" % os.getpid(), 0)
        if os.listdir(home) == [LOCK_NAME]:
            open(os.path.join(home, UNUSED), "x").close()
    return lock_fd


def mark_used(home: str) -> None:
    """Note that this machine has had a node, so that no temporary one replaces it."""
    with contextlib.suppress(OSError):
        os.unlink(os.path.join(home, UNUSED))


def lock(home: str) -> int:
    """Lock a state directory or raise InUse; return the descriptor that holds it."""
    fd = os.open(os.path.join(home, LOCK_NAME), os.O_RDWR | os.O_CREAT, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        owner = os.read(fd, 32).decode("ascii", "replace").strip()
        os.close(fd)
        text = f"it is already running on this machine, as process {owner}"
        text += "\n  To see its work: leoronic_jobs\n  To stop it: leoronic_stop"
        if os.environ.get("LEORONIC_HOME"):
            text += f"\n  A second node needs a LEORONIC_HOME other than {home}"
        raise InUse(text) from None
    return fd


def stored_format(home: str) -> str | None:
    """Return the text of the file with the number, if there is one."""
    try:
        with open(os.path.join(home, FORMAT_NAME), "rb") as file:
            return file.readline(20).decode("ascii", "replace").strip()
    except FileNotFoundError:
        return None


def _refuse_unknown_format(home: str) -> None:
    stored = stored_format(home)
    if stored is None:
        return
    if not stored.isdecimal():
        raise Quit(
            f"{home}/{FORMAT_NAME} should hold a number, but holds {stored!a}. Nothing "
            f"was changed. If this version wrote the directory, put {FORMAT} into that "
            "file; otherwise set LEORONIC_HOME to another directory"
        )
    if int(stored) > FORMAT:
        raise Quit(
            f"the state directory {home} was written by a newer Leoronic (format "
            f"{stored}; this version reads up to {FORMAT}). Nothing was changed. Start "
            "the newer version, or set LEORONIC_HOME to another directory"
        )


def record_format(home: str) -> None:
    """Note that the directory now has the current format."""
    if stored_format(home) != str(FORMAT):
        write_atomically(os.path.join(home, FORMAT_NAME), b"%d\n" % FORMAT)


def set_aside(home: str) -> list[str]:
    """Return the paths of everything that was set aside as damaged, oldest first."""
    names = sorted(name for name in os.listdir(home) if name.startswith(DAMAGED))
    return [os.path.join(home, name) for name in names]


def dated_path(home: str, prefix: str) -> str:
    """Return an unused path in the directory: the prefix, then the date and time."""
    first = os.path.join(home, prefix + time.strftime("%Y%m%d-%H%M%S"))
    later = (f"{first}-{number}" for number in itertools.count(2))
    return next(p for p in itertools.chain([first], later) if not os.path.lexists(p))
