"""The control port's half of `leoronic update`: pass a version on to every node.

Only update.py calls these verbs. It may be older than the node that answers
`update_status`, so their output must stay compatible.
"""

from __future__ import annotations

import json
import os
from typing import Mapping

from commands.machines.live import on_each
from commands.machines.nodes import node_rows
from commands.port.call import Call
from node import program, wire
from node.links.services import Service
from records.node_properties import is_managed

STORE_S = 60.0  # of silence
ANSWER_S = 5.0


async def update_start(call: Call) -> None:
    """leoronic_update_start ARCHIVE: send a version to all nodes and restart them.

    Prints a JSON list with each node's name, ticket and problem.
    """
    _, (path,) = call.parse(1, 1)
    archive = await call.caller.file(path).read_all(program.BYTES_MAX)
    everyone = node_rows(call.core).items()
    nodes = {i: row for i, row in everyone if is_managed(row["tags"])}
    tickets = {node_id: os.urandom(8).hex() for node_id in nodes}

    async def store(node_id: str) -> str:
        stream = call.role.streams.open(
            node_id, Service.UPDATE, STORE_S, action="store", ticket=tickets[node_id]
        )
        stream.end(archive)
        try:
            return str(wire.decode(await stream.read_all())["problem"])
        except OSError as error:
            return str(error)

    async def restart(node_id: str) -> str:
        answer = await _ask(call, node_id, "restart", tickets[node_id])
        return "" if answer else "it did not confirm the restart"

    problems = await on_each(list(nodes), store)
    # Restart all together: if the protocol changes, the cluster is split meanwhile.
    problems.update(await on_each([i for i in nodes if not problems[i]], restart))
    rows = [
        {"name": row["name"], "ticket": tickets[i], "problem": problems[i]}
        for i, row in nodes.items()
    ]
    await call.print_all([json.dumps(rows) + "\n"])


async def update_status(call: Call) -> None:
    """leoronic_update_status: print each node's last ticket and problem, as JSON."""

    async def status(node_id: str) -> Mapping[str, object]:
        return await _ask(call, node_id, "status", "")

    answers = await on_each(list(node_rows(call.core)), status)
    await call.print_all([json.dumps([row for row in answers.values() if row]) + "\n"])


async def _ask(call: Call, node: str, action: str, ticket: str) -> Mapping[str, object]:
    streams = call.role.streams
    return await streams.ask(
        node, Service.UPDATE, ANSWER_S, action=action, ticket=ticket
    )
