"""Whether a task should wait for another worker (D22). Pure (D6).

While the caller's machine works on a job, a worker gets a task only if the others would
not finish all waiting tasks of that job before it had finished this one. forecast.py
has the estimates. The worker that would end a task first is therefore never held back.

Without the caller, somebody must pay for a cold start, so only speeds are compared. The
same goes for tasks without a workspace, or for one machine; their speeds come from
finished tasks alone.

A pool's warm worker has no end. It goes to the caller or the fastest machine with room,
and its script decides which calls it gets (python/leoronic/pool/pacing.py).
"""

from __future__ import annotations

from cluster.owner import NEVER
from cluster.scheduling.capacity import Worker
from cluster.scheduling.jobs.speeds import job_of
from cluster.scheduling.rules.eligibility import (
    CONDITIONS,
    FAVOUR,
    FIT,
    HISTORY,
    INPUTS,
    LOOKUP,
    OPEN,
    ROOM,
)
from cluster.scheduling.rules.pairing import Pairing, RuleContext, likeness_of
from cluster.scheduling.timing import move_costs
from cluster.scheduling.timing.forecast import (
    FASTER,
    Forecast,
    JobHistory,
    LiveRun,
    Outlook,
    RunTime,
)
from conditions import ConditionKind
from records.ended import CauseKind, was_returned
from records.record import LIVING, UNFINISHED, Phase, Record, Run, State

LONG_S = 30.0  # during a longer job, its caller's machine may well be switched off
SETTLING_S = 10.0  # a younger job seems longer than it is, since all caches are cold
JUDGING_S = 0.5  # between two estimates of that length
OVERDUE_S = 600.0  # a run may never end after this, if no task like it has finished
# A worker that is held back is reviewed after REVIEW_S, or after REVIEW_SHARE of the
# job's age if that is longer.
REVIEW_S, REVIEW_SHARE = 0.05, 0.1
HOLD_S = 0.25  # the longest for which a comparison is not repeated
TIE_S = 1e-6
YIELD_S = 1.5  # a job waits this long for idle warm workers to leave its caller's cores
JOBS_MAX = 1000  # jobs whose waits for their callers are remembered
ANSWER_S = 5.0  # for a pool's caller to report that it has Python and the inputs
HAS_PYTHON = ConditionKind.HAS_COMMAND.of("python3")

# The rules that even a busy worker must pass.
WILLING = (*OPEN, *FAVOUR, *FIT, *HISTORY)
FOR_A_RIVAL = (INPUTS, *WILLING)
KNOWN_AT_ONCE = tuple(rule for rule in WILLING if rule not in (CONDITIONS, LOOKUP))


def is_movable(record: Record) -> bool:
    """Return whether a task may run either on its caller's machine or on another."""
    submitter = record.needs.submitter
    if submitter is None or not record.needs.has_workspace:
        return False
    return not (submitter.is_for_one_machine or submitter.is_open_ended)


def is_open_ended(record: Record) -> bool:
    """Return whether a task runs for as long as its client sends it work."""
    submitter = record.needs.submitter
    return submitter is not None and submitter.is_open_ended


