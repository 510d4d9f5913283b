"""Noticing the results that a direct run writes outside its directory.

No delivery tells of those, so its targets are looked at before and after the run.
"""

from __future__ import annotations

from typing import Sequence

from node.contents.disk_presence import DiskHold
from node.loop import Loop
from node.running.interfaces import CollectedRun, FinishedRun, PreparedRun, RunWay
from node.runs.watched_paths import ResultJournal, WatchedPaths
from records.record import Record
from records.targets import DirectWrite, Sharing


class DirectWrites:
    """A direct way, which also reports what its run has done to its targets."""

    def __init__(
        self,
        way: RunWay,
        loop: Loop,
        journal: ResultJournal,
        record: Record,
        hold: DiskHold,
    ) -> None:
        self._way = way
        self._loop = loop
        self._record = record
        # A run keeps the disks of `hold` through a lazy unmount.
        self._watched = WatchedPaths(journal, hold.path_of)
        self.fetching_s = way.fetching_s
        self.drain = way.drain

    async def prepare(self) -> PreparedRun:
        """Prepare the way, and look at the targets."""
        task = await self._way.prepare()
        paths = [each.path for each in self._record.needs.targets]
        await self._loop.in_thread(self._watched.look, paths, self._record.is_later_try)
        return task

    def discard(self) -> None:
        """Have the way note that no run has started, and remove the backups."""
        self._way.discard()
        if self._watched.before:
            self._loop.in_thread(self._watched.settle_backups)

    async def collect(self, runs: Sequence[FinishedRun]) -> Sequence[CollectedRun]:
        """Have the way conclude, and look at the targets again."""
        (collected,) = await self._way.collect(runs)
        return [await self._loop.in_thread(self._with_writes, collected)]

    def _with_writes(self, collected: CollectedRun) -> CollectedRun:
        letters = "".join(
            self._watched.write_at(each.path, each.sharing is Sharing.OWN)
            for each in self._record.needs.targets
        )
        remarks = [*collected.remarks, *self._watched.settle_backups()]
        return collected._replace(
            wrote=letters.rstrip(DirectWrite.NONE), remarks=remarks
        )
