"""Which mounts make up a job's view on this machine. Blocks on the disk.

The steps run in a run's scratch directory, where `directory` and, for a full view,
`root` are overlays already.

A path of the caller's may lie in a folder of the node's, such as /tmp, and then needs
a mount point there. It is created for as long as the view exists. If we may not create
it, no task could create anything there, so a read-only likeness of that folder with the
one addition takes its place.

A file server's mount may hang, so it is looked at only if the job names a path there.
"""

from __future__ import annotations

import fcntl
import os
import stat
from contextlib import suppress
from itertools import chain, islice
from typing import Iterable, Iterator, List, Mapping, Sequence

from leoronic.shared.remote_mounts import RemoteMounts
from node.kernel.mounts import mount_sources
from node.software import drivers
from node.software.likeness import place_of
from node.view import places
from node.view.directory_index import WATCHED_MAX, Scope
from node.view.places import child_of, descent, is_within, is_within_any
from records.compat import NamedTuple

OURS = "/.leoronic"  # in a full view; no listing shows it
NODE, CALLER, DIRECTORY = f"{OURS}/node", f"{OURS}/caller", f"{OURS}/directory"
POINT_MODE = 0o1755  # marks a mount point of ours, so that anyone may remove it later

Step = List[str]


class NodeFolders(NamedTuple):
    """The node's own folders that a task needs."""

    state: str
    program: str
    temporary: str


class MountPlan(NamedTuple):
    """The steps, and the directories that they need to find in the caller's tree."""

    steps: list[Step]
    points: frozenset[str]
    staying: Mapping[
        str, str
    ] = {}  # a path that is the node's -> how to call its place


class MountPlanner:
    """Makes plans for one server. `stage` is an empty directory in memory."""

    def __init__(self, own: NodeFolders, stage: str) -> None:
        self._own = own
        self._stage = stage
        self._locks: dict[str, int] = {}  # our mount points, held against removal
        self._links: set[str] = set()
        self._likenesses = 0
        self._empty = f"{stage}/empty"
        os.mkdir(self._empty)

    def close(self) -> None:
        """Remove the mount points, unless another view uses them."""
        for path in self._links:
            with suppress(OSError):
                if os.readlink(path) == CALLER + path:
                    os.unlink(path)
        for path in sorted(self._locks, reverse=True):
            with suppress(OSError):
                fcntl.flock(self._locks[path], fcntl.LOCK_EX | fcntl.LOCK_NB)
                os.rmdir(path)

    def directory_view(self, scope: Scope, is_local: bool) -> MountPlan:
        """Return the plan for the directory alone."""
        staying = {} if is_local else {path: path for path in scope.scratch_in_code()}
        steps, points = self._inside(scope)
        disks = {point for point in scope.mounts if is_within(scope.directory, point)}
        is_away = is_local and not disks <= mount_sources().keys()
        likenesses = self._make_points([scope.directory], (), may_create=not is_away)
        root = likenesses.pop("/", "")
        for folder, likeness in likenesses.items():
            steps += [*_filling(folder, likeness), ["bind", likeness, folder]]
        if not root:
            return MountPlan(
                [*steps, ["bind", "directory", scope.directory]], points, staying
            )
        steps += [*_filling("/", root), ["bind", "directory", root + scope.directory]]
        return MountPlan(
            [*steps, ["pivot", root, OURS], ["detach", OURS]], points, staying
        )

    def full_view(self, scope: Scope) -> MountPlan:
        """Return the plan for the caller's whole machine."""
        steps, inner = self._inside(scope)
        sources = mount_sources()
        top = scope.directory
        shared = [
            path for path, each in scope.mounts.items() if sources.get(path) == each
        ]
        # Through a shared mount, a task would land beneath these mount points.
        lacking = [
            path
            for path in scope.mounts
            if is_within_any(path, shared) and path not in shared
            if not is_within(path, top)
        ]
        programs = [scope.home, *scope.prefixes]
        remote = RemoteMounts()
        data = _data_folders(scope, remote)
        data = [f for f in data if f not in (*programs, *shared, *lacking)]
        own = [self._own.program, self._own.temporary]
        folders = [
            folder
            for folder in dict.fromkeys([*places.NODES_FOLDERS, *data, *own])
            if remote.resolve(folder)[0] or os.path.isdir(folder)
            if not is_within(folder, top)
        ]
        grafts, links = _grafts(scope, folders, [*shared, self._own.state])
        grafts = [path for path in grafts if not is_within_any(path, lacking)]
        covers = _covers(scope, [*grafts, *links, self._own.state], sources)
        # It would answer with this machine's users.
        steps.append(["bind if there", self._empty, places.NAME_CACHE])
        likenesses = self._make_points(grafts, links)
        for folder in sorted(likenesses, reverse=True):
            likeness = likenesses[folder]
            steps += [*_filling(folder, likeness), ["bind", likeness, folder]]
        direct = (p for p in (*shared, self._own.state) if not is_within(p, top))
        reals = {path: _real(path, remote) for path in (*folders, *direct)}
        mounts = {path: CALLER + path for path in lacking}
        mounts.update({path: NODE + real for path, real in reals.items() if real})
        mounts.update({path: CALLER + path for path in (*grafts, *covers)})
        mounts[top] = DIRECTORY
        steps += [["bind", "directory", "root" + DIRECTORY], ["pivot", "root", NODE]]
        steps.append(["alias", "/", CALLER])
        for path in sorted(mounts):
            steps.append(
                ["bind" if path == top else "bind if there", mounts[path], path]
            )
        steps += drivers.steps(self._stage, NODE)
        steps += [["detach", NODE], ["detach", DIRECTORY]]
        needed = (*mounts, NODE, CALLER, DIRECTORY, drivers.FOLDER)
        staying = _staying(scope, data, [top, *grafts, *links, *covers, *shared])
        return MountPlan(
            steps, inner.union(*map(descent, needed)).difference(covers), staying
        )

    def _inside(self, scope: Scope) -> tuple[list[Step], frozenset[str]]:
        """Keep the state directory visible, if the caller's would cover it."""
        state = self._own.state
        top = scope.directory
        if not is_within(state, top) or state == top:
            return [], frozenset()
        step = ["bind if there", state, "directory" + state[len(top) :]]
        return [step], frozenset(descent(state))

    def _make_points(
        self, folders: Iterable[str], links: Sequence[str], may_create: bool = True
    ) -> dict[str, str]:
        """Create directories and links; return the likenesses that this has needed."""
        likenesses: dict[str, str] = {}
        for path in (*folders, *links):
            for each in descent(path):
                is_link = each == path and path in links
                is_allowed = may_create or os.path.isdir(each)
                if not (is_allowed and self._create(each, is_link)):
                    parent = os.path.realpath(os.path.dirname(each))
                    if parent not in likenesses:
                        likenesses[parent] = self._likeness_of(parent)
                    rest = path[len(os.path.dirname(each)) :].lstrip("/")
                    _add(
                        f"{likenesses[parent]}/{rest}", CALLER + path if is_link else ""
                    )
                    break
        for likeness in likenesses.values():
            for parent, _, _ in os.walk(likeness):
                os.chmod(parent, 0o555)
        return likenesses

    def _create(self, path: str, is_link: bool) -> bool:
        try:
            if is_link:
                with suppress(FileExistsError):
                    os.symlink(CALLER + path, path)
                self._links.add(path)
                return True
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


