"""The copies of large contents that a leader has ordered, and the links that they use.

Pure (D6). placement.py decides what is copied to which node; this module decides from
where, and whether it can start now.

1. Each node has one uplink and one downlink. A ghost's traffic also crosses both links
   of its clairvoyant, except that a large content goes directly from ghost to ghost.
   A ghost for which that has failed, as behind a firewall, is spared it for a while.
2. A link carries one large transfer at a time, so that the first task can start early.
   Small ones overlap, to hide the round trips between them. A transfer does not wait
   for less urgent ones, and no spare copy starts on a link that is feeding a worker.
   Sizes are those that travel, after compression or as differences.
3. The node on which a content originated sends it once. Every later copy comes from a
   node that has it or is still receiving it, so a shared file flows down a cascade.
   But a source that can send differences comes first, since it sends far less.
4. After a failure, that node is not sent that content for a time that doubles, and
   another source is preferred.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Callable, Tuple

from cluster.frames import Holding, Order, Presence
from cluster.owner import Owner
from cluster.scheduling.capacity import Worker
from cluster.scheduling.copying.stray_copies import StrayCopies
from cluster.scheduling.scheduler import Scheduler
from records.compat import NamedTuple
from records.estimates import Estimate
from records.needs import File
from records.record import Record

# A link takes another transfer while it carries fewer transfers and bytes than these.
OVERLAPS = ((4, 10 << 20), (8, 2 << 20))
RECEIPT_S = 5.0  # an order that is not confirmed by then was lost
RETRY_FIRST_S, RETRY_MOST_S = 1.0, 120.0
PAUSE_S = 0.5  # after a failure, a node is sent nothing else for this long
DIRECT_BYTES_MIN = 256 << 10  # less is not worth a connection between two ghosts
INDIRECT_S = 600.0  # after a direct transfer has failed, until the next is tried
UNKNOWN_SIZE = 1 << 40  # of a transfer that an earlier leader ordered

Hop = Tuple[str, str]  # the writers of a sender and of the next node on the way


class Urgency(IntEnum):
    """Why a content is copied; the smallest is the most urgent."""

    FEED = 0  # a worker is about to run a task that needs it
    SECOND = 1  # only one comrade has it (D10)
    SPREAD = 2  # so that any single comrade could finish the queue


class Transfer(NamedTuple):
    """A copy that is under way."""

    source: str  # a writer
    size: int  # of the content
    urgency: Urgency
    route: tuple[Hop, ...]
    is_direct: bool = False
    is_cancelled: bool = False
    travel: Estimate = Estimate(UNKNOWN_SIZE, "")


REMOVAL = Transfer("", 0, Urgency.SPREAD, (), is_cancelled=True)  # of a stray copy


class Backoff(NamedTuple):
    """A failure, and how long it is held against the next attempt."""

    until: float = 0.0
    delay: float = RETRY_FIRST_S / 2
    source: str = ""

    def again(self, now: float, source: str = "") -> Backoff:
        """Return the backoff after one more failure."""
        delay = min(2 * self.delay, RETRY_MOST_S)
        return Backoff(now + delay, delay, source)


NO_BACKOFF = Backoff()


class CopyOrders:
    """A leader's account of the transfers in its cluster. `dispatch` sends an order."""

    def __init__(
        self, scheduler: Scheduler, dispatch: Callable[[Order], None], owner: Owner
    ) -> None:
        self._scheduler = scheduler
        self._inventory = scheduler.inventory
        self._dispatch = dispatch
        self._owner = owner
        self.under_way: dict[str, dict[str, Transfer]] = {}  # by digest, then target
        scheduler.ordered = self.under_way
        self.ended = 0  # how many transfers have
        self._receipts: dict[tuple[str, str], float] = {}  # digest, target -> deadline
        self._sending: dict[str, list[Transfer]] = {}  # by the writer of each uplink
        self._receiving: dict[str, list[Transfer]] = {}
        self._backoffs: dict[str, dict[str, Backoff]] = {}  # by digest, then target
        self._paused: dict[str, float] = {}  # a target -> until when
        self._full: dict[str, Backoff] = {}  # targets that refuse spare copies
        self._indirect: dict[str, float] = {}  # a ghost -> until when
        self.strays = StrayCopies(scheduler.inputs, owner)
        self._inventory.listeners.append(self._on_holding)
        scheduler.inputs.unneeded_listeners.append(self._on_unneeded)

    # --- what is under way ------------------------------------------------------------

    def _add(self, digest: str, target: str, transfer: Transfer) -> None:
        self.under_way.setdefault(digest, {})[target] = transfer
        for sender, receiver in transfer.route:
            self._sending.setdefault(sender, []).append(transfer)
            self._receiving.setdefault(receiver, []).append(transfer)

    def _remove(self, digest: str, target: str) -> Transfer:
        self.ended += 1
        self._receipts.pop((digest, target), None)
        transfer = self.under_way[digest].pop(target)
        if not self.under_way[digest]:
            del self.under_way[digest]
        for hop in transfer.route:
            for links, writer in zip((self._sending, self._receiving), hop):
                links[writer].remove(transfer)
                if not links[writer]:
                    del links[writer]
        return transfer

    def _on_holding(self, writer: str, digest: str, holding: Holding) -> None:
        if writer not in self.under_way.get(digest, ()):
            return
        if holding.presence is Presence.COMING:
            if not self.under_way[digest][writer].is_cancelled:
                self._receipts.pop((digest, writer), None)
            return
        transfer = self._remove(digest, writer)
        now = self._owner.now
        is_spare = transfer.urgency is not Urgency.FEED
        if holding.presence is Presence.HERE:
            self._backoffs.get(digest, {}).pop(writer, None)
            if is_spare:
                self._full.pop(writer, None)
        elif not transfer.is_cancelled and self._is_needed(digest):
            backoffs = self._backoffs.setdefault(digest, {})
            backoffs[writer] = backoffs.get(writer, NO_BACKOFF).again(
                now, transfer.source
            )
            if transfer.is_direct:
                self._indirect[writer] = now + INDIRECT_S
            if is_spare:
                self._full[writer] = self._full.get(writer, NO_BACKOFF).again(now)
            else:
                self._paused[writer] = now + PAUSE_S

    def _on_unneeded(self, digest: str) -> None:
        self._backoffs.pop(digest, None)

    def _is_needed(self, digest: str) -> bool:
        scheduler = self._scheduler
        return scheduler.inputs.is_needed(digest) or digest in scheduler.traces.needed()

    def review(self) -> None:
        """Adopt an earlier leader's transfers, and end those that are pointless."""
        workers = self._scheduler.workers
        self._backoffs = {d: s for d, s in self._backoffs.items() if self._is_needed(d)}
        for (writer, digest), source_id in self._inventory.incoming.items():
            if writer in workers and writer not in self.under_way.get(digest, ()):
                self._adopt(digest, workers[writer], source_id)
        for digest, targets in list(self.under_way.items()):
            for target, transfer in list(targets.items()):
                deadline = self._receipts.get((digest, target))
                is_lost = deadline is not None and deadline <= self._owner.now
                is_useful = self._is_needed(digest) and transfer.source in workers
                if is_lost or target not in workers:
                    self._remove(digest, target)
                elif not (is_useful or transfer.is_cancelled):
                    self._remove(digest, target)
                    self._order(digest, target, transfer._replace(is_cancelled=True))
        self._paused = {w: at for w, at in self._paused.items() if w in workers}
        self._full = {w: one for w, one in self._full.items() if w in workers}
        self._indirect = {w: at for w, at in self._indirect.items() if w in workers}

    def remove_strays(self) -> None:
        """Order the removals that are due, even if another node leads by now."""
        while self.strays.due:
            digest, target = self.strays.due.pop()
            if target in self.under_way.get(digest, ()):
                self._remove(digest, target)
            self._order(digest, target, REMOVAL)

    def _adopt(self, digest: str, target: Worker, source_id: str) -> None:
        workers = self._scheduler.workers.values()
        source = next((w for w in workers if w.node_id == source_id), None)
        writer, route = (source.writer, _route(source, target)) if source else ("", ())
        self._add(
            digest, target.writer, Transfer(writer, UNKNOWN_SIZE, Urgency.FEED, route)
        )

    def is_urgent(self) -> bool:
        """Return whether any transfer is under way that is not just spreading."""
        transfers = (t for targets in self.under_way.values() for t in targets.values())
        return any(transfer.urgency is not Urgency.SPREAD for transfer in transfers)

    def keepers(self, digest: str) -> set[str]:
        """Return the present workers that have a content or are receiving it."""
        workers = self._scheduler.workers
        holders = {w for w in self._inventory.holders(digest) if w in workers}
        targets = self.under_way.get(digest, {}).items()
        return holders.union(w for w, transfer in targets if not transfer.is_cancelled)

    # --- starting one -----------------------------------------------------------------

    def has_failed(self, digest: str, writer: str) -> bool:
        """Return whether a node's last word on a content is a failed transfer."""
        return writer in self._backoffs.get(digest, ())

    def may_receive(self, target: Worker, digest: str, urgency: Urgency) -> bool:
        """Return whether recent failures allow sending a content to a node."""
        if target.stuck or target.is_stopping:
            return False
        until = self._backoffs.get(digest, {}).get(target.writer, NO_BACKOFF).until
        if urgency is Urgency.FEED:
            until = max(until, self._paused.get(target.writer, 0.0))
        else:
            until = max(until, self._full.get(target.writer, NO_BACKOFF).until)
        return until <= self._owner.now

    def has_free_source(self, file: File, urgency: Urgency = Urgency.FEED) -> bool:
        """Return whether any node with a content could start sending it to another."""
        uplinks = (
            self._sending.get(writer, []) for writer in self.keepers(file.digest)
        )
        return any(self._has_room(uplink, urgency) for uplink in uplinks)

    def feed(self, record: Record, file: File, target: Worker) -> bool:
        """Like `start`, for an input of a task that the target is about to run."""
        is_started = self.start(file, target, Urgency.FEED)
        if is_started:
            self.strays.on_sent(record, file, target.writer)
        return is_started

    def start(self, file: File, target: Worker, urgency: Urgency) -> bool:
        """Order a copy if its links are free; return whether they were."""
        if target.writer in self.under_way.get(file.digest, ()):
            return False  # It is being cancelled.
        if not self._has_room(self._receiving.get(target.writer, []), urgency):
            return False
        for source in self._best_sources(file, target):
            travel = self._inventory.travel(file, source.writer, target.writer)
            is_direct = self._may_go_directly(travel.size, source, target)
            route = _route(source, target, is_direct)
            if all(
                self._has_room(self._sending.get(sender, []), urgency)
                and self._has_room(self._receiving.get(receiver, []), urgency)
                for sender, receiver in route
            ):
                transfer = Transfer(
                    source=source.writer,
                    size=file.size,
                    urgency=urgency,
                    route=route,
                    is_direct=is_direct,
                    travel=travel,
                )
                self._order(file.digest, target.writer, transfer)
                return True
        return False

    def _has_room(self, link: list[Transfer], urgency: Urgency) -> bool:
        """Return whether a link that carries these transfers can take another."""
        if urgency > Urgency.FEED and any(t.urgency is Urgency.FEED for t in link):
            return False
        sizes = [t.travel.size for t in link if t.urgency <= urgency]
        return any(len(sizes) < count and sum(sizes) < size for count, size in OVERLAPS)

    def _may_go_directly(self, size: int, source: Worker, target: Worker) -> bool:
        return (
            all(end.clairvoyant and end.is_trusted for end in (source, target))
            and size >= DIRECT_BYTES_MIN
            and self._indirect.get(target.writer, 0.0) <= self._owner.now
        )

    def _best_sources(self, file: File, target: Worker) -> list[Worker]:
        """Return the equally good sources for a copy, the least busy first."""
        digest = file.digest
        source_of = self._inventory.source_of
        workers = self._scheduler.workers
        holders = {w for w in self._inventory.holders(digest) if w in workers}
        origins = {writer for writer in holders if not source_of(writer, digest)}
        failed = self._backoffs.get(digest, {}).get(target.writer, NO_BACKOFF).source
        ranked: dict[tuple[bool, bool, bool, bool, int], list[Worker]] = {}
        for writer in sorted(self.keepers(digest)):
            if self._is_supplied(digest, writer, holders):
                source = workers[writer]
                travel = self._inventory.travel(file, writer, target.writer)
                is_direct = self._may_go_directly(travel.size, source, target)
                route = _route(source, target, is_direct)
                is_reluctant = bool(
                    not source.is_permanent or source.stuck or source.is_stopping
                )
                uses_origin = any(sender in origins for sender, _ in route)
                is_whole = not travel.base
                cost = writer == failed, is_reluctant, is_whole, uses_origin, len(route)
                ranked.setdefault(cost, []).append(source)
        best = ranked[min(ranked)] if ranked else []
        return sorted(best, key=lambda w: len(self._sending.get(w.writer, ())))

    def _is_supplied(self, digest: str, writer: str, holders: set[str]) -> bool:
        """Return whether a node has a content, or an unbroken cascade brings it."""
        targets = self.under_way.get(digest, {})
        for _ in range(len(targets)):
            if writer not in targets or targets[writer].is_cancelled:
                break
            writer = targets[writer].source
        return writer in holders

    def _order(self, digest: str, target: str, transfer: Transfer) -> None:
        self._add(digest, target, transfer)
        self._receipts[digest, target] = self._owner.now + RECEIPT_S
        source = (
            ""
            if transfer.is_cancelled
            else self._scheduler.workers[transfer.source].node_id
        )
        order = Order(
            to=target,
            digest=digest,
            size=transfer.size,
            source=source,
            spare=transfer.urgency is not Urgency.FEED,
            direct=transfer.is_direct,
            base=transfer.travel.base,
            stray=transfer is REMOVAL,
        )
        self._dispatch(order)


def _route(source: Worker, target: Worker, is_direct: bool = False) -> tuple[Hop, ...]:
    """Return the hops between two nodes; a ghost is reached through its clairvoyant."""
    if is_direct:
        return ((source.writer, target.writer),)
    stops = [source.writer, source.clairvoyant, target.clairvoyant, target.writer]
    nodes = list(dict.fromkeys(filter(None, stops)))
    return tuple(zip(nodes, nodes[1:]))
