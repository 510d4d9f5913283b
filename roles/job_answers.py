"""What a comrade and a ghost can tell their views about jobs (JobQueries)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Mapping, Sequence

from cluster.scheduling.timing.move_costs import is_alike, is_beside
from node.loop import Loop
from records.ended import MadeTrace
from records.record import Content, Record

if TYPE_CHECKING:
    from cluster.base import Node
    from cluster.core import Core
    from cluster.ghostcore import GhostCore

TRACES_MAX = 32  # in an offer
ANNOUNCED_S = 30.0  # long enough for a new leader to be found
UNKNOWN_BACKLOG = 10.0  # A ghost knows only whether any task waits.


class _Announcer:
    """Publishes a node's packs and traces in its offer, for both kinds of node."""

    def __init__(self, loop: Loop, core: Node) -> None:
        self._loop = loop
        self._node = core
        self._offer = core.executor.offer

    def is_idle(self) -> bool:
        return not self._node.executor.mine

    def announce_packs(self, packs: Mapping[str, Sequence[Content]]) -> None:
        self._offer["packs"] = packs
        self._node.turn_by(self._node.now)

    def announce_traces(self, traces: Sequence[MadeTrace]) -> None:
        self._offer["traces"] = [*self._offer["traces"], *traces][-TRACES_MAX:]
        self._loop.timers[self._withdraw] = self._loop.clock() + ANNOUNCED_S
        self._node.turn_by(self._node.now)

    def _withdraw(self) -> None:
        self._offer["traces"] = []


class ComradeJobAnswers(_Announcer):
    """Answers the views' questions about jobs from a comrade's queue."""

    def __init__(self, loop: Loop, core: Core) -> None:
        super().__init__(loop, core)
        self._scheduler = core.scheduler

    def backlog(self, record: Record) -> float:
        """Return its further tasks for each core here; 0 if nobody needs packs."""
        if not self.has_strangers(record):
            return 0.0
        further = max(self._scheduler.traces.unfinished(record) - 1, 0)
        return further * record.needs.cores / max(self._offer["cores"], 1)

    def has_strangers(self, record: Record) -> bool:
        """Return whether some worker could use its programs only through a view."""
        submitter = record.needs.submitter
        caller = self._scheduler.caller_of(record)
        if submitter is None or caller is None:
            return False
        return any(
            w.is_trusted
            and not (w.viewless or is_beside(w, caller) or is_alike(w, submitter))
            for w in self._scheduler.workers.values()
        )

    def is_unfinished(self, record: Record) -> bool:
        """Return whether it has tasks left."""
        return self._scheduler.traces.unfinished(record) > 0

    def may_need(self, digest: str) -> bool:
        """Return whether a content is an input of an unfinished task."""
        return self._scheduler.inputs.is_needed(digest)

    def trace_bytes(self, record: Record) -> float:
        """Return how much its trace may fetch by now."""
        worker = self._scheduler.workers[self._node.me.writer]
        return self._scheduler.precautions.trace_bytes(record, worker, self._node.now)

    def trace_of(self, record: Record, latest: Content | None) -> Content | None:
        """Return its trace."""
        return self._scheduler.trace_of(record)


class GhostJobAnswers(_Announcer):
    """Answers the views' questions from a ghost's runs and its clairvoyant's news."""

    def __init__(self, loop: Loop, core: GhostCore) -> None:
        super().__init__(loop, core)
        self._core = core

    def backlog(self, record: Record) -> float:
        """Return a guess."""
        return UNKNOWN_BACKLOG * self._core.are_tasks_waiting

    def has_strangers(self, record: Record) -> bool:
        """Return False, since a ghost knows no other workers."""
        return False

    def is_unfinished(self, record: Record) -> bool:
        """Return whether it may have tasks left."""
        running = map(self._core.queue.records.get, self._core.executor.mine.values())
        is_here = any(each and each.label == record.label for each in running)
        return is_here or self._core.are_tasks_waiting

    def may_need(self, digest: str) -> bool:
        """Return True, since a ghost knows only its own runs."""
        return True

    def trace_bytes(self, record: Record) -> float:
        """Return 0, since only grants tell a ghost."""
        return 0

    def trace_of(self, record: Record, latest: Content | None) -> Content | None:
        """Return the latest trace that was granted or made here."""
        return latest
