"""Giving a machine back to its owner: pause and resume."""

from __future__ import annotations

from commands.machines.nodes import ORDER_S, find_node
from commands.port.call import Call
from commands.port.errors import Refused, invalid_argument, parse_seconds
from commands.port.wording import counted
from net import Fields
from node.links.services import Service
from node.units import format_duration


async def pause(call: Call) -> None:
    """leoronic_pause [--node NODE] [T]: freeze this node's tasks, and take no more.

    The pause ends with leoronic_resume, after T, or when the node stops. Frozen
    tasks keep their memory, and their timeouts stand still. After ten minutes,
    those that another node could run are requeued, which costs no attempt.

    --node NODE   pause that node instead
    """
    options, words = call.parse(0, 1, "node=")
    seconds = parse_seconds("T", words[0]) if words else None
    if seconds == 0:
        raise invalid_argument("T", words[0], "To end a pause, type: leoronic_resume")
    answer = await _order(call, options.get("node"), seconds)
    length = f"for {format_duration(seconds)}" if seconds else "until leoronic_resume"
    call.err(f"paused {length}; {counted(answer['running'])} frozen")


async def resume(call: Call) -> None:
    """leoronic_resume [--node NODE]: end a pause, and continue the frozen tasks.

    Returns 1 if a setting such as LEORONIC_HOURS keeps the node paused.

    --node NODE   resume that node instead
    """
    options, _ = call.parse(0, 0, "node=")
    answer = await _order(call, options.get("node"), 0)
    if answer["paused"]:
        raise Refused(f"the node is still paused: {answer['paused']}")


async def _order(call: Call, name: str | None, seconds: float | None) -> Fields:
    node_id = call.core.me.node_id if name is None else find_node(call.core, name)
    answer = await call.role.streams.ask(
        node_id, Service.PAUSE, ORDER_S, seconds=seconds
    )
    if not answer:
        raise Refused("the node does not answer. See: leoronic_nodes")
    return answer
