"""leoronic_get_all_files: collect every node's working directory."""

from __future__ import annotations

import os
import re

from commands.machines.nodes import KnownNode, own_nodes
from commands.port.call import Call
from commands.port.errors import Refused
from commands.port.wording import amount, counted, listed, quoted
from commands.tasks.each_node import for_each, report_backups
from node.config.node_settings import place_notice
from node.contents.filesystem import make_directories
from node.errors import words

UNSAFE_IN_NAME = re.compile(r"[^A-Za-z0-9._@-]")


async def get_all_files(call: Call) -> int:
    """leoronic_get_all_files [DEST]: copy each node's working directory to here.

    The copies go to DEST/NODE/, and only what has changed is transferred. A copy
    that you have edited is kept as NAME.~1~. The program, the cookie, the state
    and the hidden names of a home directory are left out.
    """
    given = (call.parse(0, 1)[1] or ["."])[0]
    destination = os.path.abspath(call.path(given))
    nodes = await own_nodes(call)
    call.err(place_notice(call.role.config))
    try:
        await call.in_thread(make_directories, destination)
    except OSError as error:
        raise Refused(f"can't write to {quoted(given)}: {words(error)}") from None

    async def collect(node: KnownNode) -> None:
        name = UNSAFE_IN_NAME.sub("_", node["name"]).lstrip(".-") or node["address"]
        into = os.path.join(destination, name)
        copy = await call.role.task_files.folder.collect(node["id"], into)
        new = f"{copy.new_files} new, {amount(copy.new_bytes)} came"
        call.line(f"{into}: {counted(copy.files, 'file')}, {new}")
        report_backups(call, node, copy.backups)
        if copy.left_out:
            call.err(f"{node['name']}: left out {listed(copy.left_out)}")
        if copy.missing:
            raise OSError("couldn't copy " + listed(copy.missing))

    return await for_each(call, nodes, "copying what is new", collect)
