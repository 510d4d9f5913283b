"""The mounts that depend on a server, and how to keep clear of one that hangs.

Even the status of such a mount point may never come, and the thread that waits for it
can keep its process from exiting. So they are found in the kernel's table, and only a
child process tries whether one answers.
"""

from __future__ import annotations

import os
import re
import threading
import time
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from subprocess import Popen

LINK_HOPS_MAX = 40  # as in Linux
ANSWER_S = 3.0  # A mount that takes longer is left alone until a task uses it.
TRUSTED_S = 30.0  # for which it is then not tried again
_REMOTE = re.compile(
    r"fuse(?:\..*)?|nfs4?|cifs|smb3|autofs|9p|virtiofs|ceph|afs|lustre|gpfs|beegfs"
)

_trying = threading.Lock()
_unanswered: dict[str, tuple[Popen[bytes], float]] = {}  # each trial, and its end


def unescaped(field: str) -> str:
    """Return the path that a field of the table of mounts stands for."""
    return re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), field)


@lru_cache(maxsize=1)
def _remote_points(table: bytes) -> frozenset[str]:
    rows = (line.partition(" - ") for line in os.fsdecode(table).split("\n")[:-1])
    kinds = {first.split(" ")[4]: rest.partition(" ")[0] for first, _, rest in rows}
    return frozenset(unescaped(p) for p in kinds if _REMOTE.fullmatch(kinds[p]))


class RemoteMounts:
    """One look at them. Those around a path that is `in_use` anyway do not count."""

    def __init__(self, in_use: str = "") -> None:
        self.points: set[str] = set()
        self._verdicts: dict[str, bool] = {"": False}
        with suppress(OSError), open("/proc/self/mountinfo", "rb") as file:
            points = _remote_points(file.read()) - {"/"}
            self.points = {p for p in points if not f"{in_use}/".startswith(p + "/")}

    def resolve(self, path: str) -> tuple[str, str]:
        """Return the first mount point to which an absolute path leads, and the path.

        Links are followed up to that point. Without one, both are ''.
        """
        names = path.split("/")[::-1]
        real = ""
        hops = 0
        while names and self.points and hops <= LINK_HOPS_MAX:
            step = os.path.normpath(f"{real}/{names.pop()}").rstrip("/")
            if step in self.points:
                return step, os.path.normpath("/".join([step, *names[::-1]]))
            try:
                target = os.readlink(step)
            except (OSError, ValueError):
                real = step
            else:
                names += target.split("/")[::-1]
                real = "" if target.startswith("/") else real
                hops = hops + 1
        return "", ""

    def hangs(self, path: str) -> bool:
        """Return whether a path leads to a mount that does not answer in time."""
        point, _ = self.resolve(path)
        if point not in self._verdicts:
            with _trying:
                self._verdicts[point] = not _answers(point)
        return self._verdicts[point]


def _answers(point: str) -> bool:
    from subprocess import DEVNULL, Popen, TimeoutExpired

    if point in _unanswered:
        trial, ended = _unanswered[point]
        if trial.poll() is None or time.monotonic() < ended + TRUSTED_S:
            return False
        del _unanswered[point]
    name = f"{point}/.leoronic-{os.urandom(6).hex()}"  # No cache knows it.
    words = ["/bin/sh", "-c", 'test -e "$0"', name]
    trial = Popen(words, stdin=DEVNULL, stdout=DEVNULL, stderr=DEVNULL, cwd="/")
    try:
        trial.wait(ANSWER_S)
    except TimeoutExpired:
        trial.kill()
        _unanswered[point] = trial, time.monotonic()
    return point not in _unanswered
