"""The tasks of each job by state, each counted once by its newest try.

The counts come from cluster/scheduling/jobs/job_index.py, so a large job costs no more.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Iterable

from cluster.scheduling.jobs.job_index import OpenTasks
from commands.following.time_left import SAMPLE_TASKS, estimate
from commands.port.call import Call
from records.record import Record, State

if TYPE_CHECKING:
    from cluster.core import Core

SEARCHED_MAX = 500  # of a job's latest ends, for those of one state
EXACT_MAX = 500  # unfinished tasks that are examined one by one for SAFE


class Tally:
    """One job at one moment."""

    def __init__(self, label: str, unfinished: OpenTasks | None) -> None:
        self.label = label  # "" for tasks that belong to no job
        self.unfinished = unfinished
        self.samples = unfinished.samples() if unfinished else []  # oldest first
        self.running = [each for each in self.samples if each.state is State.RUNNING]
        self.first, self.age = "", 0  # the key and the order of its oldest task
        self.end = 0.0  # once all its tasks have finished
        self.counts = dict.fromkeys(State, 0)
        self.undelivered = 0  # These are among the failed.

    @classmethod
    def of_job(cls, core: Core, label: str) -> Tally:
        """Count the tasks with a label."""
        jobs = core.scheduler.jobs
        job = jobs.counts[label]
        tally = cls(label, jobs.open_of(label))
        tally.age, tally.first = jobs.first_of(label)
        tally.counts = {state: job.count(state) for state in State}
        tally.undelivered = job.undelivered
        tally.end = 0.0 if tally.is_active else jobs.end_of(label)
        return tally

    @classmethod
    def of_unnamed(cls, tasks: OpenTasks) -> Tally:
        """Count unfinished tasks without a label."""
        tally = cls("", tasks)
        tally.age, tally.first = tally.samples[0].order, tally.samples[0].key
        tally.counts[State.RUNNING] = len(tally.running)
        tally.counts[State.WAITING] = tasks.count - len(tally.running)
        return tally

    def count(self, state: State) -> int:
        """Return the number of its tasks in a state."""
        return self.counts[state]

    @property
    def total(self) -> int:
        """The number of its tasks."""
        return sum(self.counts.values())

    @property
    def is_active(self) -> bool:
        """Whether any of its tasks waits or runs."""
        return bool(self.counts[State.WAITING] or self.counts[State.RUNNING])

    @property
    def first_waiting(self) -> Record | None:
        """Its oldest task that waits."""
        return next((x for x in self.samples if x.state is State.WAITING), None)

    def latest_failures(self, core: Core, most: int) -> list[Record]:
        """Return the last few tasks that count as failed, by their ends."""
        job = core.scheduler.jobs.counts.get(self.label)
        keys = list(job.failed)[-most:] if job else []
        return list(filter(None, map(core.queue.records.get, keys)))

    def latest_successes(self, core: Core, most: int) -> list[Record]:
        """Return the last few tasks that are done, in the order of their ends."""
        records = core.queue.records
        job = core.scheduler.jobs.counts.get(self.label)
        keys = filter(records.__contains__, job.ended[-SEARCHED_MAX:] if job else ())
        done = [key for key in keys if records.head(key)[2] is State.DONE]
        return [records[key] for key in done[-most:]]


def active_labels(call: Call) -> list[str]:
    """Return the labels of the jobs that have unfinished tasks, oldest first."""
    jobs = call.core.scheduler.jobs
    return sorted((label for label, _, _ in jobs.open if label), key=jobs.first_of)


def current_labels(call: Call) -> set[str]:
    """Return the newest job of each name, and older ones that are still unfinished."""
    tasks = call.core.queue
    newest = (
        labels[0] if len(labels) == 1 else tasks.last_under(name)
        for name, labels in tasks.jobs.items()
    )
    return {*filter(None, newest), *active_labels(call)}


async def tally_jobs(call: Call, labels: Iterable[str]) -> list[Tally]:
    """Return the tallies of some jobs, oldest first."""
    found = []
    for label in list(labels):
        if label in call.core.queue.labels:
            found.append(Tally.of_job(call.core, label))
        await call.checkpoint()
    return sorted(found, key=lambda tally: (tally.age, tally.first))


def tally_unnamed(call: Call) -> list[Tally]:
    """Count the unfinished tasks without a label, by owner and directory."""
    jobs = call.core.scheduler.jobs.open.items()
    return [Tally.of_unnamed(tasks) for (label, _, _), tasks in jobs if not label]


def count_safe(core: Core, tally: Tally) -> int:
    """Count the tasks that have finished or would survive the loss of this machine.

    In a large job, a task that lacks several copies counts as several unsafe ones.
    """
    from cluster.departure import without_dependents  # An idle node does without it.

    unfinished = tally.count(State.WAITING) + tally.count(State.RUNNING)
    if tally.unfinished is None:
        return tally.total - unfinished
    samples = tally.unfinished.samples(EXACT_MAX)
    independent = list(without_dependents(core, samples))
    safe = float(core.safe_count(independent))
    is_typical = len(samples) == len(independent) < tally.unfinished.count
    if is_typical and all(core.is_safe(x, counts_large=False) for x in samples):
        unsafe = core.acknowledger.unsent_count()
        unsafe += core.acknowledger.uncopied_count(tally.label)
        safe = max(safe, unfinished - unsafe)
    return tally.total - unfinished + min(int(safe), unfinished)


def time_left(call: Call, tally: Tally, now: float) -> float | None:
    """Estimate the seconds until a job ends, or return None if there is no basis."""
    if not tally.is_active:
        return 0.0
    finished = tally.latest_successes(call.core, SAMPLE_TASKS) if tally.running else []
    return estimate(call.core, finished, tally.running, tally.count(State.WAITING), now)
