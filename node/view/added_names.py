"""The names that a large directory had at the add. All of it may block.

An index describes only a few thousand entries, and the rest is listed when a task uses
it. With these names, that listing leaves out what is new, and marks what is gone. They
are cheap, since no file's status is read, and they never leave the caller's machine.
"""

from __future__ import annotations

import heapq
import os
import time
from contextlib import suppress
from typing import Collection, Container, Dict, Iterable, Mapping

from leoronic.inputs.small_files import CACHES
from leoronic.inputs.tree import TRANSIENT, Tree, directories_above, join
from node.contents.protected import BOOKKEEPING
from node.disk import discard
from node.view import entries
from records.checks import mapping, string

NAMES_MAX = 200_000
FOLDERS_MAX = 1000  # besides those with files that are sent
KEPT_BYTES_MAX = 64 << 20  # of all stored ones; a name takes a few bytes

# Inode numbers, by the path of a folder in the directory and then by name. The name of
# a folder ends with a slash.
NamesByFolder = Dict[str, Mapping[str, int]]
TOP = "/"  # the folder and the name under which the directory itself is entered


def is_ours(name: str) -> bool:
    """Return whether listings leave a name out: a workspace, or our bookkeeping."""
    return "leoronic" in name and bool(
        BOOKKEEPING.fullmatch(name) if name[0] == "." else TRANSIENT.match(name)
    )


def read_names(
    tree: Tree,
    sent: Iterable[str],
    words: Collection[str] | None,
    mounts: Container[str],
) -> NamesByFolder:
    """List the folders with files that are sent, and others if there are `words`.

    Folders that a word names go first, and hidden ones and caches last. Another
    file system may hang, so it is entered only if it is named and answers.
    """
    top, paths = tree.top, set(sent)
    wanted = paths.union(*map(directories_above, paths))
    found: NamesByFolder = {TOP: {TOP: os.stat(top).st_ino}}
    pending, room, spare = [(0, 0, "")], NAMES_MAX, FOLDERS_MAX
    while pending and spare:
        rank, depth, path = heapq.heappop(pending)
        spare -= rank > 0
        names = _names_in(f"{top}/{path}", room)
        if names is None:
            continue
        found[path], room = names, room - len(names)
        for name in (each[:-1] for each in names if each.endswith("/")):
            child = join(path, name)
            if child in wanted:
                heapq.heappush(pending, (0, depth + 1, child))
            elif words is not None and name in words and not tree.hangs(child):
                heapq.heappush(pending, (1, depth + 1, child))
            elif words is not None and f"{top}/{child}" not in mounts:
                is_minor = name.startswith(".") or name in CACHES
                heapq.heappush(pending, (max(rank, 2 + is_minor), depth + 1, child))
    return found


def _names_in(folder: str, most: int) -> dict[str, int] | None:
    names: dict[str, int] = {}
    with suppress(OSError), os.scandir(folder) as listing:
        for each in listing:
            if len(names) == most:
                return None
            is_folder = each.is_dir(follow_symlinks=False)
            is_shown = is_folder or each.is_symlink() or each.is_file()
            if is_shown and not is_ours(each.name):
                names[each.name + "/" * is_folder] = each.inode()
        return names
    return None


def _parse_names(value: object) -> dict[str, int]:
    if isinstance(value, list):  # Format 5 has no inode numbers.
        return dict.fromkeys(map(string, value), 0)
    names = mapping(value).items()
    return {name: entries.whole(n, 0, entries.UNSIGNED_MAX) for name, n in names}


class AddedNames:
    """Those in one state directory, by a hash, so that equal ones are stored once."""

    def __init__(self, state: str, kind: str = "names") -> None:
        self._folder = f"{state}/views/{kind}"

    def store(self, names: NamesByFolder) -> str:
        """Store some, and return their key. Raises OSError."""
        data = entries.pack(names)
        key = entries.short_hash(data)
        path = f"{self._folder}/{key}"
        try:
            os.utime(path)
        except FileNotFoundError:
            os.makedirs(self._folder, 0o700, exist_ok=True)
            self._prune()
            part = f"{path}.{time.monotonic_ns()}"
            with open(part, "wb") as file:
                file.write(data)
                file.flush()
                os.fsync(file.fileno())
            os.rename(part, path)
        return key

    def load(self, key: str) -> NamesByFolder | None:
        """Return the names with a key, unless they are no longer stored."""
        with suppress(OSError, ValueError):
            path = f"{self._folder}/{entries.parse_name(key)}"
            os.utime(path)
            with open(path, "rb") as file:
                folders = mapping(entries.unpack(file.read())).items()
            return {path: _parse_names(names) for path, names in folders}
        return None

    def _prune(self) -> None:
        room = KEPT_BYTES_MAX
        with suppress(OSError), os.scandir(self._folder) as files:
            for each in sorted(files, key=lambda each: -each.stat().st_mtime):
                room -= each.stat().st_blocks * 512
                if room < 0:
                    discard(each.path)
