"""Copying the inputs of waiting tasks to the workers that will run them next.

Pure (D6). A task is granted only where its large inputs are, so these copies decide
where it runs. Nothing is remembered: each round assigns the first waiting tasks afresh.

A round has two passes: one for the cores that are idle now, and one for the tasks that
will follow on each worker. In each pass:

1. A worker claims tasks whose inputs it has or is receiving.
2. Each unclaimed task goes to the worker with unfilled cores to which the fewest bytes
   would travel. Tasks that have not been copied anywhere go first.
"""

from __future__ import annotations

from itertools import islice
from typing import Sequence

from cluster.scheduling.backlog import SCAN
from cluster.scheduling.capacity import Worker
from cluster.scheduling.copying.copy_orders import CopyOrders, Urgency
from cluster.scheduling.rules.eligibility import FIT, HISTORY, ROOM, SPEED
from cluster.scheduling.rules.pairing import Pairing, likeness_of
from cluster.scheduling.scheduler import Scheduler
from cluster.scheduling.timing.move_costs import absent_packs
from cluster.scheduling.timing.ranges import length_for, share_of
from cluster.scheduling.waiting_groups import job_for_turns
from records.needs import File
from records.record import Phase, Record

# Tasks for each core whose inputs are fetched before it is free. A range counts as one.
AHEAD = 2
SPARE_TASKS = 16  # examined beyond what the workers can take, in case some do not fit
BUSY_MAX = 8  # tasks in a row that find no free link, before a pass gives up

FOR_LATER = (*FIT, *HISTORY, SPEED)
FOR_NOW = (*ROOM, *FOR_LATER)


class Candidate:
    """A waiting task, and how much of its inputs need not travel to each worker."""

    def __init__(self, record: Record, scheduler: Scheduler, transfers: CopyOrders):
        self.record = record
        self.files = scheduler.inputs.large_of(record)
        self.held: dict[str, int] = {}  # by writer; `size` if it has or is getting all
        self.size = self.copies = 0
        inventory = scheduler.inventory
        for file in self.files:
            keepers = transfers.keepers(file.digest)
            whole = inventory.travel(file).size
            self.size += whole
            self.copies += len(keepers) - 1
            for writer in sorted(keepers):
                self.held[writer] = self.held.get(writer, 0) + whole
            bases = (each.base for each in inventory.estimates(file.digest))
            for writer in sorted(set().union(*map(inventory.holders, bases)) - keepers):
                saved = whole - inventory.travel(file, writer).size
                self.held[writer] = self.held.get(writer, 0) + saved


