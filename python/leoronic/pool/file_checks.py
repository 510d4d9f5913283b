"""Compares what calls have found at some paths with what the script has there.

A Look that is not *current* shows that a warm worker's copy of the files, or a stored
result, is out of date.
"""

from __future__ import annotations

import math
import os
import sys
import time
from contextlib import suppress
from typing import Collection, Iterable, Mapping, Sequence

from ..inputs import states
from ..inputs.call_files import WorkspaceFiles
from ..inputs.states import ABSENT, status_at
from ..messages import Look, Use, Whose
from ..shared.file_status import is_touched_since, is_written_since

COPIES = Whose.COPY, Whose.MISPLACED
REMARKS = Use.UNKNOWN, Use.NEED  # They have no path.
CHECKED_MAX = 2000  # looks of a worker that are compared before each later call
PASSING = Use.AMEND, Use.AWAIT, Use.AWAIT_NAMES, Use.EFFECT  # Nothing rests on these.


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
            if is_touched_since(status, since_ns):
                if os.path.islink(path) or not is_written_since(status, since_ns):
                    return True
            path = os.path.dirname(path)
    return False


def _is_touched(path: str, since_ns: int) -> bool:
    """Return whether anything has happened to a path, or to the file behind it."""
    with suppress(OSError):
        if is_touched_since(os.lstat(path), since_ns):
            return True
        return os.path.isfile(path) and is_touched_since(os.stat(path), since_ns)
    return False


def state_here(look: Look, view: WorkspaceFiles) -> str:
    """Return the state that a new task should find."""
    path = os.path.join(view.home, look.path)
    is_copy = look.whose is Whose.COPY and look.path[:1] != "/"
    if look.use is Use.LIST or look.use is Use.AWAIT_NAMES:
        start = "" if look.path == "." else look.path + "/"
        names = states.names_at(path)
        return states.listing_of(
            n for n in names if not (is_copy and view.hides(start + n))
        )
    state = states.state_of(status_at(path))
    return ABSENT if is_copy and state and view.hides(look.path) else state


def is_current(look: Look, view: WorkspaceFiles, is_read: bool) -> bool:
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
        return is_read or look.use is Use.CHANGE or state_here(look, view) == look.state
    if state_here(look, view) != look.state:
        return False
    if look.use is Use.LIST or not (states.is_file(look.state) or os.path.islink(path)):
        return True
    return not _is_touched(path, look.since_ns) and not _is_rerouted(
        path, look.since_ns, view.home
    )


def is_older(path: str, look: Look) -> bool:
    """Return whether a path existed when the task was added."""
    both = path, os.path.dirname(path)
    return os.path.exists(path) and not all(_is_touched(p, look.since_ns) for p in both)


def is_incidental(path: str, view: WorkspaceFiles) -> bool:
    """Return whether a path is probably a temporary file, a cache or a setting."""
    if path[0] != "/" or states.lies_in(path, view.home):
        return path.endswith(states.LOGS)
    return states.lies_in(path, *states.TEMPORARY) or "/." in path


