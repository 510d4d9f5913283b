"""Noting the disks that a call's tasks use, and examining them later. Blocks."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Iterable

from commands.port.remote_work import Json, WorkSite
from leoronic.shared.tree import Tree, view_root
from node.contents.disk_presence import disk_of, fault_of, in_place_of, is_full
from node.kernel.mounts import mount_table
from node.view import places
from node.view.caller.indexing import Claims, expanded
from node.view.directory_index import Scope
from records.noted_disks import (
    DIRECT,
    DISKS_MAX,
    NEEDED,
    REACHABLE,
    WRITTEN,
    Disks,
    NotedDisk,
    parse_disk,
)

REACHABLE_MAX = 8  # Each task's record lists them.
KERNELS = ("/dev", "/proc", "/sys")


class _DiskUses:
    """Collects the disks of paths without links.

    Those that are there whenever the node runs are left out.
    """

    def __init__(self, state: str) -> None:
        state = os.path.realpath(state)
        self.mounts = {
            mount.point: mount
            for mount in mount_table().values()
            if mount.kind != "autofs" and mount.point not in ("/run", *places.SCRATCH)
            if not places.is_within_any(mount.point, KERNELS)
            if not places.is_within(state, mount.point)
        }
        self._tops = tuple(point + "/" for point in self.mounts)
        self._found: dict[str, NotedDisk | None] = {}

    def add(self, paths: Iterable[str], use: int) -> None:
        """Note the innermost disk of each path."""
        for path in paths if self.mounts else ():
            if (path + "/").startswith(self._tops):
                while path != "/" and not (
                    path in self.mounts and self._use(path, use)
                ):
                    path = os.path.dirname(path)

    def _use(self, point: str, use: int) -> bool:
        if point not in self._found:
            self._found[point] = disk_of(self.mounts[point], use)
        disk = self._found[point]
        if disk is not None and disk.use < use:
            self._found[point] = disk._replace(use=use)
        return disk is not None

    def disks(self) -> Disks:
        """Return them. One that is full already may be an archive that is only read."""
        found = [
            d._replace(use=DIRECT) if d.use == WRITTEN and is_full(d.point) else d
            for d in sorted(filter(None, self._found.values()))
        ]
        used = [disk for disk in found if disk.use > REACHABLE]
        others = [disk for disk in found if disk.use == REACHABLE]
        return (*used, *others[:REACHABLE_MAX])[:DISKS_MAX]


def disks_of_directory(site: WorkSite, tree: Tree) -> Disks:
    """Return the disks for tasks that use nothing here but to deliver their results."""
    uses = _DiskUses(site.state)
    uses.add([tree.top], NEEDED)
    return uses.disks()


def disks_of_job(site: WorkSite, tree: Tree, claims: Claims, scope: Scope) -> Disks:
    """Return the disks of a job's directory, inputs and outside paths."""
    uses = _DiskUses(site.state)
    if view_root(tree.top) or not uses.mounts:
        return ()
    inner = [p for p in uses.mounts if p != tree.top and places.is_within(p, tree.top)]
    links = map(tree.full, tree.followed.intersection(claims.sent))
    uses.add([*inner, *scope.named, *scope.written], REACHABLE)
    uses.add([tree.top, *map(os.path.realpath, links)], NEEDED)
    uses.add(map(tree.full, claims.sent if inner else ()), NEEDED)
    outside = list(expanded(claims.outside, tree.top, scope.home))
    uses.add([*outside, *scope.spelled], DIRECT)
    uses.add(set(scope.written).intersection(outside), WRITTEN)
    return uses.disks()


def examine_disks(site: WorkSite, disks: Json) -> Json:
    """A remote function: return a DiskState for each of some noted disks."""
    return [
        (fault_of(disk), in_place_of(disk), _has_files(disk.point))
        for disk in map(parse_disk, disks)
    ]


def _has_files(folder: str) -> bool:
    with suppress(OSError), os.scandir(folder) as names:
        return any(names)
    return False
