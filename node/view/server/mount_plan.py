"""Which mounts make up a job's view on this machine. Blocks on the disk.

The steps run in a run's scratch directory, where `directory` and, for a view of the
whole tree, `root` are overlays already. In such a view, every path is the caller's,
except for a few folders of the node that are mounted over it. On the caller's own
machine, these include the installed programs and the caches, which are then as fast as
in a local bash, and the sockets and FIFOs, which no view can show.

A path of the caller's may lie in a folder of the node's, such as /run, and then needs
a mount point there. It is created for as long as the view exists. If we may not create
it, no task could create anything there, so a read-only likeness of that folder with the
one addition takes its place.
"""

from __future__ import annotations

import fcntl
import os
import re
import stat
from contextlib import suppress
from typing import Iterable, Iterator, List, Sequence

from node.kernel.mounts import SHARE_KINDS, mount_sources
from node.kernel.resources import read_kernel_file
from node.software import drivers
from node.view import places
from node.view.directory_index import Scope
from node.view.places import (
    OURS,
    TEMPORARY,
    child_of,
    descent,
    is_within,
    is_within_any,
)
from records.compat import NamedTuple

NODE, CALLER, DIRECTORY = f"{OURS}/node", f"{OURS}/caller", f"{OURS}/directory"
POINT_MODE = 0o1755  # marks a mount point of ours, so that anyone may remove it later
SPECIAL_MAX = 50  # sockets and FIFOs; each costs every batch a mount
CACHE_PARENTS = "", "/.config", "/.local/share"  # in the home directory

Step = List[str]


class NodeFolders(NamedTuple):
    """The node's own folders that a task needs."""

    state: str
    program: str


class MountPlan(NamedTuple):
    """The steps, and the directories that they need to find in the caller's tree."""

    steps: list[Step]
    points: frozenset[str]
    file_points: Sequence[str] = ()  # likewise, but these have to be files
    shares: Sequence[str] = ()  # the file servers that both machines have mounted


class MountPlanner:
    """Makes plans for one server. `stage` is an empty directory in memory."""

    def __init__(self, own: NodeFolders, stage: str) -> None:
        self._own = own
        self._stage = stage
        self._locks: dict[str, int] = {}  # our mount points, held against removal
        self._likenesses = 0
        self._empty = f"{stage}/empty"
        os.mkdir(self._empty)

    def close(self) -> None:
        """Remove the mount points, unless another view uses them."""
        for path in sorted(self._locks, reverse=True):
            with suppress(OSError):
                fcntl.flock(self._locks[path], fcntl.LOCK_EX | fcntl.LOCK_NB)
                os.rmdir(path)

    def directory_view(self, scope: Scope, is_local: bool) -> MountPlan:
        """Return the plan for the directory alone."""
        steps, points = self._inside(scope)
        disks = {point for point in scope.mounts if is_within(scope.directory, point)}
        is_away = is_local and not disks <= mount_sources().keys()
        likenesses = self._make_points([scope.directory], may_create=not is_away)
        root = likenesses.pop("/", "")
        for folder, likeness in likenesses.items():
            steps += [*_filling(folder, likeness), ["bind", likeness, folder]]
        if not root:
            return MountPlan([*steps, ["bind", "directory", scope.directory]], points)
        steps += [*_filling("/", root), ["bind", "directory", root + scope.directory]]
        return MountPlan([*steps, ["pivot", root, OURS], ["detach", OURS]], points)

    def whole_tree(self, scope: Scope, is_local: bool) -> MountPlan:
        """Return the plan for the caller's whole machine."""
        steps, inner = self._inside(scope)
        top = scope.directory
        nodes = [*places.NODES_FOLDERS, *places.DESKTOP_SOCKETS, *self._own]
        callers = [path for path in scope.mounts if is_within(path, "/run")]
        used = *scope.named, *scope.written, *scope.spelled
        callers += set(filter(None, map(places.users_disks_around, used)))
        special = _special_files(scope) if is_local else []
        if is_local:
            nodes += [*_installed(scope), *_caches(scope), *special]
            callers += [*places.SCRATCH, *scope.own]
        else:  # It would answer with this machine's users.
            steps.append(["bind if there", self._empty, places.NAME_CACHE])
        nodes = [p for p in nodes if os.path.exists(p) and not is_within(p, top)]
        callers = [p for p in callers if is_within_any(p, nodes) and p not in nodes]
        grafts = [p for p in (top, *callers) if is_within_any(p, nodes)]
        likenesses = self._make_points(() if is_local else grafts)
        for folder in sorted(likenesses, reverse=True):
            likeness = likenesses[folder]
            steps += [*_filling(folder, likeness), ["bind", likeness, folder]]
        mounts = {path: NODE + os.path.realpath(path) for path in nodes}
        mounts.update({path: CALLER + path for path in callers})
        mounts[top] = DIRECTORY
        if not is_within(top, TEMPORARY):  # as that of a task which a task has added
            steps.append(["bind", "tmp", "root" + TEMPORARY])
        steps += [["bind", "directory", "root" + DIRECTORY], ["pivot", "root", NODE]]
        steps.append(["alias", "/", CALLER])
        for path in sorted(mounts):
            verb = "bind" if path == top else "bind if there"
            steps.append([verb, mounts[path], path])
        steps += [] if is_local else drivers.steps(self._stage, NODE)
        steps += [["detach", NODE], ["detach", DIRECTORY]]
        needed = (*mounts, NODE, CALLER, DIRECTORY, TEMPORARY, drivers.FOLDER)
        points = inner.union(*map(descent, needed)).difference(special)
        sources = mount_sources().items() & scope.mounts.items()
        shares = [path for path, source in sources if source.startswith(SHARE_KINDS)]
        return MountPlan(steps, points, special, shares)

    def _inside(self, scope: Scope) -> tuple[list[Step], frozenset[str]]:
        """Keep the state directory visible, if the caller's would cover it."""
        state = self._own.state
        top = scope.directory
        if not is_within(state, top) or state == top:
            return [], frozenset()
        step = ["bind if there", state, "directory" + state[len(top) :]]
        return [step], frozenset(descent(state))

    def _make_points(
        self, folders: Iterable[str], may_create: bool = True
    ) -> dict[str, str]:
        """Create directories; return the likenesses that this has needed."""
        likenesses: dict[str, str] = {}
        for path in folders:
            for each in descent(path):
                if not ((may_create or os.path.isdir(each)) and self._create(each)):
                    parent = os.path.realpath(os.path.dirname(each))
                    if parent not in likenesses:
                        likenesses[parent] = self._likeness_of(parent)
                    rest = path[len(os.path.dirname(each)) :].lstrip("/")
                    _add(f"{likenesses[parent]}/{rest}")
                    break
        for likeness in likenesses.values():
            for parent, _, _ in os.walk(likeness):
                os.chmod(parent, 0o555)
        return likenesses

    def _create(self, path: str) -> bool:
        try:
            if not os.path.isdir(path):
                with suppress(FileExistsError):
                    os.mkdir(path, POINT_MODE)
                    os.chmod(path, POINT_MODE)
            if path not in self._locks and _is_point(path):
                self._locks[path] = os.open(path, os.O_RDONLY)
                fcntl.flock(self._locks[path], fcntl.LOCK_SH)
            return os.path.isdir(path) and os.access(path, os.X_OK)
        except OSError:
            return False

    def _likeness_of(self, folder: str) -> str:
        self._likenesses += 1
        likeness = f"{self._stage}/{self._likenesses}"
        os.makedirs(likeness + (OURS if folder == "/" else ""))
        for each in list(os.scandir(folder)):
            if each.is_symlink():
                os.symlink(os.readlink(each.path), f"{likeness}/{each.name}")
            elif each.is_dir():
                os.makedirs(f"{likeness}/{each.name}", exist_ok=True)
            else:
                open(f"{likeness}/{each.name}", "wb").close()
        return likeness


