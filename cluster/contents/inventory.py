"""Which node has which large content, as far as this node knows. Pure (D6).

Each process reports its own *holdings*, and numbers its reports. Of two reports about
one content on one process the higher number wins, so reports may arrive in any order
and more than once. Nothing here is stored: a process reports its files at each start.

This knowledge only guides placement. If it is wrong, a copy fails or a worker fetches
what it lacks, and the report that follows corrects it.
"""

from __future__ import annotations

from collections import deque
from functools import lru_cache
from typing import Callable, Container, Iterable, Mapping

from cluster.frames import Holding, Presence
from records.compat import NamedTuple
from records.estimates import Estimate
from records.needs import File

FORGET_S = 600.0  # the holdings of a process that is absent this long are dropped
NUMBER_BITS = 30
_NOTHING: Mapping[str, Holding | int] = {}


class Places(NamedTuple):
    """The writers that have a content or are receiving it, whether present or not."""

    holders: tuple[str, ...] = ()
    receivers: tuple[str, ...] = ()

    @property
    def all(self) -> tuple[str, ...]:
        """Both kinds."""
        return self.holders + self.receivers


NOWHERE = Places()


@lru_cache(maxsize=256)  # It also makes equal places one object.
def _with(places: Places, writer: str, presence: Presence) -> Places:
    holders = set(places.holders) - {writer}
    receivers = set(places.receivers) - {writer}
    if presence is not Presence.GONE:
        (holders if presence is Presence.HERE else receivers).add(writer)
    return Places(tuple(sorted(holders)), tuple(sorted(receivers)))


def _packed(holding: Holding) -> Holding | int:
    """Return an original that has no base as one number. A library may have 100,000."""
    number, presence, source, estimates, changed = holding
    if presence is not Presence.HERE or source or changed or number >> NUMBER_BITS:
        return holding
    if len(estimates) > 1 or any(each.base for each in estimates):
        return holding
    return (estimates[0].size + 1 if estimates else 0) << NUMBER_BITS | number


def _unpacked(packed: int) -> Holding:
    size, number = divmod(packed, 1 << NUMBER_BITS)
    return Holding(number, Presence.HERE, "", (Estimate(size - 1, ""),) if size else ())


class Inventory:
    """The holdings of all processes, by writer and by digest."""

    def __init__(self) -> None:
        # This includes recent GONE ones; see `_packed`.
        self._by_writer: dict[str, dict[str, Holding | int]] = {}
        self._places: dict[str, Places] = {}  # by digest
        self.incoming: dict[tuple[str, str], str] = {}  # writer, digest -> source
        self.version = 0  # grows with every change
        # Each is called with the writer, the digest and the new holding.
        self.listeners: list[Callable[[str, str, Holding], None]] = []
        # It is called before those, with the digest, its old places and its new ones.
        self.on_moved: Callable[[str, Places, Places], None] = lambda *change: None
        self._gone: deque[tuple[float, str, str, int]] = deque()  # oldest first
        self._absent: dict[str, float] = {}  # writer -> since when

    def note(self, writer: str, digest: str, holding: Holding, now: float) -> None:
        """Take a report, unless a newer one is known."""
        known = self.report(writer, digest)
        if known is not None and known.number >= holding.number:
            return
        self._by_writer.setdefault(writer, {})[digest] = _packed(holding)
        self._move(writer, digest, holding.presence)
        if holding.presence is Presence.GONE:
            self._gone.append((now, writer, digest, holding.number))
        elif holding.presence is Presence.COMING:
            self.incoming[writer, digest] = holding.source
        self.version += 1
        for listener in self.listeners:
            listener(writer, digest, holding)
        self.expire(now)

    def _move(self, writer: str, digest: str, presence: Presence) -> None:
        self.incoming.pop((writer, digest), None)
        before = self.places(digest)
        after = _with(before, writer, presence)
        if after == before:
            return
        if after == NOWHERE:
            del self._places[digest]
        else:
            self._places[digest] = after
        self.on_moved(digest, before, after)

    def expire(self, now: float) -> None:
        """Drop the old reports of contents that are gone."""
        # A node that missed a GONE has forgotten that writer altogether by now.
        while self._gone and self._gone[0][0] < now - 2 * FORGET_S:
            _, writer, digest, number = self._gone.popleft()
            report = self.report(writer, digest)
            if report is not None and report.number == number:
                del self._by_writer[writer][digest]

    def forget_absent(self, present: Container[str], now: float) -> None:
        """Drop the holdings of processes that have not been present for a long time."""
        absent = [writer for writer in self._by_writer if writer not in present]
        self._absent = {writer: self._absent.get(writer, now) for writer in absent}
        for writer, since in self._absent.items():
            if now - since >= FORGET_S:
                for digest in self._by_writer.pop(writer):
                    self._move(writer, digest, Presence.GONE)

    def reported_by(self, writer: str) -> Iterable[str]:
        """Return the digests for which a process has a `report`."""
        return self._by_writer.get(writer, _NOTHING).keys()

    def report(self, writer: str, digest: str) -> Holding | None:
        """Return a process's newest report about a content, if it is remembered."""
        found = self._by_writer.get(writer, _NOTHING).get(digest)
        return _unpacked(found) if isinstance(found, int) else found

    def source_of(self, writer: str, digest: str) -> str:
        """Return the id of the node that has sent a content to a process, or ''."""
        report = self.report(writer, digest)
        return report.source if report else ""

    def places(self, digest: str) -> Places:
        """Return where a content is."""
        return self._places.get(digest, NOWHERE)

    def holders(self, digest: str) -> tuple[str, ...]:
        """Return the writers that have a content completely, present or not."""
        return self._places.get(digest, NOWHERE).holders

    def estimates(self, digest: str) -> list[Estimate]:
        """Return the ways in which less than a whole content travels, best first."""
        holdings = filter(
            None, (self.report(w, digest) for w in self.places(digest).all)
        )
        return sorted(each for holding in holdings for each in holding.estimates)

    def has(self, writer: str, digest: str) -> bool:
        """Return whether a process has a content completely."""
        return writer in self._places.get(digest, NOWHERE).holders

    def travel(self, file: File, *writers: str) -> Estimate:
        """Return the least that travels of a content, with a base that these all have.

        Without writers, that is what travels to a node that has no base.
        """
        for estimate in self.estimates(file.digest):
            has_base = writers and all(self.has(w, estimate.base) for w in writers)
            if (has_base or not estimate.base) and 0 < estimate.size < file.size:
                return estimate
        return Estimate(file.size, "")

    def has_all(self, writer: str, files: Iterable[File]) -> bool:
        """Return whether a process has all these contents completely."""
        for file in files:
            if writer not in self._places.get(file.digest, NOWHERE).holders:
                return False
        return True
