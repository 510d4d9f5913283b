"""The page's first view: the unfinished work, and the jobs that finished last."""

from __future__ import annotations

from commands.following import lookup
from commands.overview.tally import Tally, tally_jobs, tally_unnamed
from commands.port.call import Call
from commands.tasks import jobs
from commands.web.job_views import describe
from commands.web.task_views import number, rows
from records.record import State


async def overview(call: Call, unfinished: str = "10", finished: str = "3") -> object:
    """List so many unfinished and finished jobs, and count all of them."""
    most_open = number("unfinished", unfinished)
    most_over = number("finished", finished)
    tallies = await tally_jobs(call, jobs.current_labels(call))
    active = [tally for tally in tallies if tally.is_active]
    active.sort(key=lambda tally: not tally.running)
    over = [tally for tally in tallies if not tally.is_active]
    over.sort(key=lambda tally: (tally.end, tally.label), reverse=True)
    last = await lookup.load(call, call.core.queue.records.latest(1))
    return {
        "unfinished": [await describe(call, each, 1) for each in active[:most_open]],
        "finished": [await describe(call, each, 1) for each in over[:most_over]],
        "jobless": _jobless(call),
        "last_task": next(iter(rows(call, last)), None),
        "unfinished_jobs": len(active),
        "finished_jobs": len(over),
        "failed_jobs": sum(bool(tally.count(State.FAILED)) for tally in over),
        "progress": {
            state.value: sum(tally.count(state) for tally in active) for state in State
        },
    }


def _jobless(call: Call) -> list[dict[str, object]]:
    """Count each owner's unfinished tasks that have no job, and describe one."""
    by_owner: dict[str, list[Tally]] = {}
    for tally in sorted(tally_unnamed(call), key=lambda tally: tally.age):
        by_owner.setdefault(tally.samples[0].owner, []).append(tally)
    groups: list[dict[str, object]] = []
    for tallies in by_owner.values():
        running = [record for tally in tallies for record in tally.running]
        waiting = sum(tally.count(State.WAITING) for tally in tallies)
        shown = rows(call, [min(running, default=tallies[0].samples[0])])
        groups.append({"running": len(running), "waiting": waiting, "task": shown[0]})
    return groups
