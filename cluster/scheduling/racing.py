"""What an idle core does about a late run (D22). Pure (D6).

It starts a second copy of the run that should end last, by forecast.RunTime:

1. The caller's machine trusts no forecast. It copies any run on another machine, unless
   the task is short.
2. With --race, any other machine does so if its copy should end well before.

Without --race the copy is sealed, and gives way to tasks. With it, a copy gets only a
core that no waiting task could use. working/rival_runs.py decides which run counts.

Where the caller's machine cannot make a sealed copy, it takes back a run that has done
little but wait for files. That is a last resort: the run may have had an effect.
"""

from __future__ import annotations

from typing import Iterator

from cluster.frames import Ballot
from cluster.owner import Owner
from cluster.scheduling.capacity import Worker
from cluster.scheduling.copying.copy_orders import CopyOrders, Urgency
from cluster.scheduling.rules.eligibility import INPUTS
from cluster.scheduling.rules.pairing import Pairing
from cluster.scheduling.scheduler import Scheduler
from cluster.scheduling.timing.end_times import REVIEW_S, WILLING, idle_slots
from cluster.scheduling.timing.forecast import FASTER, RunTime
from cluster.scheduling.timing.move_costs import is_beside
from records.ended import CauseKind, was_returned
from records.keys import run_order
from records.record import Phase, Record, State
from records.ways import Way

COPIES_MAX = 3  # of a task with --race; a copy may fail, be void or lose its node
SHORT_S = 2.0  # shorter tasks are not worth a sealed copy
GAIN_S = 0.5  # moving a task must save this much, to pay for a start and a stop


