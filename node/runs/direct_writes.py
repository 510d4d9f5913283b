"""Noticing the results that a run writes straight to its caller's disks.

On the caller's machine, and on a mount that both machines share, a write outside the
directory is real, so no delivery tells of it. The task's targets are therefore looked
at before and after the run. Their contents are never read.
"""

from __future__ import annotations

import os
import stat
from typing import Mapping, Sequence

from leoronic.shared.file_status import has_size_and_time, has_stamp, stamp_of
from node.contents.disk_presence import DiskHold
from node.kernel.mounts import mount_sources
from node.running.interfaces import (
    CollectedRun,
    FinishedRun,
    GrantedRun,
    PreparedRun,
    RunWay,
)
from node.view.places import descent
from node.view.worker.known_jobs import KnownJob
from node.view.worker.view_keeper import ViewKeeper
from records.compat import Protocol
from records.targets import DirectWrite, OutsideTarget, Sharing


class OutsideJournal(Protocol):
    """The node's memory of results outside; see node/delivery/journal.py."""

    def is_outside_result(self, path: str) -> bool: ...
    def note_outside_result(
        self, path: str, status: os.stat_result, is_delivered: bool
    ) -> None: ...


class DirectWrites:
    """A batch's way, which also reports what each run has done to its targets."""

    def __init__(
        self,
        way: RunWay,
        views: ViewKeeper,
        journal: OutsideJournal,
        runs: Sequence[GrantedRun],
        hold: DiskHold,
    ) -> None:
        self._way = way
        self._views = views
        self._runs = runs
        self._hold = hold  # A run keeps these disks through a lazy unmount.
        self._loop = views.slots.files.loop
        self._journal = journal
        self._before: dict[str, os.stat_result | None] = {}  # of the caller's paths
        self._unclaimed: set[str] = set()  # those that had no file of the user's
        self.fetching_s = way.fetching_s
        self.drain = way.drain
        self.discard = way.discard

    async def prepare(self) -> PreparedRun:
        """Prepare the way, and look at the targets."""
        key, record = self._runs[0]
        job = await self._views.job_of(record, key)
        task = await self._way.prepare()
        batch = self._runs[: 1 + len(task.followers)]
        paths = {each.path for run in batch for each in run.record.needs.targets}
        if not job.is_local:
            paths = _on_shared_mounts(paths, job.index.scope.mounts)
        if paths:
            await self._loop.in_thread(self._look, paths, job)
        return task

    def _look(self, paths: set[str], job: KnownJob) -> None:
        for path in paths:
            status = self._before[path] = self._status_at(path)
            if job.caller.is_here:
                if status is None or self._journal.is_outside_result(path):
                    self._unclaimed.add(path)

    async def collect(self, runs: Sequence[FinishedRun]) -> Sequence[CollectedRun]:
        """Have the way keep the results, and look at the targets again."""
        collected = await self._way.collect(runs)
        if not self._before:
            return collected
        found = await self._loop.in_thread(lambda: list(map(self._writes_of, runs)))
        return [each._replace(wrote=wrote) for each, wrote in zip(collected, found)]

    def _writes_of(self, run: FinishedRun) -> str:
        letters = "".join(map(self._write_at, run.record.needs.targets))
        return letters.rstrip(DirectWrite.NONE)

    def _write_at(self, target: OutsideTarget) -> DirectWrite:
        path = target.path
        before = self._before.get(path)
        now = self._status_at(path) if path in self._before else None
        if now is None:
            return DirectWrite.NONE
        if not stat.S_ISREG(now.st_mode):
            is_made = before is None and target.sharing is Sharing.OWN
            return DirectWrite.CREATED if is_made else DirectWrite.NONE
        is_unclaimed = path in self._unclaimed
        if before and has_size_and_time(now, before.st_size, before.st_mtime_ns):
            # A second `cp -p` changes only the status of its result.
            if not is_unclaimed or has_stamp(now, stamp_of(before)):
                return DirectWrite.NONE
        if is_unclaimed:
            self._journal.note_outside_result(path, now, is_delivered=False)
        return DirectWrite.CREATED if before is None else DirectWrite.REWRITTEN

    def _status_at(self, path: str) -> os.stat_result | None:
        try:
            return os.lstat(self._hold.path_of(path) or path)
        except OSError:
            return None


def _on_shared_mounts(paths: set[str], callers: Mapping[str, str]) -> set[str]:
    points = {
        path: point for path in paths for point in descent(path) if point in callers
    }
    own = mount_sources() if points else {}
    return {path for path, point in points.items() if own.get(point) == callers[point]}
