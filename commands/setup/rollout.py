"""Send a version to every node of the running cluster, and collect what became of it.

update_start.py distributes the version, and node/update/ restarts each node.
"""

from __future__ import annotations

import tempfile
import time
from typing import Iterator, Mapping

from commands.port.errors import CommandError
from commands.setup import client
from node.errors import words
from node.terminal import say
from node.update import UpdateError, pulse
from records.compat import NamedTuple

POLL_S = 0.5
STATUS_S = 10.0  # A running node answers sooner, even if another one is silent.


class NodeOutcome(NamedTuple):
    """What one node did with a version."""

    name: str
    problem: str  # '' if it runs that version now
    is_back: bool = True


def roll_out(archive: bytes, return_s: float) -> Iterator[NodeOutcome]:
    """Yield each node's outcome as it arrives. UpdateError: nothing was sent.

    A node gets `return_s` from the last sign that it is trying the version. A call
    blocks while this machine's node restarts, and that time does not count.
    """
    config = client.running_settings()
    addresses = {row["name"]: row["address"] for row in client.present_nodes()}
    with tempfile.TemporaryDirectory(prefix="leoronic-update-") as temporary:
        try:
            with open(f"{temporary}/archive", "wb") as file:
                file.write(archive)
        except OSError as error:
            raise no_room(error) from None
        nodes = client.ask_rows("update_start", f"{temporary}/archive")
    for row in nodes:
        if row["problem"]:
            yield NodeOutcome(row["name"], row["problem"])
    restarting = {row["ticket"]: row["name"] for row in nodes if not row["problem"]}
    yield from _outcomes(restarting, addresses, int(config["LEORONIC_PORT"]), return_s)


def _outcomes(
    restarting: dict[str, str], addresses: Mapping[str, str], port: int, return_s: float
) -> Iterator[NodeOutcome]:
    """Wait for the nodes, whose names are given by their tickets."""
    deadline = time.monotonic() + return_s
    awaited: set[str] = set()
    while restarting and time.monotonic() < deadline:
        time.sleep(POLL_S)
        answer_due = time.monotonic() + STATUS_S
        statuses = _statuses()
        deadline += max(0.0, time.monotonic() - answer_due)
        for row in statuses:
            if "awaits" in row:
                deadline = time.monotonic() + return_s
                if row["awaits"] not in awaited:
                    awaited.add(row["awaits"])
                    say(f"waiting for {row['awaits']}, which runs directly")
            if row["ticket"] in restarting:
                yield NodeOutcome(restarting.pop(row["ticket"]), row["problem"])
        for ticket, name in restarting.items():
            address = addresses.get(name)
            if address and pulse.is_echoing(address, port, ticket):
                deadline = time.monotonic() + return_s
    for name in restarting.values():
        yield NodeOutcome(name, "", is_back=False)


def no_room(error: OSError) -> UpdateError:
    """Return the error for a version that cannot be written to a temporary folder."""
    return UpdateError(f"{tempfile.gettempdir()} cannot hold it: {words(error)}")


def _statuses() -> list[Mapping[str, str]]:
    try:
        return client.ask_rows("update_status")
    except CommandError:  # This machine's node is restarting.
        return []
