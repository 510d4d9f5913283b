"""Whether a task should wait for another worker (D22). Pure (D6).

While the caller's machine works on a job, a worker gets a task only if the others would
not finish all waiting tasks of that job before it had finished this one. outlook.py has
the estimates. The worker that would end a task first is therefore never held back.

Without the caller, somebody must pay for a cold start, so only speeds are compared. The
same goes for tasks without a workspace, or for one machine; their speeds come from
finished tasks alone.

A pool's warm worker has no end. It goes to the caller or the fastest machine with room,
and its script decides which calls it gets (python/leoronic/pool/pacing.py).
"""

from __future__ import annotations

from typing import Callable

from cluster.frames import Presence
from cluster.owner import NEVER
from cluster.scheduling import journeys
from cluster.scheduling.capacity import Worker
from cluster.scheduling.eligibility import (
    CONDITIONS,
    FAVOUR,
    FIT,
    HISTORY,
    INPUTS,
    LOOKUP,
    OPEN,
    ROOM,
)
from cluster.scheduling.outlook import FASTER, Course, LiveRun, Outlook, RunTime
from cluster.scheduling.pairing import Board, Pairing, likeness_of
from cluster.scheduling.speeds import job_of
from conditions import ConditionKind
from records.ended import CauseKind, was_returned
from records.record import LIVING, UNFINISHED, Phase, Record, Run, State

LONG_S = 30.0  # during a longer job, its caller's machine may well be switched off
SETTLING_S = 10.0  # a younger job seems longer than it is, since all caches are cold
JUDGING_S = 0.5  # between two estimates of that length
CAUTION = 1.1  # a slower worker must be in time even if it takes this much longer
OVERDUE_S = 600.0  # a run may never end after this, if no task like it has finished
REVIEW_S, REVIEW_SHARE = 0.05, 0.1  # the next look: after this, or of the job's age
HOLD_S = 0.25  # the longest for which a comparison is not repeated
TIE_S = 1e-6
YIELD_S, JOBS_MAX = 1.5, 1000  # for idle warm workers to end; jobs that wait for that
ANSWER_S = 5.0  # for a pool's caller to report that it has Python and the inputs
HAS_PYTHON = ConditionKind.HAS_COMMAND.of("python3")

WILLING = (*OPEN, *FAVOUR, *FIT, *HISTORY)  # It may be busy.
FOR_A_RIVAL = (INPUTS, *WILLING)
KNOWN_AT_ONCE = tuple(rule for rule in WILLING if rule not in (CONDITIONS, LOOKUP))


def is_movable(record: Record) -> bool:
    """Return whether a task stands for a line that its caller could run itself."""
    submitter = record.needs.submitter
    if submitter is None or not record.needs.has_workspace:
        return False
    return not (submitter.is_for_one_machine or submitter.is_warm_worker)


def is_warm_worker(record: Record) -> bool:
    """Return whether a task serves a pool's script."""
    submitter = record.needs.submitter
    return submitter is not None and submitter.is_warm_worker


