"""How fast each node is, and how long a job's tasks take. Pure (D6).

A node's *pace* is the time that it takes, relative to others. At first it follows from
its processor, for the part of a task that computes. Finished tasks then correct it:

    log(seconds / the pace of the processor) = the job's size + the node's slowness

is fitted by weighted least squares. A job whose tasks vary widely on one and the same
node says little about nodes, and weighs little. Each job weighs half as much as the
next. Jobs that compute and jobs that wait are fitted separately.
"""

from __future__ import annotations

import json
import re
from enum import Enum, auto
from math import exp, log
from typing import Iterable, Mapping

from cluster.frames import Processor
from records.checks import mapping, real, sequence, string
from records.keys import hash64
from records.record import Detail, Record
from records.series import series_of
from records.tickets import read_ticket

SHORTEST_S = 0.25  # jobs with only shorter runs measure mostly the cost of starting
START_S = 0.01  # that cost, of each run
SAMPLES_MIN = 2  # of one job on one node; a single one may just be a long task
JOBS_MAX, STORED_MAX = 32, 8  # jobs that are remembered, and stored across a restart
MEMORY_S = 6 * 3600.0  # after this a job is forgotten, so a slow node is tried again
REFIT_S = 0.25  # the model is fitted at most this often
ROUNDS = 12  # of alternating between sizes and slownesses
NOISE = 0.25  # the variance assumed for a job until its tasks show theirs
WEIGHT_MAX = 100.0  # no job measures a node to better than 10%
PRIOR_WEIGHT = 2.0  # nodes are assumed to differ by a factor of about 2
TIMING_ERROR = 3.0  # the most by which other load is taken to slow the fixed work
CONTENTION = 3.0  # A run also waits for a processor that its node and view are using.
HALF = 0.5  # a run that waits for more of its time "mostly" waits

_DIGITS = re.compile("[0-9]+")
_WORD = re.compile(r"[^\W_]+")
USUAL_PROCESSOR = Processor()


def job_of(record: Record) -> str:
    """Return what comparable tasks share: a label, a series or most of the command."""
    if record.label:
        return record.label
    series = series_of(record)
    return series + record.home if series else _DIGITS.sub("", record.command[:200])


def _line_of(record: Record) -> str:
    """Return what the jobs of one command line share, whatever their values."""
    if series_of(record):
        return series_of(record)
    line = read_ticket(record.needs.ticket).line
    if line:
        return line
    own = set(_WORD.findall(record.value[:200]))
    words = [word for word in _WORD.findall(record.command[:1000]) if word not in own]
    return str(hash64(" ".join(words)))


class JobKind(Enum):
    """The jobs from which paces are fitted."""

    COMPUTING = auto()
    WAITING = auto()
    ALL = auto()  # and nothing is assumed about the processors


class Samples:
    """The logarithms of the durations of one job's tasks on one node."""

    def __init__(self) -> None:
        self.count = 0
        self.mean = self.squares = 0.0  # squares: of the deviations from the mean
        self.processor_pace = 1.0  # of the node, when it ran them

    def add(self, value: float) -> None:
        """Add a value, by Welford's method."""
        self.count += 1
        deviation = value - self.mean
        self.mean += deviation / self.count
        self.squares += deviation * (value - self.mean)