def _add(path: str) -> None:
    with suppress(OSError):  # The node has a file or a dangling link of that name.
        os.unlink(path)
    os.makedirs(path, exist_ok=True)


def _filling(folder: str, likeness: str) -> Iterator[Step]:
    """Yield the steps that put a folder's entries into its likeness."""
    yield ["alias", likeness, likeness]
    for name in os.listdir(likeness):
        own = child_of(folder, name)
        point = f"{likeness}/{name}"
        is_added = os.path.isdir(point) and os.listdir(point)
        if not (_is_link(own) or is_added):
            yield ["bind if there", own, point]


def _is_link(path: str) -> bool:
    try:  # os.path.islink would wait for the server of a mount.
        return bool(os.readlink(path))
    except OSError:
        return False


def _is_point(path: str) -> bool:
    return stat.S_IMODE(os.lstat(path).st_mode) == POINT_MODE


def _installed(scope: Scope) -> Iterator[str]:
    """Yield the folders of this machine's programs."""
    tops = filter(scope.is_system, (child_of("/", name) for name in os.listdir("/")))
    return filter(_is_folder, [*tops, *scope.installed_folders()])


def _caches(scope: Scope) -> Iterator[str]:
    """Yield the folders of by-products in the home directory."""
    for parent in (scope.home.rstrip("/") + name for name in CACHE_PARENTS):
        with suppress(OSError):
            for path in (f"{parent}/{name}" for name in os.listdir(parent or "/")):
                if places.cache_around(path, scope.home) == path and _is_folder(path):
                    yield path


def _is_folder(path: str) -> bool:
    return not _is_link(path) and os.path.isdir(path)


def _special_files(scope: Scope) -> list[str]:
    """Return the sockets of this machine's servers, and FIFOs that the job names."""
    table = os.fsdecode(read_kernel_file("/proc/net/unix"))
    sockets = re.findall(r"(?m)^(?:\S+ +){7}(/.*)", table)
    paths = dict.fromkeys([*scope.named[:SPECIAL_MAX], *scope.spelled, *sockets])
    found = []
    for path in filter(scope.may_deliver, paths):
        with suppress(OSError):
            mode = os.lstat(path).st_mode
            if stat.S_ISSOCK(mode) or stat.S_ISFIFO(mode):
                found.append(os.path.realpath(path))
    return found[:SPECIAL_MAX]