class EndTimes:
    """The courses of the unfinished jobs, and the decisions that follow from them."""

    def __init__(self, board: Board) -> None:
        self.review_at = NEVER  # when a worker that is held back may no longer be
        self._board = board
        self._courses: dict[str, Course] = {}  # by job
        self.runs: dict[str, LiveRun] = {}  # by key
        self._outlooks: dict[str, Outlook] = {}  # by job, until anything changes
        self._outlooks_at = 0.0
        self._yield_by: dict[str, float] = {}  # by job

    # --- following the queue ----------------------------------------------------------

    def on_change(
        self, record: Record, old: State | None, new: State | None, now: float
    ) -> None:
        """Follow one change of the queue."""
        self._outlooks.clear()
        course = None
        if (old in UNFINISHED or new in UNFINISHED) and is_movable(record):
            job = job_of(record)
            if job not in self._courses:
                self._courses[job] = Course(self._board.speeds.earlier(record))
            course = self._courses[job]
            course.unfinished += (new in UNFINISHED) - (old in UNFINISHED)
            course.most_unfinished = max(course.most_unfinished, course.unfinished)
            course.has_breach |= any(
                ["breach" in r.detail for r in record.runs.values()]
            )
            if old is None:
                course.scouts.add(record)
                course.replaced += bool(course.warm_since and not record.label)
            if not course.unfinished:
                del self._courses[job]
        for run_key, run in record.runs.items():
            if run.phase in LIVING and new in UNFINISHED:
                live = self.runs.setdefault(run_key, LiveRun(run_key, now))
                if run.phase is Phase.STARTED:
                    live.started_at = min(live.started_at, now)
                if course is not None:
                    course.runs[run_key] = live
                    course.began_at = min(course.began_at, now)
            elif self.runs.pop(run_key, None) and course is not None:
                _note_end(course, course.runs.pop(run_key), run, now)

    def learn(self, worker: Worker, record: Record, run: Run, now: float) -> None:
        """Time a success, and estimate the late run that it may have outrun."""
        board, original = self._board, record.runs.get(run.original)
        board.speeds.learn(record, worker.name, run.detail, now)
        loser = original and board.workers.get(original.worker)
        if loser and run.original in self.runs:
            time = self.time(Pairing(board, loser, record, now), run.original)
            if time.age_s > time.usual_s and not time.stalled_s:
                took_s = time.age_s + time.left_s
                board.speeds.learn(record, loser.name, {"took": took_s}, now)

    def on_workers(self) -> None:
        """Learn that some worker's facts have changed."""
        self._outlooks.clear()

    def outlook(self, record: Record, now: float) -> Outlook | None:
        """Return the estimates for a task's job, if its caller is connected."""
        caller = self._board.caller_of(record) if is_movable(record) else None
        job = job_of(record) if caller else ""
        if caller is None or job not in self._courses:
            return None
        if now != self._outlooks_at:
            self._outlooks, self._outlooks_at = {}, now
        if job not in self._outlooks:
            course = self._courses[job]
            self._outlooks[job] = Outlook(self._board, course, record, caller, now)
        return self._outlooks[job]

    def time(self, pairing: Pairing, run_key: str) -> RunTime:
        """Return how far a run is, by what its own job has shown."""
        usual_s = self._board.speeds.expected_s(pairing.record, pairing.worker.name)
        return self.runs[run_key].time(pairing.worker, usual_s or 0.0, pairing.now)

    def _with_caller(self, record: Record, now: float) -> Outlook | None:
        """Return the same, if the caller's machine is an alternative for this task."""
        outlook = self.outlook(record, now)
        if outlook is None:
            return None
        pairing = Pairing(self._board, outlook.caller, record, now)
        known, likeness = outlook.suits_caller, likeness_of(record)
        if likeness not in known:
            has_run = any(key in outlook.course.runs for key in outlook.caller.runs)
            has_slot = has_run or idle_slots(pairing) > 0
            known[likeness] = has_slot and pairing.passes(WILLING)
        return outlook if known[likeness] and not INPUTS.forbids(pairing) else None

    # --- holding a worker back --------------------------------------------------------

    def is_outpaced(self, pairing: Pairing, is_hopeful: bool) -> bool:
        """Return whether a job ends sooner if a worker does not start a task now.

        With `is_hopeful`, tasks of unknown length are taken to be long, unless the
        worker is slower than the caller.
        """
        if len(self._board.workers) < 2:
            return False
        if self._awaits_idle_workers(pairing):
            return True
        if is_warm_worker(pairing.record):
            return self._has_better_place(pairing) or self._awaits_answer(pairing)
        if _would_waste_a_copy(pairing):
            return True
        outlook = self._with_caller(pairing.record, pairing.now)
        if outlook is None:
            return self._is_too_slow(pairing)
        is_held = outlook.is_cheaper_at_home(pairing) or self._ends_last(
            pairing, outlook, is_hopeful
        )
        if is_held:
            self._review_soon(outlook, pairing.now)
        return is_held

    def _awaits_idle_workers(self, pairing: Pairing) -> bool:
        """A pool's workers on the caller's machine soon give way if they are idle."""
        record, caller = pairing.record, self._board.caller_of(pairing.record)
        if caller is None or caller is pairing.worker or not caller.is_full():
            return False
        tasks = (t for t in caller.runs.values() if t.label.name != record.label.name)
        if not any(map(is_warm_worker, tasks)):
            return False
        if not Pairing(self._board, caller, record, pairing.now).passes(WILLING):
            return False
        return self._waits(record.label or record.key, YIELD_S, pairing.now)

    def _awaits_answer(self, pairing: Pairing) -> bool:
        """An idle caller must not lose a pool's worker by being slower to report."""
        record, caller = pairing.record, self._board.caller_of(pairing.record)
        if caller is None or caller is pairing.worker:
            return False
        if set(record.needs.worker_conditions) - caller.holds - {HAS_PYTHON}:
            return False
        at_home = Pairing(self._board, caller, record, pairing.now)
        if not (at_home.passes(KNOWN_AT_ONCE) and idle_slots(at_home)):
            return False
        return self._waits(record.label or record.key, ANSWER_S, pairing.now)

    def _waits(self, job: str, seconds: float, now: float) -> bool:
        """Return whether a job's one wait for its caller is still going on."""
        if len(self._yield_by) > JOBS_MAX:
            self._yield_by.clear()
        by = self._yield_by.setdefault(job, now + seconds)
        if now < by:
            self.review_at = min(self.review_at, by)
        return now < by

    def _has_better_place(self, pairing: Pairing) -> bool:
        board, record, now = self._board, pairing.record, pairing.now
        caller, pace = board.caller_of(record), board.speeds.pace
        if pairing.worker is caller:
            return False
        most = pace(pairing.worker.name, now) / FASTER
        better = (
            w
            for w in board.workers.values()
            if w is caller or pace(w.name, now) <= most
        )
        rivals = (Pairing(board, worker, record, now) for worker in better)
        return any(each.passes(FOR_A_RIVAL) and idle_slots(each) for each in rivals)

    def hold(self, pairing: Pairing) -> None:
        """Spare the next turns a comparison that has just kept a worker from a job."""
        record, now = pairing.record, pairing.now
        outlook = self._with_caller(record, now) if record.label else None
        if outlook is not None and not journeys.is_beside(
            pairing.worker, outlook.caller
        ):
            if len(list(self._board.lines.lanes_of(record))) == 1:
                pairing.worker.held[record.label] = min(self.review_at, now + HOLD_S)

    def held_jobs(self, worker: Worker, now: float) -> set[str]:
        """Return the jobs for which that still applies."""
        if worker.held:
            worker.held = {job: at for job, at in worker.held.items() if at > now}
            self.review_at = min([self.review_at, *worker.held.values()])
        return set(worker.held)

    def _review_soon(self, outlook: Outlook, now: float) -> None:
        pause_s = max(REVIEW_S, REVIEW_SHARE * (now - outlook.course.began_at))
        self.review_at = min(self.review_at, now + pause_s)

    def _ends_last(self, pairing: Pairing, outlook: Outlook, is_hopeful: bool) -> bool:
        board, worker, record = self._board, pairing.worker, pairing.record
        is_cautious = outlook.pace(worker) > outlook.pace(outlook.caller)
        if outlook.needs_no_margin(pairing):
            is_cautious, is_hopeful = False, True
        is_hopeful &= not is_cautious
        end_s = outlook.journey_s(pairing) + outlook.task_s(worker, is_hopeful) - TIE_S
        end_s += outlook.repaying_s(pairing)
        if is_cautious:
            end_s *= CAUTION
        waiting = max(board.lines.waiting(record), 1)
        if outlook.caller.is_full():
            waiting += outlook.course.further
        most = record.needs.at_most
        allowed = most - board.lines.running(record) if most else NEVER
        rivals = [
            (other, outlook.task_s(other, is_hopeful))
            for other in board.workers.values()
            if other is not worker and other.is_open
        ]
        if sum([w.cores * (end_s // s) for w, s in rivals]) < min(waiting, allowed):
            return False  # This is usual, and needs no look at the runs.
        for other, task_s in sorted(rivals, key=lambda pair: pair[1]):
            rival = Pairing(board, other, record, pairing.now)
            time_s = end_s - outlook.journey_s(rival) - outlook.repaying_s(rival)
            if time_s < task_s or not self._would_take(rival, outlook, worker):
                continue
            runs = (key for key in other.runs if key in outlook.course.runs)
            busy_s = [
                outlook.left_s(other, key, is_hopeful)
                + task_s * (other.runs.length_at(key) - 1)
                for key in runs
            ]
            idle = min(idle_slots(rival), allowed)
            waiting -= int(idle * (time_s // task_s))
            waiting -= sum([int(max(time_s - each, 0) // task_s) for each in busy_s])
            allowed -= idle
            if waiting <= 0 or allowed <= 0:
                return True
        return False

    def _would_take(self, rival: Pairing, outlook: Outlook, held: Worker) -> bool:
        """The caller does not wait for a rival that may be waiting for the caller."""
        if not rival.passes(FOR_A_RIVAL) or outlook.is_cheaper_at_home(rival):
            return False
        return not (held is outlook.caller and self.awaits_programs(rival))

    def awaits_programs(self, pairing: Pairing) -> bool:
        """Return whether a worker should get a job's programs before any task."""
        if not journeys.lacks_programs(pairing):
            return False
        outlook, worker = self.outlook(pairing.record, pairing.now), pairing.worker
        if outlook is None or outlook.is_warm(worker) or outlook.has_run_line(worker):
            return False
        if self._with_caller(pairing.record, pairing.now) is None:
            return False
        self._review_soon(outlook, pairing.now)
        if not (outlook.is_measured or self._board.traces.packs_of(pairing.record)):
            # The caller's first task will show what they are, unless it takes longer.
            is_short = outlook.task_s(outlook.caller) < outlook.journey_s(pairing)
            return is_short and not outlook.needs_no_margin(pairing)
        reports = self._board.inventory.by_writer.get(worker.writer, {})
        holdings = (reports.get(file.digest) for file in journeys.absent_packs(pairing))
        return any(not each or each.presence is Presence.COMING for each in holdings)

    def has_use_for_packs(self, record: Record, now: float) -> bool:
        """Return whether a worker that lacks its programs should join a task's job."""
        board = self._board
        tasks = (lane.tasks[0] for lane in board.lines.lanes_of(record))
        pairings = (
            Pairing(board, w, t, now) for t in tasks for w in board.workers.values()
        )
        return any(
            journeys.lacks_programs(each)
            and each.passes(WILLING)
            and not self.is_outpaced(each, is_hopeful=False)
            for each in pairings
        )

    def _is_too_slow(self, pairing: Pairing) -> bool:
        """Compare in multiples of a task's length, which need not be known."""
        board, record, now = self._board, pairing.record, pairing.now
        pace = self._paces_for(record, now)
        if pace is None:
            return False
        capacity, own = 0, pace(pairing.worker)
        for other in board.workers.values():
            ratio = own / pace(other)
            rival = Pairing(board, other, record, now) if ratio >= FASTER else None
            if rival is not None and rival.passes(FOR_A_RIVAL):
                capacity += idle_slots(rival) * int(ratio)
                capacity += self._timely_runs(rival) * (int(ratio) - 1)
        return board.lines.count <= capacity and capacity > 0

    def _paces_for(
        self, record: Record, now: float
    ) -> Callable[[Worker], float] | None:
        speeds = self._board.speeds
        if is_movable(record):
            job = speeds.own(record)
            return lambda worker: speeds.pace(worker.name, now, job)
        paces = speeds.paces(now)
        return (lambda worker: paces.get(worker.name, 1.0)) if paces else None

    def _timely_runs(self, pairing: Pairing) -> int:
        """Count a worker's runs of a task's job that should end before long."""
        job, runs = job_of(pairing.record), pairing.worker.runs.items()
        keys = (key for key, task in runs if job_of(task) == job and key in self.runs)
        times = (self.time(pairing, key) for key in keys)
        return sum(each.left_s <= (2 * each.usual_s or OVERDUE_S) for each in times)

    # --- safety -----------------------------------------------------------------------

    def is_long(self, record: Record, now: float) -> bool:
        """Return whether a task's job has been expected to last over LONG_S."""
        outlook = self.outlook(record, now)
        if outlook is None:
            return False
        course = outlook.course
        age_s = now - course.began_at
        if not course.is_long and age_s > 0 and now > course.judged_at + JUDGING_S:
            left_s = self._left_s(outlook, record, now)
            trust = min(age_s / SETTLING_S, 1.0)
            course.is_long, course.judged_at = age_s + trust * left_s > LONG_S, now
        return course.is_long

    def _left_s(self, outlook: Outlook, record: Record, now: float) -> float:
        board = self._board
        pairings = (Pairing(board, w, record, now) for w in board.workers.values())
        able = (p.worker for p in pairings if p.passes((*OPEN, *FIT)))
        rate = sum([w.cores / outlook.task_s(w) for w in able]) or NEVER
        return outlook.course.unfinished * record.needs.cores / rate

    def outlasts_sending(self, record: Record, size: int, now: float) -> bool:
        """Return whether so many bytes could leave the caller before a job ends."""
        outlook = self._with_caller(record, now)
        if outlook is None:
            return True
        bytes_s = max(outlook.caller.rates.values(), default=journeys.USUAL_BYTES_S)
        return size < bytes_s * self._left_s(outlook, record, now)

    def scouts_for(self, worker: Worker, first: Record, now: float) -> list[Record]:
        """Return the tasks that a worker should run before the first of their line."""
        course = self._courses.get(first.label)
        scouts = course.scouts.waiting() if course and not first.needs.at_most else []
        outlook = self.outlook(first, now) if scouts else None
        if outlook is None or journeys.is_beside(worker, outlook.caller):
            return []
        is_long = self.is_long(first, now)
        return [record for record in scouts if is_long and record.line == first.line]

    def needs_safety(self, record: Record, now: float) -> bool:
        """Return whether the copies for a caller's absence should be made now.

        They wait only in a short job for which the caller needs its processor.
        """
        outlook = self.outlook(record, now)
        if outlook is None or not outlook.computes or self.is_long(record, now):
            return True
        return self._with_caller(record, now) is None


def _would_waste_a_copy(pairing: Pairing) -> bool:
    """A job gains nothing if its caller abandons one of its tasks for another."""
    record, copies = pairing.record, pairing.worker.runs.copies.values()
    is_own = bool(copies) and {task.label for task in copies} == {record.label or None}
    is_bound = record.runs or pairing.standing.avoided  # perhaps to this machine
    return is_own and not (is_bound or idle_slots(pairing, counts_copies=True))


def _note_end(course: Course, live: LiveRun, run: Run, now: float) -> None:
    if run.phase is Phase.ENDED:
        was_warm = course.warm_since.setdefault(run.worker, now) <= live.granted_at
        course.waits_s[run.worker] = run.detail.get("waited", 0.0) if was_warm else 0.0
    elif was_returned(run, CauseKind.TAKEN_BACK):
        course.waits_s[run.worker] = now - live.granted_at


def idle_slots(pairing: Pairing, counts_copies: bool = False) -> int:
    """Count the tasks like this one that a worker could start now."""
    worker, record = pairing.worker, pairing.record
    if worker.is_full() or not pairing.passes(ROOM):
        return 0
    room, needs = worker.free(counts_copies), record.needs
    if counts_copies and worker.runs.copies:
        is_short = room.memory < worker.reserved(record) or room.disk < pairing.disk
        if is_short or any(
            map(Record.is_alone, (record, *worker.runs.copies.values()))
        ):
            return 0
    idle = 1 if record.is_alone() else room.cores // needs.cores
    reserved = pairing.board.peaks.reserved(record)
    if reserved:
        idle = min(idle, max(room.memory // reserved, 1))
    for name, count in needs.resources:
        idle = min(idle, worker.free_units(name) // count)
    return idle
