"""Compares what calls have found at some paths with what the script has there.

Two questions are asked of a Look. Is it still *current*? Otherwise a warm worker's copy
of the files is out of date, or a stored result is. Does it show a *gap*: something that
the script's machine had all along, and the node did not?
"""

from __future__ import annotations

import math
import os
import sys
import time
from contextlib import suppress
from typing import Iterable, Iterator, Sequence

from ..inputs import states
from ..inputs.call_files import View
from ..inputs.states import ABSENT, DIRECTORY, SPECIAL, status_at
from ..messages import Look, Use, Whose

COPIES = Whose.COPY, Whose.MISPLACED
REMARKS = Use.UNKNOWN, Use.HINDERED, Use.SPLIT  # They have no path.


def context_of(directory: str) -> dict[str, str]:
    """Return ScriptSite.context."""
    packages = (path for path in map(str, sys.path) if path.endswith("-packages"))
    programs = (p for p in os.environ.get("PATH", "").split(":") if os.path.isdir(p))
    return {
        "directory": directory,
        "packages": ":".join(packages),
        "PATH": ":".join(dict.fromkeys(programs)),
    }


def _is_rerouted(path: str, since_ns: int, home: str) -> bool:
    """Return whether a link or a folder on the way to a path has been put there since.

    Renaming a folder changes only its ctime. A change within it sets both times.
    """
    path = os.path.dirname(path)
    with suppress(OSError):
        while not states.lies_in(home, path):
            status = os.lstat(path)
            if status.st_ctime_ns > since_ns:
                if os.path.islink(path) or status.st_mtime_ns <= since_ns:
                    return True
            path = os.path.dirname(path)
    return False


def _changed_ns(path: str) -> int:
    with suppress(OSError):
        status = os.lstat(path)
        return max(status.st_ctime_ns, os.stat(path).st_ctime_ns * os.path.isfile(path))
    return 0


def _state_here(look: Look, view: View) -> str:
    """Return the state that a new task should find."""
    path = os.path.join(view.home, look.path)
    is_copy = look.whose is Whose.COPY and look.path[:1] != "/"
    if look.use is Use.LIST:
        start = "" if look.path == "." else look.path + "/"
        names = states.names_at(path)
        return states.listing_of(
            n for n in names if not (is_copy and view.hides(start + n))
        )
    state = states.state_of(status_at(path))
    return ABSENT if is_copy and state and view.hides(look.path) else state


def is_current(look: Look, view: View, is_read: bool) -> bool:
    """Return whether a call with these files would find the same.

    A file that was sent and `is_read` goes by its contents, whatever its time is.
    """
    if look.use in REMARKS:
        return False
    if look.use is Use.CONTEXT:
        return context_of(view.home).get(look.path) == look.state
    path = os.path.join(view.home, look.path)
    if look.digest and look.path in view.files:
        if view.files[look.path].version != look.digest:
            return False
        return (
            is_read or look.use is Use.CHANGE or _state_here(look, view) == look.state
        )
    if _state_here(look, view) != look.state:
        return False
    if look.use is Use.LIST or not (states.is_file(look.state) or os.path.islink(path)):
        return True
    return _changed_ns(path) <= look.since_ns and not _is_rerouted(
        path, look.since_ns, view.home
    )


def gap_in(look: Look, view: View) -> str:
    """Return what a node has lacked, to follow "it"; or ''."""
    if look.whose is Whose.SCRIPT or look.use in (*REMARKS, Use.CHANGE):
        return ""
    path = os.path.normpath(os.path.join(view.home, look.path))
    if look.use is Use.LEFT:
        is_astray = look.whose in (Whose.MISPLACED, Whose.DOUBTFUL)
        return f"cannot write {path}" if is_astray and stays_behind(look) else ""
    # The inspect module looks for the originals of code, and does without them.
    if look.digest or (
        look.whose is Whose.NODE and (look.state or path.endswith(".py"))
    ):
        return ""
    if look.use is Use.LIST:
        names = set(_state_here(look, view).split("/")) - {"", *look.state.split("/")}
        paths = [os.path.join(path, name) for name in sorted(names)]
    elif look.state and look.whose is Whose.COPY:
        return ""
    else:
        is_equal = _state_here(look, view) in (look.state, ABSENT, SPECIAL)
        paths = (
            [] if is_equal or not states.is_listed(os.path.basename(path)) else [path]
        )
    old = (p for p in paths if look.whose is Whose.MISPLACED or _is_older(p, look))
    return next((f"does not see {each}" for each in old), "")


def _is_older(path: str, look: Look) -> bool:
    """Return whether a path existed when the task was added."""
    times = _changed_ns(path), _changed_ns(os.path.dirname(path))
    return 0 < min(times) <= look.since_ns


