"""A run in a workspace that has what was sent, and nothing else.

It cannot tell whether it lacks a file. Tasks with --no-send run like this.
"""

from __future__ import annotations

from functools import partial
from typing import Sequence

from leoronic.shared.tree import as_task_sees
from node.running.interfaces import (
    CollectedRun,
    FinishedRun,
    GrantedRun,
    LackRecorder,
    PreparedRun,
)
from node.runs.live_files import LiveFiles
from node.workspace.reusable_workspaces import ReusableWorkspaces
from node.workspace.run_directory import RunDirectory
from node.workspace.snapshot import layers_of
from records.ways import Way


class PlainWay:
    """Prepares and collects the files of one run in a plain workspace."""

    def __init__(
        self, slots: ReusableWorkspaces, run: GrantedRun, recorder: LackRecorder
    ) -> None:
        self._recorder = recorder
        self._directory = RunDirectory(slots, run, Way.PLAIN)
        self._record = run.record
        self.discard = self._directory.discard

    async def prepare(self) -> PreparedRun:
        """Build the workspace from the inputs and the results of earlier tasks."""
        directory = self._directory
        needs = self._record.needs
        await directory.fetch_nearby()
        received = await directory.take(as_task_sees(self._record.home.directory))
        has_inputs = layers_of(needs) or (needs.submitter and needs.submitter.links)
        if received is not None or has_inputs or not directory.slot.workspace.is_empty:
            lay_out = partial(directory.lay_out, received)
            void = await directory.fill(lay_out, directory.build, received)
            if void is not None:
                self._recorder.note(void.what, void.kind)
        return directory.prepared()

    def fetching_s(self) -> float:
        """Return 0, since it fetches nothing while it runs."""
        return 0.0

    def drain(self) -> None:
        """Do nothing."""

    def live_files(self) -> LiveFiles:
        """Return where the run's files are while it is in progress."""
        return LiveFiles(self._directory)

    async def collect(self, runs: Sequence[FinishedRun]) -> Sequence[CollectedRun]:
        """Capture the result if it is wanted, then clear or remove the workspace."""
        return [await self._directory.finish(partial(self._capture, *runs))]

    def _capture(self, run: FinishedRun) -> CollectedRun:
        directory = self._directory
        workspace = self._directory.slot.workspace
        changes = directory.changes(run, workspace)
        return directory.store(run, changes, directory.capture_at(workspace.path))
