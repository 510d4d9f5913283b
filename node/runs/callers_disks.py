"""Guarding the disks that a run uses on its caller's machine (D25).

A run without a view of the whole tree reads and writes the paths outside its directory
itself. So it starts only if their disks are there, and its view keeps them through a
lazy unmount. It is void if one has stopped answering, reconnected or filled up,
whatever its exit code, and what it has written is synced before it counts. Any run's
failure is void if that happens to one of its disks, or one has been unmounted.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Sequence

from node.contents.disk_presence import (
    NO_ROOM,
    UNANSWERED,
    DiskAway,
    DiskHold,
    is_full,
    sure_room_at,
)
from node.futures import Event, spawn
from node.kernel.mounts import write_out
from node.running.interfaces import (
    CollectedRun,
    FinishedRun,
    GrantedRun,
    PreparedRun,
    RunWay,
)
from node.running.storage_guard import Extremes
from node.workspace.run_files import RunFiles
from records.ended import Lack, Void
from records.noted_disks import (
    DIRECT,
    FULL,
    REACHABLE,
    RECONNECTED,
    SILENT,
    UNMOUNTED,
    WRITTEN,
    NotedDisk,
)
from records.record import Record
from records.ways import has_whole_tree

SAMPLE_S = 0.25
ANSWER_S = 5.0  # A disk that hangs must not keep a run that was stopped from ending.
# A task that removes its partial result leaves nothing to wait for. After so many such
# runs, it is taken to be too large for the disk.
REFILLS_MAX = 3
# Some servers drop each connection after a while, and a long task would never count.
RECONNECTIONS_MAX = 2
WAS_FULL = "was full"


def _count_voids(record: Record, text: str) -> int:
    return sum(each.evidence.void == text for each in record.runs.values())


class CallersDisks:
    """A run's way, with a guard on its noted disks. It fills and closes `hold`."""

    def __init__(
        self, way: RunWay, run: GrantedRun, hold: DiskHold, files: RunFiles
    ) -> None:
        key, record = run
        self._way = way
        self._files = files
        self._needed = [disk for disk in record.disks if disk.use > REACHABLE]
        self._direct = [disk for disk in record.disks if disk.use >= DIRECT]
        if has_whole_tree(record.needs, record.runs[key]):
            self._direct = []
        self._kept: list[NotedDisk] = []  # Its view has these after an unmount too.
        self._hold = hold
        lost = sum(_count_voids(record, d.shown(RECONNECTED)) for d in self._needed)
        hold.minds_reconnections = lost < RECONNECTIONS_MAX
        self._room: dict[NotedDisk, Extremes] = {}  # without the disk of the workspaces
        self._thread = files.loop.thread()
        self._is_over = False

    # --- before and during the runs ---------------------------------------------------

    async def prepare(self) -> PreparedRun:
        """Hold the disks, and prepare the way. Raises DiskAway."""
        try:
            await self._thread.submit(self._begin)
            task = await self._way.prepare()
            self._hold.check()
        except RuntimeError:
            raise OSError("no thread can be started") from None
        except DiskAway as away:
            self._files.contents.originals.disks.report(away)
            raise
        if self._room:
            spawn(self._keep_sampling())
        if task.view is None:
            return task
        self._kept = self._direct  # At home, the directory's own mount keeps its disk.
        loose = (d for d in self._direct if not d.has(task.directory))
        pins = [["pin", disk.point] for disk in loose]
        return task._replace(view=task.view._replace(steps=pins + task.view.steps))

    def _begin(self) -> None:
        self._hold.add(self._needed)
        self._hold.try_out(self._direct)
        for disk in self._direct:
            path = self._hold.path_to(disk)
            if disk.use == WRITTEN and is_full(path):
                raise DiskAway(disk, FULL)
            if os.stat(path).st_dev != os.stat(self._files.workspaces).st_dev:
                self._room[disk] = Extremes(0)
        self._sample()

    async def _keep_sampling(self) -> None:
        while not self._is_over:
            await self._thread.submit(self._sample)
            await self._files.loop.sleep(SAMPLE_S)

    def _sample(self) -> None:
        for disk, room in self._room.items():
            with suppress(OSError):
                free = sure_room_at(self._hold.path_to(disk))
                if free is not None:
                    room.note(free)

    def fetching_s(self) -> float:
        """Return how long the way has waited for the caller's files."""
        return self._way.fetching_s()

    def drain(self) -> None:
        """Have the way report what the run has lacked."""
        self._way.drain()

    # --- after them -------------------------------------------------------------------

    async def collect(self, runs: Sequence[FinishedRun]) -> Sequence[CollectedRun]:
        """Have the way keep the results, and void the runs that a disk has failed."""
        loop = self._files.loop
        if not self._needed:
            return await self._way.collect(runs)
        try:
            collected = await self._way.collect(runs)
            answered = Event(loop.timers)
            judging = self._thread.submit(self._judge, runs, collected)
            last = runs[-1]
            is_awaited = last.has_succeeded or (last.is_wanted and not last.was_stopped)
            if not is_awaited:
                judging.when_done(answered.set)
                await answered.wait(loop.clock() + ANSWER_S)
            return await judging if is_awaited or judging.is_done else collected
        finally:
            if runs[-1].is_last:
                self._close()

    def _judge(
        self, runs: Sequence[FinishedRun], collected: Sequence[CollectedRun]
    ) -> list[CollectedRun]:
        self._sample()
        common = self._fault_of_writes()
        judged = []
        for run, each in zip(runs, collected):
            has_failed = bool(each.void) or not (run.has_succeeded and run.is_wanted)
            away = common or (self._absence() if has_failed else None)
            away = away or self._shortage(run, each)
            judged.append(CollectedRun(void=self._void(run, away)) if away else each)
        if runs[-1].is_last:  # The user may unmount them as soon as the task has ended.
            self._release()
        return judged

    def _release(self) -> None:
        self._room = {}
        self._hold.close()

    def _fault_of_writes(self) -> DiskAway | None:
        """Return why what the runs have read or written directly cannot be trusted."""
        for disk in self._hold.unmounted():
            if disk.use >= DIRECT and disk not in self._kept:
                return DiskAway(disk, UNMOUNTED)
        for disk in self._room:
            try:
                write_out(self._hold.path_to(disk))
            except OSError as error:
                if error.errno in (*NO_ROOM, *UNANSWERED):
                    return DiskAway(
                        disk, WAS_FULL if error.errno in NO_ROOM else SILENT
                    )
        return self._absence(self._direct)

    def _absence(self, disks: list[NotedDisk] | None = None) -> DiskAway | None:
        try:
            self._hold.try_out(disks)
        except DiskAway as away:
            return away
        return None

    def _shortage(self, run: FinishedRun, collected: CollectedRun) -> DiskAway | None:
        for disk, room in sorted(self._room.items(), key=lambda each: -each[0].use):
            if self._has_lacked(run, collected.removed_bytes, disk, room):
                return DiskAway(disk, WAS_FULL if room.last else FULL)
        return None

    def _has_lacked(
        self, run: FinishedRun, removed: int | None, disk: NotedDisk, room: Extremes
    ) -> bool:
        """Return whether a disk may have refused one of a run's writes.

        One that has been full all along may be an archive that is only read. That
        matters only to a run that removes files, or if others already wait for room.
        """
        if room.has_filled_up or (disk.use == WRITTEN and not room.least):
            return True
        if not room.last:
            is_awaited = self._files.contents.originals.disks.faults.get(disk) == FULL
            return removed is not None or (is_awaited and run.is_doubtful)
        # A copy that does not fit may be refused or removed between two samples.
        has_left_nothing = room.last >= (room.first or 0)
        return run.is_doubtful and has_left_nothing and room.last < (removed or 0)

    def _void(self, run: FinishedRun, away: DiskAway) -> Void:
        text = away.disk.shown(away.fault)
        if away.fault != WAS_FULL:
            self._files.contents.originals.disks.report(away)
            return Void(Lack.DISK, text)
        count = _count_voids(run.record, text)
        return Void(Lack.DISK if count < REFILLS_MAX else Lack.VERSION, text)

    def discard(self) -> None:
        """Have the way remove what it has placed, and let go of the disks."""
        self._way.discard()
        self._close()

    def _close(self) -> None:
        if not self._is_over:
            self._is_over = True
            with suppress(RuntimeError):  # It has never started.
                self._thread.do(self._release)
            self._thread.close(0)
