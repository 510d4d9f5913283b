"""The page's views of nodes: their state, their load, and what ran on them when."""

from __future__ import annotations

import time
from collections import defaultdict

from commands.following import fetches, idleness
from commands.machines import live
from commands.machines.nodes import node_rows
from commands.port.call import Call
from commands.port.errors import parse_argument
from commands.tasks import get_queue
from commands.web.job_colours import colour_of
from commands.web.task_views import COMMAND_CHARS, Attempt, attempts, rows
from node.links.services import Service
from records.record import UNFINISHED, Record

FAILURES_SHOWN = 5
RUNS_MAX = 3000  # bars of the timeline
DAY_S = 86400.0


async def nodes(call: Call) -> object:
    """List the nodes as `leoronic_nodes --json` does, with what runs on each."""
    core = call.core
    core.refresh()
    await call.wait_for_room()
    runs = defaultdict(list)
    run_jobs = defaultdict(list)  # apart, because programs unpack a run's four values
    copies: dict[str, list[str]] = {}  # apart, because their cores count as free
    for writer, living in core.scheduler.runs.items():
        node_id = core.members.present.get(writer, "")
        copies[node_id] = [task.shown for task in living.copies.values()]
        for run_key, record in living.items():
            began = record.runs[run_key].detail.get("at")
            run = record.shown, record.command[:200], began, record.needs.cores
            job = record.label.name
            runs[node_id].append(run)
            run_jobs[node_id].append((job, colour_of(call, job)))
    fetchers = filter(fetches.is_fetching, core.scheduler.workers.values())
    fetched = {worker.node_id: worker.fetched for worker in fetchers}
    idle = {
        i: idle_reason.in_present
        for i, idle_reason in idleness.idle_reasons_now(core).items()
    }
    return [
        {
            **row,
            "runs": runs[node_id],
            "id": node_id,
            "draining": core.members.facts_of(node_id)["draining"],
            "paused": core.members.facts_of(node_id)["paused"],
            "run_jobs": run_jobs[node_id],
            "copies": copies.get(node_id, []),
            "fetched": fetched.get(node_id),  # bytes; None unless it is fetching
            "idle": idle.get(node_id),  # why, while there is unfinished work
        }
        for node_id, row in node_rows(core, call.ghost).items()
    ]


async def now(call: Call) -> object:
    """Summarize the cluster: its nodes, the tasks by state, and recent failures."""
    core = call.core
    return {
        "me": core.members.shown_name(core.me.node_id),
        "at": time.time(),
        "nodes": await nodes(call),
        "counts": {state.value: count for state, count in core.queue.counts.items()},
        "failed": rows(call, get_queue.last_failed(core, FAILURES_SHOWN)[::-1]),
    }


async def usage(call: Call) -> object:
    """Return a sample of each node's load (load.py), by node id."""
    return await live.ask_nodes(call, call.core.members.present.values(), Service.USAGE)


async def memory(call: Call) -> object:
    """Return the bytes that running tasks use now, by id."""
    return await live.task_memory(call)


async def timeline(call: Call, since: str = "") -> object:
    """List the runs since a time, lost and duplicate ones too, and file transfers."""
    default = str(time.time() - 3600)
    begin = parse_argument("since", since or default, float, "Write seconds since 1970")
    records = call.core.queue.records
    runs: list[tuple[object, ...]] = []
    colours = {}
    jobs = call.core.scheduler.jobs
    keys = {k for k in records.latest(RUNS_MAX) if records.ended_at(k) > begin - DAY_S}
    keys.update(*(tasks.with_runs for tasks in jobs.open.values()))
    keys.update(call.core.replicas.living)  # A finished task may still have a run.
    for _, key, _ in sorted(map(records.head, keys), reverse=True):
        record = records.get(key)
        if record is None:
            continue
        command = record.command[:COMMAND_CHARS]
        job = record.label.name
        for attempt in attempts(record):
            if attempt.at and not attempt.end:
                attempt = attempt._replace(end=_latest_end(record, attempt))
            if attempt.at and (attempt.end or time.time()) >= begin:
                runs.append((record.shown, command, *attempt, job))
                colours[job] = colour_of(call, job)
        if len(runs) >= RUNS_MAX:
            break
        await call.checkpoint()
    return {
        "at": time.time(),
        "runs": runs,
        "transfers": await _transfers(call, begin),
        "colours": colours,
    }


def _latest_end(record: Record, attempt: Attempt) -> float | None:
    """Return by when a run that reported no end was over; None if it may not be.

    That is the start of the run that replaced it, or else the end of its task.
    """
    at = attempt.at or 0.0
    starts = (r.detail.get("at", 0.0) for r in record.runs.values() if not r.original)
    later = [start for start in starts if start > at]
    if later and attempt.phase != "started":
        return min(later)
    if record.state in UNFINISHED:
        return None if attempt.phase == "started" else at
    return max(record.ended_at(), at)


async def _transfers(call: Call, since: float) -> list[tuple[object, ...]]:
    """Return the receiver, source, start, end and size of recent file transfers."""
    members = call.core.members
    names = members.names()
    found: list[tuple[object, ...]] = []
    everyone = members.present.values()
    answers = await live.ask_nodes(call, everyone, Service.TRANSFERS, since=since)
    for node_id, answer in answers.items():
        transfers = answer.get("transfers")
        if type(transfers) is not list:
            continue
        for began, ended, size, source in transfers:
            source_name = names.get(members.present.get(source, source), "another node")
            found.append((names.get(node_id, "?"), source_name, began, ended, size))
    return found
