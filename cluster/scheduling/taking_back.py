"""Which runs have waited for their caller's files in vain (D22). Pure (D6)."""

from __future__ import annotations

from collections import Counter
from typing import Iterator

from cluster.scheduling.capacity import Worker
from cluster.scheduling.end_times import FOR_A_RIVAL, idle_slots
from cluster.scheduling.pairing import Pairing
from cluster.scheduling.scheduler import Scheduler
from records.ended import CauseKind, was_returned
from records.record import Record, State

GAIN_S = 0.5  # taking a run back must save this much


def to_take_back(scheduler: Scheduler, now: float) -> Iterator[tuple[Worker, str]]:
    """Yield the runs that mostly wait for files, if an idle core is sooner."""
    workers, end_times = scheduler.workers.values(), scheduler.end_times
    runs = [(k, w) for w in workers for k in w.waits if k in w.runs]
    promised: Counter[str] = Counter()  # idle slots, by writer
    for run_key, worker in sorted(runs, key=lambda pair: pair[0]):
        record = worker.runs[run_key]
        outlook = end_times.outlook(record, now) if _may_take_back(record) else None
        if outlook is None or scheduler.lines.waiting(record):
            continue
        left_s = outlook.left_s(worker, run_key)
        for other in workers:
            rival = Pairing(scheduler, other, record, now)
            is_ready = other is outlook.caller or outlook.is_warm(other)
            if (
                is_ready
                and other is not worker
                and idle_slots(rival) > promised[other.writer]
                and rival.passes(FOR_A_RIVAL)
                and left_s - GAIN_S > outlook.journey_s(rival) + outlook.task_s(other)
            ):
                promised[other.writer] += 1
                yield worker, run_key
                break


def _may_take_back(record: Record) -> bool:
    submitter, runs = record.needs.submitter, record.runs.values()
    if not (submitter and submitter.may_repeat and record.state is State.RUNNING):
        return False
    is_first = not any(was_returned(run, CauseKind.TAKEN_BACK) for run in runs)
    return is_first and not record.needs.race  # That gets a second copy instead.
