"""The caller's directory, as far as choosing a task's files needs to see it.

Everything here blocks on the disk, so a node runs it in a thread. Paths are relative to
the top, which is ''. No path that leaves this module contains '..'.

A symbolic link that stays inside the tree is sent as a link, together with its target;
such links are collected in `Tree.inner_links`. One that leads outside would dangle on
the node, so what it points to is sent in its place; those are in `Tree.followed`.

A path whose status cannot be read may well exist, as a file dated after 2038 does for a
32-bit Python. Such paths are collected in `Tree.unexamined`.
"""

from __future__ import annotations

import errno
import os
import re
import stat
from collections import deque
from contextlib import suppress
from fnmatch import filter as filter_names
from fnmatch import fnmatchcase
from itertools import filterfalse
from typing import Callable, Container, Iterator, NamedTuple

from .remote_mounts import LINK_HOPS_MAX, RemoteMounts

ABSENT = (errno.ENOENT, errno.ENOTDIR, errno.ENAMETOOLONG, errno.ELOOP, errno.EINVAL)
# Workspaces and unfinished transfers, where a node works in the caller's directory.
TRANSIENT = re.compile(r"leoronic-[0-9a-f]{12}|\.leoronic[-_]")
SHELL_OPTIONS = ("dotglob", "globstar", "nocaseglob")  # that widen a glob
_IN_VIEW = re.compile(r"/proc/[0-9]+/root(?=/|$)")
_WILDCARD = re.compile(r"[*?\[]")


class Outside(Exception):
    """A path leads out of the tree."""


class Location(NamedTuple):
    """Where a path leads."""

    path: str
    status: os.stat_result | None  # None: nothing is there
    via: list[str]  # the links and directories that the path needs on the way

    @property
    def is_directory(self) -> bool:
        """Whether it is a directory."""
        return self.status is not None and stat.S_ISDIR(self.status.st_mode)

    @property
    def is_file(self) -> bool:
        """Whether it is a regular file."""
        return self.status is not None and stat.S_ISREG(self.status.st_mode)

    @property
    def size(self) -> int:
        """The size of a regular file; 0 for anything else."""
        return self.status.st_size if self.status is not None and self.is_file else 0


def join(directory: str, name: str) -> str:
    """Return the path of a name in a directory of the tree."""
    return f"{directory}/{name}" if directory else name


def real_path(path: str) -> str:
    """Like os.path.realpath, but a path into a task's view stays in that view."""
    root = view_root(path)
    real = ""
    hops = 0
    if not root:
        return os.path.realpath(path)
    names = deque(path[len(root) :].split("/"))
    while names:
        name = names.popleft()
        if name == "..":
            real = real.rpartition("/")[0]
        elif name in ("", "."):
            continue
        elif hops < LINK_HOPS_MAX and os.path.islink(f"{root}{real}/{name}"):
            target = os.readlink(f"{root}{real}/{name}")
            hops = hops + 1
            names.extendleft(reversed(target.split("/")))
            real = "" if target.startswith("/") else real
        else:
            real += "/" + name
    return root + real


def view_root(path: str) -> str:
    """Return the prefix by which a path leads into a running task's view, or ''."""
    found = _IN_VIEW.match(path)
    return found[0] if found else ""


def as_task_sees(path: str) -> str:
    """Return a path without its `view_root`."""
    return path[len(view_root(path)) :] or "/"


def directories_above(path: str) -> Iterator[str]:
    """Yield the directories that contain a path, from its parent up to the top."""
    while path:
        path = path.rpartition("/")[0]
        yield path


