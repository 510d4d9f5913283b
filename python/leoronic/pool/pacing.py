"""Keeps slow and cold machines from delaying a pool's calls (D22).

1. The first workers are those that fit the script's machine. Others are started once
   calls wait for longer than that would take, since it also costs this machine time.
2. A worker does its imports before it is given a call, so none waits for them.
3. It gets a call only if the workers that are faster, or nearer, would not have
   finished all waiting calls before it had finished that one.

Durations are counted in seconds on the script's machine.
"""

from __future__ import annotations

import time
from typing import Sequence

from ..calls import Future
from .open_calls import OpenCalls
from .status import PoolStatus
from .worker_record import WorkerRecord

COLD_S = 0.7  # for another machine's start, besides its imports
FASTER = 1.25  # smaller differences in speed are ignored
LINK_BYTES_S, TRIP_S = 10e6, 0.01
UNKNOWN_S = 0.1  # the least that a call is taken to last until one has finished


class Pacing:
    """The estimates for one link."""

    def __init__(self, status: PoolStatus, backlog: OpenCalls) -> None:
        self._status = status
        self._backlog = backlog
        self._waited_s = 0.0
        self._looked_at = time.monotonic()
        self._waiting_since = self._looked_at  # Calls have been pending ever since.

    def note_time(self, workers: Sequence[WorkerRecord]) -> None:
        """Count the time for which calls have waited for busy workers."""
        now = time.monotonic()
        # A worker that has been idle for most of its life seems to rest in any case.
        self._status.calls_compute = not any(
            2 * (w.worked_s + (now - w.busy_at) * bool(w.calls)) > now - w.connected_at
            for w in workers
            if w.task in self._status.resting
        )
        if self._backlog.head() is None:
            self._waiting_since = now
        elif any(worker.calls for worker in workers):
            self._waited_s += now - self._looked_at
        self._looked_at = now

    def most_workers(self, workers: Sequence[WorkerRecord]) -> int:
        """Return how many workers are worth having now."""
        status = self._status
        backlog = self._backlog
        known = [worker for worker in workers if worker.is_serving]
        if not status.home or not all(w.hello.node == status.home for w in known):
            return status.own_slots
        others = [node.name for node in status.nodes if node.name != status.home]
        pace = min(map(status.pace, others), default=1.0)
        cold_s = (COLD_S + backlog.setup_seconds) * pace
        head = backlog.head()
        # At first, a call's age is mostly its imports.
        is_telling = head and (backlog.estimate(head) or self._waited_s > COLD_S)
        each_s = self._length_s(head, known) if head and is_telling else 0.0
        ahead_s = len(backlog.pending) * each_s / status.home_slots
        return (
            status.own_slots if self._waited_s + ahead_s > cold_s else status.home_slots
        )

    def is_outpaced(
        self, worker: WorkerRecord, call: Future, rivals: Sequence[WorkerRecord]
    ) -> bool:
        """Return whether a call should wait for some workers that could run it too."""
        status = self._status
        backlog = self._backlog
        now = time.monotonic()
        if not rivals or worker.hello.node == status.home:
            return False
        each_s = self._length_s(call, rivals)
        pace = status.pace(worker.hello.node)
        size = sum(
            len(b.data) for d, b in call.blobs.items() if d not in worker.digests
        )
        end_s = each_s * pace + TRIP_S + size / LINK_BYTES_S
        waiting = float(len(backlog.pending))
        if backlog.pending[-1].submitted_at > backlog.finished_at - TRIP_S:
            # Results are answered with new calls, as joblib does. That may well go on.
            waiting += (now - self._waiting_since) / each_s
        for rival in rivals:
            its_pace = status.pace(rival.hello.node)
            if pace > FASTER * its_pace or rival.hello.node == status.home:
                busy_s = sum(backlog.estimate(c) or 0.0 for c in rival.calls.values())
                age_s = now - rival.busy_at if rival.calls else 0.0
                left_s = abs(
                    busy_s * its_pace - age_s
                )  # A late call may be as late again.
                waiting -= max(end_s - left_s, 0.0) // (each_s * its_pace)
        return waiting <= 0

    def _length_s(self, call: Future, workers: Sequence[WorkerRecord]) -> float:
        """Until a call of its function has finished, go by those that are running."""
        ages = (
            (time.monotonic() - worker.busy_at) / self._status.pace(worker.hello.node)
            for worker in workers
            if any(other.name == call.name for other in worker.calls.values())
        )
        return self._backlog.estimate(call) or max([UNKNOWN_S, *ages])
