"""The files of this node's runs, from before the start until after the end.

A seven-field task runs in the working directory, with copies of its FILES. Any other
task runs in a workspace (private_run.py), whose modules a node imports at first use.
"""

from __future__ import annotations

import os
from functools import partial
from typing import Callable, Sequence

from node.contents.content_store import ContentStore
from node.contents.filesystem import OVERFLOW_PREFIX
from node.futures import LoopFuture
from node.loop import Loop, Thread
from node.running.interfaces import Collected, Prepared, RunWorkspace, Witness
from node.workspace.copies import Copies, run_name
from node.workspace.copy_names import renames, unique_name
from node.workspace.reuse import is_worth_keeping
from records.record import Record

LINGER_LARGE_S = 2.0  # idle copies of large files wait this long for a next task


class RunFiles:
    """The files of runs in the working `directory`. `notes` is on the state disk."""

    def __init__(
        self,
        loop: Loop,
        directory: str,
        notes: str,
        contents: ContentStore,
        open_private: Callable[[str, Record, Witness], RunWorkspace],
    ) -> None:
        self.loop, self.directory, self.notes = loop, directory, notes
        self.contents, self._open_private = contents, open_private
        self.copies = Copies(directory, notes, contents)
        self.copier = loop.thread()  # for all seven-field tasks: they share a directory
        self.is_closed = False
        self.is_borrowed = False  # A pilot need not guard itself against its like.
        # Whether another task may follow this one. The role knows better than this.
        self.expects_more: Callable[[Record], bool] = lambda record: bool(record.label)
        # A trial mount that has a folder in `directory` until it is done, if any.
        self.trial: LoopFuture[str] | None = None
        self.threads: set[Thread] = set()  # one for each workspace
        os.makedirs(notes, 0o700, exist_ok=True)
        self.copier.do(partial(self._clear, os.listdir(notes)))

    def open(self, run_key: str, record: Record, witness: Witness) -> RunWorkspace:
        """Return the files of a new run, without touching a disk."""
        if record.needs.has_workspace:
            return self._open_private(run_key, record, witness)
        return SharedRun(self, run_name(run_key), record)

    def has_file(self, name: str) -> bool:
        """In a thread: decide the condition worker:has_file."""
        return self.copies.has_file(name)

    def may_place(self, argument: str) -> bool:
        """In a thread: decide the condition worker:may_place."""
        return self.copies.may_place(argument)

    def close(self, wait_s: float) -> None:
        """Remove what was placed for any run, waiting at most this long."""
        self.is_closed = True

        def remove_all() -> None:
            for thread in threads:
                thread.close(wait_s)
            for run in self.copies.noted_runs():
                self.copies.remove(run, has_run=True)

        threads = list(self.threads)
        self.copier.do(remove_all)
        self.copier.close(wait_s)

    def _clear(self, names: list[str]) -> None:
        """Remove what a crash has left."""
        for run in set(names).intersection(self.copies.noted_runs()):
            self.copies.remove(run)
        for name in names:
            if name.startswith((OVERFLOW_PREFIX, "left-")):  # The second is format 2's.
                os.unlink(os.path.join(self.notes, name))

    def remove_idle_copies(self) -> LoopFuture[None]:
        """Remove the copies of FILES that were kept for a next run."""
        self.loop.timers.pop(self.remove_idle_copies, None)
        return self.copier.submit(self.copies.remove_idle)


class UnguardedRun:
    """A run that cannot tell whether it lacks a file."""

    difference = ""
    waited_s = 0.0
    is_untraced = is_covered = False

    def fetching_s(self) -> float:
        """Return 0, since it fetches nothing while it runs."""
        return 0.0

    def drain(self) -> None:
        """Do nothing."""

    async def settle(self, has_succeeded: bool, errors: str) -> None:
        """Do nothing."""


class SharedRun(UnguardedRun):
    """A seven-field task's run in the working directory."""

    def __init__(self, files: RunFiles, name: str, record: Record) -> None:
        self._files, self._name, self._record = files, name, record
        self._is_discarded = False

    async def prepare(self) -> Prepared:
        """Copy its FILES, and put their unique names into its command."""
        files, needs, command = self._files, self._record.needs, self._record.command
        if files.trial is not None:
            await files.trial
        if needs.files:
            place = files.copies.place
            await files.copier.submit(place, self._name, needs, self._is_cancelled)
        if needs.files and not needs.keep_names:
            names = [file.name for file in needs.files]
            unique = [unique_name(self._name, *each) for each in enumerate(names)]
            command, _ = renames(command, names, unique.__getitem__)
        return Prepared(files.directory, command)

    async def collect(self, wanted: bool, notes: Sequence[str]) -> Collected:
        """Remove or recycle the copies. What the task wrote stays where it is."""
        files, own = self._files, self._record.needs.files
        keep = files.expects_more(self._record)
        if keep and any(map(is_worth_keeping, own)):
            await files.copier.submit(files.copies.recycle, self._name)
            files.loop.timers[files.remove_idle_copies] = (
                files.loop.clock() + LINGER_LARGE_S
            )
        elif own:
            await files.copier.submit(files.copies.remove, self._name, True)
        if not keep and files.remove_idle_copies in files.loop.timers:
            await files.remove_idle_copies()
        return Collected()

    def discard(self) -> None:
        """Stop copying, and remove the copies."""
        self._is_discarded = True
        if self._record.needs.files:
            self._files.copier.do(partial(self._files.copies.remove, self._name))

    def _is_cancelled(self) -> bool:
        return self._is_discarded or self._files.is_closed
