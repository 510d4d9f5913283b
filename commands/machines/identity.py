"""leoronic_identity: what `join` and `leave` need to know about a node."""

from __future__ import annotations

import json
import os

from commands.port.call import Call
from node import program
from node.config.cookie import cookie_places
from records.compat import TypedDict


class NodeIdentity(TypedDict):
    """What a node says about itself."""

    id: str
    name: str
    address: str
    is_ghost: bool
    system: str
    user: str
    no_view: str  # why
    launcher: str  # These are paths.
    directory: str
    home: str
    cookies: list[str]


async def identity(call: Call) -> None:
    """leoronic_identity: print a NodeIdentity as JSON, once views have been tried."""
    await call.role.task_files.has_mounted()
    offer, config = call.core.executor.offer, call.role.config
    own = NodeIdentity(
        id=call.core.me.node_id,
        name=offer["name"],
        address=offer["address"],
        is_ghost=call.core.me.node_id == call.core.me.writer,
        system=offer["system"],
        user=offer["user"],
        no_view=offer["viewless"],
        launcher=os.path.join(program.FOLDER, program.LAUNCHER),
        directory=config.directory,
        home=config.home,
        cookies=cookie_places(config),
    )
    await call.print_all([json.dumps(own) + "\n"])