class WorkerLooks:
    """The looks of a warm worker, in order. A result rests on those before it."""

    def __init__(self) -> None:
        self.looks: list[Look] = []
        self.is_incomplete = False  # It may have used copies that are not among them.
        self.effects: set[Look] = set()  # that its unfinished calls may have had
        self.claimed: list[str] = []  # the empty directories that it has yet to deliver
        self.starts_anew = False  # Its files have gone home, and it has yet to be told.
        # The looks at what does not follow the script's machine, by use and path.
        self._copies: dict[tuple[Use, str], Look] = {}
        self._read: set[str] = set()
        self._checked: tuple[WorkspaceFiles | None, float, bool] = (
            None,
            -math.inf,
            True,
        )
        # By path, since it was added: when the script had the same, and which version.
        self._synced: dict[str, tuple[int, str]] = {}
        self._delivered: dict[str, tuple[float, str]] = {}  # when, and in which state

    def extend(self, looks: Sequence[Look]) -> list[Look]:
        """Add looks, and return those at copies."""
        self.claimed += (x.path for x in looks if x.use is Use.AMEND and not x.state)
        self.effects.update(look for look in looks if look.use is Use.EFFECT)
        self.is_incomplete |= any(x[:2] == (Use.UNKNOWN, Whose.COPY) for x in looks)
        lasting = [self.dated(look) for look in looks if look.use not in PASSING]
        self.looks += lasting
        self._read.update(look.path for look in lasting if look.use is Use.READ)
        copies = [look for look in lasting if _is_of_copy(look)]
        self._copies.update(((look.use, look.path), look) for look in copies)
        return copies

    def dated(self, look: Look) -> Look:
        """Return a look as it applies since the worker's copy was last in step."""
        if look.path not in self._synced or look.whose is not Whose.COPY:
            return look
        since_ns, version = self._synced[look.path]
        _, own = self._delivered.get(look.path, (0.0, ""))
        if (
            own
            and not version
            and look.use not in (Use.LEFT, Use.LIST, Use.AWAIT_NAMES)
        ):
            is_same = own.split()[:1] == look.state.split()[:1]  # Times may differ.
            look = look._replace(state=own) if is_same else look
        return look._replace(since_ns=since_ns, digest=version)

    def note_delivery(self, paths: Sequence[str], home: str) -> None:
        """Learn that the worker's versions of some paths have arrived."""
        for path in paths:
            state = states.state_of(status_at(os.path.join(home, path)))
            self._delivered[path] = time.monotonic(), state
        self.starts_anew = True
        self.note_update(dict.fromkeys(paths, ""))

    def note_update(self, versions: Mapping[str, str]) -> None:
        """Learn that the worker now has the script's versions of some paths."""
        self._synced.update((p, (time.time_ns(), v)) for p, v in versions.items())
        self._copies = self._others(versions)
        self._checked = (None, -math.inf, True)

    def shed_looks(self) -> None:
        """Have the worker report its looks anew, if checking them all would be slow."""
        if len(self._copies) > CHECKED_MAX:
            self._copies = {}
            self.starts_anew = True

    def has_written(self, path: str, state: str | None, submitted_at: float) -> bool:
        """Return whether the worker has made a file's state at a submit, or since."""
        at, own = self._delivered.get(path, (-math.inf, "never"))
        return at > submitted_at or (state == own and not self._synced[path][1])

    def has_delivered(self, path: str) -> bool:
        """Return whether the worker has ever sent a version of a file home."""
        return path in self._delivered

    def _others(self, paths: Collection[str]) -> dict[tuple[Use, str], Look]:
        """Return the looks at copies that a change of some paths does not concern."""
        gone = {*paths, *(os.path.dirname(path) or "." for path in paths)}
        return {
            key: look for key, look in self._copies.items() if look.path not in gone
        }

    def first_outdated(
        self, looks: Iterable[Look], view: WorkspaceFiles
    ) -> Look | None:
        """Return a look that has found an outdated copy."""
        return next((look for look in looks if self._is_outdated(look, view)), None)

    def _is_outdated(self, look: Look, view: WorkspaceFiles) -> bool:
        if look.whose not in COPIES:
            return os.path.exists(look.path) and not is_older(look.path, look)
        if look.use is Use.CHANGE and not state_here(look, view):
            return False  # The script has taken the previous one away.
        return not is_current(look, view, look.path in self._read)

    def suits(
        self, view: WorkspaceFiles, submitted_at: float, updated: Collection[str]
    ) -> bool:
        """Return whether all that the worker has used will be current for a call."""
        began = time.monotonic()
        if self._copies and (
            self._checked[0] is not view or self._checked[1] < submitted_at
        ):
            is_current = (
                self.first_outdated(self._others(updated).values(), view) is None
            )
            self._checked = view, began, is_current
        return self._checked[2]


def _is_of_copy(look: Look) -> bool:
    """Return whether a look is at a copy, or at something absent on the node."""
    if look.whose in COPIES:
        return look.use not in (Use.LEFT, *REMARKS)
    return look.use is Use.STAT and not (look.state or look.whose is Whose.SCRIPT)