class Tree:
    """One look at a directory. `is_protected` recognises Leoronic's own files."""

    def __init__(self, top: str, is_protected: Callable[[str], bool]) -> None:
        self.top = real_path(top)
        self.roots = list(dict.fromkeys([os.path.normpath(top), self.top]))
        if view_root(top):  # The line names it as the task sees it.
            self.roots.append(as_task_sees(self.top))
        self.inner_links: set[str] = set()
        self.followed: set[str] = set()
        self.unexamined: set[str] = set()
        self._status = os.stat(self.top)
        self._is_protected = is_protected
        self._top_names: set[str] | None = None
        self._listings: dict[str, list[str]] = {}
        self._directories: dict[str, os.stat_result] = {}
        self._reached: dict[str, os.stat_result] = {}  # directories that need no `via`
        self._real_directories = {"": self.top}
        self._remote: RemoteMounts | None = None

    @property
    def remote(self) -> RemoteMounts:
        """The mounts of file servers, except those that the top is in."""
        self._remote = self._remote or RemoteMounts(self.top)
        return self._remote

    def real_directory(self, path: str) -> str:
        """Return the absolute name of a directory, without links."""
        if path not in self._real_directories:
            self._real_directories[path] = real_path(self.full(path))
        return self._real_directories[path]

    def hangs(self, path: str) -> bool:
        """Return whether the last name of a path leads to a mount that hangs."""
        if not self.remote.points or view_root(self.top):
            return False
        directory, _, name = path.rpartition("/")
        full = os.path.join(self.real_directory(directory), name)
        is_border = full in self.remote.points or os.path.islink(full)
        return is_border and self.remote.hangs(full)

    @property
    def is_home(self) -> bool:
        """Whether the top is the user's home directory or the root directory."""
        return self.top in ("/", os.path.realpath(os.path.expanduser("~")))

    def full(self, path: str) -> str:
        """Return the absolute name of a path."""
        return f"{self.top}/{path}"

    def names_of(self, path: str) -> tuple[str, str]:
        """Return the absolute name of a located path, and the same without links."""
        full = os.path.join(self.top, path)
        way = (path, *directories_above(path)) if self.followed else ()
        return full, full if self.followed.isdisjoint(way) else real_path(full)

    def relative(self, path: str) -> str:
        """Remove the top's name from an absolute path. Raises Outside."""
        if not path.startswith(("/", "~/")) and path != "~":
            return path
        for root in self.roots:
            if root != "/" and (path + "/").startswith(root + "/"):
                return path[len(root) + 1 :].lstrip("/")
        raise Outside

    def forget_listings(self) -> None:
        """Free the memory of the names that have been read."""
        self._listings = {}

    def index(self) -> None:
        """List the top, so that `cannot_exist` can rule paths out."""
        with suppress(OSError):
            # Folding the case keeps this right on FAT and other such file systems.
            self._top_names = {name.lower() for name in os.listdir(self.top)}

    def cannot_exist(self, path: str) -> bool:
        """Return whether a path is known not to exist, without asking the disk."""
        first = path.partition("/")[0].lower()
        if self._top_names is None or first in self._top_names:
            return False
        return first not in ("", ".", "..", "~") and first.isascii()

    def locate(self, path: str) -> Location:
        """Follow a path as the kernel would. Raises Outside."""
        here, names = self._start_of(self.relative(path))
        hops = 0
        while names and hops <= LINK_HOPS_MAX:
            name = names.popleft()
            if name in ("", "."):
                continue
            if not here.is_directory:
                return Location(join(here.path, name), None, here.via)
            if name == "..":
                here = self._parent(here)
                continue
            child = join(here.path, name)
            status = self._lstat(child)
            if status is None:
                return Location(child, None, [*here.via, here.path])
            if stat.S_ISLNK(status.st_mode):
                target = self._target_inside(child)
                if target is not None:
                    self.inner_links.add(child)
                    here.via.append(child)
                    names.extendleft(reversed(target.split("/")))
                    hops += 1
                    continue
                status = self._follow(child) or status
                if child in self.unexamined:
                    return Location(child, None, [*here.via, here.path])
            here = Location(child, status, here.via)
            if not here.via and stat.S_ISDIR(status.st_mode):
                self._reached[child] = status
        return here if hops <= LINK_HOPS_MAX else here._replace(status=None)

    def _start_of(self, path: str) -> tuple[Location, deque[str]]:
        """Return a known directory on the way to a path, and the names from there."""
        parent, _, name = path.rpartition("/")
        if parent in self._reached:
            return Location(parent, self._reached[parent], []), deque([name])
        return Location("", self._status, []), deque(path.split("/"))

    def _parent(self, here: Location) -> Location:
        if not here.path:
            raise Outside
        parent = here.path.rpartition("/")[0]
        return Location(parent, self._status, [*here.via, here.path])

    def _lstat(self, path: str) -> os.stat_result | None:
        status = self._directories.get(path)
        if status is None:
            status = self._examine(path, os.lstat)
            if status is not None and stat.S_ISDIR(status.st_mode):
                self._directories[path] = status
        return status

    def _examine(
        self, path: str, how: Callable[[str], os.stat_result]
    ) -> os.stat_result | None:
        try:
            return how(self.full(path))
        except ValueError:  # No file can have this name.
            return None
        except OSError as error:
            if error.errno not in ABSENT:
                self.unexamined.add(path)
            return None

    def _target_inside(self, link: str) -> str | None:
        """Return a link's target if it would lead to the same place in a workspace."""
        try:
            target = os.readlink(self.full(link))
        except OSError:
            return None
        path = os.path.normpath(join(link.rpartition("/")[0], target))
        if target.startswith("/") or (path + "/").startswith("../"):
            return None
        real_paths = {real_path(self.full(each)) for each in (link, path)}
        return target if len(real_paths) == 1 else None

    def _follow(self, link: str) -> os.stat_result | None:
        status = self._examine(link, os.stat)
        if status is not None:
            self.followed.add(link)
        return status

    def leads_back(self, path: str) -> bool:
        """Return whether following a link to a directory would go round in circles."""
        if path not in self.followed:
            return False
        target = real_path(self.full(path)).rstrip("/") + "/"
        above = (real_path(self.full(each)) for each in directories_above(path))
        return any((parent + "/").startswith(target) for parent in above)

    def names_in(self, directory: str, skipped: Container[str] = ()) -> Iterator[str]:
        """Return the sorted names in a directory, without Leoronic's own files.

        Raises OSError.
        """
        names = (name for name in self._listing(directory) if name not in skipped)
        full = self.full(directory).rstrip("/")
        if self._is_protected(full):  # It was asked for by name.
            return names
        return (name for name in names if not self._is_protected(f"{full}/{name}"))

    def count_in(self, directory: str) -> int:
        """Return how many names a directory has. Raises OSError."""
        return len(self._listing(directory))

    def _listing(self, directory: str) -> list[str]:
        if directory not in self._listings:
            names = sorted(os.listdir(self.full(directory)))
            self._listings[directory] = list(filterfalse(TRANSIENT.match, names))
        return self._listings[directory]

    def glob(self, pattern: str, options: Container[str] = ()) -> list[str]:
        """Return the paths that an fnmatch pattern matches, as bash would.

        `options` are those of SHELL_OPTIONS that are set.
        Raises Outside.
        """
        paths = [""]
        for part in self.relative(pattern).split("/"):
            if part == ".." and paths == [""]:
                raise Outside
            if part == "**" and "globstar" in options:
                paths = [p for path in paths for p in self._recurse(path, options)]
            elif _WILDCARD.search(part):
                paths = [p for path in paths for p in self._match(path, part, options)]
            elif part not in ("", "."):
                paths = [join(p, part) for p in paths if self._may_enter(p)]
        if pattern.endswith("/"):
            paths = [path for path in paths if self._may_be_directory(path)]
        return paths

    def _may_enter(self, path: str) -> bool:
        return os.access(self.full(path), os.X_OK)

    def _may_be_directory(self, path: str) -> bool:
        status = self._examine(path, os.stat)
        return stat.S_ISDIR(status.st_mode) if status else path in self.unexamined

    def _match(
        self, directory: str, pattern: str, options: Container[str]
    ) -> list[str]:
        try:
            names = self._listing(directory)
            if "nocaseglob" in options:
                names = [n for n in names if fnmatchcase(n.lower(), pattern.lower())]
            else:
                names = filter_names(names, pattern)
        except (OSError, ValueError, re.error):
            return []
        shows_hidden = pattern.startswith(".") or "dotglob" in options
        return [join(directory, n) for n in names if shows_hidden or n[0] != "."]

    def _recurse(self, directory: str, options: Container[str]) -> Iterator[str]:
        pending = [directory]
        while pending:
            path = pending.pop()
            yield path
            status = self._lstat(path)
            if status is not None and stat.S_ISDIR(status.st_mode):
                pending += self._match(path, "*", options)
