"""The script's record of a task that runs a batch of calls, and of its output."""

from __future__ import annotations

import math
import pickle
import re
from typing import Iterator, Sequence

from ..calls import Future
from ..messages import LARGE_BYTES, LENGTH, Report, digest_of
from ..pickling.uses import Blob

HINT_CHARS = 8  # of a call's id, in a task's command
CALLS_MAX = 2000  # of one task
STANDBY, RECEIPT = "standby", "saved"  # kinds of task; see standby.py


class BatchTask:
    """A task whose end the pool is waiting for."""

    def __init__(self, name: str, hints: str, is_own: bool, had_finished: bool) -> None:
        self.id = name
        self.hints = hints
        self.is_own = is_own  # added by this pool, not joined
        self.is_fresh = is_own  # its copies of files are no older than its calls
        self.had_finished = had_finished  # when it was joined
        self.calls: dict[str, Future] = {}
        self.is_dropped = False  # the pool has deleted it
        self.is_overflow = False  # it may run only on borrowed nodes

    def begins_with(self, call: Future) -> bool:
        """Return whether this is the first call that the task runs."""
        if self.hints:
            return call.id[:HINT_CHARS] == self.hints[:HINT_CHARS]
        return call is next(iter(self.calls.values()))

    def give(self, calls: Sequence[Future]) -> None:
        """Make this task responsible for calls."""
        for call in calls:
            self.calls[call.id], call.task = call, self.id


def size(call_s: float, task_s: float, calls: int, cores: int) -> int:
    """Return how many of some calls one task takes, if it should last `task_s`.

    Every core gets two tasks or more, in case the later calls are slower.
    """
    return max(min(int(task_s / call_s), math.ceil(calls / (2 * cores))), 1)


def task_id(job: str, options_hash: str, kind: str, calls: Sequence[str]) -> str:
    """Return an id that another script with the same calls would choose too."""
    mark = RECEIPT if kind == RECEIPT else options_hash
    return f"{job}-{mark}-{kind if kind == STANDBY else ''}{digest_of(*calls)[:12]}"


def has_other_options(task: str, options_hash: str) -> bool:
    """Return whether a task's id shows that it was added with other options."""
    return task.split("-")[-2:][0] not in (options_hash, RECEIPT)


def is_of_version_1_0(task: str) -> bool:
    """Return whether a task's id shows that the package of version 1.0 added it.

    Its results cannot be reused, because it did not note the values of globals.
    """
    return re.search(r"-[0-9a-f]{20}-\d+(\.r\d*)*$", task) is not None


def is_standby(task: str) -> bool:
    """Return whether a task's id is that of a standby."""
    return task.rpartition("-")[2].startswith(STANDBY)


def hints_of(calls: Sequence[str]) -> str:
    return "".join(call[:HINT_CHARS] for call in calls)


def read_messages(output: bytes) -> Iterator[object]:
    """Yield what a task has printed, up to where a crash has cut it off."""
    view = memoryview(output)
    position = 0
    while position + LENGTH.size <= len(view):
        start = position + LENGTH.size
        position = start + LENGTH.unpack_from(view, position)[0]
        if position <= len(view):
            yield pickle.loads(view[start:position])


def last_words(reports: Sequence[Report]) -> tuple[bytes, bytes]:
    """Return what a task has printed after its last result, as before a crash."""
    start = max(
        (n + 1 for n, report in enumerate(reports) if report.results), default=0
    )
    rest = reports[start:]
    return b"".join(r.stdout for r in rest), b"".join(r.stderr for r in rest)


def large_blobs(calls: Sequence[Future]) -> dict[str, Blob]:
    blobs = {d: blob for call in calls for d, blob in call.blobs.items()}
    return {d: blob for d, blob in blobs.items() if len(blob.data) >= LARGE_BYTES}
