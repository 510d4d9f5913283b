"""How fast each node is, learned from the tasks that it has finished. Pure (D6).

Only tasks of the same job are compared. The model is

    log(seconds) = the job's size + the node's slowness + noise

fitted by weighted least squares. A job whose tasks vary widely on one and the same node
says little about nodes, and weighs little. Each job weighs half as much as the next,
and without evidence a node counts as average.
"""

from __future__ import annotations

import re
from math import exp, log

from records.record import Record

SHORTEST_S = 0.25  # a shorter run measures mostly the cost of starting it
SAMPLES_MIN = 2  # of one job on one node; a single one may just be a long task
JOBS_MAX = 32  # that are remembered
MEMORY_S = 6 * 3600.0  # after this a job is forgotten, so a slow node is tried again
REFIT_S = 0.25  # the model is fitted at most this often
ROUNDS = 12  # of alternating between sizes and slownesses
NOISE = 0.25  # the variance assumed for a job until its tasks show theirs
WEIGHT_MAX = 100.0  # no job measures a node to better than 10%
PRIOR_WEIGHT = 2.0  # nodes are assumed to differ by a factor of about 2

_DIGITS = re.compile("[0-9]+")


def job_of(record: Record) -> str:
    """Return what comparable tasks share: a label, or the command without numbers."""
    return record.label or _DIGITS.sub("", record.command[:200])


class Samples:
    """The logarithms of the durations of one job's tasks on one node."""

    def __init__(self) -> None:
        self.count = 0
        self.mean = self.squares = 0.0  # squares: of the deviations from the mean

    def add(self, value: float) -> None:
        """Add a value, by Welford's method."""
        self.count += 1
        deviation = value - self.mean
        self.mean += deviation / self.count
        self.squares += deviation * (value - self.mean)


class JobSpeeds:
    """What one job has shown."""

    def __init__(self) -> None:
        self.nodes: dict[str, Samples] = {}  # by name
        self.updated = 0.0

    def weights(self) -> dict[str, float]:
        """Return the weight of each node's mean; nothing if no two can be compared."""
        nodes = {name: s for name, s in self.nodes.items() if s.count >= SAMPLES_MIN}
        if len(nodes) < 2:
            return {}
        squares = NOISE + sum(samples.squares for samples in nodes.values())
        variance = squares / (1 + sum(samples.count - 1 for samples in nodes.values()))
        return {name: min(s.count / variance, WEIGHT_MAX) for name, s in nodes.items()}


class Speeds:
    """The relative slowness of all nodes, by name."""

    def __init__(self) -> None:
        self._jobs: dict[str, JobSpeeds] = {}  # the most recently updated last
        self._paces: dict[str, float] = {}
        self._fitted = -MEMORY_S
        self._has_news = False

    def learn(self, record: Record, node: str, seconds: float, now: float) -> None:
        """Take the duration of a successful run."""
        if seconds < SHORTEST_S:
            return
        name = job_of(record)
        job = self._jobs[name] = self._jobs.pop(name, JobSpeeds())
        job.nodes.setdefault(node, Samples()).add(log(seconds))
        job.updated, self._has_news = now, True
        if len(self._jobs) > JOBS_MAX:  # Single runs must not displace a useful job.
            useless = (
                n for n, j in self._jobs.items() if j is not job and not j.weights()
            )
            del self._jobs[next(useless, next(iter(self._jobs)))]

    def paces(self, now: float) -> dict[str, float]:
        """Return how long nodes take, relative to each other; a missing one takes 1."""
        if now - self._fitted >= (REFIT_S if self._has_news else MEMORY_S / 10):
            self._fitted, self._has_news = now, False
            jobs = self._jobs.items()
            self._jobs = {n: job for n, job in jobs if now - job.updated < MEMORY_S}
            self._paces = {name: exp(value) for name, value in self._fit().items()}
        return self._paces

    def _fit(self) -> dict[str, float]:
        # Of each job, newest first: node -> weight, mean.
        evidence: list[dict[str, tuple[float, float]]] = []
        for job in reversed(list(self._jobs.values())):
            decay, weights = 0.5 ** len(evidence), job.weights().items()
            if weights:
                evidence.append({n: (w * decay, job.nodes[n].mean) for n, w in weights})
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
        return slowness

    def expected_s(self, record: Record, node: str) -> float | None:
        """Return how long a task should take on a node; None if no like one has run."""
        job = self._jobs.get(job_of(record))
        if job is None:
            return None
        if node in job.nodes:
            return exp(job.nodes[node].mean)
        other = max(job.nodes, key=lambda name: job.nodes[name].count)
        ratio = self._paces.get(node, 1.0) / self._paces.get(other, 1.0)
        return exp(job.nodes[other].mean) * ratio