def _add(path: str, target: str) -> None:
    if target:
        os.symlink(target, path)
        return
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


def _real(path: str, remote: RemoteMounts) -> str:
    """Return a folder without links; '' if it lies inside a mount that hangs."""
    point, through = remote.resolve(path)
    if point and point == through:
        return point
    return "" if remote.hangs(path) else os.path.realpath(path)


def _is_link(path: str) -> bool:
    try:  # os.path.islink would wait for the server of a mount.
        return bool(os.readlink(path))
    except OSError:
        return False


def _is_point(path: str) -> bool:
    return stat.S_IMODE(os.lstat(path).st_mode) == POINT_MODE


def _has(path: str) -> bool:
    """Return whether the node has a file, or a directory that is not empty."""
    try:
        if not os.path.isdir(path):
            return os.path.exists(path)
        with os.scandir(path) as names:
            return not _is_point(path) and next(names, None) is not None
    except OSError:
        return False


def _data_folders(scope: Scope, remote: RemoteMounts) -> list[str]:
    """Raises OSError if the job names a path in one that hangs."""
    used = scope.directory, scope.home, *scope.prefixes, *scope.named, *scope.written

    def is_had(folder: str) -> bool:
        if remote.resolve(folder)[0]:
            if not any(is_within(path, folder) for path in used):
                return True
            if remote.hangs(folder):
                raise OSError(f"{folder} does not answer")
        return _has(folder)

    folders = []
    for top in (child_of("/", name) for name in os.listdir("/")):
        if top in places.HOLDERS_OF_DATA and not remote.hangs(top):
            with suppress(OSError):
                folders += [child_of(top, name) for name in os.listdir(top)]
        elif not (places.is_system(top) or top in places.HOMES):
            folders.append(top)
    return list(filter(is_had, folders))


def _staying(
    scope: Scope, data: Sequence[str], callers: Sequence[str]
) -> dict[str, str]:
    """Return some paths that are spelled out, and are the node's; see MountPlan."""
    in_data = (
        (path, folder)
        for folder in data
        if folder not in places.NODES_FOLDERS
        for path in (*scope.written, *scope.named, *scope.spelled)
        if is_within(path, folder)
    )
    in_scratch = ((path, path) for path in scope.scratch_in_code())
    pairs = (p for p in chain(in_data, in_scratch) if not is_within_any(p[0], callers))
    return dict(islice(pairs, WATCHED_MAX))


def _covers(
    scope: Scope, others: Sequence[str], sources: Mapping[str, str]
) -> list[str]:
    """Return the caller's files in /tmp that hide another file of the node's."""
    tops = set(others)
    return [
        path
        for path, place in scope.spelled.items()
        if place and is_within_any(path, places.SCRATCH)
        if tops.isdisjoint(descent(path)) and os.path.isfile(path)
        if place != place_of(path, sources)
    ]


def _grafts(
    scope: Scope, folders: Sequence[str], direct: Sequence[str]
) -> tuple[list[str], list[str]]:
    """Return the caller's directories and files that go into the node's folders."""
    found: dict[str, bool] = {}  # whether each is a directory
    programs = {scope.home, *scope.prefixes}
    directories = set(scope.named_folders)
    directories.update(path for path, place in scope.spelled.items() if place == "/")
    files = {*scope.named, *(path for path, place in scope.spelled.items() if place)}
    for path in (scope.directory, *programs, *directories, *sorted(files)):
        above = [folder for folder in folders if is_within(path, folder)]
        is_excluded = is_within_any(path, (*direct, scope.directory)) or (
            places.is_nodes(path) and not is_within_any(path, places.SCRATCH)
        )
        if not above or (is_excluded and path != scope.directory):
            continue
        below = (each for each in descent(path) if len(each) > max(map(len, above)))
        first = next((e for e in below if e in programs or not _has(e)), "")
        if first:
            is_file = first == path and path in files and path not in directories
            found[first] = not is_file
    outer = [p for p in sorted(found) if found.keys().isdisjoint(list(descent(p))[:-1])]
    return [p for p in outer if found[p]], [p for p in outer if not found[p]]
