"""--race: when a second copy of a running task starts, and where. Pure (D6).

The leader decides this. A core loads the module when it first sees such a task.

1. A copy gets only a core that no waiting task could use, on another machine.
2. It starts if it should end well before the original. A task is expected to take as
   long as the finished tasks of its job, scaled by the speed of its node. A run that is
   late by some time is expected to need that time again, and a frozen one never to end.
3. If no task of the job has finished, a run is assumed to be half done.
4. The run that would end last is served first, by the fastest worker.
5. A task has at most two live runs, and COPIES_MAX copies in all, on different workers.

`Record.is_reserve` decides which success counts, and worker.py what a failure means.
"""

from __future__ import annotations

from collections import defaultdict
from math import exp, inf, log
from typing import Iterator

from cluster.frames import Ballot
from cluster.owner import Owner
from cluster.scheduling.capacity import Worker
from cluster.scheduling.copy_orders import CopyOrders, Urgency
from cluster.scheduling.eligibility import FAVOUR, FIT, HISTORY, INPUTS, OPEN, ROOM
from cluster.scheduling.outlook import FASTER
from cluster.scheduling.pairing import Pairing
from cluster.scheduling.scheduler import Scheduler
from cluster.scheduling.speeds import JOBS_MAX, SHORTEST_S, Samples, job_of
from conditions import ConditionKind
from records.compat import NamedTuple
from records.keys import run_order
from records.record import Phase, Record, State

COPIES_MAX = 3  # of one task; a copy may fail, be void or lose its node
GAIN_S = 0.5  # a copy must save this much, to pay for its start and the original's stop
REVIEW_S = 0.1  # the least time between two looks at the runs
REVIEW_SHARE = 0.05  # of a run's age: how soon it is looked at again

# SPEED is left out, because it compares workers for the waiting tasks.
FOR_A_COPY = (*OPEN, *ROOM, *FIT, *HISTORY, *FAVOUR)


class Original(NamedTuple):
    """A run that may get a copy, with its estimates in seconds."""

    left_s: float  # until it ends
    size_s: float  # for the whole task, on a node of average speed
    run_key: str
    record: Record


