"""Giving a machine back to its owner: pause and resume."""

from __future__ import annotations

from commands.machines.nodes import ORDER_S, find_node, nodes_called
from commands.port.call import Call
from commands.port.errors import Refused, UsageError, invalid_argument, parse_seconds
from commands.port.wording import counted, quoted, typed
from net import Fields
from node.links.services import Service
from records.units import format_duration, is_duration


async def pause(call: Call) -> None:
    """leoronic_pause [NODE] [T]: freeze a node's tasks, and take no more.

    The pause ends with leoronic_resume, after T, or when the node stops. Frozen
    tasks keep their memory, and their timeouts stand still. After ten minutes,
    those that another node could run are requeued, which costs no attempt.

    NODE          a name or an address; by default, this node
    --node NODE   the same, also for a name that looks like a time
    """
    options, words = call.parse(0, 2, "node=")
    name = options.get("node")
    if name is None and (words[1:] or not all(map(is_duration, words))):
        word, *words = sorted(words, key=is_duration)
        name = _known(call, word, "neither a node nor a time such as 90s, 10m or 1h30m")
    if words[1:]:
        raise call.usage_error(f"unexpected argument {quoted(words[1])}")
    undo = f"leoronic_resume {typed(name)}" if name else "leoronic_resume"
    seconds = parse_seconds("T", words[0]) if words else None
    if seconds == 0:
        raise invalid_argument("T", words[0], f"To end a pause, type: {undo}")
    answer = await _order(call, name, seconds)
    length = f"for {format_duration(seconds)}" if seconds else f"until {undo}"
    call.err(f"paused {length}; {counted(answer['running'])} frozen")


async def resume(call: Call) -> None:
    """leoronic_resume [NODE]: end a pause, and continue the frozen tasks.

    Returns 1 if a setting such as LEORONIC_HOURS keeps the node paused.

    NODE          a name or an address; by default, this node
    --node NODE   the same
    """
    options, words = call.parse(0, 1, "node=")
    if words and options:
        raise call.usage_error(f"unexpected argument {quoted(words[0])}")
    name = _known(call, words[0], "not a node") if words else options.get("node")
    answer = await _order(call, name, 0)
    if answer["paused"]:
        raise Refused(f"the node is still paused: {answer['paused']}")


def _known(call: Call, word: str, otherwise: str) -> str:
    """Return a word if it names a node. Any other is a wrong argument."""
    if word.startswith("-") or not nodes_called(call.core, word):
        raise UsageError(f"{quoted(word)} is {otherwise}. See: leoronic_nodes")
    return word


async def _order(call: Call, name: str | None, seconds: float | None) -> Fields:
    node_id = call.core.me.node_id if name is None else find_node(call.core, name)
    answer = await call.role.streams.ask(
        node_id, Service.PAUSE, ORDER_S, seconds=seconds
    )
    if not answer:
        raise Refused("the node does not answer. See: leoronic_nodes")
    return answer
