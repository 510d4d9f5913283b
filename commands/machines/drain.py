"""leoronic_drain and leoronic_undrain: stop and resume giving tasks to a node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from commands.machines.nodes import QUIET_S, node_or_this, send_order
from commands.port.call import Call
from commands.port.errors import TIMED_OUT, parse_seconds
from commands.port.wording import counted, typed
from node.links.services import Service

if TYPE_CHECKING:
    from cluster.core import Core

DRAIN_POLL_S = 0.25  # a ghost's queue announces no changes


async def drain(call: Call) -> int:
    """leoronic_drain [--timeout T] [NODE]: stop giving new tasks to a node.

    The node finishes what it is running. Without NODE, this node is drained.

    --timeout T   wait until it runs nothing. After T, return 124; the node
                  keeps draining
    """
    options, words = call.parse(0, 1, "timeout=")
    timeout = None
    if "timeout" in options:
        timeout = parse_seconds("--timeout", options["timeout"])
    node_id = node_or_this(call.core, words)
    code = await send_order(call, node_id, Service.DRAIN, is_on=True)
    if code or timeout is None:
        return code
    return await _wait_until_idle(call, node_id, timeout, words)


async def _wait_until_idle(
    call: Call, node_id: str, timeout: float, words: list[str]
) -> int:
    core = call.core
    deadline = core.now + timeout
    busy_at = core.now
    while True:
        running = _count_runs(core, node_id)
        if running:
            busy_at = core.now
        if not running and core.now >= min(busy_at + QUIET_S, deadline):
            return 0
        if core.now >= deadline:
            call.err(
                f"timed out with {counted(running)} still running. The node keeps "
                "draining; to undo that, type: "
                + " ".join(["leoronic_undrain", *map(typed, words)])
            )
            return TIMED_OUT
        await call.sleep(min(DRAIN_POLL_S, deadline - core.now))


def _count_runs(core: Core, node_id: str) -> int:
    if node_id == core.me.node_id:
        return len(core.executor.ranges)
    worker = core.scheduler.workers.get(
        core.members.facts_of(node_id).get("writer", "")
    )
    return len(worker.runs) if worker is not None else 0


async def undrain(call: Call) -> int:
    """leoronic_undrain [NODE]: let a drained node take tasks again.

    Without NODE, this node is meant.
    """
    _, words = call.parse(0, 1)
    return await send_order(
        call, node_or_this(call.core, words), Service.DRAIN, is_on=False
    )
