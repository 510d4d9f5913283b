"""The page's first view: the unfinished work, and the jobs that finished last."""

from __future__ import annotations

import math
from collections import defaultdict

from commands.following import lookup
from commands.port.call import Call
from commands.tasks import jobs
from commands.web.job_views import describe, summaries
from commands.web.outcomes import Outcomes
from commands.web.task_views import number, rows
from records.record import Record, State

STATES = ("waiting", "running", "done", "failed", "deleted")


async def overview(call: Call, unfinished: str = "10", finished: str = "3") -> object:
    """List so many unfinished and finished jobs, and count all of them."""
    most_open = number("unfinished", unfinished)
    most_over = number("finished", finished)
    outcomes = await Outcomes.read(call)
    active = jobs.active_labels(call)
    ends = {
        label: await outcomes.end(label)
        for label in jobs.current_labels(call).difference(active)
    }
    over = sorted(ends, key=lambda label: (ends[label], label), reverse=True)
    with_failures = sum(bool(outcomes.failed_keys(label)) for label in over)
    found = await summaries(call, {*active, *over[:most_over]})
    active = [label for label in found if found[label].waiting or found[label].running]
    active.sort(key=lambda label: not found[label].running)
    ended = sorted(found.keys() - set(active), key=lambda x: -ends.get(x, math.inf))
    last = await lookup.load(call, list(call.core.queue.records.packed)[-1:])

    async def described(labels: list[str]) -> list[dict[str, object]]:
        return [await describe(call, x, found[x], outcomes, 1) for x in labels]

    return {
        "unfinished": await described(active[:most_open]),
        "finished": await described(ended[:most_over]),
        "jobless": _jobless(call),
        "last_task": next(iter(rows(call, last)), None),
        "unfinished_jobs": len(active),
        "finished_jobs": len(over),
        "failed_jobs": with_failures,
        "progress": {
            state: sum(getattr(found[label], state) for label in active)
            for state in STATES
        },
    }


def _jobless(call: Call) -> list[dict[str, object]]:
    """Count each owner's unfinished tasks that have no job, and describe one."""
    by_owner: dict[str, list[Record]] = defaultdict(list)
    for record in call.core.scheduler.unfinished:
        if not record.label:
            by_owner[record.owner].append(record)
    groups: list[dict[str, object]] = []
    for records in by_owner.values():
        running = [record for record in records if record.state is State.RUNNING]
        counts = {"running": len(running), "waiting": len(records) - len(running)}
        groups.append({**counts, "task": rows(call, (running or records)[:1])[0]})
    return groups