class Races:
    """The running tasks that have --race, and the durations of their jobs."""

    def __init__(
        self, scheduler: Scheduler, transfers: CopyOrders, owner: Owner
    ) -> None:
        self._scheduler, self._transfers, self._owner = scheduler, transfers, owner
        self._running: dict[str, Record] = {}  # by key
        self._started: dict[str, dict[str, float]] = {}  # task -> run -> since when
        # By job, then by node. Unlike Speeds, this includes short and cold runs.
        self._durations: dict[str, dict[str, Samples]] = {}
        self._review_at = 0.0

    def on_change(self, record: Record, old: State | None, new: State | None) -> None:
        """Follow one change of a task that has --race."""
        self._running.pop(record.key, None)
        started = self._started.pop(record.key, {})
        if new is State.RUNNING and _may_move(record):
            self._running[record.key] = record
            self._started[record.key] = {
                run_key: started.get(run_key, self._owner.now)
                for run_key, run in record.runs.items()
                if run.phase is Phase.STARTED
            }
        elif new is State.DONE and old is not new:
            self._learn(record)

    def _learn(self, record: Record) -> None:
        job, detail = job_of(record), record.runs[record.telling_run() or ""].detail
        nodes = self._durations[job] = self._durations.pop(job, defaultdict(Samples))
        seconds = max(detail.get("took", 0.0), SHORTEST_S)
        nodes[detail.get("node", "")].add(log(seconds))
        if len(self._durations) > JOBS_MAX:
            del self._durations[next(iter(self._durations))]

    def undecided_results(self) -> Iterator[str]:
        """Yield the digests of results whose original has yet to be stopped."""
        for record in self._running.values():
            for run in record.runs.values():
                if run.is_good:
                    yield from (content.digest for content in run.results)

    # --- what a leader decides --------------------------------------------------------

    def decide(self, ballot: Ballot) -> list[str]:
        """Grant the worthwhile copies, or order their inputs; return those granted."""
        now = self._owner.now
        if not self._running or not self._owner.is_due(self._review_at):
            return []
        idle = list(filter(self._is_spare, self._scheduler.workers.values()))
        if not idle:
            return []
        self._review_at = now + REVIEW_S
        idle.sort(key=lambda w: (self._pace(w.name), -w.free().cores, w.name, w.writer))
        originals = sorted(self._originals(), key=lambda o: (-o.left_s, o.record))
        granted = []
        for original in originals:
            worker = next((w for w in idle if self._is_worthwhile(original, w)), None)
            if worker is None:
                continue
            record, run_key = original.record, original.run_key
            if INPUTS.forbids(Pairing(self._scheduler, worker, record, now)):
                self._fetch_inputs(record, worker)
                idle.remove(worker)  # It gets the inputs of one task at a time.
            else:
                self._scheduler.grant([record], worker, now, ballot, original=run_key)
                granted.append(record.key)
        return granted

    def _is_spare(self, worker: Worker) -> bool:
        """Return whether a worker has a core that no waiting task could use."""
        scheduler = self._scheduler
        if worker.is_full() or not scheduler.is_settled:
            return False
        return not any(scheduler.fits(worker, r) for r in scheduler.next_in_line())

    def _pace(self, node: str) -> float:
        return self._scheduler.speeds.pace(node, self._owner.now)

    def _originals(self) -> Iterator[Original]:
        """Yield the runs that may get a copy, and schedule the next look at them."""
        now = self._owner.now
        for key, record in self._running.items():
            for run_key, since in self._started[key].items():
                if _may_be_copied(record, run_key):
                    age_s = now - since
                    self._owner.turn_by(now + max(REVIEW_S, REVIEW_SHARE * age_s))
                    yield self._estimate(record, run_key, age_s)

    def _estimate(self, record: Record, run_key: str, age_s: float) -> Original:
        run = record.runs[run_key]
        pace = self._pace(run.detail.get("node", ""))
        size_s = self._usual_s(record) or 2 * age_s / pace
        worker = self._scheduler.workers.get(run.worker)
        is_frozen = worker is not None and worker.paused
        left_s = inf if is_frozen else abs(size_s * pace - age_s)
        return Original(left_s, size_s, run_key, record)

    def _usual_s(self, record: Record) -> float | None:
        """Return the geometric mean of a job's durations, for an average node."""
        nodes = self._durations.get(job_of(record))
        if nodes is None:
            return None
        total = sum(s.count * (s.mean - log(self._pace(n))) for n, s in nodes.items())
        return exp(total / sum(samples.count for samples in nodes.values()))

    def _is_worthwhile(self, original: Original, worker: Worker) -> bool:
        """Return whether a worker may run a copy, and should end it sooner."""
        copy_s, record = original.size_s * self._pace(worker.name), original.record
        if original.left_s < FASTER * copy_s + GAIN_S:
            return False
        runs = record.runs.values()
        tried = {r.worker for r in runs if "at" in r.detail or r.phase is Phase.STARTED}
        if any(neighbour.writer in tried for neighbour in worker.machine):
            return False
        pairing = Pairing(self._scheduler, worker, record, self._owner.now)
        return pairing.passes(FOR_A_COPY) and all(
            self._transfers.may_receive(worker, file.digest, Urgency.FEED)
            for file in self._scheduler.inputs.bulky.get(record.key, ())
        )

    def _fetch_inputs(self, record: Record, worker: Worker) -> None:
        pairing = Pairing(self._scheduler, worker, record, self._owner.now)
        for file in pairing.whole_inputs:
            if worker.writer not in self._transfers.keepers(file.digest):
                self._transfers.start(file, worker, Urgency.FEED)


def _may_move(record: Record) -> bool:
    """Return whether a task may run twice, and is not meant for one machine."""
    submitter = record.needs.submitter
    if submitter and (submitter.is_for_one_machine or not submitter.may_repeat):
        return False
    return all(each.kind is not ConditionKind.IS for each in record.needs.conditions)


def _may_be_copied(record: Record, run_key: str) -> bool:
    """Return whether a run is alone, and its worker could still decide a race."""
    if record.living() != [run_key] or run_order(run_key)[0] <= record.lost_attempt:
        return False
    copies = [run for run in record.runs.values() if run.original]
    if record.runs[run_key].original or len(copies) >= COPIES_MAX:
        return False
    return not any(run.is_good for run in record.rivals(run_key))