class Races:
    """The running tasks that may get a copy."""

    def __init__(self, context: Scheduler, transfers: CopyOrders, owner: Owner) -> None:
        self._context = context
        self._transfers = transfers
        self._owner = owner
        self.running: dict[str, Record] = {}  # by key
        self._copiers: set[str] = set()  # their callers' lasting ids; '' for anyone
        self._review_at = 0.0

    def on_change(self, record: Record, new: State | None) -> None:
        """Follow one change of the queue."""
        self.running.pop(record.key, None)
        if new is State.RUNNING and record.needs.allows_copies:
            self.running[record.key] = record
            caller = record.needs.submitter
            self._copiers.add(caller.node if caller and not record.needs.race else "")
        elif not self.running:
            self._copiers.clear()

    def decide(self, ballot: Ballot) -> Iterator[str]:
        """As a leader: grant copies, or order their inputs. Yield the tasks' keys."""
        context = self._context
        now = self._owner.now
        workers = context.workers.values() if self.running else ()
        idle = [w for w in workers if not self._copiers.isdisjoint(("", w.lasting_id))]
        idle = [w for w in idle if w.is_open and w.free(counts_copies=True).cores > 0]
        if not idle or not self._owner.is_due(self._review_at):
            return
        self._review_at = now + REVIEW_S
        idle.sort(key=lambda w: (-context.speed_of(w, now), -w.free().cores, w.name))
        late = sorted(self._originals(idle), key=lambda o: (-o[1].left_s, o[0].record))
        for there, time in late:
            record = there.record
            (run_key,) = record.living()
            pairings = (Pairing(context, w, record, now) for w in idle)
            here = next((p for p in pairings if self._would_copy(p, there, time)), None)
            if here is not None and INPUTS.forbids(here):
                for file in here.whole_inputs:
                    if here.worker.writer not in self._transfers.keepers(file.digest):
                        self._transfers.feed(record, file, here.worker)
                idle.remove(here.worker)  # It gets the inputs of one task at a time.
            elif here is not None:
                pause_s = GAIN_S * 2 ** len(record.rivals(run_key))  # if it is dropped
                context.end_times.runs[run_key].copy_at = now + pause_s
                context.grant([record], here.worker, now, ballot, original=run_key)
                yield record.key

    def _originals(self, idle: list[Worker]) -> Iterator[tuple[Pairing, RunTime]]:
        """Yield the runs that may get a copy, and schedule the next look at them."""
        context = self._context
        now = self._owner.now
        for record in self.running.values():
            run_key = record.living()[0]
            caller = context.caller_of(record)
            worker = context.workers.get(record.runs[run_key].worker)
            if worker is None or not _may_be_copied(record, run_key):
                continue
            if record.needs.race or (caller in idle and not is_beside(worker, caller)):
                live = context.end_times.runs[run_key]
                there = Pairing(context, worker, record, now)
                self._owner.turn_by(now + REVIEW_S * (1 + now - live.granted_at) ** 0.5)
                if now >= live.copy_at:
                    yield there, context.end_times.time(there, run_key)

    def _would_copy(self, here: Pairing, there: Pairing, time: RunTime) -> bool:
        context = self._context
        worker = here.worker
        record = here.record
        if here.choice.way is Way.DIRECT:
            return False
        if not (self._is_spare(here) if record.needs.race else here.is_at_home):
            return False
        theirs = context.speed_of(there.worker, there.now)
        ours = context.speed_of(here.worker, here.now)
        copy_s = context.speeds.expected_s(record, worker.name)
        copy_s = copy_s or 2 * time.age_s * theirs / ours  # as if it were half done
        is_due = record.needs.race and time.left_s >= FASTER * copy_s + GAIN_S
        forecast = context.end_times.forecast(record, here.now)
        if forecast and here.is_at_home and forecast.gets_copies(here):
            is_short = max(copy_s, time.age_s + time.left_s) < SHORT_S
            is_due |= not (is_short or is_beside(there.worker, worker))
        return (
            is_due
            and here.passes(WILLING)
            and idle_slots(here, counts_copies=True) > 0
            and all(
                self._transfers.may_receive(worker, file.digest, Urgency.FEED)
                for file in here.whole_inputs
                if not context.inventory.has(worker.writer, file.digest)
            )
        )

    def _is_spare(self, here: Pairing) -> bool:
        """Return whether an unsealed copy may use a worker.

        It needs a machine that has not run the task, and for which no task waits.
        """
        context = self._context
        worker = here.worker
        runs = here.record.runs.values()
        tried = {r.worker for r in runs if "at" in r.detail or r.phase < Phase.LOST}
        if not context.is_settled or any(w.writer in tried for w in worker.machine):
            return False
        return not any(
            context.fits(worker, task) for task in context.first_of_each_group()
        )

    def to_take_back(self) -> Iterator[tuple[Worker, str]]:
        """Yield the runs that mostly wait for files, if their caller is sooner."""
        context = self._context
        now = self._owner.now
        workers = context.workers.values()
        runs = {key: w for w in workers for key in w.waits if key in w.runs}
        promised = 0  # idle slots
        for run_key, worker in sorted(runs.items()):
            record = worker.runs[run_key]
            forecast = context.end_times.forecast(record, now)
            if not forecast or forecast.caller is worker or not _may_take_back(record):
                continue
            here = Pairing(context, forecast.caller, record, now)
            if forecast.gets_copies(here) or forecast.history.has_breach:
                continue
            if (
                not context.groups.waiting(record)
                and idle_slots(here, counts_copies=True) > promised
                and here.passes((INPUTS, *WILLING))
                and forecast.left_s(worker, run_key) - GAIN_S
                > sum(forecast.outlook(here))
            ):
                promised += 1
                yield worker, run_key


def _may_be_copied(record: Record, run_key: str) -> bool:
    """Return whether a run is alone, and its worker could still decide a race."""
    run = record.runs[run_key]
    copies = [r for r in record.runs.values() if r.original]
    if record.living() != [run_key] or run_order(run_key)[0] <= record.lost_attempt:
        return False
    if run.original or run.is_in_range or run.is_direct or "printed" in run.detail:
        return False
    has_ended = any("exit" in each.detail for each in record.rivals(run_key))
    return not (has_ended or (record.needs.race and len(copies) >= COPIES_MAX))


def _may_take_back(record: Record) -> bool:
    submitter = record.needs.submitter
    runs = record.runs.values()
    if not (submitter and submitter.may_repeat and record.state is State.RUNNING):
        return False
    is_first = not any(was_returned(run, CauseKind.TAKEN_BACK) for run in runs)
    return is_first and len(record.living()) == 1
