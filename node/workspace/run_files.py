"""The files of this node's runs, from before the start until after the end.

A seven-field task runs in the working directory, with copies of its FILES. Any other
task runs in a workspace, whose modules a node imports at first use.
"""

from __future__ import annotations

import os
from functools import partial
from typing import Callable, Sequence

from node.contents.content_store import ContentStore
from node.contents.filesystem import OVERFLOW_PREFIX
from node.futures import LoopFuture
from node.loop import Loop, Thread
from node.running.interfaces import GrantedRun, LackRecorder, RunWay
from node.workspace.copies import Copies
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
        open_way: Callable[[Sequence[GrantedRun], LackRecorder], RunWay],
    ) -> None:
        self.loop = loop
        self.directory = directory
        self.workspaces = directory  # The role may choose another folder.
        self.node = self.site = ""  # this node's lasting id and site; see Offer
        self.notes = notes
        self.contents = contents
        self._open_way = open_way
        self.copies = Copies(directory, notes, contents)
        self.copier = loop.thread()  # for all seven-field tasks: they share a directory
        self.is_closed = False
        # An untrusted node need not guard itself against other untrusted nodes.
        self.is_untrusted = False
        # Whether another task may follow this one. The role knows better than this.
        self.expects_more: Callable[[Record], bool] = lambda record: bool(record.label)
        # A trial mount that has a folder in `directory` until it is done, if any.
        self.trial: LoopFuture[str] | None = None
        self.threads: set[Thread] = set()  # one for each workspace
        os.makedirs(notes, 0o700, exist_ok=True)
        self.copier.do(partial(self._clear, os.listdir(notes)))

    def open(self, runs: Sequence[GrantedRun], recorder: LackRecorder) -> RunWay:
        """Return the way for the first of some runs, without touching a disk."""
        return self._open_way(runs, recorder)

    def folder_of(self, name: str) -> str:
        """Return the folder for a workspace. It is among a user's files, so hidden."""
        return os.path.join(self.workspaces, "." + name)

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
                self.copies.remove(run)

        threads = list(self.threads)
        self.copier.do(remove_all)
        self.copier.close(wait_s)

    def _clear(self, names: list[str]) -> None:
        """Remove what a crash has left."""
        for run in set(names).intersection(self.copies.noted_runs()):
            self.copies.remove(run, has_crashed=True)
        for name in names:
            if name.startswith(OVERFLOW_PREFIX):
                os.unlink(os.path.join(self.notes, name))

    def remove_idle_copies(self) -> LoopFuture[None]:
        """Remove the copies of FILES that were kept for a next run."""
        self.loop.timers.pop(self.remove_idle_copies, None)
        return self.copier.submit(self.copies.remove_idle)
