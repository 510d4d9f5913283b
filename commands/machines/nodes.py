"""Listing and steering nodes: nodes, tags, drain, stop and config.

What concerns the caller's own node also works on a machine that runs only a ghost, so
those verbs use nothing that only a comrade's core has.
"""

from __future__ import annotations

import json
import os
from itertools import chain
from typing import TYPE_CHECKING, Mapping, cast

from cluster.replication.membership import GONE_SILENT_S, in_order
from commands.port.call import ANY_NUMBER, Call
from commands.port.columns import cut, table_lines
from commands.port.errors import (
    NO_COMRADE,
    TIMED_OUT,
    Refused,
    Unreachable,
    invalid_argument,
    parse_seconds,
)
from commands.port.wording import counted, quoted
from node.config import node_settings, setting_slips
from node.links.services import Service
from node.running import resources
from node.terminal import printable
from node.units import format_size
from records.compat import TypedDict
from records.lease import is_borrowed

if TYPE_CHECKING:
    from cluster.core import Core

HEADINGS = "ADDRESS NAME ROLE STATE CORES MEMORY DISK RUNNING TAGS".split()
ELASTIC = {"NAME": 10, "ROLE": 15, "TAGS": 8}
TAG_CHARS_MAX = 200
WAIT_S = 60.0  # a node or a disk that is silent for this long is hanging
ORDER_S = 5.0  # for a node to confirm that it stops or drains
GHOST_ANSWER_S = 0.1  # an answer to a ghost has left by then
MEASURE_S = 0.02  # for this node to find out what is free
QUIET_S = 1.0  # without a run; by then a grant that was under way has arrived
DRAIN_POLL_S = 0.25  # a ghost's queue announces no changes


class NodeRow(TypedDict):
    """A node as --json shows it. New fields go at the end."""

    address: str
    name: str
    role: str
    state: str
    cores: int
    cores_free: int
    memory_free: int
    disk_free: int
    running: int
    tags: list[str]
    clairvoyant: str | None
    version: str
    paused: str | None  # why
    architecture: str


class KnownNode(NodeRow):
    """A node as other verbs address it."""

    id: str


async def nodes(call: Call) -> None:
    """leoronic_nodes [--json]: list the comrades and ghosts.

    STATE    ready, paused, draining, suspect (briefly silent) or lost
    CORES    free cores / all cores
    MEMORY   free memory
    DISK     free space in the working directory
    --json   all fields, including each node's version, as a JSON list
    """
    options, _ = call.parse(0, 0, "json")
    call.core.refresh()
    await call.wait_for_change(call.core.now + MEASURE_S)
    if "json" in options:
        rows = list(node_rows(call.core).values())
        await call.print_all([json.dumps(rows) + "\n"])
        return
    heading, entries = table(call.core, call.width)
    for line in chain([heading], *entries):
        call.line(line)
    if not call.width:
        for row in node_rows(call.core).values():
            if row["state"] == "paused":
                call.err(f"{row['name']} is paused: {row['paused']}")
    strangers = cast(Mapping[str, str], call.role.health()["strange"])
    for address, why in strangers.items():
        call.err(f"{address} is not a node of this cluster: {why}")


def table(core: Core, width: int) -> tuple[str, list[list[str]]]:
    """Format the nodes. Return the headings, and the lines of each node.

    On a terminal, a paused node gets a second line with the reason.
    """
    rows = list(node_rows(core).values())
    cells = [_cells(row, is_brief=bool(width)) for row in rows]
    heading, *lines = table_lines(HEADINGS, cells, width, ELASTIC)
    entries = [[line] for line in lines]
    for row, entry in zip(rows, entries):
        if width and row["state"] == "paused":
            entry.append(cut(printable(f"  paused: {row['paused']}"), width))
    return heading, entries


