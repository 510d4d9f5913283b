"""Giving no answer about a path while its disk is away (D25). Blocks.

A task would otherwise take an empty mount point for an empty folder, or a file for one
that has been removed.
"""

from __future__ import annotations

import os
from contextlib import closing, contextmanager
from typing import Callable, Iterator

from node.contents.disk_presence import DiskAway, DiskHold
from node.view.entries import NO_DISK, Denied
from node.view.places import is_within
from records.noted_disks import REACHABLE, Disks, NotedDisk


@contextmanager
def served_from(
    disks: Disks, path: str, ask: str, report: Callable[[DiskAway], None]
) -> Iterator[None]:
    """Raise Denied unless a path's disks, among a job's, are there all the while."""
    try:
        with closing(DiskHold()) as hold:
            own = _around(disks, path)
            hold.add(own)
            hold.add(disk for disk in disks if _is_reached_through(disk, path))
            try:
                yield
            except Denied as denial:
                hold.add(_around(disks, denial.path))
                hold.try_out()
                raise
            except OSError:
                hold.try_out()
                raise
            hold.check()
            if ask != "read":  # A name whose status fails is left out of an answer.
                hold.try_out(own)
    except DiskAway as away:
        report(away)
        raise Denied(NO_DISK, path) from None


def _around(disks: Disks, path: str) -> list[NotedDisk]:
    real = os.path.realpath(path) if disks else path
    return [disk for disk in disks if disk.has(path) or disk.has(real)]


def _is_reached_through(disk: NotedDisk, folder: str) -> bool:
    """Return whether a folder's listing would be another without a disk."""
    if disk.use == REACHABLE or not is_within(disk.point, folder):
        return False
    parent = os.path.dirname(disk.point)
    return folder == parent or not os.path.isdir(parent)
