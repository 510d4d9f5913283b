"""leoronic_config: show this node's settings."""

from __future__ import annotations

import json
import os
from itertools import chain

from commands.port.call import Call
from node.config import node_settings, setting_slips
from node.running import resources


async def config(call: Call) -> None:
    """leoronic_config [--json]: show the settings of this machine's running node.

    Each value is followed by its origin: environment, default or the machine.

    --json   a JSON list of objects with name, value, origin and meaning
    """
    options, _ = call.parse(0, 0, "json")
    cores, memory, _ = await call.in_thread(resources.measure)
    rows = await call.in_thread(node_settings.describe, call.role.config, cores, memory)
    if "json" in options:
        await call.print_all([json.dumps([row._asdict() for row in rows]) + "\n"])
    else:
        for line in chain.from_iterable(map(node_settings.lines_of, rows)):
            call.line(line)
    user_home = call.role.config.user_home
    for notice in await call.in_thread(setting_slips.notices, os.environ, user_home):
        call.err(notice)
