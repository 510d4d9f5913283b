"""For `join` and `leave`: dial a machine whose node cannot dial this one.

Normally the new node dials the cluster. If that fails, as when this machine is behind
NAT, the other half sends its NetworkPosition, and this machine's comrade dials it
instead. A link works alike whichever end has dialled. If there is none, the advice
follows from what both ends have seen.
"""

from __future__ import annotations

import json
import os
import socket
from contextlib import suppress
from typing import Sequence

from commands.setup import client
from node.config.node_settings import is_unicast
from node.links import beacons
from node.links.discovery import REPORTED
from node.links.peers import resolve
from node.version import VERSION
from records.compat import NamedTuple

PROBE_S = 3.0  # A lost SYN is sent again after 1 s.
ADDRESSES_MAX = 4  # of one machine; each silent one costs a dial's 2 s
GHOST_NEEDS = (
    "a ghost must dial a comrade, and it cannot reach {peers}. This machine seems to "
    "be behind NAT, or on another network. Join a machine of that network as a "
    "comrade first, without --ghost. If there is one, open its port {port}"
)


class NetworkPosition(NamedTuple):
    """What a visited machine knows about its place in the network."""

    addresses: list[str]  # its own, the most promising first
    caller: str  # the address from which ssh came
    peers: list[str]  # which it dials
    port: str
    is_ghost: bool


class FailedDial(NamedTuple):
    """A row of the verb `dial`."""

    address: str
    how: str  # as Link.how
    why: str


# --- on the visited machine -----------------------------------------------------------


def ssh_ends() -> tuple[str, str]:
    """Return the address from which ssh came and the one that it reached, or ''."""
    words = os.environ.get("SSH_CONNECTION", "").split()
    return (words[0], words[2]) if len(words) > 2 else ("", "")


def own_addresses(chosen: str) -> list[str]:
    """Return where a comrade here may be reached. `chosen` is its LEORONIC_ADDRESS."""
    return [chosen] if chosen else [ssh_ends()[1], *dict(beacons.networks())]


def can_reach(peers: Sequence[str], port: int, may_broadcast: bool) -> bool:
    """Return whether a ghost here would find anything to connect to."""
    if any(_is_open(address, port) for address in peers):
        return True
    with suppress(OSError):  # Another program has the port.
        return may_broadcast and bool(beacons.find_cluster(port))
    return False


def _is_open(address: str, port: int) -> bool:
    with socket.socket() as probe:
        probe.settimeout(PROBE_S)
        return probe.connect_ex((address, port)) == 0


# --- on this machine ------------------------------------------------------------------


def dial(there: NetworkPosition, hostname: str) -> list[FailedDial]:
    """Have this machine's comrade dial a machine, which ssh has found at `hostname`.

    A tunnel or a forwarded port makes some of its addresses useless. Only a node with
    the cookie can answer, so trying them is safe.
    """
    addresses = there.addresses[:1]
    with suppress(OSError):
        addresses += resolve(hostname)[:1]
    usable = [
        address
        for address in dict.fromkeys([*addresses, *there.addresses])
        if is_unicast(address) and not address.startswith("127.")
    ]
    if there.is_ghost or not usable:
        return []
    rows = json.loads(client.ask("dial", *usable[:ADDRESSES_MAX]))
    return [FailedDial(*row) for row in rows]


def explain(there: NetworkPosition, failures: Sequence[FailedDial]) -> str:
    """Say why a machine has not met the cluster, and what to do."""
    peers = " or ".join(there.peers)
    port = there.port
    is_direct = there.caller in there.peers or not there.caller
    if there.is_ghost and not is_direct:
        return GHOST_NEEDS.format(peers=peers, port=port)
    versions = {node["version"] for node in client.present_nodes()} - {VERSION}
    if versions:
        return (
            f"this command has version {VERSION}, but the cluster runs "
            f"{min(versions)}. Type leoronic_update, and repeat this command"
        )
    for failure in failures:
        if failure.how in REPORTED:
            return f"at {failure.address}, {failure.why}"
    if is_direct or not failures:
        return (
            f"its node cannot reach {peers}; it keeps trying. "
            f"Open port {port} for TCP and UDP in the firewalls of both machines"
        )
    tried = " or ".join(failure.address for failure in failures)
    return (
        f"its node cannot reach {peers}, and this one cannot reach {tried}. Open port "
        f"{port} for TCP and UDP in its firewall, and repeat this command. Links do "
        "not pass through ssh, so a jump host or a forwarded port for ssh is not enough"
    )
