"""Which node has which large content, as far as this node knows. Pure (D6).

Each process reports its own *holdings*, and numbers its reports. Of two reports about
one content on one process the higher number wins, so reports may arrive in any order
and more than once. Nothing here is stored: a process reports its files at each start.

This knowledge only guides placement. If it is wrong, a copy fails or a worker fetches
what it lacks, and the report that follows corrects it.
"""

from __future__ import annotations

from collections import deque
from typing import Callable, Container, Iterable, Mapping

from cluster.frames import Holding, Presence
from records.estimates import Estimate
from records.needs import File

FORGET_S = 600.0  # the holdings of a process that is absent this long are dropped
_NOBODY: Mapping[str, Holding] = {}


class Inventory:
    """The holdings of all processes, by writer and by digest."""

    def __init__(self) -> None:
        self.by_writer: dict[str, dict[str, Holding]] = {}  # includes recent GONE ones
        self._by_digest: dict[str, dict[str, Holding]] = {}  # excludes them
        self.incoming: dict[tuple[str, str], str] = {}  # writer, digest -> source
        self.version = 0  # grows with every change
        # Each is called with the writer, the digest and the new holding.
        self.listeners: list[Callable[[str, str, Holding], None]] = []
        self._gone: deque[tuple[float, str, str, Holding]] = deque()  # oldest first
        self._absent: dict[str, float] = {}  # writer -> since when

    def note(self, writer: str, digest: str, holding: Holding, now: float) -> None:
        """Take a report, unless a newer one is known."""
        holdings = self.by_writer.setdefault(writer, {})
        if digest in holdings and holdings[digest].number >= holding.number:
            return
        self._unindex(writer, digest)
        holdings[digest] = holding
        if holding.presence is Presence.GONE:
            self._gone.append((now, writer, digest, holding))
        else:
            self._by_digest.setdefault(digest, {})[writer] = holding
        if holding.presence is Presence.COMING:
            self.incoming[writer, digest] = holding.source
        self.version += 1
        for listener in self.listeners:
            listener(writer, digest, holding)
        self.expire(now)

    def _unindex(self, writer: str, digest: str) -> None:
        self.incoming.pop((writer, digest), None)
        if writer in self.copies(digest):
            del self._by_digest[digest][writer]
            if not self._by_digest[digest]:
                del self._by_digest[digest]

    def expire(self, now: float) -> None:
        """Drop the old reports of contents that are gone."""
        # A node that missed a GONE has forgotten that writer altogether by now.
        while self._gone and self._gone[0][0] < now - 2 * FORGET_S:
            _, writer, digest, holding = self._gone.popleft()
            if self.by_writer.get(writer, _NOBODY).get(digest) is holding:
                del self.by_writer[writer][digest]

    def forget_absent(self, present: Container[str], now: float) -> None:
        """Drop the holdings of processes that have not been present for a long time."""
        absent = [writer for writer in self.by_writer if writer not in present]
        self._absent = {writer: self._absent.get(writer, now) for writer in absent}
        for writer, since in self._absent.items():
            if now - since >= FORGET_S:
                for digest in self.by_writer.pop(writer):
                    self._unindex(writer, digest)

    def copies(self, digest: str) -> Mapping[str, Holding]:
        """Return the processes that have or are receiving a content, present or not."""
        return self._by_digest.get(digest, _NOBODY)

    def holders(self, digest: str) -> list[str]:
        """Return the writers that have a content completely, present or not."""
        copies = self.copies(digest).items()
        return [w for w, holding in copies if holding.presence is Presence.HERE]

    def estimates(self, digest: str) -> list[Estimate]:
        """Return the ways in which less than a whole content travels, best first."""
        holdings = self.copies(digest).values()
        return sorted(each for holding in holdings for each in holding.estimates)

    def has(self, writer: str, digest: str) -> bool:
        """Return whether a process has a content completely."""
        holding = self.copies(digest).get(writer)
        return holding is not None and holding.presence is Presence.HERE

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
        holdings = self.by_writer.get(writer, _NOBODY)
        for file in files:
            holding = holdings.get(file.digest)
            if holding is None or holding.presence is not Presence.HERE:
                return False
        return True
