"""Continuing a run, a map or a wait after an update; bookmark.py explains how."""

from __future__ import annotations

from typing import Awaitable, Callable

from commands.following import lookup
from commands.port import bookmark
from commands.port.call import Call
from commands.port.errors import Refused, UsageError
from commands.port.wording import counted
from commands.submit import everywhere, map, run
from commands.tasks import wait

# Each takes the call, the remaining records and the bookmark's facts.
ENDINGS: dict[str, Callable[..., Awaitable[int]]] = {
    "everywhere": everywhere.resume,
    "map": map.resume_map,
    "run": run.finish_run,
    "wait": wait.resume_wait,
}


async def update_attach(call: Call) -> int:
    """leoronic_update_attach BOOKMARK: continue a call that was interrupted."""
    _, (word,) = call.parse(1, 1)
    try:
        saved = bookmark.decode(word)
        ending = ENDINGS[saved.ending]
    except (KeyError, ValueError):
        raise UsageError("cannot attach again. See: leoronic_jobs") from None
    call.bookmark.start = saved.place
    call.bookmark.ends_as(saved.ending, lambda: saved.facts)
    call.bookmark.place = lambda: saved.place
    await _await_nodes(call, set(saved.nodes))
    keys = [*saved.place.remaining, *saved.place.failures]
    unknown = sum(key not in call.core.queue.records for key in keys)
    if unknown:
        raise Refused(
            f"after the update, this node does not know {counted(unknown)} of this "
            "call. See: leoronic_jobs"
        )
    records = lookup.listing(call).add_keys(saved.place.remaining)
    call.bookmark.place = None
    return await ending(call, records, **saved.facts)


async def _await_nodes(call: Call, nodes: set[str]) -> None:
    """Wait for the nodes that restart too, since they hold outputs and results."""
    core = call.core
    deadline = core.now + bookmark.RETURN_S
    while core.now < deadline:
        missing = nodes - {w.lasting_id for w in core.scheduler.workers.values()}
        if not missing:
            return
        call.progress(f"waiting for {counted(len(missing), 'node')} to restart")
        await call.wait_for_change(min(deadline, core.now + 1))
