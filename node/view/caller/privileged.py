"""Programs that gain privileges when they start. Blocks on the disk.

In a user namespace they start without them, and may then give a wrong answer. So a view
refuses to read them, which stops the run. A directory view leaves the machine's
programs as they are, so there a stub is mounted on each one that a PATH finds.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from functools import lru_cache
from typing import Iterable

from leoronic.shared.file_status import Stamp, stamp_of
from leoronic.shared.remote_mounts import RemoteMounts
from node.view.entries import FOLDER, FileRow, Folder
from node.view.places import descent

STUB_MODE = stat.S_IFREG | stat.S_ISUID | 0o755


def is_set_id(mode: int) -> bool:
    """Return whether a program of this mode changes its user or group."""
    return bool(mode & stat.S_ISUID) or mode & 0o2010 == 0o2010


def has_capabilities(path: str, mode: int) -> bool:
    """Return whether a program, such as ping, is given rights that we lack."""
    with suppress(OSError):
        if mode & 0o111 and os.geteuid():
            return "security.capability" in os.listxattr(path)
    return False


def programs_in(folders: Iterable[str]) -> dict[str, FileRow]:
    """Return a stub for each such program in some folders."""
    programs: dict[str, FileRow] = {}
    remote = RemoteMounts()
    local = (f for f in folders if f.startswith("/") and not remote.resolve(f)[0])
    for folder in set(map(os.path.realpath, local)):
        with suppress(OSError):
            programs.update(_programs_in(folder, stamp_of(os.stat(folder))))
    return programs


@lru_cache(maxsize=256)
def _programs_in(folder: str, stamp: Stamp) -> dict[str, FileRow]:
    programs = {}
    for each in list(os.scandir(folder)):
        with suppress(OSError):
            status = each.stat()
            mode = status.st_mode
            is_mine = status.st_uid == os.geteuid()
            gains = is_set_id(mode & ~stat.S_ISUID if is_mine else mode)
            if each.is_file() and (gains or has_capabilities(each.path, mode)):
                about = status.st_size, status.st_mtime_ns, 0, status.st_ino
                row = FileRow(STUB_MODE, *about, is_mine=False)
                programs[os.path.realpath(each.path)] = row
    return programs


def as_tree(programs: dict[str, FileRow]) -> dict[str, Folder]:
    """Return the listings of a tree that has only these."""
    folders: dict[str, Folder] = {"/": {}}
    for program, row in programs.items():
        for path in descent(program):
            parent, name = os.path.split(path)
            folders.setdefault(parent, {})[name] = row if path == program else FOLDER
    return folders
