"""When the tasks of one job would end on each worker (D22). Pure (D6).

A task is expected to take as long as the finished ones of its job, or else of the last
job with the same command line, and then at least as long as the oldest run has taken so
far. So the longer a first task runs, the more a cold start elsewhere may cost.
`RunTime` is the one model of a run in progress, for placing, copying, taking back and
the time left.
"""

from __future__ import annotations

from cluster.owner import NEVER
from cluster.scheduling import move_costs
from cluster.scheduling.capacity import Worker
from cluster.scheduling.early_tasks import EarlyTasks
from cluster.scheduling.pairing import Pairing, RuleContext
from cluster.scheduling.speeds import START_S, JobKind, JobSpeeds
from records.compat import NamedTuple
from records.record import Record
from records.ways import Way

FASTER = 1.25  # smaller differences in speed are ignored
PREPARING_S = 2.0  # a run that has not started after this counts as running
SHORT_S = 2.0  # shorter tasks are not worth a sealed copy
HOPED_S = 30.0  # fast workers get inputs for tasks this long, until one has ended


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
        self.judged_at = -NEVER
        self.has_breach = False  # A sealed copy has tried to have an effect.
        self.early_tasks = EarlyTasks()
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

    def task_s(self, worker: Worker, is_hopeful: bool = False) -> float:
        """Return how long a task takes on a worker that has all that it needs."""
        least_s = HOPED_S if is_hopeful and not self.is_measured else 0.0
        return max(self._size_s, least_s) * self.pace(worker)

    def left_s(self, worker: Worker, run_key: str, is_hopeful: bool = False) -> float:
        """Return how much longer a run will take."""
        if is_hopeful and not self.is_measured:
            return self.task_s(worker, is_hopeful)
        usual_s = self._usual_s * self.pace(worker)
        return self.history.runs[run_key].time(worker, usual_s, self._now).left_s

    def gets_copies(self, pairing: Pairing) -> bool:
        """Return whether the caller would copy a late run of a task."""
        way = Pairing(
            pairing.context, self.caller, pairing.record, self._now
        ).choice.way
        can_seal = way is Way.LOCAL and not self.caller.viewless
        return pairing.needs.allows_copies and can_seal and not self.history.has_breach

    def needs_no_margin(self, pairing: Pairing) -> bool:
        """Return whether a copy would make up for a wrong forecast."""
        return self.task_s(self.caller) >= SHORT_S and self.gets_copies(pairing)

    def is_warm(self, worker: Worker) -> bool:
        """Return whether a worker has finished a task of this job."""
        return worker.writer in self.history.warm_since

    def has_run_command(self, worker: Worker) -> bool:
        """Return whether a worker should have the programs from an earlier job."""
        return any(worker.name in job.nodes for job in self.history.earlier)

    def move_s(self, pairing: Pairing) -> float:
        """Return what it costs to get a task to a worker, and its results home."""
        worker = pairing.worker
        history = self.history
        if move_costs.is_beside(worker, self.caller):
            return 0.0
        size = (
            move_costs.input_bytes(pairing, pairing.whole_inputs) + self._result_bytes
        )
        if not history.waits_s.get(worker.writer):  # That would include these.
            size += move_costs.divided_bytes(pairing) // history.most_unfinished
        costs = [move_costs.GRANT, move_costs.transfer(size)]
        if not self.is_warm(worker):
            costs += move_costs.cold_start(pairing, self.has_run_command(worker))
        pace = self._speeds.pace(worker.name, self._now)
        seconds = move_costs.duration_s(costs, worker, self.caller, pace)
        return seconds + history.waits_s.get(worker.writer, 0.0)

    def repaying_s(self, pairing: Pairing) -> float:
        """Return how long a worker takes to make up for its part of a first pack."""
        context = pairing.context
        worker = pairing.worker
        is_known = self.is_warm(worker) or self.has_run_command(worker)
        if is_known or not self.computes or context.traces.packs_of(pairing.record):
            return 0.0
        sharers = (len(context.workers) - 1) * max(worker.cores, 1)
        if not move_costs.lacks_programs(pairing):
            return 0.0
        return move_costs.PACKING_S * self.pace(worker) / sharers

    def is_cheaper_at_home(self, pairing: Pairing) -> bool:
        """Return whether the caller would work longer to send a task than to run it.

        Sending large data in vain is costly, so until a task of such a job has ended,
        it counts as no longer than the first has run so far.
        """
        is_judged = self.is_measured or pairing.needs.data.is_large
        if not is_judged or move_costs.is_beside(pairing.worker, self.caller):
            return False
        inputs = pairing.context.inputs
        files = pairing.whole_inputs
        size = move_costs.divided_bytes(pairing) / self.history.most_unfinished
        # An input that several tasks use is sent once, so each bears a part of it.
        shares = [
            move_costs.input_bytes(pairing, [file]) / inputs.users[file.digest]
            for file in files
        ]
        size += self._result_bytes + sum(shares)
        callers_pace = self._speeds.processor_pace(self.caller.name)
        sending_s = size * move_costs.BYTE_S * callers_pace
        if pairing.needs.data.is_large:
            sending_s *= move_costs.UNCACHED
        runs = (key for key in self.caller.runs if key in self.history.runs)
        left_s = min((self.left_s(self.caller, key) for key in runs), default=0.0)
        return sending_s > max(self.task_s(self.caller), left_s)
