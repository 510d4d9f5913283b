"""leoronic_nodes, and how other verbs find and address nodes.

A ghost answers the verbs that concern itself, so what they use here must not need
anything that only a comrade's core has.
"""

from __future__ import annotations

import json
from itertools import chain
from typing import TYPE_CHECKING, Mapping, cast

from cluster.replication.membership import GONE_SILENT_S, in_order
from cluster.working.pausing import BY_USER
from commands.port.call import Call
from commands.port.columns import TextTable, cut, width_of
from commands.port.errors import NoComrade, Refused
from commands.port.short_names import ShortNames, is_shown_as
from commands.port.wording import quoted, typed
from node.links.services import Service
from node.terminal import printable
from node.view.abilities import NO_OVERLAY
from node.wire import LinkProblem
from records.compat import TypedDict
from records.node_properties import is_managed
from records.units import format_size

if TYPE_CHECKING:
    from cluster.core import Core


HEADINGS = "ADDRESS NAME ROLE STATE CORES MEMORY DISK RUNNING TAGS".split()
ELASTIC = {"NAME": 10, "ROLE": 15, "TAGS": 8}
NO_TAGS = "-"
WAIT_S = 60.0  # a node or a disk that is silent for this long is hanging
ORDER_S = 5.0  # for a node to confirm that it stops or drains
GHOST_ANSWER_S = 0.1  # an answer to a ghost has left by then
MEASURE_S = 0.02  # for this node to find out what is free
QUIET_S = 1.0  # without a run; by then a grant that was under way has arrived
# Scripts may compare these reasons, so --json keeps the words of earlier releases.
JSON_REASONS: dict[str | None, str] = {
    BY_USER: "leoronic_pause was called",
    NO_OVERLAY: "its working directory cannot hold an overlay",
}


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
    view: bool
    no_view: str | None  # why
    resources: dict[str, int]
    speed: float | None  # of one core, relative to the caller's machine


class KnownNode(NodeRow):
    """A node as other verbs address it."""

    id: str
    diskless: bool
    behind_nat: bool


def runs_from_image(node: Mapping[str, object]) -> bool:
    """Return whether a KnownNode's program, cookie and peers are fixed in an image.

    Nobody can log in to such a node, and only a new image changes it for good.
    """
    return bool(node.get("diskless"))


async def nodes(call: Call) -> None:
    """leoronic_nodes [--json]: list the machines.

    ROLE     a comrade holds the whole queue; a ghost only runs tasks
    STATE    ready, paused, draining, suspect (briefly silent) or lost
    CORES    free cores / all cores; a comrade with ghosts (tag clairvoyant)
             keeps one of several for them
    MEMORY   free memory
    DISK     free space in the working directory
    --json   all fields, including each node's version and speed, as a JSON list
    """
    options, _ = call.parse(0, 0, "json")
    call.core.refresh()
    await call.wait_for_change(call.core.now + MEASURE_S)
    if "json" in options:
        rows = list(node_rows(call.core, call.ghost).values())
        for row in rows:
            row["paused"] = JSON_REASONS.get(row["paused"], row["paused"])
            row["no_view"] = JSON_REASONS.get(row["no_view"], row["no_view"])
        await call.print_all([json.dumps(rows) + "\n"])
        return
    heading, entries = table(call.core, call.width)
    for line in chain([heading], *entries):
        call.line(line)
    if not call.width:
        for row in node_rows(call.core).values():
            if row["state"] == "paused":
                call.err(f"{row['name']} is paused: {row['paused']}")
    strangers = cast(Mapping[str, LinkProblem], call.role.health()["strange"])
    for address, why in strangers.items():
        call.err(f"{address} is not a node of this cluster: {why}")


def table(core: Core, width: int) -> tuple[str, list[list[str]]]:
    """Format the nodes. Return the headings, and the lines of each node.

    On a terminal, a node that is paused or has no views gets a line with the reason.
    """
    rows = list(node_rows(core).values())
    cells = [_cells(row, is_brief=bool(width)) for row in rows]
    layout = TextTable(HEADINGS, cells, width, ELASTIC)
    at = HEADINGS.index("NAME")
    names = ShortNames(each[at] for each in cells)
    for each in cells if width else ():
        each[at] = names.fit(each[at], layout.room_under("NAME"))
    entries = [_lines(layout, each, width) for each in cells]
    for row, entry in zip(rows, entries):
        if width and row["state"] == "paused":
            note = f"  paused: {row['paused']}"
            advised = f"{note}. To end that: leoronic_resume {typed(row['name'])}"
            if row["paused"] == BY_USER and len(advised) <= width:
                note = advised
            entry.append(cut(printable(note), width))
        if width and row["resources"]:
            counts = (f"{name}={count}" for name, count in row["resources"].items())
            entry.append(cut("  resources: " + " ".join(counts), width))
        if width and row["no_view"]:
            note = f"  cannot use your programs: {row['no_view']}"
            entry.append(cut(printable(note), width))
    return layout.heading, entries


