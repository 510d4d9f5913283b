"""The contents in this node's store, as its core knows them. Pure (D6).

The store reports here what arrives and what leaves. Changes of large contents become
this process's holdings in the inventory, and the leader's orders become Fetch effects.
"""

from __future__ import annotations

from typing import Callable

from cluster.contents.inventory import Inventory
from cluster.effects import Abandon, Fetch
from cluster.frames import Holding, Order, Presence
from cluster.owner import Owner
from records.digests import is_in_place
from records.estimates import Estimates
from records.record import SMALL_BYTES

_UNKNOWN = Holding(0, Presence.GONE, "")


class LocalContents:
    """What one process has, and what it is receiving on the leader's orders."""

    def __init__(self, writer: str, inventory: Inventory, owner: Owner) -> None:
        self.files: set[str] = set()  # the digests of all contents, small or large
        # Each is called with a digest and a number of bytes that were sent.
        self.sent_listeners: list[Callable[[str, int], None]] = []
        self._writer = writer
        self._inventory = inventory
        self._owner = owner
        self._reports = 0
        # By incoming content: the base that the leader chose.
        self._bases: dict[str, str] = {}

    # --- what the store reports -------------------------------------------------------

    def on_stored(self, digest: str, size: int) -> None:
        """Learn that a content is on this node's disk."""
        if digest not in self.files:
            self.files.add(digest)
            self._owner.turn_by(self._owner.now)
        holding = self._holding(digest)
        is_planned = size > SMALL_BYTES or is_in_place(digest)
        if is_planned and holding.presence is not Presence.HERE:
            self._report(digest, Presence.HERE, holding.source)

    def on_copied(self, digest: str, source: str) -> None:
        """Learn that a stored content is a copy of another node's, and no original."""
        holding = self._holding(digest)
        if holding.presence is Presence.HERE and not holding.source:
            self._report(digest, Presence.HERE, source, holding.estimates)

    def on_dropped(self, digest: str) -> None:
        """Learn that a content was deleted from this node's disk."""
        self.files.discard(digest)
        if self._holding(digest).presence is Presence.HERE:
            self._report(digest, Presence.GONE)

    def on_changed(self, digest: str, name: str) -> None:
        """Learn that the user's file which stood for a content has changed or gone."""
        self.files.discard(digest)
        self._report(digest, Presence.GONE, changed=name)

    def on_estimated(self, digest: str, estimates: Estimates) -> None:
        """Learn that less than all of a content that is here will have to travel."""
        holding = self._holding(digest)
        if holding.presence is Presence.HERE and estimates != holding.estimates:
            self._report(digest, Presence.HERE, holding.source, estimates)

    def on_fetch_failed(self, digest: str) -> None:
        """Learn that a Fetch has failed, or was refused for lack of room."""
        if self._holding(digest).presence is Presence.COMING:
            self._report(digest, Presence.GONE)

    def on_sent(self, digest: str, size: int) -> None:
        """Learn that this many more bytes of a content have gone to another node."""
        for listener in self.sent_listeners:
            listener(digest, size)

    def base_for(self, digest: str) -> str:
        """Return the content here from which another differs least, or ''."""
        bases = [each.base for each in self._inventory.estimates(digest)]
        ordered = self._bases.get(digest, "")
        return next((base for base in (ordered, *bases) if base in self.files), "")

    # --- what the leader orders -------------------------------------------------------

    def obey(self, order: Order) -> None:
        """Start or cancel a transfer. A report always follows, as the receipt."""
        digest = order.digest
        holding = self._holding(order.digest)
        is_coming = holding.presence is Presence.COMING
        if order.stray:
            self.files.discard(digest)
            self._report(digest, Presence.GONE)
            self._owner.emit(Abandon(digest, is_stray=True))
        elif digest in self.files:
            self._report(digest, Presence.HERE, holding.source, holding.estimates)
        elif not order.source:
            self._report(digest, Presence.GONE)
            if is_coming:
                self._owner.emit(Abandon(digest))
        elif is_coming:
            self._report(digest, Presence.COMING, holding.source)
        else:
            self._report(digest, Presence.COMING, order.source)
            self._bases[digest] = order.base
            fetch = Fetch(
                digest,
                order.size,
                order.source,
                is_spare=order.spare,
                is_direct=order.direct,
            )
            self._owner.emit(fetch)

    def _holding(self, digest: str) -> Holding:
        report = self._inventory.report(self._writer, digest)
        is_there = report is not None and report.presence is not Presence.GONE
        return report if report and is_there else _UNKNOWN

    def _report(
        self,
        digest: str,
        presence: Presence,
        source: str = "",
        estimates: Estimates = (),
        changed: str = "",
    ) -> None:
        self._reports += 1
        if presence is not Presence.COMING:
            self._bases.pop(digest, None)
        holding = Holding(self._reports, presence, source, estimates, changed)
        self._inventory.note(self._writer, digest, holding, self._owner.now)
        self._owner.turn_by(self._owner.now)
