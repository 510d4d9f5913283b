"""Tells a Python pool which nodes there are, and what is happening to its tasks."""

from __future__ import annotations

import json
import time
from typing import TYPE_CHECKING, Iterator

from cluster.scheduling.jobs.verdicts import full_view_on
from cluster.scheduling.rules.eligibility import FIT, HISTORY
from cluster.scheduling.rules.pairing import Pairing
from commands.following import reasons
from commands.machines.nodes import node_rows
from commands.pool.pool_add import calls_of
from commands.port.call import ANY_NUMBER, Call
from records.compat import NamedTuple
from records.ended import OUT_OF_ROOM
from records.record import LIVING, NO_EVIDENCE, UNFINISHED, Phase, Record, Run, State
from records.ways import needs_callers_programs

if TYPE_CHECKING:
    from cluster.core import Core

INTERVAL_S = 0.05  # between two looks; changes come in bursts
LOOKS_PER_S = 20000  # at a pool's tasks; a large pool looks at them less often
RECHECK_S = 1.0  # a waiting task's prospects can change without any event
EXPLAINED_MAX = 20  # of the waiting tasks, how many are checked for being impossible
LATER_FIELDS = {
    "voids": "void",
    "blames": "blame",
    "connected": "has_connected",
    "resting": "is_resting",
    "places": "node",
}


class TaskStatusRow(NamedTuple):
    """One task, as status.py reads it."""

    id: str
    state: str
    calls: str
    is_lost: bool
    obstacle: str
    rival: int | None
    must_leave: bool
    is_paused: bool
    void: tuple[str, str] | None  # why a run was, and the dummy that it opened
    blame: str  # of that run
    has_connected: bool  # That run has.
    is_resting: bool  # It runs at home, and hardly uses the processor.
    node: str  # the name of the node that it has been given to


async def pool_status(call: Call) -> None:
    """leoronic_pool_status [NAME...]: describe nodes, and the tasks of these jobs.

    Prints one line of JSON. With a NAME, it prints another whenever something has
    changed, with only the tasks that have.
    """
    core = call.core
    names = call.parse(0, ANY_NUMBER)[1]
    told: dict[str, TaskStatusRow] = {}  # by key
    told_nodes = None
    ended = _last_end(core, names)
    while True:
        versions = core.queue.version, core.members.version
        by_id = _nodes(core)
        tasks = list(_changes(core, names, told))
        nodes = list(by_id.values())
        home = by_id.get(call.ghost or core.me.node_id, {}).get("name", "")
        if tasks or nodes != told_nodes:
            # Earlier packages accept further keys here, but not in a node or a task.
            news: dict[str, object] = {"nodes": nodes, "tasks": tasks}
            for key, field in LATER_FIELDS.items():
                values = {str(task["id"]): task.pop(field) for task in tasks}
                news[key] = {name: value for name, value in values.items() if value}
            speeds = core.scheduler.speeds
            names_now = (str(node["name"]) for node in nodes)
            news["paces"] = {name: speeds.pace(name, core.now) for name in names_now}
            call.put("L", json.dumps({**news, "home": home, "ended": ended}))
        if not names:
            return
        told_nodes = nodes
        await call.sleep(INTERVAL_S + len(told) / LOOKS_PER_S)
        await call.wait_for_room()
        if versions == (core.queue.version, core.members.version):
            await call.wait_for_change(core.now + RECHECK_S)


def _last_end(core: Core, names: list[str]) -> float:
    """Return when the last task of these jobs ended; now, if one has not."""
    queue = core.queue
    labels = (label for name in names for label in queue.jobs.get(name, ()))
    records = (queue.records[key] for label in labels for key in queue.labels[label])
    ends = (
        time.time() if r.state in UNFINISHED else reasons.detail(r).get("end", 0.0)
        for r in records
    )
    return max(ends, default=0.0)


def _nodes(core: Core) -> dict[str, dict[str, object]]:
    workers = {worker.node_id: worker for worker in core.scheduler.workers.values()}
    return {
        node: {
            "name": row["name"],
            "address": row["address"],
            "cores": row["cores"],
            "tags": list(row["tags"]),
            "is_borrowed": not workers[node].is_trusted,
        }
        for node, row in node_rows(core).items()
        if node in workers and workers[node].is_open
    }


def _changes(
    core: Core, names: list[str], told: dict[str, TaskStatusRow]
) -> Iterator[dict[str, object]]:
    """Yield the tasks whose status differs from `told`, and update that."""
    queue = core.queue
    waiting = 0
    rivals = [
        r for r in core.scheduler.first_of_each_group() if r.label.name not in names
    ]
    labels = [label for name in names for label in queue.jobs.get(name, ())]
    for key in (key for label in labels for key in queue.labels[label]):
        if key in told and State(told[key].state) not in UNFINISHED:
            if key not in queue.records.live:
                continue
        record = queue.records[key]
        waiting += record.state is State.WAITING
        status = _status(core, record, rivals, explains=waiting <= EXPLAINED_MAX)
        if status != told.get(key):
            calls = "" if key in told else calls_of(record)
            told[key] = status
            yield status._replace(calls=calls)._asdict()


def _status(
    core: Core, record: Record, rivals: list[Record], explains: bool
) -> TaskStatusRow:
    runs = record.runs.values()
    is_lost = any(run.phase not in (*LIVING, Phase.ENDED) for run in runs)
    workers = (core.scheduler.workers.get(r.worker) for r in runs if r.phase in LIVING)
    worker = next(filter(None, workers), None)
    rival = None
    must_leave = False
    is_paused = False
    if worker is not None:
        pairings = (Pairing(core.scheduler, worker, task, core.now) for task in rivals)
        able = (pairing for pairing in pairings if pairing.passes((*FIT, *HISTORY)))
        rival = max((pairing.needs.priority for pairing in able), default=None)
        must_leave = not worker.is_open
        is_paused = bool(worker.paused)
    obstacle = _obstacle(core, record) if explains else ""
    name = record.name
    state = record.state.value
    voided = next((run for run in runs if run.evidence.reason), None)
    evidence = voided.evidence if voided else NO_EVIDENCE
    void = (evidence.reason, evidence.missed) if evidence.reason else None
    is_resting = worker is not None and not record.runs.keys().isdisjoint(
        worker.resting
    )
    blame = _blame_for(record, voided) if voided else ""
    has_connected = voided is not None and "connected" in voided.detail
    later = void, blame, has_connected, is_resting, worker.name if worker else ""
    return TaskStatusRow(
        name, state, "", is_lost, obstacle, rival, must_leave, is_paused, *later
    )


def _blame_for(record: Record, run: Run) -> str:
    """Return what a void run has blamed; its node's name if that is of no more use."""
    needs = record.needs
    if run.evidence.void.startswith(OUT_OF_ROOM):
        return OUT_OF_ROOM
    lacks_programs = run.evidence.blame.startswith(full_view_on(""))
    if lacks_programs and needs.submitter:
        if needs_callers_programs(needs, needs.submitter):
            return run.detail.get("node", "")
    return run.evidence.blame


def _obstacle(core: Core, record: Record) -> str:
    """Say why a waiting task would not start even on an idle cluster."""
    if record.state is not State.WAITING:
        return ""
    if core.missing_files(record):
        return "no node that can be reached has their input files"
    workers = core.scheduler.workers.values()
    if not any(core.scheduler.fits(worker, record) for worker in workers):
        return reasons.impossible(core, record) or reasons.reason(core, record)
    return reasons.impossible(core, record)
