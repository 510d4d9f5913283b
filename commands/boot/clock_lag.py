"""leoronic_clock_lag: for a PC whose clock nobody can log in to set."""

from __future__ import annotations

import time
from contextlib import suppress

from commands.machines.nodes import WAIT_S, own_nodes
from commands.port.call import Call
from commands.port.errors import NoComrade
from node.links.services import Service

ROUND_TRIP_S_MAX = 1.0  # A slower answer is too inexact.
AGAIN_S = 1.0


async def clock_lag(call: Call) -> None:
    """leoronic_clock_lag: print the milliseconds by which this clock is behind.

    It is compared with that of a node with a disk, as soon as one answers.
    """
    while True:
        with suppress(NoComrade):
            for node in await own_nodes(call):
                lag_s = None if node["diskless"] else await _lag_s(call, node["id"])
                if lag_s is not None:
                    call.line(str(round(1000 * lag_s)))
                    return
        await call.sleep(AGAIN_S)


async def _lag_s(call: Call, node_id: str) -> float | None:
    asked_at = time.time()
    report = await call.role.streams.ask(node_id, Service.HEALTH, WAIT_S)
    took_s = time.time() - asked_at
    if "wall" not in report or took_s > ROUND_TRIP_S_MAX:
        return None
    return float(report["wall"]) - (asked_at + took_s / 2)
