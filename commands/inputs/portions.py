"""Dividing the rows of a long map into portions; see choosing.py. May block."""

from __future__ import annotations

import time
from typing import Callable, Iterator

from cluster.disk_waits import PATIENCE_S
from commands.inputs.input_request import ChosenInputs, InputRequest
from commands.port.remote_work import Json, SiteUnreachable
from node.contents.disk_presence import connection_to, fault_of
from node.kernel.mounts import have_mounts_changed, mounts_version
from records.noted_disks import REACHABLE, Disks

WHOLE_ROWS_MAX = 1000  # So many are chosen within a second or two.
FIRST_ROWS, GROWTH = 100, 4
# A row takes several KB until its task is added. But each portion has a fixed cost too.
PORTION_ROWS, PORTIONS_MAX = 1600, 64
LOOK_S = 0.5  # at a disk that is away


def is_long(request: InputRequest) -> bool:
    """Return whether a request has too many rows to take them all at once."""
    return len(request.chosen_rows) > WHOLE_ROWS_MAX and not request.other_values


def portions_of(request: InputRequest) -> Iterator[range]:
    """Yield each portion, as a range of `InputRequest.chosen_rows`."""
    total = len(request.chosen_rows)
    is_split = request.may_split and is_long(request)
    size = FIRST_ROWS if is_split else total
    start = 0
    while start + size < total:
        yield range(start, start + size)
        start += size
        size = min(GROWTH * size, max(PORTION_ROWS, total // PORTIONS_MAX))
    yield range(start, total)


def with_disks(disks: Disks, answer: Callable[[], Iterator[Json]]) -> Iterator[Json]:
    """Yield the replies for a later portion, chosen while some disks were there.

    Otherwise inputs would seem absent, and its tasks would not note that disk (D25).
    """
    needed = tuple(disk for disk in disks if disk.use > REACHABLE)
    while True:
        _await_disks(needed)
        version = mounts_version()
        connections = list(map(connection_to, needed))
        replies = answer()
        try:
            first = list(_up_to_inputs(replies))
        except OSError:
            if not _were_disturbed(needed, version, connections):
                raise
        else:
            if not _were_disturbed(needed, version, connections):
                break
    while first:
        yield first.pop(0)
    yield from replies


def _await_disks(disks: Disks) -> None:
    deadline = time.monotonic() + PATIENCE_S
    for disk in disks:
        while fault_of(disk):
            time.sleep(LOOK_S)
            fault = fault_of(disk) if time.monotonic() > deadline else ""
            if fault:
                raise SiteUnreachable(disk.shown(fault))


def _were_disturbed(disks: Disks, version: int, connections: list[int]) -> bool:
    points = [disk.point for disk in disks]
    if have_mounts_changed(version, points) or any(map(fault_of, disks)):
        return True
    return connections != list(map(connection_to, disks))


def _up_to_inputs(replies: Iterator[Json]) -> Iterator[Json]:
    for reply in replies:
        yield reply
        if isinstance(reply, ChosenInputs):
            break
