"""leoronic_send_file: copy a file into every node's working directory."""

from __future__ import annotations

import os
import stat

from commands.machines.nodes import KnownNode, own_nodes
from commands.port.call import Call
from commands.port.errors import Refused, UsageError
from commands.port.wording import amount, quoted
from commands.tasks.each_node import for_each, report_backups
from node.errors import words


async def send_file(call: Call) -> int:
    """leoronic_send_file FILE [TAG]: put a file into each node's working directory.

    With TAG, only the nodes that have that tag get it. A different file of the same
    name is kept as NAME.~1~. A task can wait for it with worker:has_file.
    """
    given, *tags = call.parse(1, 2)[1]
    path = call.path(given)
    nodes = [node for node in await own_nodes(call) if set(tags) <= set(node["tags"])]
    if not nodes:
        raise Refused(f"no node has the tag {quoted(tags[0])}. See: leoronic_nodes")
    try:
        size = await call.in_thread(_readable_size, path)
    except OSError as error:
        raise UsageError(f"can't read {quoted(given)}: {words(error)}") from None
    what = f"{os.path.basename(path)}, {amount(size)}"

    async def send(node: KnownNode) -> None:
        receipt = await call.role.task_files.folder.send(node["id"], path)
        report_backups(call, node, receipt.backups)
        if receipt.problems:
            raise OSError("; ".join(receipt.problems))
        call.line(f"{node['name']} has {what}")

    return await for_each(call, nodes, "sending " + what, send)


def _readable_size(path: str) -> int:
    status = os.stat(path)
    if not stat.S_ISREG(status.st_mode):
        raise OSError("it is not a regular file")
    open(path, "rb").close()
    return status.st_size
