"""Noting when each job ends, so that it has one duration on every screen.

A job lasts from its add to its last delivery, or to the last end or cancellation of a
task. The runs cannot tell that: they know neither, and their workers' clocks may be
wrong. So the comrade that has dated the add dates the end too, in the job's first task.
While that comrade is absent, the leader does.
"""

from __future__ import annotations

import time

from cluster.core import Core
from records.record import Record, State


class JobClock:
    """Follows a comrade's queue, from before it is loaded."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._open: set[str] = set()  # the labels of the jobs that are not over
        self._ends: dict[str, float] = {}  # that have yet to be noted, by label
        core.listeners.append(self._on_change)

    def _on_change(self, record: Record, old: State | None, new: State | None) -> None:
        core = self._core
        label = record.label
        if label and not core.scheduler.jobs.is_over(label):
            self._open.add(label)
        elif label in self._open:
            self._open.remove(label)
            source = core.replicas.source
            # What a comrade reports when it is met may have happened long ago.
            is_met = source in core.members.links and source in core.replicas.boxes
            if not is_met or core.replicas.boxes[source].was_equal:
                self._ends[label] = time.time()
                core.turn_by(core.now)

    def note_ends(self) -> None:
        """Write down the ends since the last call. The queue must not be changing."""
        core = self._core
        while self._ends:
            label, end = self._ends.popitem()
            if label in core.queue.labels:
                first = core.queue.records[core.scheduler.jobs.first_of(label)[1]]
                present = (worker.name for worker in core.scheduler.workers.values())
                is_deputy = core.members.leads() and first.adder not in present
                if first.adder == core.me.name or is_deputy:
                    core.queue.change(first.key, "job_end", end)