def _cells(row: NodeRow, is_brief: bool) -> list[str]:
    name, clairvoyant = row["name"], row["clairvoyant"] or ""
    if is_brief:  # Nodes that share a name are called name@address, which is too wide.
        name, clairvoyant = name.partition("@")[0], clairvoyant.partition("@")[0]
    role = f"{row['role']} of {clairvoyant}" if clairvoyant else row["role"]
    cores = f"{row['cores_free']}/{row['cores']}"
    free = [format_size(row["memory_free"]), format_size(row["disk_free"])]
    cells = [row["address"], name, role, row["state"], cores, *free]
    return list(
        map(printable, [*cells, str(row["running"]), " ".join(row["tags"]) or "-"])
    )


def node_rows(core: Core) -> dict[str, NodeRow]:
    """Return all nodes by id, in the order of their addresses."""
    everyone, names = core.members.everyone(), core.members.names()
    addresses = in_order({facts["address"] for facts in everyone.values()})
    ids = sorted(everyone, key=lambda i: addresses.index(everyone[i]["address"]))
    return {node_id: _node_row(core, node_id, names) for node_id in ids}


def _node_row(core: Core, node_id: str, names: Mapping[str, str]) -> NodeRow:
    members = core.members
    facts = members.facts_of(node_id)
    worker = core.scheduler.workers.get(facts["writer"])
    if worker is not None:
        cores, memory, disk = worker.free()
    else:  # It is lost: show what it reported last.
        cores, memory, disk = facts["cores"], facts["memory"], facts["free_disk"]
        if facts["free_memory"] is not None:
            memory = min(memory, facts["free_memory"])
    is_ghost = members.is_ghost(node_id)
    clairvoyant = members.place_of(node_id) if is_ghost and facts["at"] else ""
    return {
        "address": facts["address"],
        "name": names[node_id],
        "role": "ghost" if is_ghost else "comrade",
        "state": node_state(core, node_id),
        "cores": facts["cores"],
        "cores_free": max(cores, 0),
        "memory_free": max(memory, 0),
        "disk_free": max(disk, 0),
        "running": len(worker.runs) if worker is not None else 0,
        "tags": facts["tags"],
        "clairvoyant": names.get(clairvoyant),
        "version": facts["version"],
        "paused": facts["paused"] or None,
        "architecture": facts["architecture"],
    }


def node_state(core: Core, node_id: str) -> str:
    """Return a node's state as users see it."""
    members = core.members
    facts = members.facts_of(node_id)
    writer = facts["writer"]
    if writer not in members.missed:
        if facts["paused"]:
            return "paused"
        return "draining" if facts["draining"] else "ready"
    is_recent = core.now - members.missed[writer] < GONE_SILENT_S
    return "suspect" if is_recent and writer not in members.dead else "lost"


async def own_nodes(call: Call) -> list[KnownNode]:
    """Return the nodes that are not borrowed."""
    return [node for node in await known_nodes(call) if not is_borrowed(node["tags"])]


async def known_nodes(call: Call) -> list[KnownNode]:
    """Return all nodes. This also works on a ghost, which asks its clairvoyant."""
    answer = await call.role.streams.ask("", Service.NODES, WAIT_S)
    if not answer:
        raise Unreachable(NO_COMRADE)
    return cast("list[KnownNode]", answer["nodes"])


def find_node(core: Core, word: str) -> str:
    """Return the id of the reachable node with this name, address or name@address."""
    found = []
    for node_id, shown in core.members.names().items():
        facts = core.members.facts_of(node_id)
        if word.lower() in (shown.lower(), facts["name"].lower(), facts["address"]):
            found.append(node_id)
    if not found:
        raise Refused(f"there is no node {quoted(word)}. See: leoronic_nodes")
    reachable = [node_id for node_id in found if core.way_to(node_id) is not None]
    if not reachable:
        raise Refused(f"{quoted(word)} can't be reached. See: leoronic_nodes")
    if len(reachable) > 1:
        raise Refused(
            f"{len(reachable)} nodes are called {quoted(word)}. Type the address"
        )
    return reachable[0]


def _node_or_this(core: Core, words: list[str]) -> str:
    return find_node(core, words[0]) if words else core.me.node_id


# --- tags and settings ----------------------------------------------------------------


