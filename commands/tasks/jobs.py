"""leoronic_jobs: one line for each job.

A job is a map, or the tasks that were added under one --name. Each task counts once, by
its newest try. The table in a pipe and --json are read by scripts, and keep their form.
"""

from __future__ import annotations

import json
import time

from commands.following import lookup
from commands.following.job_period import period_of
from commands.overview.tally import Tally, count_safe, tally_jobs, time_left
from commands.overview.tally import active_labels as active_labels
from commands.overview.tally import current_labels as current_labels
from commands.port.call import Call
from commands.port.columns import table_lines
from commands.port.wording import counted
from commands.tasks import output_files
from records.compat import NamedTuple
from records.record import Label, State
from records.units import format_duration

HEADINGS = ("NAME", "WAITING", "RUNNING", "DONE", "FAILED", "LEFT", "SAFE", "DELETED")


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
    owner: str  # of its first task
    duration: float  # seconds; see JobPeriod


async def jobs(call: Call) -> None:
    """leoronic_jobs [--all] [--json] [ID|NAME]: show the progress of each job.

    Every map is a job, and so is every --name. A retried task counts once, by its
    newest try. A terminal gets one screen: the unfinished jobs, the machines and
    the jobs that finished last. Tasks without a name are shown in parentheses.

    NAME     only that job
    FAILED   tasks that failed, or whose results could not be delivered
    TIME     from the job's add to its last delivery
    LEFT     the estimated time until the job has finished
    SAFE     tasks that have finished or would survive the loss of this machine
    --all    every job, also on a terminal
    --json   all fields, as a JSON list
    """
    options, words = call.parse(0, 1, "all", "json")
    labels = {await lookup.job(call, words[0])} if words else current_labels(call)
    if call.width and "json" not in options:
        from commands.overview.screens import job_screen, jobs_screen

        screen = job_screen if words else jobs_screen
        lines = await screen(call, labels, "all" in options)
        await call.print_all(line + "\n" for line in lines)
        return
    found = await summarize(call, labels)
    if "json" in options:
        await call.print_all([json.dumps([job._asdict() for job in found]) + "\n"])
        return
    await call.print_all(line + "\n" for line in table(found))
    for job in found:
        if job.undelivered:
            what = f"the results of {counted(job.undelivered)} were not delivered"
            call.err(f"{job.name}: {what}. See: leoronic_why {job.name}")
    keys = call.core.queue.labels.get(min(labels), ()) if words else None
    await output_files.report(call, None if keys is None else set(keys))


def table(found: list[Job]) -> list[str]:
    """Format jobs for a pipe, with a line of headings first."""
    rows = []
    for job in found:
        counts = (job.waiting, job.running, job.done, job.failed)
        left = "?" if job.time_left is None else format_duration(job.time_left)
        left = left if job.waiting or job.running else "-"
        safe = f"{job.safe}/{job.tasks}"
        rows.append([job.name, *map(str, counts), left, safe, str(job.deleted)])
    return table_lines(HEADINGS, rows, 0, {"NAME": 12})


async def summarize(call: Call, labels: set[str]) -> list[Job]:
    """Summarize some jobs, oldest first."""
    found = []
    for tally in await tally_jobs(call, labels):
        found.append(summary_of(call, tally))
        await call.checkpoint()
    return found


def summary_of(call: Call, tally: Tally) -> Job:
    """Summarize one job."""
    first = call.core.queue.records.get(tally.first)
    return Job(
        name=Label(tally.label).name,
        waiting=tally.count(State.WAITING),
        running=tally.count(State.RUNNING),
        done=tally.count(State.DONE),
        failed=tally.count(State.FAILED),
        time_left=time_left(call, tally, time.time()),
        deleted=tally.count(State.DELETED),
        undelivered=tally.undelivered,
        safe=count_safe(call.core, tally),
        tasks=tally.total,
        owner=first.owner if first else "?",  # It was purged a moment ago.
        duration=period_of(call.core, tally.label).seconds,
    )
