"""For `join` and `leave`: who can be dialled, and a dial to a new machine."""

from __future__ import annotations

import json

from commands.machines.nodes import WAIT_S, known_nodes
from commands.port.call import Call
from node.links.services import Service


async def dialable(call: Call) -> None:
    """leoronic_dialable: list the addresses of connected comrades, as JSON.

    Those behind NAT are left out.
    """
    call.parse(0, 0)
    addresses = [
        node["address"]
        for node in await known_nodes(call)
        if node["role"] == "comrade"
        and node["state"] not in ("suspect", "lost")
        and not node["behind_nat"]
    ]
    await call.print_all([json.dumps(addresses) + "\n"])


async def dial(call: Call) -> None:
    """leoronic_dial ADDRESS...: try the addresses of one machine in turn.

    Prints a JSON list, which is empty if a comrade has answered. Otherwise it has
    each address, how its dial ended, and why.
    """
    answer = await call.role.streams.ask("", Service.DIAL, WAIT_S, addresses=call.args)
    await call.print_all([json.dumps(answer.get("failures", [])) + "\n"])
