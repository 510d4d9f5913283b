"""What send_file and get_all_files share: one copy for each node, and its report.

Nodes are served one after the other, because the network is the limit. A node that
fails is reported, the others go on, and the call returns 1.
"""

from __future__ import annotations

from typing import Awaitable, Callable

from commands.machines.nodes import KnownNode
from commands.port.call import Call
from commands.port.wording import listed
from node.errors import words


def report_backups(call: Call, node: KnownNode, backups: list[str]) -> None:
    if backups:
        call.err(f"{node['name']}: what was replaced is kept as {listed(backups)}")


async def for_each(
    call: Call,
    nodes: list[KnownNode],
    what: str,
    action: Callable[[KnownNode], Awaitable[None]],
) -> int:
    """Do something with one node after the other; return the exit code."""
    code = 0
    for node in nodes:
        call.progress(f"{node['name']}: {what}")
        try:
            await action(node)
        except OSError as error:
            call.err(f"{node['name']}: {words(error)}")
            code = 1
    return code