class EndTimes:
    """The histories of the unfinished jobs, and the decisions based on them."""

    def __init__(self, context: RuleContext) -> None:
        self.review_at = NEVER  # when a worker that is held back may no longer be
        self._context = context
        self._histories: dict[str, JobHistory] = {}  # by job
        self.runs: dict[str, LiveRun] = {}  # by key
        self._forecasts: dict[str, Forecast] = {}  # by job, until anything changes
        self._forecasts_at = 0.0
        # By job: when its wait for the caller ends.
        self._yield_by: dict[str, float] = {}

    # --- following the queue ----------------------------------------------------------

    def on_change(
        self, record: Record, old: State | None, new: State | None, now: float
    ) -> None:
        """Follow one change of the queue."""
        self._forecasts.clear()
        history = None
        if (old in UNFINISHED or new in UNFINISHED) and is_movable(record):
            job = job_of(record)
            if job not in self._histories:
                self._histories[job] = JobHistory(self._context.speeds.earlier(record))
            history = self._histories[job]
            history.unfinished += (new in UNFINISHED) - (old in UNFINISHED)
            history.most_unfinished = max(history.most_unfinished, history.unfinished)
            history.has_breach |= any(
                ["breach" in r.detail for r in record.runs.values()]
            )
            if old is None:
                history.replaced += bool(history.warm_since and not record.label)
            if not history.unfinished:
                del self._histories[job]
        for run_key, run in record.runs.items():
            if run.phase in LIVING and new in UNFINISHED:
                live = self.runs.setdefault(run_key, LiveRun(run_key, now))
                if run.phase is Phase.STARTED:
                    live.started_at = min(live.started_at, now)
                if history is not None:
                    history.runs[run_key] = live
                    history.began_at = min(history.began_at, now)
            elif self.runs.pop(run_key, None) and history is not None:
                _note_end(history, history.runs.pop(run_key), run, now)

    def learn(self, worker: Worker, record: Record, run: Run, now: float) -> None:
        """Time a success, and estimate the late run that it may have outrun."""
        context = self._context
        original = record.runs.get(run.original)
        context.speeds.learn(record, worker.name, run.detail, now)
        loser = context.workers.get(original.worker) if original else None
        if loser and run.original in self.runs:
            time = self.time(Pairing(context, loser, record, now), run.original)
            if time.age_s > time.usual_s and not time.stalled_s:
                took_s = time.age_s + time.left_s
                context.speeds.learn(record, loser.name, {"took": took_s}, now)

    def on_workers(self) -> None:
        """Learn that some worker's facts have changed."""
        self._forecasts.clear()

    def forecast(self, record: Record, now: float) -> Forecast | None:
        """Return the estimates for a task's job, if its caller is connected."""
        caller = self._context.caller_of(record) if is_movable(record) else None
        job = job_of(record) if caller else ""
        if caller is None or job not in self._histories:
            return None
        if now != self._forecasts_at:
            self._forecasts = {}
            self._forecasts_at = now
        if job not in self._forecasts:
            history = self._histories[job]
            self._forecasts[job] = Forecast(self._context, history, record, caller, now)
        return self._forecasts[job]

    def time(self, pairing: Pairing, run_key: str) -> RunTime:
        """Return how far a run is, by what its own job has shown."""
        usual_s = self._context.speeds.expected_s(pairing.record, pairing.worker.name)
        return self.runs[run_key].time(pairing.worker, usual_s or 0.0, pairing.now)

    def with_caller(self, record: Record, now: float) -> Forecast | None:
        """Return the forecast, if the caller's machine could run this task itself."""
        forecast = self.forecast(record, now)
        if forecast is None:
            return None
        pairing = Pairing(self._context, forecast.caller, record, now)
        known = forecast.suits_caller
        likeness = likeness_of(record)
        if likeness not in known:
            has_run = any(key in forecast.history.runs for key in forecast.caller.runs)
            has_slot = has_run or idle_slots(pairing) > 0
            known[likeness] = has_slot and pairing.passes(WILLING)
        return forecast if known[likeness] and not INPUTS.forbids(pairing) else None

    # --- holding a worker back --------------------------------------------------------

    def is_outpaced(self, pairing: Pairing) -> bool:
        """Return whether a job ends sooner if a worker does not start a task now."""
        if len(self._context.workers) < 2:
            return False
        if self._awaits_idle_workers(pairing):
            return True
        if is_open_ended(pairing.record):
            return self._has_better_place(pairing) or self._awaits_answer(pairing)
        forecast = self.with_caller(pairing.record, pairing.now)
        is_held = self._ends_last(pairing, forecast)
        if is_held and forecast:
            self._review_soon(forecast, pairing.now)
        return is_held

    def _awaits_idle_workers(self, pairing: Pairing) -> bool:
        """Return whether a task waits for open-ended tasks to leave the caller's cores.

        Such tasks soon give way if they are idle.
        """
        record = pairing.record
        caller = self._context.caller_of(pairing.record)
        if caller is None or caller is pairing.worker or not caller.is_full():
            return False
        tasks = (t for t in caller.runs.values() if t.label.name != record.label.name)
        if not any(map(is_open_ended, tasks)):
            return False
        if not Pairing(self._context, caller, record, pairing.now).passes(WILLING):
            return False
        return self._waits(record.label or record.key, YIELD_S, pairing.now)

    def _awaits_answer(self, pairing: Pairing) -> bool:
        """Return whether a pool's worker waits for the caller to report its conditions.

        An idle caller must not lose the task by being slower to report.
        """
        record = pairing.record
        caller = self._context.caller_of(pairing.record)
        if caller is None or caller is pairing.worker:
            return False
        if set(record.needs.worker_conditions) - caller.holds - {HAS_PYTHON}:
            return False
        at_home = Pairing(self._context, caller, record, pairing.now)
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
        """Return whether the caller or a faster worker has room for a task."""
        context = self._context
        record = pairing.record
        now = pairing.now
        caller = context.caller_of(record)
        pace = context.speeds.pace
        if pairing.worker is caller:
            return False
        most = pace(pairing.worker.name, now) / FASTER
        better = (
            w
            for w in context.workers.values()
            if w is caller or pace(w.name, now) <= most
        )
        rivals = (Pairing(context, worker, record, now) for worker in better)
        return any(each.passes(FOR_A_RIVAL) and idle_slots(each) for each in rivals)

    def hold(self, pairing: Pairing) -> None:
        """Remember that a worker was kept from a job, to skip comparing for a while."""
        record = pairing.record
        now = pairing.now
        forecast = self.with_caller(record, now) if record.label else None
        if forecast is not None and not move_costs.is_beside(
            pairing.worker, forecast.caller
        ):
            if len(list(self._context.groups.job_tasks_of(record))) == 1:
                pairing.worker.held[record.label] = min(self.review_at, now + HOLD_S)

    def held_jobs(self, worker: Worker, now: float) -> set[str]:
        """Return the jobs from which `hold` still keeps a worker."""
        if worker.held:
            worker.held = {job: at for job, at in worker.held.items() if at > now}
            self.review_at = min([self.review_at, *worker.held.values()])
        return set(worker.held)

    def _review_soon(self, forecast: Forecast, now: float) -> None:
        pause_s = max(REVIEW_S, REVIEW_SHARE * (now - forecast.history.began_at))
        self.review_at = min(self.review_at, now + pause_s)

    def _outlook(self, pairing: Pairing, forecast: Forecast | None) -> Outlook:
        """Without a forecast, times are multiples of a task's unknown length."""
        if forecast:
            return forecast.outlook(pairing)
        speeds = self._context.speeds
        name = pairing.worker.name
        if not is_movable(pairing.record):
            return Outlook(0.0, speeds.paces(pairing.now).get(name, 1.0))
        return Outlook(0.0, speeds.pace(name, pairing.now, speeds.own(pairing.record)))

    def _ends_last(self, pairing: Pairing, forecast: Forecast | None) -> bool:
        """Return whether the others would finish the job before this task ends here."""
        context = self._context
        worker = pairing.worker
        record = pairing.record
        end_s = sum(self._outlook(pairing, forecast))
        others = [w for w in context.workers.values() if w.is_open and w is not worker]
        waiting = max(context.groups.waiting(record), 1)
        most = record.needs.at_most
        allowed = most - context.groups.running(record) if most else NEVER
        if end_s == NEVER:
            return True
        if forecast is None:
            waiting = max(context.groups.count, 1)
        else:
            end_s -= TIE_S
            waiting += forecast.history.further * forecast.caller.is_full()
            bound = sum([w.cores * (end_s // forecast.task_s(w)) for w in others])
            if bound < min(waiting, allowed):
                return False  # This is usual, and needs no look at the runs.
        for rival in (Pairing(context, w, record, pairing.now) for w in others):
            move_s, task_s = self._outlook(rival, forecast)
            time_s = end_s - move_s
            is_sooner = time_s >= task_s * (1 if forecast else FASTER)
            if not (is_sooner and rival.passes(FOR_A_RIVAL)):
                continue
            idle = min(idle_slots(rival), allowed)
            free_in_s = [0.0] * int(idle) + self._busy_s(rival, forecast, task_s)
            waiting -= sum([int(max(time_s - s, 0) // task_s) for s in free_in_s])
            allowed -= idle
            if waiting <= 0 or allowed <= 0:
                return True
        return False

    def _busy_s(
        self, pairing: Pairing, forecast: Forecast | None, task_s: float
    ) -> list[float]:
        """Return when a worker's runs of a task's job will end."""
        job = job_of(pairing.record)
        runs = pairing.worker.runs
        keys = [k for k, task in runs.items() if job_of(task) == job and k in self.runs]
        if forecast:
            return [
                forecast.left_s(pairing.worker, k) + task_s * (runs.length_at(k) - 1)
                for k in keys
                if k in forecast.history.runs
            ]
        times = (self.time(pairing, key) for key in keys)
        return [task_s for t in times if t.left_s <= (2 * t.usual_s or OVERDUE_S)]

    # --- a job's length ---------------------------------------------------------------

    def is_long(self, record: Record, now: float) -> bool:
        """Return whether a task's job has been expected to last over LONG_S."""
        forecast = self.forecast(record, now)
        if forecast and not forecast.history.is_long:
            forecast.history.is_long = self.length_s(record, now) > LONG_S
        return forecast is not None and forecast.history.is_long

    def length_s(self, record: Record, now: float) -> float:
        """Return how long a task's job is expected to last in all."""
        history = self._histories.get(job_of(record))
        age_s = max(now - history.began_at, 0.0) if history else 0.0
        return age_s + min(age_s / SETTLING_S, 1.0) * self.left_s(record, now)

    def left_s(self, record: Record, now: float) -> float:
        """Return how much longer a task's job is expected to last."""
        context = self._context
        history = self._histories.get(job_of(record))
        if history and now > max(history.judged_at + JUDGING_S, history.began_at):
            forecast = self.forecast(record, now)
            rate = 0.0
            for worker in context.workers.values():
                if Pairing(context, worker, record, now).passes((*OPEN, *FIT)):
                    usual_s = context.speeds.expected_s(record, worker.name)
                    task_s = forecast.task_s(worker) if forecast else usual_s
                    rate += worker.cores / (task_s or now - history.began_at)
            history.left_s = history.unfinished * record.needs.cores / (rate or NEVER)
            history.judged_at = now
        return history.left_s if history else 0.0


def _note_end(history: JobHistory, live: LiveRun, run: Run, now: float) -> None:
    if run.phase is Phase.ENDED:
        was_warm = history.warm_since.setdefault(run.worker, now) <= live.granted_at
        history.waits_s[run.worker] = run.detail.get("waited", 0.0) if was_warm else 0.0
    elif was_returned(run, CauseKind.TAKEN_BACK):
        history.waits_s[run.worker] = now - live.granted_at


def idle_slots(pairing: Pairing, counts_copies: bool = False) -> int:
    """Count the tasks like this one that a worker could start now."""
    worker = pairing.worker
    record = pairing.record
    if worker.is_full() or not pairing.passes(ROOM):
        return 0
    room = worker.free(counts_copies)
    needs = record.needs
    if counts_copies and worker.runs.copies:
        is_short = room.memory < worker.reserved(record) or room.disk < pairing.disk
        if is_short or any(
            map(Record.is_alone, (record, *worker.runs.copies.values()))
        ):
            return 0
    idle = 1 if record.is_alone() else room.cores // needs.cores
    reserved = pairing.context.peaks.reserved(record)
    if reserved:
        idle = min(idle, max(room.memory // reserved, 1))
    for name, count in needs.resources:
        idle = min(idle, worker.free_units(name) // count)
    return idle
