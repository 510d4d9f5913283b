"""Asking nodes side by side, for example how they are doing for leoronic_top."""

from __future__ import annotations

from typing import Iterable, Mapping

from commands.port.call import Call
from node.futures import LoopFuture, spawn
from node.links.services import Service

NODES_ASKED_MAX = 64
ANSWER_S = 1.0  # A slower node is shown without its load.

Answer = Mapping[str, object]


async def ask_nodes(
    call: Call, node_ids: Iterable[str], service: Service, **args: object
) -> dict[str, Answer]:
    """Ask nodes side by side, and return the answers that came in time."""
    answers: dict[str, Answer] = {}

    async def ask(node_id: str, done: LoopFuture[None]) -> None:
        try:
            answer = await call.role.streams.ask(node_id, service, ANSWER_S, **args)
            if answer:
                answers[node_id] = answer
        finally:
            done.settle()

    asked = list(node_ids)[:NODES_ASKED_MAX]
    pending: list[LoopFuture[None]] = [LoopFuture() for _ in asked]
    for node_id, done in zip(asked, pending):
        spawn(ask(node_id, done))
    for done in pending:
        await done
    return answers


async def task_memory(call: Call) -> dict[str, int]:
    """Return the bytes that running tasks use now, by id, as far as nodes answer."""
    members = call.core.members
    ids = {}
    busy = []
    for writer, runs in call.core.scheduler.runs.items():
        if runs and writer in members.present and writer not in members.missed:
            busy.append(members.present[writer])
            # A task is listed with the node of its original, not of a second copy.
            ids.update({k: r.shown for k, r in runs.items() if k == r.telling_run()})
    return {
        ids[run_key]: size
        for answer in (await ask_nodes(call, busy, Service.MEMORY)).values()
        for run_key, size in answer.items()
        if run_key in ids and isinstance(size, int) and size > 0
    }
