"""Which comrade a ghost attaches to, and when it dials. Pure (D6).

A ghost listens for FIND_S, and dials the comrade at its index among those that it has
found, sorted by address. That comrade names all others; if the index then means another
one, the ghost moves there. When a link breaks it tries that clairvoyant once more, then
the others, round after round. A ghost that was given an address tries it first, and
keeps returning to it.
"""

from __future__ import annotations

from typing import Callable, Iterable, Sequence

from cluster.owner import NEVER
from cluster.replication.membership import in_order

FIND_S = 1.0  # answers on the LAN take 0.2 s
SPREAD_S = 0.8  # the ghosts of a lost clairvoyant reach the next one within this time
ROUND_S = 2.0  # from the last dial of a round to the first of the next
RETURN_S = 30.0  # a ghost that was given an address tries it this often


class Attachment:
    """One ghost's search for a clairvoyant.

    `wanted` is what the user gave: '', an index or an address. `luck` returns random
    numbers from 0 to 1, so that 200 ghosts do not all dial at once.
    """

    def __init__(self, wanted: str, luck: Callable[[], float]) -> None:
        is_address = "." in wanted
        self.index: int | None = None if is_address else int(wanted or 0)
        self.home = wanted if is_address else ""
        self.luck = luck
        self.known = {self.home} - {""}  # addresses named by the user or by a comrade
        self.at = ""  # the address of its clairvoyant
        self.dialling = ""
        self.due = NEVER  # the time of the next dial
        self.is_moving = False  # from its first comrade to the one that is meant
        self._to_dial: list[str] = []  # the addresses to dial next

    def begin(self, addresses: Iterable[str], now: float) -> None:
        """Start the search, with addresses that are known from before."""
        self.known.update(addresses)
        self.due = now + FIND_S
        if self.home:
            self._to_dial = [self.home]
            self.due = now

    def find(self, address: str) -> None:
        """Learn of a comrade that has just answered; it is dialled next."""
        if address not in self._to_dial:
            self._to_dial.insert(0, address)

    def next(self, now: float) -> str:
        """Return the address to dial now, or ''."""
        if now < self.due:
            return ""
        if self.at:  # It is attached, but not to the address that it was given.
            addresses = [self.home]
        else:
            addresses = self._to_dial or in_order(self.known)
        self._to_dial = addresses if self.index is None else in_order(addresses)
        self.due = NEVER if addresses else now + ROUND_S
        self.dialling = ""
        if addresses:
            self.dialling = self._to_dial.pop((self.index or 0) % len(addresses))
        return self.dialling

    def on_up(self, now: float) -> None:
        """Learn that the dial has succeeded."""
        self.at = self.dialling
        self.dialling = ""
        self._to_dial = []
        self.is_moving = False
        self.due = now + RETURN_S if self.home not in ("", self.at) else NEVER

    def is_meant(self, addresses: Sequence[str]) -> bool:
        """Return whether the index means this comrade, now that all are known.

        If it does not, the right one is dialled next. Only the first link is judged.
        """
        self.known.update(addresses)
        index = self.index
        self.index = None
        if index is None or not addresses:
            return True
        meant = in_order(addresses)[index % len(addresses)]
        self._to_dial = [] if meant == self.at else [meant]
        self.is_moving = bool(self._to_dial)
        return not self.is_moving

    def on_failed(self, now: float) -> None:
        """Learn that the dial has failed; the next address, or a new round, follows."""
        self.dialling = ""
        self.is_moving = self.is_moving and bool(self._to_dial)
        round_s = 0.0 if self._to_dial else ROUND_S * (1 + self.luck()) / 2
        self.due = now + (RETURN_S if self.at else round_s)

    def on_lost(self, now: float, may_be_there: bool) -> None:
        """Learn that the link has ended, and whether its comrade is worth a dial."""
        lost = self.at
        self.at = ""
        preferred = [*self._to_dial, self.home, lost]
        addresses = dict.fromkeys([*preferred, *in_order(self.known)])
        self._to_dial = [a for a in addresses if a and (a != lost or may_be_there)]
        if not self.dialling:
            self.due = now + SPREAD_S * (1 + self.luck()) / 2
