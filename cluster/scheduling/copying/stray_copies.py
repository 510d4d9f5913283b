"""Removing the inputs that went to a worker for a task which another one took.

Pure (D6). A task is granted only where its large inputs are, so they travel first, and
another machine may become free meanwhile. Most such copies are welcome as spare ones.
But the inputs of a `run`, and the results of runs at home, may stay only on a machine
that uses them (D26).
"""

from __future__ import annotations

from cluster.contents.demand import InputDemand
from cluster.owner import Owner
from records.needs import File
from records.record import Record, State


class StrayCopies:
    """The copies of that kind which this node has ordered as a leader."""

    def __init__(self, inputs: InputDemand, owner: Owner) -> None:
        self.due: list[tuple[str, str]] = []  # to be removed: a digest and a writer
        self._inputs = inputs
        self._owner = owner
        self._unclaimed: dict[str, set[str]] = {}  # writers without a grant, by digest
        inputs.unneeded_listeners.append(self._remove)

    def on_sent(self, record: Record, file: File, writer: str) -> None:
        """Learn that an input of a task is being copied to a worker."""
        if file not in self._inputs.spared_of(record):
            self._unclaimed.setdefault(file.digest, set()).add(writer)

    def on_change(self, record: Record, old: State | None, new: State | None) -> None:
        """Follow one change of the queue."""
        if not self._unclaimed or new is not State.RUNNING:
            return
        workers = {record.runs[run_key].worker for run_key in record.living()}
        for file in self._inputs.large_of(record):
            self._unclaimed.get(file.digest, set()).difference_update(workers)
            if old is not new and self._inputs.users_of(file.digest) == 1:
                self._remove(file.digest)

    def _remove(self, digest: str) -> None:
        for writer in sorted(self._unclaimed.pop(digest, ())):
            self.due.append((digest, writer))
            self._owner.turn_by(self._owner.now)