def _lines(layout: TextTable, cells: list[str], width: int) -> list[str]:
    """Format a node's row. Tags that would be cut off follow below it."""
    *others, tags = cells
    line = layout.line(cells)
    if line.endswith(tags) or tags == NO_TAGS:
        return [line]
    below = ["  tags:"]
    for tag in tags.split():
        if width_of(f"{below[-1]} {tag}") > width:
            below.append("   ")
        below[-1] += " " + tag
    return [layout.line([*others, ""]), *below]


def _cells(row: NodeRow, is_brief: bool) -> list[str]:
    name = row["name"]
    clairvoyant = row["clairvoyant"] or ""
    if is_brief:  # Nodes that share a name are called name@address, which is too wide.
        name = name.partition("@")[0]
        clairvoyant = clairvoyant.partition("@")[0]
    role = f"{row['role']} of {clairvoyant}" if clairvoyant else row["role"]
    cores = f"{row['cores_free']}/{row['cores']}"
    free = [format_size(row["memory_free"]), format_size(row["disk_free"])]
    cells = [row["address"], name, role, row["state"], cores, *free]
    return list(
        map(printable, [*cells, str(row["running"]), " ".join(row["tags"]) or NO_TAGS])
    )


def node_rows(core: Core, ghost: str = "") -> dict[str, NodeRow]:
    """Return all nodes by id, in the order of their addresses.

    Speeds are relative to the ghost that the caller is at, or else to this node.
    """
    everyone = core.members.everyone()
    names = core.members.names()
    addresses = in_order({facts["address"] for facts in everyone.values()})
    ids = sorted(everyone, key=lambda i: addresses.index(everyone[i]["address"]))
    speeds = _speeds(core, ghost or core.me.writer)
    return {i: _node_row(core, i, names, speeds.get(i)) for i in ids}


def _speeds(core: Core, own_writer: str) -> dict[str, float]:
    """Return the speeds of the present nodes by id, to three significant digits."""
    workers = core.scheduler.workers
    speed_of = core.scheduler.speed_of
    if own_writer not in workers:
        return {}
    unit = speed_of(workers[own_writer], core.now)
    ratios = ((w.node_id, speed_of(w, core.now) / unit) for w in workers.values())
    return {node_id: float(f"{ratio:.3g}") for node_id, ratio in ratios}


def _node_row(
    core: Core, node_id: str, names: Mapping[str, str], speed: float | None
) -> NodeRow:
    members = core.members
    facts = members.facts_of(node_id)
    worker = core.scheduler.workers.get(facts["writer"])
    if worker is not None:
        cores, memory, disk = worker.free()
    else:  # It is lost: show what it reported last.
        cores = facts["cores"]
        memory = facts["memory"]
        disk = facts["free_disk"]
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
        "view": not facts["viewless"],
        "no_view": facts["viewless"] or None,
        "resources": dict(facts["resources"]),
        "speed": speed,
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
    """Return the nodes that the user manages."""
    return [node for node in await known_nodes(call) if is_managed(node["tags"])]


async def known_nodes(call: Call) -> list[KnownNode]:
    """Return all nodes. This also works on a ghost, which asks its clairvoyant."""
    answer = await call.role.streams.ask("", Service.NODES, WAIT_S)
    if not answer:
        raise NoComrade(call.role.failed_dials())
    return cast("list[KnownNode]", answer["nodes"])


def nodes_called(core: Core, word: str) -> list[str]:
    """Return the ids of the nodes with this name, address or name@address."""
    found = []
    for node_id, shown in core.members.names().items():
        facts = core.members.facts_of(node_id)
        names = shown.lower(), facts["name"].lower()
        is_short = any(is_shown_as(name, word.lower()) for name in names)
        if is_short or word.lower() in (*names, facts["address"]):
            found.append(node_id)
    return found


def find_node(core: Core, word: str) -> str:
    """Return the id of the one reachable node that a word means."""
    found = nodes_called(core, word)
    if not found:
        raise Refused(f"there is no node {quoted(word)}. See: leoronic_nodes")
    reachable = [node_id for node_id in found if core.way_to(node_id) is not None]
    if not reachable:
        raise Refused(f"{quoted(word)} can't be reached. See: leoronic_nodes")
    if len(reachable) > 1:
        names = " or ".join(sorted(map(core.members.shown_name, reachable)))
        raise Refused(f"{len(reachable)} nodes are called {quoted(word)}. Type {names}")
    return reachable[0]


def node_or_this(core: Core, words: list[str]) -> str:
    return find_node(core, words[0]) if words else core.me.node_id


async def send_order(call: Call, node_id: str, service: Service, **args: bool) -> int:
    """Tell a node to do something. Return 1 if it does not confirm."""
    if await call.role.streams.ask(node_id, service, ORDER_S, **args):
        return 0
    call.err(f"{call.core.members.shown_name(node_id)} does not answer")
    return 1
