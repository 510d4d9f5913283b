"""--halt: once a task has failed for good, its job starts no further one. Pure (D6).

Every comrade follows the failures, and the leader cancels, so this also works while the
caller's machine is off. A failure stops the tasks of its own call and of earlier calls,
as `Needs.halt` orders them. Those of a later retry or --resume run.
"""

from __future__ import annotations

from records.ended import HALTED
from records.record import Record, State
from taskqueue import Queue

CANCELLED_MAX = 500  # in one turn of the event loop


def mark_for_call(queue: Queue) -> int:
    """Return `Needs.halt` for new tasks. It exceeds that of all known tasks."""
    return queue.lamport + 1


def is_halted(record: Record) -> bool:
    """Return whether a task was cancelled by the failure of another."""
    return record.deleted and record.given_up == HALTED


class HaltedJobs:
    """The jobs with --halt that have a failed task."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._marks: dict[str, int] = {}  # by label: the highest of a failed task
        self._due: dict[str, None] = {}  # the waiting tasks that are to be cancelled

    def on_change(self, record: Record, new: State | None) -> None:
        """Follow one change of the queue."""
        label = record.label
        mark = record.needs.halt
        queue = self._queue
        if new is None and label not in queue.labels:
            self._marks.pop(label, None)
        if not mark:
            return
        self._due.pop(record.key, None)
        if new is State.FAILED and mark > self._marks.get(label, 0):
            self._marks[label] = mark
            keys = queue.labels.get(label, ())
            for other in filter(None, map(queue.records.live.get, keys)):
                self._note(other)
        elif new is State.WAITING:
            self._note(record)

    def _note(self, record: Record) -> None:
        is_covered = 0 < record.needs.halt <= self._marks.get(record.label, 0)
        if is_covered and record.state is State.WAITING:
            self._due[record.key] = None

    def cancel_some(self) -> bool:
        """Cancel tasks. Return whether more are due; then nothing may be granted."""
        for _ in range(min(len(self._due), CANCELLED_MAX)):
            key = self._due.popitem()[0]
            self._queue.change(key, "deleted", True)
            self._queue.change(key, "given_up", HALTED)
        return bool(self._due)
