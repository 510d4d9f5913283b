"""Noticing the results that a run writes straight to its caller's disks.

On the caller's machine, and on a mount that both machines share, a write outside the
directory is real, so no delivery tells of it. The task's targets are therefore looked
at before and after the run.
"""

from __future__ import annotations

from typing import Mapping, Sequence

from node.contents.disk_presence import DiskHold
from node.kernel.mounts import mount_sources
from node.running.interfaces import (
    CollectedRun,
    FinishedRun,
    GrantedRun,
    PreparedRun,
    RunWay,
)
from node.runs.watched_paths import ResultJournal, WatchedPaths
from node.view.places import descent
from node.view.worker.view_keeper import ViewKeeper
from records.targets import DirectWrite, Sharing


class DirectWrites:
    """A batch's way, which also reports what each run has done to its targets."""

    def __init__(
        self,
        way: RunWay,
        views: ViewKeeper,
        journal: ResultJournal,
        runs: Sequence[GrantedRun],
        hold: DiskHold,
    ) -> None:
        self._way = way
        self._views = views
        self._runs = runs
        self._loop = views.slots.files.loop
        # A run keeps the disks of `hold` through a lazy unmount.
        self._watched = WatchedPaths(journal, hold.path_of)
        self.fetching_s = way.fetching_s
        self.drain = way.drain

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
            is_repeat = any(run.record.is_later_try for run in batch)
            look = self._watched.look
            await self._loop.in_thread(look, paths, job.caller.is_here, is_repeat)
        return task

    def discard(self) -> None:
        """Have the way remove what it has placed, and remove the backups."""
        self._way.discard()
        if self._watched.before:
            self._loop.in_thread(self._watched.settle_backups)

    async def collect(self, runs: Sequence[FinishedRun]) -> Sequence[CollectedRun]:
        """Have the way keep the results, and look at the targets again."""
        collected = await self._way.collect(runs)
        if not self._watched.before:
            return collected
        found = await self._loop.in_thread(lambda: list(map(self._writes_of, runs)))
        *others, last = (c._replace(wrote=wrote) for c, wrote in zip(collected, found))
        if runs[-1].is_last:
            remarks = await self._loop.in_thread(self._watched.settle_backups)
            last = last._replace(remarks=[*last.remarks, *remarks])
        return [*others, last]

    def _writes_of(self, run: FinishedRun) -> str:
        letters = "".join(
            self._watched.write_at(each.path, each.sharing is Sharing.OWN)
            for each in run.record.needs.targets
        )
        return letters.rstrip(DirectWrite.NONE)


def _on_shared_mounts(paths: set[str], callers: Mapping[str, str]) -> set[str]:
    points = {
        path: point for path in paths for point in descent(path) if point in callers
    }
    own = mount_sources() if points else {}
    return {path for path, point in points.items() if own.get(point) == callers[point]}
