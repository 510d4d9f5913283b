"""leoronic_identity: what `join` and `leave` need to know about a node."""

from __future__ import annotations

import json
import os
from typing import cast

from commands.machines.logins import LoginNode, lacks_views, login_of, takes_join
from commands.machines.nodes import known_nodes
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
    is_draining: bool


async def identity(call: Call) -> None:
    """leoronic_identity [--viewless]: print a NodeIdentity as JSON.

    It waits until views have been tried.

    --viewless   instead list USER@ADDRESS of the machines for `join --fix`
    """
    options, _ = call.parse(0, 0, "viewless")
    if "viewless" in options:
        await call.print_all([json.dumps(await _viewless_logins(call)) + "\n"])
        return
    await call.role.task_files.has_mounted()
    offer = call.core.executor.offer
    config = call.role.config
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
        is_draining=offer["draining"],
    )
    await call.print_all([json.dumps(own) + "\n"])


async def _viewless_logins(call: Call) -> list[str]:
    nodes = cast("list[LoginNode]", await known_nodes(call))
    here = call.core.executor.offer["address"]
    logins = (login_of(n) for n in nodes if lacks_views(n) and takes_join(n, here))
    return list(dict.fromkeys(logins))