class JobSpeeds:
    """The durations of one job's runs, by node. `line` identifies its command line."""

    def __init__(self, line: str) -> None:
        self.line = line
        self.nodes: dict[str, Samples] = {}  # by name
        self.updated = 0.0
        # Sums over its runs, for a processor whose pace is 1.
        self.computing_s = self.waiting_s = self.result_bytes = 0.0

    @property
    def count(self) -> int:
        """How many runs have been measured."""
        return sum([samples.count for samples in self.nodes.values()])

    @property
    def computing(self) -> float:
        """The share of a task's time that depends on the processor."""
        return self.computing_s / (self.computing_s + self.waiting_s)

    @property
    def kind(self) -> JobKind:
        """The jobs with which it is compared."""
        return JobKind.COMPUTING if self.computing >= HALF else JobKind.WAITING

    def pace_with(self, processor_pace: float) -> float:
        """Return the pace of its tasks on a processor."""
        return 1 + self.computing * (processor_pace - 1)

    def rows(self, kind: JobKind) -> dict[str, tuple[float, float]]:
        """Return each node's weight and mean; nothing if no two can be compared."""
        nodes = {name: s for name, s in self.nodes.items() if s.count >= SAMPLES_MIN}
        if len(nodes) < 2 or kind not in (self.kind, JobKind.ALL):
            return {}
        if max(samples.mean for samples in nodes.values()) < log(SHORTEST_S):
            return {}
        squares = NOISE + sum(samples.squares for samples in nodes.values())
        variance = squares / (1 + sum(samples.count - 1 for samples in nodes.values()))
        rows = {}
        for name, each in nodes.items():
            pace = 1.0 if kind is JobKind.ALL else self.pace_with(each.processor_pace)
            rows[name] = min(each.count / variance, WEIGHT_MAX), each.mean - log(pace)
        return rows

    def as_row(self) -> list[object]:
        """Return what `from_row` reads."""
        nodes = {
            name: (each.count, each.mean, each.squares, each.processor_pace)
            for name, each in self.nodes.items()
        }
        return [self.line, nodes, self.computing_s, self.waiting_s, self.result_bytes]

    @classmethod
    def from_row(cls, row: object) -> JobSpeeds:
        """Read a stored job. Raises ValueError."""
        line, nodes, *sums = sequence(row)
        job = cls(string(line))
        job.computing_s, job.waiting_s, job.result_bytes = map(real, sums)
        for name, figures in mapping(nodes).items():
            each = job.nodes[name] = Samples()
            count, each.mean, each.squares, each.processor_pace = map(
                real, sequence(figures)
            )
            each.count = int(count)
        return job