async def add_tag(call: Call) -> None:
    """leoronic_add_tag TAG...: give tags to this node, until it stops."""
    tags = _parse_tags(call)
    call.core.executor.tag(tags)
    meant = setting_slips.tags_meant(" ".join(tags))
    if meant:
        added = setting_slips.listed_tags(" ".join(tags))
        call.err(f"added {added}. You may mean: leoronic_add_tag {meant}")
    await call.wait_for_room()  # The scheduler sees them in the next turn.


async def del_tag(call: Call) -> None:
    """leoronic_del_tag TAG...: remove tags from this node."""
    executor, tags = call.core.executor, _parse_tags(call)
    unknown = [tag for tag in tags if tag not in executor.given_tags]
    executor.tag((), tags)
    await call.wait_for_room()
    if unknown:
        raise Refused(
            f"this node has no tag {' '.join(unknown)}. See: leoronic_get_tags"
        )


def _parse_tags(call: Call) -> list[str]:
    _, tags = call.parse(1, ANY_NUMBER)
    for tag in tags:
        if tag.split() != [tag] or not tag.isprintable() or len(tag) > TAG_CHARS_MAX:
            remedy = f"Write one word of at most {TAG_CHARS_MAX} characters"
            raise invalid_argument("TAG", tag, remedy)
    return tags


async def get_tags(call: Call) -> None:
    """leoronic_get_tags: print the tags that this node was given, one on each line.

    Its architecture, such as x86_64, is a tag too; leoronic_nodes shows it.
    """
    call.parse(0, 0)
    for tag in call.core.executor.given_tags:
        call.line(tag)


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


# --- draining and stopping ------------------------------------------------------------


async def drain(call: Call) -> int:
    """leoronic_drain [--timeout T] [NODE]: stop giving new tasks to a node.

    The node finishes what it is running. Without NODE, this node is drained.

    --timeout T   wait until it runs nothing. After T, return 124; the node
                  keeps draining
    """
    options, words = call.parse(0, 1, "timeout=")
    timeout = None
    if "timeout" in options:
        timeout = parse_seconds("--timeout", options["timeout"])
    node_id = _node_or_this(call.core, words)
    code = await _order(call, node_id, Service.DRAIN, is_on=True)
    if code or timeout is None:
        return code
    return await _wait_until_idle(call, node_id, timeout)


async def _wait_until_idle(call: Call, node_id: str, timeout: float) -> int:
    core = call.core
    deadline, busy_at = core.now + timeout, core.now
    while True:
        running = _count_runs(core, node_id)
        if running:
            busy_at = core.now
        if not running and core.now >= min(busy_at + QUIET_S, deadline):
            return 0
        if core.now >= deadline:
            call.err(
                f"timed out with {counted(running)} still running. The node keeps "
                "draining; to undo that, type: leoronic_undrain"
            )
            return TIMED_OUT
        await call.sleep(min(DRAIN_POLL_S, deadline - core.now))


def _count_runs(core: Core, node_id: str) -> int:
    if node_id == core.me.node_id:
        return len(core.executor.mine)
    worker = core.scheduler.workers.get(
        core.members.facts_of(node_id).get("writer", "")
    )
    return len(worker.runs) if worker is not None else 0


async def undrain(call: Call) -> int:
    """leoronic_undrain [NODE]: let a drained node take tasks again.

    Without NODE, this node is meant.
    """
    _, words = call.parse(0, 1)
    return await _order(
        call, _node_or_this(call.core, words), Service.DRAIN, is_on=False
    )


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
        chosen = [_node_or_this(core, words)]
    code = 0
    for node_id in chosen:
        if node_id != core.me.node_id:
            code |= await _order(call, node_id, Service.STOP)
        elif call.ghost:  # The answer has to reach the ghost first.
            call.role.loop.timers[call.role.stop] = core.now + GHOST_ANSWER_S
        else:
            call.role.stop()
            await call.control.stopped.wait()
    return code


async def _order(call: Call, node_id: str, service: Service, **args: bool) -> int:
    """Tell a node to do something. Return 1 if it does not confirm."""
    if await call.role.streams.ask(node_id, service, ORDER_S, **args):
        return 0
    call.err(f"{call.core.members.shown_name(node_id)} does not answer")
    return 1
