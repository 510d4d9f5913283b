"""Finds in the looks of calls what they have lacked. remedies.py acts on that."""

from __future__ import annotations

import os
import re
import time
from typing import NamedTuple

from ..inputs.call_files import LikelyFiles, WorkspaceFiles
from ..inputs.states import (
    ABSENT,
    DIRECTORY,
    SPECIAL,
    TEMPORARY,
    is_file,
    is_listed,
    lies_in,
    status_at,
)
from ..messages import Look, Need, Report, Result, Sight, Use, Whose
from ..shared.file_status import is_touched_since
from .file_checks import is_incidental, is_older, state_here

NOT_INSTALLED = re.compile(
    r"^ModuleNotFoundError: |exit status 127\.$|_execute_child\n.*\nFileNotFoundError",
    re.MULTILINE,
)
SHARED_DISK_S = 1.0  # by then, a file server has shown a new file to the node too


class Gap(NamedTuple):
    """Something that a call would have had on the script's machine."""

    need: Need
    why: str  # a clause that begins with "it"
    is_about_node: bool = False  # It is none if the user wants the node's paths.


def gap_in(look: Look, files: LikelyFiles, report: Report, is_over: bool) -> Gap | None:
    """Return what one look of a report shows. `is_over`: no call is still running."""
    assert report.seen is not None
    if look.use is Use.NEED:
        return Gap(Need(look.path), look.state)
    if look.use in (Use.AWAIT, Use.AWAIT_NAMES):
        is_missed = _is_missed(look, files.view)
        return Gap(Need.DIRECT, f"it waits for {look.path}") if is_missed else None
    if look.whose is Whose.COPY and report.seen.sight.is_view:
        return None
    if look.whose is Whose.NODE and look.use is Use.LEFT and stays_behind(look):
        return _gap_in_leftover(look, files, report, is_over)
    what = unseen(look, files.view)
    if what:
        is_relative = look.whose in (Whose.MISPLACED, Whose.COPY)
        # Libraries search upwards for hidden files, and mostly do without them.
        is_optional = look.use is Use.STAT and os.path.basename(look.path)[:1] == "."
        return Gap(Need.OTHER_NODE, f"it {what}", is_optional or not is_relative)
    if look.whose is Whose.NODE and look.use in (Use.STAT, Use.READ, Use.LIST):
        is_named = lies_in(look.path, *files.outside)
        if is_named or not is_incidental(look.path, files.view):
            if _differs(look, files.view):
                return Gap(Need.OTHER_NODE, f"it has its own {look.path}", True)
    return None


def _gap_in_leftover(
    look: Look, files: LikelyFiles, report: Report, is_over: bool
) -> Gap | None:
    assert report.seen is not None
    why = f"it would keep {look.path} for itself"
    is_data = is_file(look.state) and "/." not in look.path
    has_removed = any(
        x[:2] == (Use.LEFT, Whose.COPY) and not x.state for x in report.seen.looks
    )
    if is_data and has_removed:  # It may have moved the only copy there.
        return Gap(Need.OTHER_NODE, why)
    if any(os.fsencode(look.path) in result.data for result in report.results):
        return Gap(Need.OTHER_NODE, why, not lies_in(look.path, *TEMPORARY))
    is_named = is_file(look.state) and lies_in(look.path, *files.outside)
    is_left = is_data and is_over and not lies_in(look.path, "/tmp", "/var/tmp")
    return Gap(Need.OTHER_NODE, why, True) if is_named or is_left else None


def gap_in_failure(result: Result, sight: Sight) -> Gap | None:
    """Return what the exception of a call suggests."""
    if sight is Sight.FULL and NOT_INSTALLED.search(result.traceback):
        return Gap(
            Need.NODES_PROGRAMS, "it needs a program or module that is missing here"
        )
    return None


def unseen(look: Look, view: WorkspaceFiles) -> str:
    """Return which path of this machine a node has lacked, to follow "it"; or ''."""
    if look.whose is Whose.SCRIPT:
        return ""
    path = os.path.normpath(os.path.join(view.home, look.path))
    if look.use is Use.LEFT:
        is_astray = look.whose in (Whose.MISPLACED, Whose.DOUBTFUL)
        return f"cannot write {path}" if is_astray and stays_behind(look) else ""
    if look.digest or look.use not in (Use.STAT, Use.READ, Use.LIST):
        return ""
    # The inspect module looks for the originals of code, and does without them.
    if look.whose is Whose.NODE and (look.state or path.endswith(".py")):
        return ""
    if look.use is Use.LIST:
        names = set(state_here(look, view).split("/")) - {"", *look.state.split("/")}
        paths = [os.path.join(path, name) for name in sorted(names)]
    elif look.state and look.whose is Whose.COPY:
        return ""
    else:
        is_equal = state_here(look, view) in (look.state, ABSENT, SPECIAL)
        paths = [] if is_equal or not is_listed(os.path.basename(path)) else [path]
    old = (p for p in paths if look.whose is Whose.MISPLACED or is_older(p, look))
    return next((f"does not see {each}" for each in old), "")


def _is_missed(look: Look, view: WorkspaceFiles) -> bool:
    """Return whether a path that a call polls has changed only here."""
    if look.state == state_here(look, view):
        return False
    status = status_at(os.path.join(view.home, look.path))
    since_ns = int((time.time() - SHARED_DISK_S) * 1e9)
    is_old = status is not None and not is_touched_since(status, since_ns)
    return look.whose is Whose.COPY or (is_old and not look.state)


def stays_behind(look: Look) -> bool:
    """Return whether something that a call has left on its node is not here too."""
    status = status_at(look.path)
    if look.whose.is_scripts or look.state in (ABSENT, SPECIAL):
        return False
    return status is None or (look.state != DIRECTORY and status.st_ino != look.inode)


def _differs(look: Look, view: WorkspaceFiles) -> bool:
    """Return whether a call has read the node's own version of something here."""
    status = status_at(look.path)
    if status is None or status.st_ino == look.inode or not look.state:
        return False
    return state_here(look, view) != look.state
