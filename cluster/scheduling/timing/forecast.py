"""When the tasks of one job would end on each worker (D22). Pure (D6).

A task is expected to take as long as the finished ones of its job, or else of the last
job with the same command line, and then at least as long as the oldest run has taken so
far. So the longer a first task runs, the more a cold start elsewhere may cost.
`RunTime` is the one model of a run in progress, for placing, copying, taking back and
the time left.
"""

from __future__ import annotations

from cluster.owner import NEVER
from cluster.scheduling.capacity import Worker
from cluster.scheduling.jobs.speeds import START_S, JobKind, JobSpeeds
from cluster.scheduling.rules.pairing import Pairing, RuleContext
from cluster.scheduling.timing import move_costs
from records.compat import NamedTuple
from records.record import Record
from records.ways import Way

FASTER = 1.25  # smaller differences in speed are ignored
PREPARING_S = 2.0  # a run that has not started after this counts as running
SENDING_SHARE = 0.25  # of the first run's age, which sending another task may take


class RunTime(NamedTuple):
    """The progress of one run, in seconds."""

    usual_s: float  # the usual length of such a task on its worker; 0 if unknown
    age_s: float  # how long it has worked, without waiting for files
    stalled_s: float = 0.0  # how long it is expected to stand still

    @property
    def left_s(self) -> float:
        """The time that it is expected to need until its end.

        A run that is late by some time is expected to need that time again.
        """
        return self.stalled_s + abs(self.usual_s - self.age_s)


class Outlook(NamedTuple):
    """A task would end on an idle worker after the sum of these."""

    move_s: float
    task_s: float


class LiveRun:
    """When this comrade heard of a run's grant, and of its start."""

    def __init__(self, key: str, now: float) -> None:
        self.key = key
        self.granted_at = now
        self.started_at = now + PREPARING_S
        self.copy_at = now  # It gets no second copy before this.

    def time(self, worker: Worker, usual_s: float, now: float) -> RunTime:
        """Return the progress of this run.

        A frozen run may never end, and a fetching one may wait as long again.
        """
        waited_s = worker.waits.get(self.key, 0.0)
        stalled_s = waited_s if self.key in worker.fetching else 0.0
        age_s = max(now - self.started_at - waited_s, 0.0)
        return RunTime(usual_s, age_s, NEVER if worker.paused else stalled_s)


class JobHistory:
    """What has happened in an unfinished job."""

    def __init__(self, earlier: list[JobSpeeds]) -> None:
        self.earlier = earlier  # earlier jobs with the same command line
        self.unfinished = 0
        self.most_unfinished = 1
        self.began_at = NEVER  # the time of its first grant
        self.runs: dict[str, LiveRun] = {}  # by key
        self.warm_since: dict[str, float] = {}  # writer -> the end of its first run
        self.waits_s: dict[str, float] = {}  # writer -> what its next run will wait
        self.is_long = False
        self.left_s = 0.0  # as of `judged_at`
        self.judged_at = -NEVER
        self.has_breach = False  # A sealed copy has tried to have an effect.
        self.replaced = 0  # calls of a series that came after another had ended

    @property
    def further(self) -> int:
        """How many more calls are expected. make adds one whenever one has ended.

        While it keeps that up, it is taken to go on for as long again.
        """
        return self.replaced if 2 * self.unfinished > self.most_unfinished else 0


