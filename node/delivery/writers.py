"""Finding the processes of this machine that have a file open for writing.

Linux refuses a read lease on such a file, so a few system calls clear any other file.
/proc tells who the writers are and how they write. It also decides where a lease proves
nothing: on a file server, or for another user's file.

There, only the user's own processes are found, and one that opened the file after the
add and less than a second before the delivery may be missed. On overlayfs, a mapping is
missed once its descriptor is closed; Python's mmap keeps one by default.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import os
import stat
import time
from contextlib import suppress
from enum import Enum
from typing import Iterator

from node.kernel.file_calls import is_lease_refused
from records.compat import NamedTuple

SURVEY_NS = 10**9  # Without leases, one survey of /proc is reused for this long.
SERVERS = ("nfs", "nfs4", "cifs", "smb3")  # These also refuse leases on unused files.


class WriteMode(Enum):
    """How a process writes to a file."""

    APPENDING = "appending"
    UPDATING = "updating"  # It reads too, so it can see what others write.
    MAPPED = "mapped"
    EXCLUSIVE = "exclusive"  # It holds a lock, or only writes on from its own position.


class Writer(NamedTuple):
    """One descriptor or shared mapping through which a file can change."""

    who: str  # as a note names the process
    mode: WriteMode


UNSEEN = Writer("another program", WriteMode.EXCLUSIVE)  # /proc hides it from us


class ProcessSurvey:
    """What the visible processes had open for writing at one time.

    Files are listed by their last names, which hold in every mount namespace. Asking
    for the status of each could hang on an unrelated file server.
    """

    def __init__(self) -> None:
        self.began_ns = time.time_ns()
        self._descriptors: dict[str, list[tuple[str, str]]] = {}  # pid and number
        self._mappings: dict[tuple[str, int], set[str]] = {}  # name, inode -> pids
        for pid in filter(str.isdigit, _names_in("/proc")):
            self._add(pid)
        self._servers = {
            line.split()[2]
            for line in _lines("/proc/self/mountinfo")
            if line.partition(" - ")[2].partition(" ")[0] in SERVERS
        }
        self.ended_ns = time.time_ns()

    def _add(self, pid: str) -> None:
        for number in _names_in(f"/proc/{pid}/fd"):
            link = f"/proc/{pid}/fd/{number}"
            with suppress(OSError):
                if os.lstat(link).st_mode & stat.S_IWUSR:
                    name = os.path.basename(os.readlink(link))
                    self._descriptors.setdefault(name, []).append((pid, number))
        for line in _lines(f"/proc/{pid}/maps"):
            rights = line.partition(" ")[2][:4]
            if rights.endswith("s") and "w" in rights:
                file = os.path.basename(line), int(line.split()[4])
                self._mappings.setdefault(file, set()).add(pid)

    def is_on_server(self, status: os.stat_result) -> bool:
        """Return whether a refused lease says nothing about a file."""
        return f"{os.major(status.st_dev)}:{os.minor(status.st_dev)}" in self._servers

    def is_written(self, path: str) -> bool:
        """Return whether a file, or the one behind a link, has any writer."""
        real = os.path.realpath(path) if os.path.islink(path) else path
        try:
            return any(self.writers(real, os.stat(real)))
        except OSError:
            return False

    def writers(self, path: str, status: os.stat_result) -> Iterator[Writer]:
        """Yield the writers of a file."""
        name = os.path.basename(path)
        for pid, number in self._descriptors.get(name, ()):
            with suppress(OSError, KeyError):  # It has been closed.
                if os.path.samestat(os.stat(f"/proc/{pid}/fd/{number}"), status):
                    yield Writer(_who(pid), _write_mode(pid, number))
        for pid in self._mappings.get((name, status.st_ino), ()):
            yield Writer(_who(pid), WriteMode.MAPPED)


class Writers:
    """Finds the writers of files. Any thread may use it."""

    def __init__(self) -> None:
        self._survey: ProcessSurvey | None = None

    def of(self, path: str, status: os.stat_result, since_ns: int = 0) -> list[Writer]:
        """Return a file's writers, trusting no survey from before `since_ns`."""
        if not stat.S_ISREG(status.st_mode):
            return []
        is_refused = is_lease_refused(path)
        if is_refused is False:
            return []
        last = self._survey
        if last and (is_refused is None or last.is_on_server(status)):
            is_recent = 0 <= time.time_ns() - last.ended_ns < SURVEY_NS
            is_valid = is_recent and last.began_ns > since_ns
            if is_valid and not any(last.writers(path, status)):
                return []
        self._survey = survey = ProcessSurvey()
        found = list(survey.writers(path, status))
        if found or survey.is_on_server(status):
            return found
        return [UNSEEN] if is_lease_refused(path) else []


def _write_mode(pid: str, number: str) -> WriteMode:
    lines = _lines(f"/proc/{pid}/fdinfo/{number}")
    fields = dict(line.partition(":")[::2] for line in lines)
    flags = int(fields["flags"], 8)
    if flags & os.O_APPEND:
        return WriteMode.APPENDING
    is_shared = flags & os.O_RDWR and "lock" not in fields
    return WriteMode.UPDATING if is_shared else WriteMode.EXCLUSIVE


def _who(pid: str) -> str:
    return f"{''.join(_lines(f'/proc/{pid}/comm')) or 'a program'} (pid {pid})"


def _names_in(directory: str) -> list[str]:
    try:
        return os.listdir(directory)
    except OSError:
        return []


def _lines(path: str) -> list[str]:
    try:
        with open(path, "rb") as file:
            return os.fsdecode(file.read()).split("\n")[:-1]
    except OSError:
        return []
