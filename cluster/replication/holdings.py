"""Gossip of the inventory: which holdings are sent on which link. Pure (D6).

The owner says whose holdings each peer must hear from this node. When a peer starts to
need a process's holdings it is sent all of them, and after that each change. So a new
link, or a new route around a broken one, makes up for whatever was lost.
"""

from __future__ import annotations

from itertools import islice
from typing import Callable, Iterable, Mapping

from cluster.contents.inventory import Inventory
from cluster.frames import Fields, Holding, Presence, parse_holds, parse_number
from cluster.owner import Owner
from cluster.replication.replication import Replication

FRAME_HOLDINGS = 300  # about 30 KB, and four times as much with bases


class HoldingReports:
    """The holdings that each peer still has to be sent."""

    def __init__(
        self, writer: str, inventory: Inventory, replicas: Replication, owner: Owner
    ) -> None:
        self._writer = writer
        self._inventory = inventory
        self._replicas = replicas
        self._owner = owner
        self._unsent: dict[str, dict[str, dict[str, None]]] = {}  # peer, writer, digest
        # The peers and writers with unsent holdings -> the kinds of those.
        self._behind: dict[tuple[str, str], set[Presence]] = {}
        # A comrade replaces this. It returns the reports that a peer can wait for.
        self.may_wait: Callable[[str], set[Presence]] = lambda peer: set()
        inventory.listeners.append(self._on_holding)

    def route(self, peer: str, writers: Iterable[str]) -> None:
        """Set the processes whose holdings a peer hears from this node."""
        former = self._unsent.get(peer, {})
        routed = {}
        for writer in writers:
            if writer in former:
                routed[writer] = former[writer]
            else:
                routed[writer] = dict.fromkeys(self._inventory.reported_by(writer))
                self._behind[peer, writer] = set(Presence)
        self._unsent[peer] = routed

    def on_lost(self, peer: str) -> None:
        """Forget a link."""
        self._unsent.pop(peer, None)

    def _on_holding(self, writer: str, digest: str, holding: Holding) -> None:
        for peer, routed in self._unsent.items():
            if writer in routed:
                routed[writer][digest] = None
                self._behind.setdefault((peer, writer), set()).add(holding.presence)

    def flush(self) -> None:
        """Send as much as the links' windows allow."""
        for (peer, writer), kinds in list(self._behind.items()):
            patient = self.may_wait(peer)
            if kinds <= patient and peer not in self._replicas.addressed:
                continue
            unsent = self._unsent.get(peer, {}).get(writer, {})
            while unsent and self._replicas.has_window(peer):
                digests = list(islice(unsent, FRAME_HOLDINGS))
                for digest in digests:
                    del unsent[digest]
                reports = ((d, self._inventory.report(writer, d)) for d in digests)
                holdings = {digest: each for digest, each in reports if each}
                self._replicas.send_numbered(
                    peer, "HOLDS", {"w": writer, "h": holdings}, may_wait=bool(patient)
                )
            if not unsent:
                unsent.clear()  # Only this gives the dictionary's memory back.
                del self._behind[peer, writer]

    def on_holds(self, peer: str, fields: Fields) -> None:
        """Receive holdings. A ghost may report only its own."""
        parse_number(fields)
        writer, holdings = parse_holds(fields)
        if self._replicas.boxes[peer].ghost not in ("", writer):
            raise ValueError("a ghost reports another node's files")
        if writer != self._writer:
            self._note_all(writer, holdings)
        self._replicas.confirm(peer, fields)

    def _note_all(self, writer: str, holdings: Mapping[str, Holding]) -> None:
        for digest, holding in holdings.items():
            self._inventory.note(writer, digest, holding, self._owner.now)
