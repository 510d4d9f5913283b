"""How much a job may spend on surviving the loss of a machine (D24). Pure (D6).

Spare copies of inputs and a trace of programs take time from the job's tasks. So:

1. A short job for which its caller needs the processor gets neither.
2. One spare copy is made, if another machine could run the task.
3. Any other copy must be *cheap*, or use only idle machines.
4. While a job is *attended*, its trace and its spare copies have a budget, and the
   other machines start their first tasks before those fill the links. That is while a
   map waits for it on a machine that works, and nothing suggests that the user is
   leaving.

None of this limits seven-field tasks, or an add that waits for its copies (D10).
"""

from __future__ import annotations

from cluster.owner import NEVER
from cluster.scheduling.capacity import Worker
from cluster.scheduling.rules.eligibility import FIT
from cluster.scheduling.rules.pairing import Pairing, RuleContext
from cluster.scheduling.timing import move_costs
from cluster.scheduling.timing.end_times import LONG_S, EndTimes, is_movable
from cluster.scheduling.timing.spare_room import SpareRoom
from records.record import Record

CHEAP_SHARE, ATTENDED_SHARE = 0.01, 0.02  # of a job's time, on each machine
ATTENDED_S = 300.0  # Copies that take longer slow a job down, and nobody awaits them.
TRACED_BYTE_S = 7e-8  # of processor time at each end, for a byte of a program


class Precautions:
    """The answers for one comrade's jobs, each given by one of its tasks."""

    def __init__(self, context: RuleContext, times: EndTimes, room: SpareRoom) -> None:
        self._context = context
        self._times = times
        self._room = room

    def _are_due(self, record: Record, now: float) -> bool:
        forecast = self._times.with_caller(record, now)
        return not (forecast and forecast.computes) or self._times.is_long(record, now)

    def is_attended(self, record: Record, now: float) -> bool:
        """Return whether the user is expected to stay until a job's end."""
        workers = self._context.workers.values()
        is_awaited = any(record.label.name in worker.attended for worker in workers)
        return is_awaited and self._times.with_caller(record, now) is not None

    def trace_bytes(self, record: Record, worker: Worker, now: float) -> float:
        """Return how much of a job's programs a worker may fetch for a trace."""
        if not self._are_due(record, now):
            return 0
        caller = self._context.caller_of(record)
        if caller is None or not self.is_attended(record, now):
            return NEVER
        pace = max(map(self._pace, (worker, caller)))
        budget_s = ATTENDED_SHARE * self._times.length_s(record, now)
        return budget_s / (TRACED_BYTE_S * pace)

    def wants_copy(self, record: Record, now: float) -> bool:
        """Return whether a task's inputs should get a spare copy now."""
        context = self._context
        caller = context.caller_of(record)
        if caller and record.needs.reads_in_place:
            if not caller.disk_faults.keys().isdisjoint(record.disks):
                return False  # Each copy would fail.
        is_awaited = any(worker.is_securing for worker in context.workers.values())
        return self._room.allows_spare_copy(record, now) and (
            is_awaited or (self._is_timely(record, now) and self._helps(record, now))
        )

    def _is_timely(self, record: Record, now: float) -> bool:
        """A file that is read in parts travels whole only for a long job.

        That waits for the end of the first run, whose parts may add up to a copy.
        """
        data = record.needs.data
        if not (data.is_large and data.divisible):
            return self._are_due(record, now)
        is_tried = data.divisible[0] in self._context.inputs.is_mostly_read
        is_copied = len(self._context.inventory.holders(data.divisible[0])) > 1
        return (is_tried or is_copied) and self._times.is_long(record, now)

    def _helps(self, record: Record, now: float) -> bool:
        """Return whether copies could let the caller leave before the job's end."""
        context = self._context
        forecast = self._times.forecast(record, now)
        if forecast is None:
            return True
        caller = forecast.caller
        pairings = (Pairing(context, w, record, now) for w in context.workers.values())
        others = [p for p in pairings if p.worker is not caller and p.passes(FIT)]
        if not others:
            return self.is_cheap(record, caller, now)
        is_attended = self.is_attended(record, now)
        if is_attended and now < forecast.history.began_at + LONG_S:
            cold = (p for p in others if not forecast.is_warm(p.worker))
            if any(p.worker.is_open and move_costs.lacks_programs(p) for p in cold):
                return False
        is_large = record.needs.data.is_large and self._times.with_caller(record, now)
        if not (is_large or is_attended):
            return True
        bytes_s = max(caller.rates.values(), default=move_costs.USUAL_BYTES_S)
        size = self._room.of(record, now).uncopied_bytes
        left_s = self._times.left_s(record, now)
        if not is_attended:
            return size < bytes_s * left_s
        cost_s = size * move_costs.BYTE_S * self._pace(caller)
        is_soon = size < bytes_s * min(left_s, ATTENDED_S)
        return is_soon and cost_s <= ATTENDED_SHARE * left_s

    def is_cheap(self, record: Record, worker: Worker, now: float) -> bool:
        """Return whether a busy machine may get and pass on all of a job's inputs."""
        if not is_movable(record):
            return True
        size = self._room.of(record, now).total_bytes
        cost_s = 2 * size * move_costs.BYTE_S * self._pace(worker)
        return cost_s <= CHEAP_SHARE * self._times.left_s(record, now)

    def _pace(self, worker: Worker) -> float:
        """Return the time that a second of work takes from all of a machine's cores."""
        return self._context.speeds.processor_pace(worker.name) / max(worker.cores, 1)
