"""A running cluster's cookie: its code, and replacing it (see keyring.py)."""

from __future__ import annotations

from commands.machines.nodes import KnownNode, own_nodes, runs_from_image
from commands.port.call import Call
from commands.port.errors import invalid_argument, parse_seconds
from node.config.cookie_code import code_of
from node.links.keyring import GRACE_S_MAX
from node.links.services import Service
from records.units import format_duration

GRACE_S_MIN = 10.0  # every linked node has the new cookie by then
SPREAD_S = 5.0  # to wait for one node; it normally takes milliseconds
POLL_S = 0.05


async def cookie_code(call: Call) -> None:
    """leoronic_cookie_code: print the newest cookie's code, for leoronic_cookie."""
    call.parse(0, 0)
    call.line(code_of(call.role.keyring.newest))


async def new_cookie(call: Call) -> int:
    """leoronic_new_cookie [--grace T]: give the running cluster a new cookie.

    Every reachable node replaces its cookie file, and no task is disturbed. A
    node that is off gets the new cookie if it returns within the grace period;
    after that, copy the file to it. Returns 1 if some node does not have it.

    This does not lock out someone who has the old cookie. For that, stop all
    nodes, remove the file from each, start one, and give the others its code.

    --grace T   how long the old cookie is still accepted: 10s to 366d
                (default 1d)
    """
    options, _ = call.parse(0, 0, "grace=")
    text = options.get("grace", "1d")
    grace_s = parse_seconds("--grace", text)
    if not GRACE_S_MIN <= grace_s <= GRACE_S_MAX:
        raise invalid_argument(
            "--grace", text, "Write a time from 10s to 366d, like 7d"
        )
    nodes = await own_nodes(call)
    rank = call.role.keyring.rotate(grace_s)
    missing = [node["name"] for node in nodes if not await _has(call, node, rank)]
    count = f"{len(nodes) - len(missing)} of {len(nodes)} nodes have the new cookie"
    grace = format_duration(grace_s)
    if any(runs_from_image(node) for node in nodes):
        call.err(
            "USB sticks keep the old cookie; make a new image: leoronic_boot_image"
        )
    if missing:
        call.line(
            f"{count}, not {', '.join(missing)}: a node that is back within {grace} "
            "gets it; after that, copy the file to it"
        )
        return 1
    call.line(f"{count}; the old one lets nodes in for another {grace}")
    return 0


async def _has(call: Call, node: KnownNode, rank: tuple[int, str]) -> bool:
    """Ask a node until it has saved this cookie or a newer one; return if it has."""
    deadline = call.core.now + SPREAD_S
    while node["state"] != "lost" and call.core.now < deadline:
        answer = await call.role.streams.ask(node["id"], Service.COOKIE, SPREAD_S)
        if not answer:
            break
        if answer["rank"] is not None and tuple(answer["rank"]) >= rank:
            if answer["problem"]:
                call.err(f"{node['name']}: {answer['problem']}")
            return True
        await call.sleep(POLL_S)
    return False
