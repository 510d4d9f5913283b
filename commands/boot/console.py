"""leoronic_console: the screen of a PC that has booted from a stick.

The node draws it, since a second Python would take memory from the tasks.
"""

from __future__ import annotations

import glob
from typing import Iterator, Mapping, Sequence

from cluster.ghostcore import GhostCore
from commands.following.lookup import title
from commands.port.call import Call
from commands.port.columns import cut
from commands.port.wording import counted, listed
from net import Mismatch
from node.config.homes import CARDS
from node.disk import free_bytes
from node.kernel.resources import read_numbers
from node.links import beacons
from node.terminal import printable
from records.compat import NamedTuple
from records.units import format_size

REDRAW_S = 2.0
COLUMNS, TASKS_SHOWN = 76, 8  # so that it fits into 80 x 24
TO_TOP, CLEAR_LINE, CLEAR_REST = "\033[H", "\033[K", "\033[J"
MISMATCHES = {
    Mismatch.NEWER_PROTOCOL: "a newer protocol than this stick",
    Mismatch.OLDER_PROTOCOL: "an older protocol than this stick",
    Mismatch.COOKIE: "a different cookie",
}
FOOTER = (
    "This PC runs from memory and never uses its disks. You can remove the stick.",
    "To shut down, press the power button briefly.",
)


class Connectivity(NamedTuple):
    """How far a PC has got towards its cluster."""

    has_cable: bool
    address: str
    port: int
    others: Sequence[str]  # the names of the nodes that it works with
    are_all_diskless: bool
    mismatches: Mapping[str, Mismatch]  # by address


async def console(call: Call) -> None:
    """leoronic_console: keep this node's state on a terminal, until interrupted."""
    shown: list[str] = []
    while True:
        lines = [cut(printable(line), COLUMNS) for line in await _screen(call)]
        if lines != shown:
            text = "".join(f"  {line}{CLEAR_LINE}\n" for line in lines)
            await call.print_all([TO_TOP + text + CLEAR_REST])
            shown = lines
        await call.sleep(REDRAW_S)


async def _screen(call: Call) -> list[str]:
    free = format_size(await call.in_thread(free_bytes, call.role.config.directory))
    offer = call.core.executor.offer
    found = _connectivity(call)
    cores = counted(offer["cores"], "core")
    memory = format_size(offer["memory"])
    sections = {
        "Name": [offer["name"]],
        "Address": [found.address or "none"],
        "Offers": [f"{cores}, {memory} of memory, {free} free for files"],
        "Cluster": membership_lines(found),
        "Work": list(_work(call)) or ["idle"],
    }
    rows = [
        f"{'' if number else heading:9}{line}"
        for heading, lines in sections.items()
        for number, line in enumerate(lines)
    ]
    return ["", f"Leoronic {offer['version']}", "", *rows, "", *FOOTER]


def _connectivity(call: Call) -> Connectivity:
    core = call.role.core
    role = call.role
    if isinstance(core, GhostCore):
        is_diskless = (
            {core.clairvoyant: False} if core.peer and core.clairvoyant else {}
        )
    else:
        workers = call.core.scheduler.workers.values()
        is_diskless = {
            w.name: not w.has_durable_storage
            for w in workers
            if w.writer != core.me.writer
        }
    carriers = set(glob.glob(f"{CARDS}/*/carrier")) - {f"{CARDS}/lo/carrier"}
    return Connectivity(
        has_cable=any(read_numbers(path) == [1] for path in carriers),
        address=next((own for own, _ in beacons.networks()), ""),
        port=role.config.port,
        others=sorted(is_diskless, key=lambda name: (is_diskless[name], name)),
        are_all_diskless=all(is_diskless.values()),
        mismatches=role.mismatches(),
    )


def membership_lines(found: Connectivity) -> list[str]:
    """Say whom a PC has joined, or the first reason why it has not, and the fix."""
    joined = f"joined, with {listed(list(found.others), 4)}"
    if not found.has_cable:
        return ["not joined: no cable", "Connect this PC to the router by Ethernet."]
    if not found.address:
        return ["not joined: no address yet", "The router must give it one by DHCP."]
    if not found.are_all_diskless:
        return [joined]
    # PCs from one outdated stick still find each other.
    lines = [joined, "No machine with a disk is connected."] if found.others else []
    for mismatch, text in MISMATCHES.items():
        for address in (a for a, how in found.mismatches.items() if how is mismatch):
            return [
                *lines,
                f"not joined: {address} has {text}",
                "To join it, make a new stick there: leoronic boot_image FILE",
            ]
    return lines or [
        "not joined: no cluster answers",
        "On your own machine, type: leoronic --background",
        f"Its firewall must let port {found.port} through, TCP and UDP.",
    ]


def _work(call: Call) -> Iterator[str]:
    executor = call.core.executor
    records = call.core.queue.records
    offer = executor.offer
    closed = offer["stuck"] or offer["paused"] or "it is drained" * offer["draining"]
    if closed:
        yield f"takes no tasks: {closed}"
    if offer["viewless"]:
        yield f"cannot use your programs: {offer['viewless']}"
    keys = (executor.mine.get(run_key, "") for run_key in call.role.sandbox.runs)
    running = list(filter(None, map(records.get, keys)))
    for record in running[:TASKS_SHOWN]:
        yield f"running {title(record)} for {record.adder}"
    if running[TASKS_SHOWN:]:
        yield f"and {len(running) - TASKS_SHOWN} more"
    if not isinstance(call.role.core, GhostCore) and call.core.deliveries.away:
        away = counted(len(call.core.deliveries.away))
        yield f"the results of {away} are not home yet; leave this PC on"
