"""Takes a worker that its pool no longer needs out of the queue, without a trace.

A deleted task would make the job of a script that has succeeded look cancelled.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from commands.following import lookup
from commands.port.call import Call
from node.futures import spawn
from records.record import State

if TYPE_CHECKING:
    from cluster.core import Core
    from node.loop import Loop

LOOK_S, LOOKS_MAX = 0.1, 600  # at whether its run has stopped; then it stays deleted


async def pool_drop(call: Call) -> None:
    """leoronic_pool_drop ID: delete a task, and forget it once it has stopped."""
    _, (name,) = call.parse(1, 1)
    key = lookup.find_task(call.core, name).key
    if lookup.is_open(call.core, key):
        call.core.delete([key])
        spawn(_forget(call.core, call.role.loop, key))
        await call.sync()


async def _forget(core: Core, loop: Loop, key: str) -> None:
    for _ in range(LOOKS_MAX):
        await loop.sleep(LOOK_S)
        record = core.queue.records.get(key)
        if record is None or record.state is not State.DELETED:
            return
        if not record.living() and core.scheduler.may_forget(key):
            core.queue.purge([key])
            core.sync(lambda acked: None)
            return
