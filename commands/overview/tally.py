"""The tasks of each job by state, each counted once by its newest try.

Finished records are packed, so this reads only their heads.
"""

from __future__ import annotations

from typing import Iterable

from commands.following.time_left import SAMPLE_TASKS, estimate
from commands.port.call import Call
from commands.tasks import get_queue
from records.record import Record, State

SAFETY_BATCH = 1000  # tasks examined between two checkpoints


class Tally:
    """The keys of one job's tasks. Finished ones are in the order of their ends."""

    def __init__(self, label: str, first: str, age: int = 0) -> None:
        self.label = label  # "" for tasks that belong to no job
        self.first, self.age = first, age  # the key and the order of its oldest task
        self.end = 0.0  # of its last task, once all have finished
        self.keys: dict[State, list[str]] = {state: [] for state in State}
        self.undelivered = 0  # These are among the failed.

    def count(self, state: State) -> int:
        """Return the number of its tasks in a state."""
        return len(self.keys[state])

    @property
    def total(self) -> int:
        """The number of its tasks."""
        return sum(map(len, self.keys.values()))

    @property
    def is_active(self) -> bool:
        """Whether any of its tasks waits or runs."""
        return bool(self.keys[State.WAITING] or self.keys[State.RUNNING])

    def latest(self, call: Call, state: State, most: int) -> list[Record]:
        """Return the last few tasks of a state, unless they have been purged."""
        return list(
            filter(None, map(call.core.queue.records.get, self.keys[state][-most:]))
        )


def active_labels(call: Call) -> list[str]:
    """Return the labels of the jobs that have unfinished tasks, oldest first."""
    labels = (record.label for record in call.core.scheduler.unfinished)
    return list(dict.fromkeys(filter(None, labels)))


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
    queue = call.core.queue
    undelivered = {record.key for record in await get_queue.load_undelivered(call)}
    members = {x: list(queue.labels[x]) for x in labels if x in queue.labels}
    heads = list(queue.records.heads()) if members else []
    ranks = {head[1]: rank for rank, head in enumerate(heads)}
    ages = {key: order for order, key, _ in heads} if queue.tries else {}
    replaced = get_queue.superseded(call.core, ages)
    found = []
    for label, keys in members.items():
        await call.checkpoint()
        age, first, _ = min(heads[ranks[key]] for key in keys)
        newest = sorted({ranks[replaced.get(key, key)] for key in keys})
        tally = Tally(label, first, age)
        for _, key, state in map(heads.__getitem__, newest):
            is_undelivered = key in undelivered
            tally.undelivered += is_undelivered
            tally.keys[State.FAILED if is_undelivered else state].append(key)
        if not tally.is_active:
            tally.end = max(queue.records.ended_at(heads[rank][1]) for rank in newest)
        found.append(tally)
    return sorted(found, key=lambda tally: (tally.age, tally.first))


async def count_safe(call: Call, tally: Tally) -> int:
    """Count the tasks that have finished or would survive the loss of this machine."""
    from cluster.departure import without_dependents  # An idle node does without it.

    keys = tally.keys[State.RUNNING] + tally.keys[State.WAITING]
    count = tally.total
    live = call.core.queue.records.live
    for start in range(0, len(keys), SAFETY_BATCH):
        batch = list(filter(None, map(live.get, keys[start : start + SAFETY_BATCH])))
        count -= len(batch) - call.core.safe_count(without_dependents(call.core, batch))
        await call.checkpoint()
    return count


def time_left(call: Call, tally: Tally, now: float) -> float | None:
    """Estimate the seconds until a job ends, or return None if there is no basis."""
    if not tally.is_active:
        return 0.0
    finished = tally.latest(call, State.DONE, SAMPLE_TASKS)
    running = tally.latest(call, State.RUNNING, tally.total)
    return estimate(call.core, finished, running, tally.count(State.WAITING), now)
