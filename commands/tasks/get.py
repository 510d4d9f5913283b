"""Files on request: leoronic_get, leoronic_send_file and leoronic_get_all_files.

Nodes are served one after the other, because the network is the limit. A node or task
that fails is reported, the others go on, and the call returns 1.
"""

from __future__ import annotations

import os
import re
import stat
from typing import Awaitable, Callable

from commands.following import lookup, reasons
from commands.machines.nodes import KnownNode, own_nodes
from commands.port.call import Call
from commands.port.errors import Refused, UsageError
from commands.port.wording import amount, counted, listed, quoted
from node.contents.delivery_notes import DELIVERED
from node.contents.filesystem import make_directories
from node.delivery.delivery import DeliveryStatus
from node.errors import words
from records.record import Record, State

UNSAFE_IN_NAME = re.compile(r"[^A-Za-z0-9._@-]")
STOPPING_S = 15.0  # a deleted task has stopped by then, if its node is alive


async def get(call: Call) -> int:
    """leoronic_get ID|NAME [DEST]: fetch the files that tasks have written.

    They go into DEST, or else into this directory. Nothing there is overwritten: a
    file that differs becomes NAME.1. Use it for results that could not be
    delivered, and for those of a task that was stopped or deleted.
    """
    name, *given = call.parse(1, 2)[1]
    directory = os.path.abspath(call.path("".join(given) or "."))
    chosen = await lookup.select(call, [name])
    fetched = failed = 0
    for number, record in enumerate(chosen, 1):
        call.progress(f"fetching the files of task {number} of {len(chosen)}")
        record = await _settled(call, record, directory)
        if record.left()[1]:
            fetched += 1
            failed += not await _fetch(call, record, directory)
    if not fetched:
        raise Refused(f"{reasons.ending(chosen[0])}, and has left no files")
    return 1 if failed else 0


async def _settled(call: Call, record: Record, directory: str) -> Record:
    """Wait until a deleted task has stopped, or a delivery to here is finished."""
    core = call.core
    deadline = core.now + STOPPING_S
    while True:
        record = core.queue.records.get(record.key, record)
        if record.state is State.DELETED and record.living() and core.now < deadline:
            await call.wait_for_change(deadline)
        elif core.is_coming(record) and record.home.directory == directory:
            await call.wait_for_change(core.now + STOPPING_S)
        else:
            return record


async def _fetch(call: Call, record: Record, directory: str) -> bool:
    """Fetch one task's files; return whether all of them arrived."""
    node = call.ghost or call.core.me.node_id
    status, text = await call.role.task_files.fetch(record, node, directory)
    if status is DeliveryStatus.LOST:
        again = f"leoronic_retry {record.shown}"
        text = f"no node that is up has its files. To run it again, type: {again}"
    elif status is DeliveryStatus.UNREACHABLE:
        text = "the connection broke before all its files arrived. Try again"
    elif status is DeliveryStatus.FAILED:
        text = f"not all its files could be written: {text}"
    if text != DELIVERED:
        call.err(f"{lookup.title(record)}: {text}")
    return status is DeliveryStatus.DELIVERED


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
        _report_backups(call, node, receipt.backups)
        if receipt.problems:
            raise OSError("; ".join(receipt.problems))
        call.line(f"{node['name']} has {what}")

    return await _for_each(call, nodes, "sending " + what, send)


def _readable_size(path: str) -> int:
    status = os.stat(path)
    if not stat.S_ISREG(status.st_mode):
        raise OSError("it is not a regular file")
    open(path, "rb").close()
    return status.st_size


async def get_all_files(call: Call) -> int:
    """leoronic_get_all_files [DEST]: copy each node's working directory to here.

    The copies go to DEST/NODE/, and only what has changed is transferred. A copy
    that you have edited is kept as NAME.~1~. The program, the cookie, the state
    and the hidden names of a home directory are left out.
    """
    given = (call.parse(0, 1)[1] or ["."])[0]
    destination = os.path.abspath(call.path(given))
    nodes = await own_nodes(call)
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
        _report_backups(call, node, copy.backups)
        if copy.left_out:
            call.err(f"{node['name']}: left out {listed(copy.left_out)}")
        if copy.missing:
            raise OSError("couldn't copy " + listed(copy.missing))

    return await _for_each(call, nodes, "copying what is new", collect)


def _report_backups(call: Call, node: KnownNode, backups: list[str]) -> None:
    if backups:
        call.err(f"{node['name']}: what was replaced is kept as {listed(backups)}")


async def _for_each(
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