class Speeds:
    """The paces of all nodes, by name."""

    def __init__(self) -> None:
        self._jobs: dict[str, JobSpeeds] = {}  # the most recently updated last
        self._processors: dict[str, Processor] = {}
        self._fits: dict[JobKind, dict[str, float]] = {}
        self._fitted = -MEMORY_S
        self._has_news = self._is_unstored = False

    def know(self, processors: Mapping[str, Processor]) -> None:
        """Learn the nodes' processors. Of one model, the best timing is the truest."""
        best: dict[str, float] = {}
        self._processors = dict(processors)
        for name, each in sorted(processors.items(), key=lambda item: item[1].pace):
            pace = best.setdefault(each.model, each.pace)
            if each.model and each.pace < TIMING_ERROR * pace:
                self._processors[name] = each._replace(pace=pace)

    def learn(self, record: Record, node: str, detail: Detail, now: float) -> None:
        """Take the figures of a successful run."""
        took_s = detail.get("took", 0.0)
        waited_s = detail.get("waited", 0.0)
        if not 0 <= waited_s <= HALF * took_s:
            return
        name = job_of(record)
        seconds = took_s - waited_s
        job = self._jobs.pop(name, None) or JobSpeeds(_line_of(record))
        self._jobs[name] = job
        samples = job.nodes.setdefault(node, Samples())
        samples.processor_pace = pace = self.processor_pace(node)
        samples.add(log(seconds + START_S * pace))
        cores = self._processors.get(node, USUAL_PROCESSOR).share * record.needs.cores
        busy_s = CONTENTION * abs(detail.get("cpu", seconds * cores)) / cores
        computing = busy_s / seconds if busy_s < seconds else 1.0
        size_s = seconds / (1 + computing * (pace - 1))
        job.computing_s += computing * size_s + START_S
        job.waiting_s += (1 - computing) * size_s
        job.result_bytes += sum([file.size for file in detail.get("large", ())])
        job.updated = now
        self._has_news = True
        self._is_unstored |= len(job.nodes) > 1
        if len(self._jobs) > JOBS_MAX:  # Single runs must not displace a useful job.
            others = list(self._jobs.items())[:-1]
            useless = (n for n, other in others if not other.rows(JobKind.ALL))
            del self._jobs[next(useless, others[0][0])]

    # --- across restarts --------------------------------------------------------------

    def entry_to_store(self) -> str:
        """Return what `resume` reads; '' if nothing has been learned about nodes."""
        if not self._is_unstored:
            return ""
        self._is_unstored = False
        useful = (job for job in self._jobs.values() if job.rows(JobKind.ALL))
        rows = [job.as_row() for job in useful]
        return json.dumps(rows[-STORED_MAX:]) if rows else ""

    def resume(self, entry: str, now: float) -> None:
        """Take what an earlier process has stored, if that can be read."""
        try:
            jobs = list(map(JobSpeeds.from_row, sequence(json.loads(entry))))
        except ValueError:
            return
        for number, job in enumerate(jobs):
            self._jobs[str(number)] = job
            job.updated = now
            self._has_news = True

    # --- estimates --------------------------------------------------------------------

    def processor_pace(self, node: str) -> float:
        """Return the pace of a node's processor, within its quota."""
        processor = self._processors.get(node, USUAL_PROCESSOR)
        return processor.pace / processor.share

    def paces(self, now: float, kind: JobKind = JobKind.ALL) -> dict[str, float]:
        """Return the fitted factor of each node; that of a missing one is 1."""
        if now - self._fitted >= (REFIT_S if self._has_news else MEMORY_S / 10):
            self._fitted = now
            self._has_news = False
            self._fits = {}
            jobs = self._jobs.items()
            self._jobs = {n: job for n, job in jobs if now - job.updated < MEMORY_S}
        if kind not in self._fits:
            newest_first = reversed(list(self._jobs.values()))
            self._fits[kind] = _fit(job.rows(kind) for job in newest_first)
        return self._fits[kind]

    def pace(self, node: str, now: float, job: JobSpeeds | None = None) -> float:
        """Return a node's pace for a job. An unknown one is taken to compute."""
        processor_pace = self.processor_pace(node)
        if job is None:
            fit = self.paces(now, JobKind.COMPUTING)
            fit = fit or self.paces(now, JobKind.WAITING)
            return processor_pace * fit.get(node, 1.0)
        return job.pace_with(processor_pace) * self.paces(now, job.kind).get(node, 1.0)

    def own(self, record: Record) -> JobSpeeds | None:
        """Return what a task's own job has shown."""
        return self._jobs.get(job_of(record))

    def earlier(self, record: Record) -> list[JobSpeeds]:
        """Return the jobs of a task's command line, the latest last."""
        line = _line_of(record)
        return [job for job in self._jobs.values() if job.line == line]

    def size_s(self, job: JobSpeeds, now: float) -> float:
        """Return how long a task of a job takes at a pace of 1."""
        fit = self.paces(now, job.kind)
        nodes = job.nodes.items()
        tasks = sum([each.count * fit.get(name, 1.0) for name, each in nodes])
        return (job.computing_s + job.waiting_s) / tasks

    def expected_s(self, record: Record, node: str) -> float | None:
        """Return how long a task should take on a node; None if no like one has run."""
        job = self.own(record)
        if job is None:
            return None
        if node in job.nodes:
            return exp(job.nodes[node].mean)
        return self.size_s(job, self._fitted) * self.pace(node, self._fitted, job)


def _fit(jobs: Iterable[dict[str, tuple[float, float]]]) -> dict[str, float]:
    """Return the nodes' factors, from the `rows` of some jobs, newest first."""
    evidence = [
        {node: (weight * 0.5**age, mean) for node, (weight, mean) in rows.items()}
        for age, rows in enumerate(filter(None, jobs))
    ]
    slowness = {node: 0.0 for rows in evidence for node in rows}
    for _ in range(ROUNDS):
        sums = dict.fromkeys(slowness, 0.0)
        totals = dict.fromkeys(slowness, PRIOR_WEIGHT)
        for rows in evidence:
            size = sum(w * (mean - slowness[n]) for n, (w, mean) in rows.items())
            size /= sum(weight for weight, _ in rows.values())
            for node, (weight, mean) in rows.items():
                sums[node] += weight * (mean - size)
                totals[node] += weight
        slowness = {node: sums[node] / totals[node] for node in slowness}
    return {node: exp(value) for node, value in slowness.items()}
