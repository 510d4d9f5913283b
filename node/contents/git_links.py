"""The paths through which a git repository refers to other folders. May block.

    FOLDER/.git, if it is a file      the repository of a linked worktree or a submodule
    ROOT/commondir                    the main repository of a linked worktree
    ROOT/worktrees/NAME/gitdir        the .git file of a linked worktree
    ROOT/objects/info/alternates      the stores from which it borrows objects

Git takes a worktree that it cannot see for one that was deleted, and prunes it.
"""

from __future__ import annotations

import glob
import os
import re
from contextlib import suppress
from typing import Iterator

from records.compat import NamedTuple

FILE_BYTES_MAX = 1 << 16  # Each of these files has a few paths at most.
GITDIR = "gitdir: "
_WORKTREE_RECORD = re.compile(r"/worktrees/[^/]+/gitdir\Z")


class GitLink(NamedTuple):
    """The target of one path through which a git repository refers to a folder."""

    target: str  # absolute, and without links
    is_relative: bool  # Only then does it work in a copy of the directory.


def is_worktree_record(path: str) -> bool:
    """Return whether a path in a repository says where a linked worktree is."""
    return _WORKTREE_RECORD.search(path) is not None


def links_in(file: str, base: str = "") -> list[GitLink]:
    """Return the existing paths in a file. They start at `base`, or else beside it."""
    lines: list[str] = []
    if os.path.isfile(file):
        with suppress(OSError), open(file, "rb") as opened:
            lines = os.fsdecode(opened.read(FILE_BYTES_MAX)).splitlines()
    links = []
    for line in lines:
        given = line[len(GITDIR) :] if line.startswith(GITDIR) else line
        path = os.path.join(base or os.path.dirname(file), given)
        if given and "\0" not in given and os.path.exists(path):
            links.append(GitLink(os.path.realpath(path), not os.path.isabs(given)))
    return links


def links_of(folder: str) -> Iterator[GitLink]:
    """Yield the references of a working tree or a bare repository, if it is either."""
    root = f"{folder}/.git"
    if not os.path.exists(root):
        root = folder
    for name in ("", "/commondir"):
        for link in links_in(root + name):
            root = link.target
            yield link
    if os.path.isfile(f"{root}/HEAD"):
        for record in sorted(glob.glob(f"{glob.escape(root)}/worktrees/*/gitdir")):
            yield from links_in(record)
        yield from links_in(f"{root}/objects/info/alternates", f"{root}/objects")
