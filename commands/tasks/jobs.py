"""leoronic_jobs: one line for each job.

A job is a map, or the tasks that were added under one --name. Each task counts once, by
its newest try. Finished records are packed, so the counts come from their heads, and
only a sample is unpacked to estimate the time left.
"""

from __future__ import annotations

import json
import time
from collections import Counter

from commands.following import lookup, reasons
from commands.port.call import Call
from commands.port.columns import table_lines
from commands.port.wording import counted
from commands.tasks import get_queue
from node.units import format_duration
from records.compat import NamedTuple
from records.record import UNFINISHED, Label, Record, State

HEADINGS = ("NAME", "WAITING", "RUNNING", "DONE", "FAILED", "LEFT", "SAFE", "DELETED")
SAFETY_BATCH = 1000  # tasks examined between two checkpoints
SAMPLE_TASKS = 30  # the successful tasks from which the time left is estimated


class Job(NamedTuple):
    """A job as --json shows it. New fields go at the end."""

    name: str
    waiting: int
    running: int
    done: int
    failed: int  # includes the undelivered
    time_left: float | None  # seconds; None if unknown
    deleted: int
    undelivered: int
    safe: int  # tasks that would survive the loss of this machine
    tasks: int


async def jobs(call: Call) -> None:
    """leoronic_jobs [--json]: show the progress of each job.

    Every map is a job, and so is every --name. A retried task counts once, by its
    newest try.

    FAILED   tasks that failed, or whose results could not be delivered
    LEFT     the estimated time until the job has finished
    SAFE     tasks that have finished or would survive the loss of this machine
    --json   all fields, as a JSON list
    """
    options, _ = call.parse(0, 0, "json")
    found = await summarize(call, current_labels(call))
    if "json" in options:
        await call.print_all([json.dumps([job._asdict() for job in found]) + "\n"])
        return
    await call.print_all(line + "\n" for line in table(found, call.width))
    for job in found:
        if job.undelivered:
            what = f"the results of {counted(job.undelivered)} were not delivered"
            call.err(f"{job.name}: {what}. See: leoronic_doctor")


def table(found: list[Job], width: int) -> list[str]:
    """Format jobs, with a line of headings first."""
    rows = []
    for job in found:
        counts = (job.waiting, job.running, job.done, job.failed)
        left = "?" if job.time_left is None else format_duration(job.time_left)
        left = left if job.waiting or job.running else "-"
        safe = f"{job.safe}/{job.tasks}"
        rows.append([job.name, *map(str, counts), left, safe, str(job.deleted)])
    return table_lines(HEADINGS, rows, width, {"NAME": 12})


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


async def summarize(call: Call, labels: set[str]) -> list[Job]:
    """Summarize some jobs, oldest first."""
    if not labels:
        return []
    core = call.core
    undelivered = {record.key for record in await get_queue.load_undelivered(call)}
    heads = list(core.queue.records.heads())
    ages = {key: order for order, key, _ in heads}
    states = {key: state for _, key, state in heads}
    replaced = get_queue.superseded(core, ages)
    members = {label: list(core.queue.labels.get(label, ())) for label in labels}
    found = []
    for label, keys in members.items():
        await call.checkpoint()
        tries = (replaced.get(key, key) for key in keys)
        newest = {key: states[key] for key in tries}
        if newest:
            job = await _summarize_one(call, label, newest, undelivered)
            found.append((min(ages[key] for key in keys), job))
    return [job for _, job in sorted(found, key=lambda pair: pair[0])]


async def _summarize_one(
    call: Call, label: str, states: dict[str, State], undelivered: set[str]
) -> Job:
    counts = Counter(states.values())
    done = [key for key, state in states.items() if state is State.DONE]
    done_undelivered = len(undelivered.intersection(done))
    open_keys = [key for key, state in states.items() if state in UNFINISHED]
    unfinished = await lookup.load(call, open_keys)
    time_left: float | None = 0.0
    if unfinished:
        sample = await lookup.load(call, done[-SAMPLE_TASKS:])
        time_left = estimate_time_left(sample, unfinished, time.time())
    return Job(
        name=Label(label).name,
        waiting=counts[State.WAITING],
        running=counts[State.RUNNING],
        done=counts[State.DONE] - done_undelivered,
        failed=counts[State.FAILED] + done_undelivered,
        time_left=time_left,
        deleted=counts[State.DELETED],
        undelivered=len(undelivered.intersection(states)),
        safe=await _count_safe(call, unfinished) + len(states) - len(unfinished),
        tasks=len(states),
    )


async def _count_safe(call: Call, records: list[Record]) -> int:
    count = 0
    for start in range(0, len(records), SAFETY_BATCH):
        count += call.core.safe_count(records[start : start + SAFETY_BATCH])
        await call.checkpoint()
    return count


def estimate_time_left(
    finished: list[Record], unfinished: list[Record], now: float
) -> float | None:
    """Estimate the seconds until a job ends, or return None if there is no basis.

    The remaining work is divided among the tasks that run at once. That is too little
    for very short tasks, whose pace is set by overhead, so the usual gap between two
    ends gives a second estimate. The larger one counts.
    """
    runs = [run for run in map(reasons.detail, finished) if "took" in run]
    running = [record for record in unfinished if record.state is State.RUNNING]
    if not runs or not running:
        return None
    typical = sum(run["took"] for run in runs) / len(runs)
    waiting = len(unfinished) - len(running)
    elapsed = (now - reasons.detail(record).get("at", now) for record in running)
    rests = [min(max(typical - seconds, 0.0), typical) for seconds in elapsed]
    by_work = max((waiting * typical + sum(rests)) / len(running), *rests)
    ends = sorted(run.get("end", 0.0) for run in runs)
    gaps = sorted(later - earlier for earlier, later in zip(ends, ends[1:]))
    by_pace = waiting * gaps[(len(gaps) - 1) // 2] if gaps else 0.0
    return round(max(by_work, by_pace), 1)
