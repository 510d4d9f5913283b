"""Asking nodes side by side, for example how they are doing for leoronic_top."""

from __future__ import annotations

from typing import Awaitable, Callable, Iterable, Mapping, TypeVar

from commands.port.call import Call
from node.futures import gather
from node.links.services import Service

NODES_ASKED_MAX = 64
ANSWER_S = 1.0  # A slower node is shown without its load.

Answer = Mapping[str, object]
T = TypeVar("T")


async def on_each(
    nodes: list[str], work: Callable[[str], Awaitable[T]]
) -> dict[str, T]:
    """Do some work for all nodes at the same time, and return each result."""
    return dict(zip(nodes, await gather(list(map(work, nodes)))))


async def ask_nodes(
    call: Call, node_ids: Iterable[str], service: Service, **args: object
) -> dict[str, Answer]:
    """Ask nodes side by side, and return the answers that came in time."""

    async def ask(node_id: str) -> Answer:
        return await call.role.streams.ask(node_id, service, ANSWER_S, **args)

    answers = await on_each(list(node_ids)[:NODES_ASKED_MAX], ask)
    return {node_id: answer for node_id, answer in answers.items() if answer}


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