class PrefetchRound:
    """One assignment of the first waiting tasks to workers."""

    def __init__(self, scheduler: Scheduler, transfers: CopyOrders, now: float) -> None:
        self._scheduler = scheduler
        self._transfers = transfers
        self._now = now
        self._workers = {w: one for w, one in scheduler.workers.items() if one.is_open}
        self._unfilled: dict[str, int] = {}  # writer -> cores to fill in this pass
        self._is_for_now = True
        self._first: Record | None = None  # of the tasks with large inputs
        self.lacks_links = False  # A copy has to wait for the end of another.
        self._examined: dict[str, Candidate] = {}  # by task; valid until the next order
        self._answers: dict[object, bool] = {}  # of `_would_run`

    def run(self) -> int:
        """Order the copies; return how many tasks were examined."""
        records = self._first_tasks()
        if len(self._scheduler.workers) < 2:
            return len(records)
        count = len(records)
        workers = self._workers.items()
        self._unfilled = {w: self._idle_cores(worker) for w, worker in workers}
        # Another machine may be free first, and must then be the only one with a copy.
        records = [each for each in self._assign(records) if not each.needs.keeper]
        self._is_for_now = False
        self._unfilled = {w: self._ahead(worker) for w, worker in workers}
        first, rest = self._split_by_turns(records)
        self._assign(self._assign(first) + rest)
        return count

    def _split_by_turns(
        self, records: list[Record]
    ) -> tuple[list[Record], list[Record]]:
        """Split off each job's share of the cores, if several jobs take turns.

        A job whose inputs are everywhere would otherwise claim all cores.
        """
        top = max((record.needs.priority for record in records), default=0)
        jobs = {job_for_turns(r) for r in records if r.needs.priority == top}
        if len(jobs) < 2:
            return [], records
        cores = sum(worker.cores for worker in self._workers.values())
        left = dict.fromkeys(jobs, cores / len(jobs))
        first = []
        rest = []
        for record in records:
            job = job_for_turns(record)
            if left.get(job, 0) > 0:
                left[job] -= record.needs.cores
                first.append(record)
            else:
                rest.append(record)
        return first, rest

    def _first_tasks(self) -> list[Record]:
        """Return the first tasks with large inputs that some worker could run."""
        scheduler = self._scheduler
        workers = self._workers.values()
        records: list[Record] = []
        fitting: set[object] = set()
        bulky = [group for group in scheduler.groups.in_turn() if group.shape.is_bulky]
        self._first = bulky[0].first if bulky else None
        most = min(sum(w.cores + self._ahead(w) for w in workers) + SPARE_TASKS, SCAN)
        for group in bulky:
            for record in list(islice(group.upcoming(), most)):
                files = scheduler.inputs.large_of(record)
                if not all(scheduler.is_available(file.digest) for file in files):
                    scheduler.place(record)  # It leaves its group until they are back.
                elif likeness_of(record) in fitting or any(
                    scheduler.fits(worker, record) for worker in workers
                ):
                    fitting.add(likeness_of(record))
                    records.append(record)
            if len(records) >= SCAN:
                break
        return records

    def _ahead(self, worker: Worker) -> int:
        """Return how many cores' worth of tasks a worker should have the inputs of."""
        scheduler = self._scheduler
        if self._first is None or len(scheduler.workers) < 2:
            return AHEAD * worker.cores
        pairing = Pairing(scheduler, worker, self._first, self._now)
        if self._awaits_programs(pairing):  # They need the link first.
            return 0
        # Near the end of a job, a faster machine would take the later ones.
        ahead = min(max(int(share_of(pairing)) - 1, 1), AHEAD)
        return (ahead + length_for(pairing) - 1) * worker.cores

    def _awaits_programs(self, pairing: Pairing) -> bool:
        worker = pairing.worker
        has_begun = pairing.record.label in worker.range_histories or any(
            task.runs[key].phase is Phase.STARTED for key, task in worker.runs.items()
        )
        return not has_begun and bool(absent_packs(pairing))

    def _idle_cores(self, worker: Worker) -> int:
        is_held_back = worker.kept_for or self._scheduler.is_failing(worker)
        return 0 if is_held_back or worker.is_full() else worker.free().cores

    def _assign(self, records: list[Record]) -> list[Record]:
        """Make one pass; return the tasks that no worker has claimed."""
        self._unfilled = {w: cores for w, cores in self._unfilled.items() if cores > 0}
        unclaimed = [record for record in records if not self._claim_at_hand(record)]
        if not self._unfilled:
            return unclaimed
        tasks = [self._examine(record) for record in unclaimed]
        tasks.sort(key=lambda task: (-task.record.needs.priority, task.copies))
        claimed = set()
        busy = 0
        for task in tasks:
            if not self._unfilled or busy == BUSY_MAX:
                break
            # An order for an earlier task may have covered a file that they share.
            task = self._examine(task.record)
            if not any(map(self._transfers.has_free_source, task.files)):
                self.lacks_links = True
                continue
            takers = self._takers(task)
            if self._feed(task, takers):
                claimed.add(task.record.key)
                busy = 0
            elif takers:
                busy += 1
        return [record for record in unclaimed if record.key not in claimed]

    def _examine(self, record: Record) -> Candidate:
        if record.key not in self._examined:
            self._examined[record.key] = Candidate(
                record, self._scheduler, self._transfers
            )
        return self._examined[record.key]

    def _would_run(self, worker: Worker, record: Record) -> bool:
        task = self._examine(record)
        is_there = self._scheduler.inventory.has_all(worker.writer, task.files)
        key = worker, likeness_of(record), task.size >> 20, is_there, self._is_for_now
        if key not in self._answers or worker.awaits:
            pairing = Pairing(self._scheduler, worker, record, self._now)
            self._answers[key] = pairing.passes(
                FOR_NOW if self._is_for_now else FOR_LATER
            )
        return self._answers[key]

    def _claim(self, worker: Worker, record: Record) -> None:
        cores = worker.cores if record.is_alone() else record.needs.cores
        self._unfilled[worker.writer] -= cores
        if self._unfilled[worker.writer] <= 0:
            del self._unfilled[worker.writer]

    def _claim_at_hand(self, record: Record) -> bool:
        """Let a worker that needs no transfer claim a task; return whether one did."""
        if not self._unfilled:
            return False
        task = self._examine(record)
        complete = [w for w, size in task.held.items() if size == task.size]
        if task.record.needs.data.divisible:
            workers = map(self._workers.__getitem__, self._unfilled)
            complete = [w.writer for w in workers if not self._missing(task, w)]
        unfilled = [writer for writer in complete if writer in self._unfilled]
        # The caller has all inputs, so it can leave others the tasks that they have.
        caller = None if self._is_for_now else self._scheduler.caller_of(record)
        unfilled.sort(key=lambda w: (self._workers[w] is caller, -self._unfilled[w]))
        for writer in unfilled:
            if self._would_run(self._workers[writer], task.record):
                self._claim(self._workers[writer], task.record)
                return True
        return False

    def _missing(self, task: Candidate, worker: Worker) -> list[File]:
        files: Sequence[File] = task.files
        if task.record.needs.data.divisible:
            files = Pairing(
                self._scheduler, worker, task.record, self._now
            ).whole_inputs
        keepers = self._transfers.keepers
        return [file for file in files if worker.writer not in keepers(file.digest)]

    def _takers(self, task: Candidate) -> list[Worker]:
        """Return the workers that lack the least of a task, the emptiest first."""
        speed_of = self._scheduler.speed_of
        may_receive = self._transfers.may_receive
        unfilled = sorted(
            (self._workers[writer] for writer in self._unfilled),
            key=lambda w: (
                -task.held.get(w.writer, 0),
                -self._unfilled[w.writer] / max(w.cores, 1),
                bool(w.clairvoyant),  # A comrade's copy is also a spare copy.
                -speed_of(w, self._now),
            ),
        )
        takers: list[Worker] = []
        for worker in unfilled:
            held = task.held.get(worker.writer, 0)
            lacks_more = bool(takers) and held < task.held.get(takers[0].writer, 0)
            if len(takers) == BUSY_MAX or lacks_more:
                break
            missing = self._missing(task, worker)
            if self._would_run(worker, task.record) and all(
                may_receive(worker, file.digest, Urgency.FEED) for file in missing
            ):
                takers.append(worker)
        return takers

    def _feed(self, task: Candidate, takers: list[Worker]) -> bool:
        """Order a task's inputs for the first taker with free links, and claim it."""
        for worker in takers:
            missing = self._missing(task, worker)
            started = [self._transfers.feed(task.record, f, worker) for f in missing]
            self.lacks_links |= not all(started)
            if any(started):
                self._examined.clear()
            # With a head start of its own, it is worth waiting for this worker's links.
            has_head_start = len(takers) == 1 and worker.writer in task.held
            if any(started) or not missing or has_head_start:
                self._claim(worker, task.record)
                return True
        return False
