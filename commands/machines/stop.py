"""leoronic_stop: stop a node, or all of them."""

from __future__ import annotations

from commands.machines.nodes import GHOST_ANSWER_S, node_or_this, node_state, send_order
from commands.port.call import Call
from node.links.services import Service


async def stop(call: Call) -> int:
    """leoronic_stop [NODE|all]: stop this node, another node or the whole cluster.

    Tasks that are running there are requeued.
    """
    core = call.core
    _, words = call.parse(0, 1)
    if words == ["all"]:
        others = [i for i in core.members.everyone() if node_state(core, i) != "lost"]
        others.remove(core.me.node_id)
        # Ghosts go first, while their clairvoyants can still reach them.
        others.sort(key=core.members.is_ghost, reverse=True)
        chosen = [*others, core.me.node_id]
    else:
        chosen = [node_or_this(core, words)]
    code = 0
    for node_id in chosen:
        if node_id != core.me.node_id:
            code |= await send_order(call, node_id, Service.STOP)
        elif call.ghost:  # The answer has to reach the ghost first.
            call.role.loop.timers[call.role.stop] = core.now + GHOST_ANSWER_S
        else:
            call.role.stop()
            await call.control.stopped.wait()
    return code
