"""What the result of an untrusted node may touch: only the task's own directory.

Other people administer that node, so any of its results may be made up, and several may
work together. A link that one result leaves would be followed by later tasks, also by
the user's own. So a link that leads out is never created, at home or in a later
workspace, and the result of a task that was given such a node's links is confined too.
"""

from __future__ import annotations

import os
from typing import Callable

from node.contents.protected import Protected

LINK_HOPS_MAX = 40  # as in Linux
# What the user is told.
MAY_NOT_WRITE = "a borrowed node may not write to {path}; the result is in {other}"
MAY_NOT_CHANGE = "a borrowed node may not change it"
LINKS_RULE = "a borrowed node's links may not lead out of the directory"
IS_UNTRUSTED = "is from a borrowed node"


def is_inside(top: str, full: str, protected: Protected) -> bool:
    """Return whether a path without links is in `top`, and is not private there.

    In a home directory, hidden names such as .ssh are private. This may block.
    """
    if not (full + "/").startswith(top.rstrip("/") + "/"):
        return False
    while len(full) > len(top):
        full, name = os.path.split(full)
        if protected.is_private(full, name):
            return False
    return True


def has_no_exit(directory: str, may_touch: Callable[[str], bool]) -> bool:
    """Return whether every path through a directory without links may be touched.

    A link to any other would let a link that dangles now lead out. This may block.
    """
    pending = [directory]
    seen = {directory}
    while pending:
        here = pending.pop()
        for name in os.listdir(here):
            real = os.path.realpath(os.path.join(here, name))
            if not may_touch(real):
                return False
            if real not in seen and os.path.isdir(real):
                seen.add(real)
                pending.append(real)
    return True


def stays_inside(path: str, target: str) -> bool:
    """Return whether a link at a relative path can lead out only by other links.

    A '..' after a name is refused, since that name may become a link later.
    """
    names = [name for name in target.split("/") if name not in ("", ".")]
    steps_up = names.count("..")
    goes_up_first = names[:steps_up] == [".."] * steps_up
    return not target.startswith("/") and goes_up_first and steps_up <= path.count("/")


def resolves_inside(path: str, target_of: Callable[[str], str]) -> bool:
    """Follow a relative path through a tree's links; `target_of` is '' for others."""
    names = path.split("/")[::-1]
    here = ""
    for _ in range(LINK_HOPS_MAX):
        while names and not target_of(os.path.join(here, names[-1])):
            here = os.path.join(here, names.pop())
        if not names:
            return True
        link = os.path.join(here, names.pop())
        if not stays_inside(link, target_of(link)):
            return False
        onward = os.path.normpath(os.path.join(here, target_of(link)))
        names += [name for name in onward.split("/")[::-1] if name != "."]
        here = ""
    return False
