"""Finds in the looks of calls what they have lacked. remedies.py has that judged."""

from __future__ import annotations

import os
import re
import time
from contextlib import suppress
from typing import NamedTuple

from ..inputs.call_files import WorkspaceFiles
from ..inputs.states import ABSENT, DIRECTORY, SPECIAL, is_listed, lies_in, status_at
from ..messages import Look, Report, Result, Seen, Sight, Use, Whose
from ..shared.file_status import is_touched_since
from .file_checks import is_older, state_here

NOT_INSTALLED = re.compile(
    r"^ModuleNotFoundError: |exit status 127\.$|_execute_child\n.*\nFileNotFoundError",
    re.MULTILINE,
)
TEMPORARY = "/tmp", "/var/tmp", "/dev/shm"
SHARED_DISK_S = 1.0  # by then, a file server has shown a new file to the node too


class Gap(NamedTuple):
    """Something that a call would have had on the script's machine."""

    lack: str  # a name of Lack, in the node's records/ended.py
    what: str  # follows "it"
    is_certain: bool = False  # The result is wrong without it.


def gap_in(look: Look, view: WorkspaceFiles, seen: Seen, report: Report) -> Gap | None:
    """Return what one look of a report shows."""
    if look.use is Use.HINDERED:
        return Gap("RIGHTS", f"starts {look.state}")
    if look.use is Use.NO_ROOM:
        return Gap("ROOM", "has run out of disk space", is_certain=True)
    if look.use is Use.SPLIT:
        return Gap("PATH", f"uses both {look.state} and its copy")
    if look.use is Use.CONNECT:
        is_ours = not seen.sight.is_at_home and _is_listening(look.state)
        return (
            Gap("HOME", f"connects to its own port {look.state}") if is_ours else None
        )
    if look.use is Use.LEFT and lies_in(look.path, *TEMPORARY) and stays_behind(look):
        name = os.fsencode(look.path)
        if any(name in result.data for result in report.results):
            return Gap("HOME", f"returns the name of its own {look.path}")
    what = "" if look.whose is Whose.COPY and seen.sight.is_view else unseen(look, view)
    # Libraries search upwards for hidden files, and mostly do without them.
    is_optional = look.use is Use.STAT and os.path.basename(look.path)[:1] == "."
    is_misplaced = look.whose is Whose.MISPLACED and not is_optional
    return Gap("PATH", what, is_misplaced or look.whose is Whose.COPY) if what else None


def gap_in_failure(result: Result, sight: Sight) -> Gap | None:
    """Return what the exception of a call suggests."""
    if sight.is_view and b"cross-device link" in result.data:
        return Gap("NO_VIEW", "renames a file across the border of a view")
    if sight is Sight.FULL and NOT_INSTALLED.search(result.traceback):
        return Gap("CALLERS_PROGRAM", "needs a program or module that is missing here")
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


def is_missed(look: Look, view: WorkspaceFiles) -> bool:
    """Return whether a path that calls poll for has come or gone only here."""
    if bool(look.state) == bool(state_here(look, view)):
        return False
    status = status_at(os.path.join(view.home, look.path))
    since_ns = int((time.time() - SHARED_DISK_S) * 1e9)
    is_old = status is not None and not is_touched_since(status, since_ns)
    return look.whose is Whose.COPY or is_old


def stays_behind(look: Look) -> bool:
    """Return whether something that a call has left on its node is not here too."""
    status = status_at(look.path)
    if look.whose.is_scripts or look.state in (ABSENT, SPECIAL):
        return False
    return status is None or (look.state != DIRECTORY and status.st_ino != look.inode)


def differs(look: Look, view: WorkspaceFiles) -> bool:
    """Return whether a call has read the node's own version of something here."""
    status = status_at(look.path)
    if status is None or status.st_ino == look.inode or not look.state:
        return False
    return state_here(look, view) != look.state


def _is_listening(port: str) -> bool:
    for table in ("tcp", "tcp6") if port else ():
        with suppress(OSError), open("/proc/net/" + table) as file:
            if re.search(rf":{int(port):04X} \S+ 0A ", file.read()):
                return True
    return False
