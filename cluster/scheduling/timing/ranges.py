"""How many of a job's tasks a worker gets at once. Pure (D6).

A *range* is short tasks of one job that take turns on the same cores. They are granted,
mounted, stored, replicated and delivered together, so they share those costs. Each has
a run of its own. The first one `leads`; the others are `behind` it, and their tasks
count as waiting, although they are in no group.

A worker reports a range's ends together. If the range is late, the worker announces the
run in progress, which is an ordinary one from then on, and returns the unstarted ones.
The loss of a run that was never announced is nobody's fault: it uses up no attempt, but
its task stays out of ranges, so that a task which crashes its node is still found.

A range has RANGE_S of work, and is late after twice as long. On a machine that is
several times slower than the caller's, both times are stretched: it would otherwise get
single tasks, each of which costs the caller nearly as much as running it. They are also
stretched as a job goes on, since its user then cares more for its end than for news.

A worker gets one task of a job at first, then up to GROWTH times as many as it has
finished. Towards the end the ranges shrink, so that all workers finish together (D22):
this is guided self-scheduling (Polychronopoulos and Kuck, 1987).
"""

from __future__ import annotations

from math import ceil
from typing import Iterable

from cluster.scheduling.capacity import RangeHistory, Worker
from cluster.scheduling.rules.eligibility import FIT, HISTORY
from cluster.scheduling.rules.pairing import Pairing
from records.record import LATE, RANGE_S, Phase, Record, Run

LENGTH_MAX, GROWTH = 200, 8
SMALL_S = 0.05  # Halving a range of less work costs more than it evens out.
BETWEEN_S = 0.001  # from the end of a task to the start of the next
NEWS_WEIGHT = 0.1  # of the latest run, in the mean
RETURNS_MAX = 3  # a task with this many runs stays out of ranges
JOBS_MAX = 8  # jobs for which each worker keeps a RangeHistory
STRETCH_MAX = 4
DONE_SHARE = 1.0  # of what a worker has done for a job, which its next range may take


def may_join(record: Record) -> bool:
    """Return whether a task may be in a range."""
    needs = record.needs
    submitter = record.needs.submitter
    if not (record.label and submitter and submitter.may_repeat):
        return False
    is_special = needs.race or needs.resources or needs.at_most or needs.halt
    if is_special or submitter.is_pool or not needs.has_workspace:
        return False
    is_untried = len(record.runs) < RETURNS_MAX and all(
        run.is_unstarted for run in record.runs.values()
    )
    return is_untried and not record.is_alone()


def note_end(worker: Worker, record: Record, run: Run) -> None:
    """Learn from a run that is over."""
    range_histories = worker.range_histories
    submitter = record.needs.submitter
    if not (record.label and submitter):
        return
    history = range_histories.pop(record.label, RangeHistory())
    # At home a failure is the task's own. Elsewhere it may be the machine's.
    is_sound = run.is_good or submitter.node == worker.lasting_id
    if run.phase is Phase.ENDED and is_sound:
        ended = history.ended + 1
        weight = max(1 / ended, NEWS_WEIGHT)
        change_s = weight * (run.detail.get("took", 0.0) - history.mean_s)
        range_histories[record.label] = RangeHistory(ended, history.mean_s + change_s)
    elif run.phase is Phase.ENDED and history.ended > 1:
        range_histories[record.label] = history._replace(ended=history.ended // 2)
    if len(range_histories) > JOBS_MAX:
        del range_histories[next(iter(range_histories))]


def work_s(pairing: Pairing) -> float:
    """Return how long a worker's ranges of a task's job should take."""
    record = pairing.record
    history = pairing.worker.range_histories.get(record.label, RangeHistory())
    stretch = history.ended * history.mean_s * DONE_SHARE / RANGE_S
    if record.needs.timeout:
        stretch = min(stretch, record.needs.timeout / (2 * LATE * RANGE_S))
    caller = pairing.context.caller_of(record)
    if caller is not None and caller is not pairing.worker:
        pace = pairing.context.speeds.pace
        ratio = pace(pairing.worker.name, pairing.now) / pace(caller.name, pairing.now)
        stretch = max(stretch, ratio)
    return RANGE_S * max(min(int(stretch), STRETCH_MAX), 1)


def length_for(pairing: Pairing) -> int:
    """Return how many tasks a range may have that begins with this one."""
    worker = pairing.worker
    record = pairing.record
    range_history = worker.range_histories.get(record.label)
    if range_history is None or not worker.is_permanent or not may_join(record):
        return 1
    range_s = work_s(pairing)
    task_s = max(range_history.mean_s, 0.0) + BETWEEN_S
    if 0 < record.needs.timeout < 2 * LATE * range_s:  # Only an announced run is timed.
        return 1
    most = min(int(range_s / task_s), GROWTH * range_history.ended, LENGTH_MAX)
    if most <= 1:
        return 1
    share = share_of(pairing)
    wanted = max(ceil(share / 2), int(SMALL_S / task_s))
    return max(min(wanted, int(share), most), 1)


def share_of(pairing: Pairing) -> float:
    """Return how many of the waiting tasks like this one fall to a worker's core."""
    context = pairing.context
    record = pairing.record

    def rate_of(each: Worker) -> float:
        return 1 / context.speeds.pace(
            each.name, pairing.now, context.speeds.own(record)
        )

    total = sum([w.cores * rate_of(w) for w in context.workers.values() if w.is_open])
    waiting_cores = context.groups.waiting(record) * record.needs.cores
    return waiting_cores * rate_of(pairing.worker) / total


def followers(head: Pairing, candidates: Iterable[Record], count: int) -> list[Record]:
    """Return up to `count` of the candidates, to run in a range behind `head`.

    The candidates must be in the same waiting group as the task of `head`.
    """
    context = head.context
    worker = head.worker
    first = head.record
    found: list[Record] = []
    disk = worker.free().disk - head.disk
    for record in candidates:
        if record is first or record.label != first.label:
            continue
        pairing = Pairing(context, worker, record, head.now)
        disk -= pairing.disk
        if len(found) == count or disk < 0 or not may_join(record):
            break
        if not pairing.passes(_FOR_A_FOLLOWER):
            break
        found.append(record)
    return found


# The other rules are the same for a whole group, and the first task has passed them.
_FOR_A_FOLLOWER = [rule for rule in (*FIT, *HISTORY) if not rule.is_for_whole_group]
