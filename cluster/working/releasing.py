"""Moving tasks away from a node that stays paused (see pausing.py). Pure (D6).

Only a comrade decides this, for itself and its ghosts, so a ghost does not load it.
"""

from __future__ import annotations

from typing import Callable, Mapping

import conditions
from cluster.frames import Facts
from cluster.owner import Owner
from cluster.scheduling.capacity import Worker
from cluster.scheduling.rules.eligibility import CONDITIONS, FIT
from cluster.scheduling.rules.pairing import Pairing, RuleContext
from cluster.working import pausing
from records.record import Record


class Releases:
    """Finds the tasks that should leave a paused comrade or its paused ghosts."""

    def __init__(
        self, own: pausing.Pausing, context: RuleContext, owner: Owner
    ) -> None:
        self._pausing = own
        self._context = context
        self._owner = owner
        self._due: dict[str, float] = {}  # a paused worker's writer -> its next check

    def step(
        self,
        local: Mapping[str, str],
        workers: Mapping[str, Worker],
        facts_of: Callable[[str], Facts],
    ) -> None:
        """Release what is due. `local` maps writers to links, '' for this node."""
        paused = [w for w in map(workers.get, local) if w and w.paused and w.runs]
        first = self._owner.now + pausing.RELEASE_S
        self._due = {w.writer: self._due.get(w.writer, first) for w in paused}
        for worker in paused:
            if not self._owner.is_due(self._due[worker.writer]):
                continue
            self._due[worker.writer] = self._owner.now + pausing.RECHECK_S
            self._owner.turn_by(self._due[worker.writer])
            others = [w for w in workers.values() if w.is_open]
            movable = [
                run_key
                for run_key, record in sorted(worker.runs.items())
                if not record.runs[run_key].is_direct
                if any(self._could_run(w, facts_of(w.node_id), record) for w in others)
            ]
            if movable and local[worker.writer]:
                self._owner.send(local[worker.writer], "RELEASE", {"runs": movable})
            else:
                self._pausing.release(movable)

    def _could_run(self, worker: Worker, facts: Facts, record: Record) -> bool:
        pairing = Pairing(self._context, worker, record, self._owner.now)
        # Nodes report on conditions only for tasks that are waiting.
        return pairing.passes(rule for rule in FIT if rule is not CONDITIONS) and all(
            each in worker.holds or conditions.holds(each, facts, conditions.NO_DISK)
            for each in record.needs.worker_conditions
        )
