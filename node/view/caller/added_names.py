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
from functools import lru_cache
from typing import Collection, Container, Dict, Iterable, Mapping, Sequence

from leoronic.shared.file_status import has_exact_times, stamp_of, unsettled_s
from leoronic.shared.small_files import CACHES
from leoronic.shared.tree import TRANSIENT, Tree, directories_above, join
from node.contents.protected import BOOKKEEPING
from node.disk import discard
from node.legacy import old_indexes
from node.remembered import Remembered
from node.view import entries
from records.checks import mapping
from records.compat import NamedTuple

NAMES_MAX = 200_000
FOLDERS_MAX = 1000  # besides those with files that are sent

PRUNE_S = 10.0  # between two looks at all stored ones
KEPT_BYTES_MAX = 64 << 20  # of all stored ones; a name takes a few bytes

# Inode numbers, by the path of a folder in the directory and then by name. The name of
# a folder ends with a slash.
NamesByFolder = Dict[str, Mapping[str, int]]
TOP = "/"  # the folder and the name under which the directory itself is entered


class _FolderNames(NamedTuple):
    """The names in one folder, and those of them that are folders or links."""

    inodes: Mapping[str, int]
    folders: Sequence[str]
    links: Sequence[str]


_listings: Remembered[_FolderNames] = Remembered(2 * NAMES_MAX)  # by absolute path
# By directory: the names that were last stored whole, and their key.
_bases: Remembered[tuple[str, NamesByFolder]] = Remembered(2 * NAMES_MAX)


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
) -> tuple[NamesByFolder, list[str]]:
    """List the folders with files that are sent, and others if there are `words`.

    Folders that a word names go first, and hidden ones and caches last. Another
    file system may hang, so it is entered only if it is named and answers.
    The paths of all links in those folders are returned too.
    """
    top = tree.top
    paths = set(sent)
    wanted = paths.union(*map(directories_above, paths))
    found: NamesByFolder = {TOP: {TOP: os.stat(top).st_ino}}
    pending = [(0, 0, "")]
    room = NAMES_MAX
    spare = FOLDERS_MAX
    links: list[str] = []
    while pending and spare:
        rank, depth, path = heapq.heappop(pending)
        spare -= rank > 0
        names = _current_names(f"{top}/{path}", room)
        if names is None:
            continue
        found[path] = names.inodes
        room -= len(names.inodes)
        links += [join(path, name) for name in names.links]
        for name in names.folders:
            child = join(path, name)
            if child in wanted:
                heapq.heappush(pending, (0, depth + 1, child))
            elif words is not None and name in words and not tree.hangs(child):
                heapq.heappush(pending, (1, depth + 1, child))
            elif words is not None and f"{top}/{child}" not in mounts:
                is_minor = name.startswith(".") or name in CACHES
                heapq.heappush(pending, (max(rank, 2 + is_minor), depth + 1, child))
    return found, links


def _current_names(folder: str, most: int) -> _FolderNames | None:
    """List a folder, unless its time shows that it has the names of an earlier call."""
    try:
        status = os.stat(folder)
    except OSError:
        return None
    stamp = stamp_of(status)
    is_settled = not unsettled_s(stamp.changed_ns)
    version = status.st_dev, stamp
    known = _listings.get(folder, version)
    if known is not None:
        return known if len(known.inodes) <= most else None
    names = _names_in(folder, most)
    if names is None:
        return None
    if is_settled and has_exact_times(status):
        _listings.put(folder, version, names, len(names.inodes) + 1)
    return names


def _names_in(folder: str, most: int) -> _FolderNames | None:
    names: dict[str, int] = {}
    links = []
    with suppress(OSError), os.scandir(folder) as listing:
        for each in listing:
            if len(names) == most:
                return None
            is_folder = each.is_dir(follow_symlinks=False)
            is_shown = is_folder or each.is_symlink() or each.is_file()
            if is_shown and not is_ours(each.name):
                names[each.name + "/" if is_folder else each.name] = each.inode()
                if each.is_symlink():
                    links.append(each.name)
        return _FolderNames(names, [n[:-1] for n in names if n[-1] == "/"], links)
    return None


def _parse_names(value: object) -> dict[str, int]:
    names = mapping(old_indexes.with_inodes(value)).items()
    return {name: entries.whole(n, 0, entries.UNSIGNED_MAX) for name, n in names}


class AddedNames:
    """Stores the names that directories had at the add, in one state directory.

    The key is a hash, so equal listings are stored once. A key may have a second hash,
    of the folders that differ from those of the first.
    """

    def __init__(self, state: str) -> None:
        self._folder = f"{state}/views/names"

    def store(self, names: NamesByFolder, directory: str) -> str:
        """Store some, and return their key. Raises OSError."""
        key, base = _bases.get(directory) or ("", {})
        news = {
            p: n for p, n in names.items() if n is not base.get(p) and n != base.get(p)
        }
        if key and 2 * _count(news) <= _count(names):
            with suppress(FileNotFoundError):
                os.utime(f"{self._folder}/{key}")
                gone = dict.fromkeys(sorted(base.keys() - names.keys()))
                return f"{key} {self._write({**news, **gone})}" if news or gone else key
        key = self._write(names)
        _bases.put(directory, None, (key, names), _count(names))
        return key

    def _write(self, names: Mapping[str, object]) -> str:
        data = entries.pack(names)
        key = entries.short_hash(data)
        path = f"{self._folder}/{key}"
        try:
            os.utime(path)
        except FileNotFoundError:
            os.makedirs(self._folder, 0o700, exist_ok=True)
            _prune(self._folder, time.monotonic() // PRUNE_S)
            part = f"{path}.{time.monotonic_ns()}"
            with open(part, "wb") as file:
                file.write(data)
                file.flush()
                os.fsync(file.fileno())
            os.rename(part, path)
        return key

    def load(self, key: str, directory: str = "") -> NamesByFolder | None:
        """Return the names with a key, unless they are no longer stored."""
        known, base = _bases.get(directory) or ("", {})
        found: dict[str, Mapping[str, int] | None] = {}
        with suppress(OSError, ValueError):
            for part in key.split(" "):
                path = f"{self._folder}/{entries.parse_name(part)}"
                os.utime(path)
                found.update(base if part == known else _read(path))
            return {path: names for path, names in found.items() if names is not None}
        return None


def _count(names: NamesByFolder) -> int:
    return sum(map(len, names.values()))


def _read(path: str) -> dict[str, Mapping[str, int] | None]:
    with open(path, "rb") as file:
        folders = mapping(entries.unpack(file.read())).items()
    return {p: None if names is None else _parse_names(names) for p, names in folders}


@lru_cache(maxsize=2)
def _prune(folder: str, period: float) -> None:
    room = KEPT_BYTES_MAX
    with suppress(OSError), os.scandir(folder) as files:
        for each in sorted(files, key=lambda each: -each.stat().st_mtime):
            room -= each.stat().st_blocks * 512
            if room < 0:
                discard(each.path)