class Forecast:
    """The estimates for one job at one moment, in seconds from now."""

    def __init__(
        self,
        context: RuleContext,
        history: JobHistory,
        record: Record,
        caller: Worker,
        now: float,
    ) -> None:
        self._speeds = context.speeds
        self._now = now
        self.history = history
        self.caller = caller
        self.suits_caller: dict[object, bool] = {}  # by `likeness_of`
        own = context.speeds.own(record)
        self._job = job = own or (history.earlier[-1] if history.earlier else None)
        self.is_measured = job is not None
        self.computes = not any(key in history.runs for key in caller.resting)
        if job is not None:
            self.computes = job.kind is JobKind.COMPUTING and (
                self.computes or bool(own)
            )
        self._paces = {caller.writer: self._exact_pace(caller)}
        self._result_bytes = job.result_bytes / job.count if job else 0.0
        self._usual_s = context.speeds.size_s(job, now) if job else START_S
        self._size_s = self._usual_s
        if not (own and record.label):
            at_home = filter(None, map(history.runs.get, caller.runs))
            oldest_s = max((r.time(caller, 0, now).age_s for r in at_home), default=0.0)
            self._size_s = max(self._size_s, oldest_s / self.pace(caller))

    def _exact_pace(self, worker: Worker) -> float:
        if self._job is None and not self.computes:
            return self._speeds.paces(self._now, JobKind.WAITING).get(worker.name, 1.0)
        return self._speeds.pace(worker.name, self._now, self._job)

    def pace(self, worker: Worker) -> float:
        """Return a worker's pace for this job; the caller's, if they hardly differ."""
        if worker.writer not in self._paces:
            pace = self._exact_pace(worker)
            callers = self._paces[self.caller.writer]
            is_alike = 1 / FASTER < pace / callers < FASTER
            self._paces[worker.writer] = callers if is_alike else pace
        return self._paces[worker.writer]

    def task_s(self, worker: Worker) -> float:
        """Return how long a task takes on a worker that has all that it needs."""
        return self._size_s * self.pace(worker)

    def left_s(self, worker: Worker, run_key: str) -> float:
        """Return how much longer a run will take."""
        usual_s = self._usual_s * self.pace(worker)
        return self.history.runs[run_key].time(worker, usual_s, self._now).left_s

    def gets_copies(self, pairing: Pairing) -> bool:
        """Return whether the caller would copy a late run of a task."""
        way = Pairing(
            pairing.context, self.caller, pairing.record, self._now
        ).choice.way
        can_seal = way is Way.LOCAL and not self.caller.viewless
        return pairing.needs.allows_copies and can_seal and not self.history.has_breach

    def is_warm(self, worker: Worker) -> bool:
        """Return whether a worker has finished a task of this job."""
        return worker.writer in self.history.warm_since

    def has_run_command(self, worker: Worker) -> bool:
        """Return whether a worker should have the programs from an earlier job."""
        return any(worker.name in job.nodes for job in self.history.earlier)

    def outlook(self, pairing: Pairing) -> Outlook:
        """Return when a task would end on a worker, counting its cost to the caller.

        If sending takes a third of the time in which the caller could run the task, the
        job gains only two thirds of it. The worker counts as that much slower.
        """
        worker = pairing.worker
        task_s = self.task_s(worker)
        if move_costs.is_beside(worker, self.caller):
            return Outlook(0.0, task_s)
        runs = (key for key in self.caller.runs if key in self.history.runs)
        left_s = min((self.left_s(self.caller, key) for key in runs), default=0.0)
        saved_s = max(self.task_s(self.caller), left_s)
        saved_s *= 1.0 if self.is_measured else SENDING_SHARE
        gain = 1 - self._sending_s(pairing) / saved_s
        task_s = task_s / gain if gain > 0 else NEVER
        return Outlook(self._move_s(pairing), task_s)

    def _move_s(self, pairing: Pairing) -> float:
        """Return how long it takes to get a task to a worker, and its results home."""
        worker = pairing.worker
        waits_s = self.history.waits_s.get(worker.writer, 0.0)
        size = move_costs.input_bytes(pairing, pairing.whole_inputs)
        if not waits_s:  # That would include these.
            size += move_costs.divided_bytes(pairing) // self.history.most_unfinished
        costs = [move_costs.GRANT, move_costs.transfer(size + self._result_bytes)]
        if not self.is_warm(worker):
            costs += move_costs.cold_start(pairing, self.has_run_command(worker))
        pace = self._speeds.pace(worker.name, self._now)
        return move_costs.duration_s(costs, worker, self.caller, pace) + waits_s

    def _sending_s(self, pairing: Pairing) -> float:
        """Return the caller's processor time for that. Tasks share a common input's."""
        users_of = pairing.context.inputs.users_of
        size = move_costs.divided_bytes(pairing) / self.history.most_unfinished
        for file in pairing.whole_inputs:
            size += move_costs.input_bytes(pairing, [file]) / users_of(file.digest)
        pace = self._speeds.processor_pace(self.caller.name)
        return (size + self._result_bytes) * move_costs.BYTE_S * pace
