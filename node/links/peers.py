"""The addresses behind LEORONIC_PEERS, which may contain host names.

A lookup can block for long, so each runs in a thread of its own. A name is looked up
again only while no address of it is linked, since a machine may get a new one by DHCP.
"""

from __future__ import annotations

import socket
from typing import Callable, Sequence

from node.config.node_settings import is_unicast
from node.errors import words
from node.futures import spawn
from node.loop import Loop

RETRY_FIRST_S, RETRY_MOST_S = 2.0, 30.0  # between lookups; the wait doubles


def resolve(name: str) -> list[str]:
    """In a thread: return a host's IPv4 addresses, or raise OSError."""
    # As bytes, because a str would load the IDNA codec and its Unicode tables.
    entries = socket.getaddrinfo(
        name.encode(), None, socket.AF_INET, socket.SOCK_STREAM
    )
    return [str(entry[4][0]) for entry in entries if is_unicast(str(entry[4][0]))]


class Peers:
    """The peers that the user named.

    `is_linked(address)` says whether nothing more is needed there. `on_change` is
    called when a lookup has changed `addresses`.
    """

    def __init__(
        self,
        loop: Loop,
        entries: Sequence[str],
        is_linked: Callable[[str], bool],
        on_change: Callable[[], object],
    ) -> None:
        self.failures: dict[str, str] = {}  # names that could not be resolved, and why
        self._loop = loop
        self._is_linked = is_linked
        self._on_change = on_change
        self._literal = [entry for entry in entries if is_unicast(entry)]
        self._resolved: dict[str, list[str]] = {
            entry: [] for entry in entries if not is_unicast(entry)
        }
        self._pending: set[str] = set()
        self._retry_s = RETRY_FIRST_S
        self.refresh()

    @property
    def addresses(self) -> list[str]:
        """All addresses that are known now."""
        return sum(self._resolved.values(), self._literal)

    def refresh(self) -> None:
        """Look up the names that have no link, soon. Call it when a link is lost."""
        if self._resolved:
            self._loop.timers.setdefault(self._look_up_missing, self._loop.clock())

    def _look_up_missing(self) -> None:
        missing = [
            name
            for name, addresses in self._resolved.items()
            if not any(map(self._is_linked, addresses))
        ]
        if not missing:
            self._retry_s = RETRY_FIRST_S
            return
        self._loop.timers[self._look_up_missing] = self._loop.clock() + self._retry_s
        self._retry_s = min(2 * self._retry_s, RETRY_MOST_S)
        for name in missing:
            if name not in self._pending:
                spawn(self._look_up(name))

    async def _look_up(self, name: str) -> None:
        self._pending.add(name)
        try:
            addresses = await self._loop.in_thread(resolve, name)
        except OSError as error:  # The addresses from before are still worth trying.
            self.failures[name] = "this name can't be resolved (%s)" % words(error)
            return
        finally:
            self._pending.discard(name)
        self.failures.pop(name, None)
        if set(addresses) != set(self._resolved[name]):
            self._resolved[name] = addresses
            self._on_change()
