"""A seven-field task's run in the node's working directory, with copies of FILES."""

from __future__ import annotations

from functools import partial
from typing import Sequence

from node.running.interfaces import CollectedRun, FinishedRun, GrantedRun, PreparedRun
from node.workspace.copies import run_name
from node.workspace.copy_names import renames, unique_name
from node.workspace.reuse import is_worth_keeping
from node.workspace.run_files import LINGER_LARGE_S, RunFiles


class SharedWay:
    """Prepares and collects the files of one run in the node's working directory."""

    def __init__(self, files: RunFiles, run: GrantedRun) -> None:
        self._files = files
        self._name = run_name(run.key)
        self._record = run.record
        self._is_discarded = False

    async def prepare(self) -> PreparedRun:
        """Copy its FILES, and put their unique names into its command."""
        files = self._files
        needs = self._record.needs
        command = self._record.command
        if files.trial is not None:
            await files.trial
        if needs.files:
            place = files.copies.place
            await files.copier.submit(place, self._name, needs, self._is_cancelled)
        if needs.files and not needs.keep_names:
            names = [file.name for file in needs.files]
            unique = [unique_name(self._name, *each) for each in enumerate(names)]
            command, _ = renames(command, names, unique.__getitem__)
        return PreparedRun(files.directory, command)

    def fetching_s(self) -> float:
        """Return 0, since it fetches nothing while it runs."""
        return 0.0

    def drain(self) -> None:
        """Do nothing: it cannot tell whether it lacks a file."""

    async def collect(self, runs: Sequence[FinishedRun]) -> Sequence[CollectedRun]:
        """Remove or recycle the copies. What the task wrote stays where it is."""
        files = self._files
        own = self._record.needs.files
        keep = files.expects_more(self._record)
        if keep and any(map(is_worth_keeping, own)):
            await files.copier.submit(files.copies.recycle, self._name)
            files.loop.timers[files.remove_idle_copies] = (
                files.loop.clock() + LINGER_LARGE_S
            )
        elif own:
            await files.copier.submit(files.copies.remove, self._name)
        if not keep and files.remove_idle_copies in files.loop.timers:
            await files.remove_idle_copies()
        return [CollectedRun()]

    def discard(self) -> None:
        """Stop copying, and remove the copies."""
        self._is_discarded = True
        if self._record.needs.files:
            self._files.copier.do(partial(self._files.copies.remove, self._name))

    def _is_cancelled(self) -> bool:
        return self._is_discarded or self._files.is_closed