def is_incidental(path: str, view: View) -> bool:
    """Return whether a path is probably a temporary file, a cache or a setting."""
    if path[0] != "/" or states.lies_in(path, view.home):
        return path.endswith(states.LOGS)
    return states.lies_in(path, "/tmp", "/var/tmp", "/dev/shm") or "/." in path


def stays_behind(look: Look) -> bool:
    """Return whether something that a call has left on its node is not here too."""
    status = status_at(look.path)
    if look.state in (ABSENT, SPECIAL) or (status and look.state == DIRECTORY):
        return False
    return status is None or status.st_ino != look.inode


def differs(look: Look, view: View) -> bool:
    """Return whether a call has read the node's own version of something here."""
    status = status_at(look.path)
    if status is None or status.st_ino == look.inode or not look.state:
        return False
    return _state_here(look, view) != look.state


class Basis:
    """The looks of one process, in order. A result rests on those before it."""

    def __init__(self) -> None:
        self.looks: list[Look] = []
        self.is_incomplete = False  # It may have used copies that are not among them.
        self.checking_s = 0.0  # spent on comparing them again
        self._copies: list[Look] = []  # of what does not follow the script's machine
        self._read: set[str] = set()
        self._left: set[tuple[str, str]] = set()  # paths and states
        self._checked: tuple[View | None, float] = (None, -math.inf)
        self._outputs: dict[str, int] = {}  # by path: the index of its last look
        self._output_count = 0  # of the first looks whose outputs have been checked
        self._count = 0  # of the first looks, which were current then

    def extend(self, looks: Sequence[Look]) -> None:
        """Add looks."""
        for index, look in enumerate(looks, len(self.looks)):
            if look.use is Use.LEFT and look.whose.is_scripts:
                self._outputs[look.path] = index
        self.looks += looks
        self.is_incomplete |= any(x[:2] == (Use.UNKNOWN, Whose.COPY) for x in looks)
        self._copies += _of_copies(looks)
        self._read.update(look.path for look in looks if look.use is Use.READ)
        self._left.update((x.path, x.state) for x in looks if x.use is Use.LEFT)

    def are_current(self, looks: Iterable[Look], view: View) -> bool:
        """Return whether some of a warm worker's looks have found no outdated copy."""
        return not any(self._is_outdated(look, view) for look in _of_copies(looks))

    def _is_outdated(self, look: Look, view: View) -> bool:
        if look.whose in COPIES:
            return not is_current(look, view, look.path in self._read)
        return os.path.exists(look.path) and not _is_older(look.path, look)

    def suits(self, view: View, submitted_at: float) -> bool:
        """Return whether all that a warm worker has used is current for a new call."""
        began = time.monotonic()
        if self._copies and not self._is_checked(view, submitted_at):
            self._count = self.are_current(self._copies, view)
            self._checked = view, began
            self.checking_s += time.monotonic() - began
        return bool(self._count) or not self._copies

    def first_outdated(
        self, count: int, view: View, submitted_at: float
    ) -> Look | None:
        """Return why a stored result that rests on so many looks cannot be reused."""
        if not self._is_checked(view, submitted_at):
            self._checked = view, time.monotonic()
            failed = (n for n, x in enumerate(self.looks) if not self._holds(x, view))
            self._count = next(failed, len(self.looks))
        return self.looks[self._count] if self._count < count else None

    def altered_outputs(self, count: int, view: View) -> Iterator[tuple[str, bool]]:
        """Yield the files that so many looks have left, if they are no longer so.

        Each comes with whether it still exists, and in that case only once.
        """
        for index in range(self._output_count, count):
            look = self.looks[index]
            is_last = self._outputs.get(look.path) == index
            if (
                is_last
                and states.is_file(look.state)
                and not is_incidental(look.path, view)
            ):
                now = states.contents_at(os.path.join(view.home, look.path))
                if now != look.state:
                    yield look.path, now != ABSENT
            self._output_count = index + 1

    def _is_checked(self, view: View, submitted_at: float) -> bool:
        return self._checked[0] is view and self._checked[1] >= submitted_at

    def _holds(self, look: Look, view: View) -> bool:
        if look.use in (Use.CHANGE, Use.LEFT) or (
            look.whose is Whose.DOUBTFUL and look.state
        ):
            return not gap_in(look, view)
        if is_current(look, view, look.path in self._read):
            return True
        # Many programs look for their output before they write it.
        path = os.path.join(view.home, look.path)
        return (
            look.use is Use.STAT and (look.path, states.contents_at(path)) in self._left
        )


def _of_copies(looks: Iterable[Look]) -> list[Look]:
    """Return the looks at copies, and at what is absent on the node."""
    return [
        look
        for look in looks
        if look.use not in (Use.LEFT, *REMARKS)
        if look.whose in COPIES
        or (look.use is Use.STAT and not (look.state or look.whose is Whose.SCRIPT))
    ]
