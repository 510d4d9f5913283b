"""Keeps the faults of the disks that tasks need in this node's offer (D25).

A fault is found by whoever uses a disk, or in the kernel's table of mounts. Only then
is the disk polled, and only for as long as an unfinished task needs it.
"""

from __future__ import annotations

from functools import partial

from cluster.base import Node
from node.contents.disk_presence import (
    DiskAway,
    NeededDisks,
    fault_of,
    is_full,
    is_listed,
)
from node.futures import spawn
from node.kernel.mounts import mount_table
from node.loop import Loop
from records.noted_disks import FULL, NotedDisk

LOOK_S = 1.0


class DiskFaults:
    """Connects a store's NeededDisks with a core."""

    def __init__(self, loop: Loop, core: Node, needed: NeededDisks) -> None:
        self._loop = loop
        self._core = core
        self._needed = needed
        self._faults: dict[NotedDisk, str] = {}  # all that are polled; '' before a look
        self._table: object = None
        needed.faults = self._faults
        needed.report = lambda away: loop.call_soon(partial(self._on_away, away))

    def follow(self) -> None:
        """Learn which disks are needed. Call this before the effects of each turn."""
        disks = self._core.needed_disks()
        table = mount_table() if disks else None
        if disks != self._needed.disks or table is not self._table:
            self._needed.follow(disks)
            self._table = table
            for disk in disks:
                if not (disk in self._faults or is_listed(disk)):
                    self._watch(disk, "")

    def _on_away(self, away: DiskAway) -> None:
        if away.disk not in self._faults:
            self._watch(away.disk, away.fault)

    def _is_needed(self, disk: NotedDisk) -> bool:
        """Another machine's tasks may use it too, but only while it is mounted here."""
        is_shared = self._core.are_tasks_waiting and is_listed(disk)
        return is_shared or disk in self._needed.disks

    def _watch(self, disk: NotedDisk, fault: str) -> None:
        self._set(disk, fault)
        spawn(self._poll(disk, needs_room=fault == FULL))

    async def _poll(self, disk: NotedDisk, needs_room: bool) -> None:
        def look() -> str:
            return fault_of(disk) or (
                FULL if needs_room and is_full(disk.point) else ""
            )

        try:
            while self._is_needed(disk):
                self._set(disk, await self._loop.in_thread(look))
                if not self._faults[disk]:
                    break
                await self._loop.sleep(LOOK_S)
        finally:
            self._set(disk, "")
            del self._faults[disk]

    def _set(self, disk: NotedDisk, fault: str) -> None:
        former = self._faults.get(disk, "")
        self._faults[disk] = fault
        if fault != former:
            self._loop.log(disk.shown(fault or "is no longer waited for"))
            faults = sorted(each for each in self._faults.items() if each[1])
            self._core.executor.offer["disk_faults"] = faults
            self._core.turn_by(self._core.now)
