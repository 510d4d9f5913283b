"""The core of a ghost: a worker without a queue, which works through one comrade.

Pure (D6); base.py explains how a role drives it. A ghost keeps only the records of the
tasks that it runs or ran, and of its own user's `run`. It uses a comrade's parts:
RunKeeper for its runs, and Replication with its *clairvoyant* as the only peer.

On a new link the ghost sends its records first and OFFER after them, so its clairvoyant
knows what runs here before it announces this ghost. The end of a run stays on this disk
until the clairvoyant confirms it, so a killed ghost reports it at its next start.

D2   A run that has ended stays ended, even if an older copy of its task arrives. A
     direct one is never repeated, so its task stays on the disk until it is purged.
D4   No run is stopped because a clairvoyant is gone.
D12  A clairvoyant that is silent for SILENT_S is left for the next one.
"""

from __future__ import annotations

from typing import Callable, Iterable, Mapping, Sequence

from cluster.attachment import Attachment
from cluster.base import Node
from cluster.effects import Dial, Log, Push, Rows
from cluster.frames import (
    Fields,
    GhostOffer,
    Offer,
    parse_news,
    parse_number,
    parse_order,
    parse_purged,
)
from cluster.owner import NEVER
from cluster.replication.membership import HEARTBEAT_S
from cluster.working.worker import Identity
from conditions import Condition
from records.ended import CauseKind, was_returned
from records.keys import LASTING, writer_of
from records.noted_disks import Disks
from records.record import UNFINISHED, Phase, Record, Run, State

__all__ = ["Attachment", "GhostCore"]

SILENT_S = 4.0  # shorter than the link's own timeout, so that the ghost can say BYE
AGAIN_S = 2.0  # until an end that could not be stored is reported again
# For the clairvoyant to confirm an end. No user waits for that, and asking again adds
# to the load that has delayed the answer: hundreds of ghosts would keep it overloaded.
CONFIRM_S = 20.0
RECORDS_MAX = 2000  # of tasks that ran here, in case an older copy of one arrives


class GhostCore(Node):
    """One ghost's decisions."""

    def __init__(self, me: Identity, choice: Attachment) -> None:
        super().__init__(me)
        self.choice = choice
        self.peer = ""  # the link to its clairvoyant
        self.clairvoyant = ""  # its name, once it has answered
        # Tasks whose ends no comrade has confirmed -> when to ask; NEVER: it has asked.
        self.untold: dict[str, float] = {}
        self.former: list[str] = []  # the writers of its earlier processes
        # Called with a new task whose inputs only this ghost has.
        self.on_own_task: Callable[[Record], None] = lambda record: None
        self._direct: set[str] = set()  # the tasks that have run directly here
        self._direct_writers: set[str] = set()  # of their keys
        self._session = 0
        self._wanted: Sequence[Condition] | None = None  # None: no task waits
        self._requirements: Sequence[str] = ()
        self._disks: Disks = ()
        self._offered: Offer | None = None  # on this link
        self._hears_of_purges = False  # likewise
        self._heard_at = self._beat_at = 0.0

    # --- starting ---------------------------------------------------------------------

    def load(
        self, rows: Iterable[str], meta: Mapping[str, str], former: Iterable[str]
    ) -> None:
        """Take the ends that earlier processes could not report, and direct runs."""
        self.former = list(former)
        self.disk.load(rows, meta)

    def begin(self, addresses: Iterable[str], now: float) -> None:
        """Start looking for comrades, at these addresses too."""
        self.wake(now)
        self.choice.begin(addresses, now)
        self.executor.check(())

    @property
    def are_tasks_waiting(self) -> bool:
        """Whether its clairvoyant last said that tasks wait for a worker."""
        return self._wanted is not None

    # --- a turn -----------------------------------------------------------------------

    def _turn(self) -> None:
        if self.peer and self.is_due(self._heard_at + SILENT_S):
            self.emit(Log("the clairvoyant does not answer; trying the next comrade"))
            self.close(self.peer, "silent")
        address = "" if self.executor.is_stopping else self.choice.next(self.now)
        if address:
            self.emit(Dial(address))
        self.turn_by(self.choice.due)
        if self._wanted is not None:
            self.executor.check(self._wanted)
        self.lookups.want(self._requirements, self.are_tasks_waiting)
        self.executor.look()
        if self.peer:
            self._keep_ends()
        self._forget()
        self.replicas.flush()
        if self.peer:
            self._report()

    def _report(self) -> None:
        """Send a heartbeat when it is due, and the offer after all live runs."""
        if self.is_due(self._beat_at):
            self._beat_at = self.now + HEARTBEAT_S
            self.turn_by(self._beat_at)
            self.send(self.peer, "HEARTBEAT", {"root": ""})
        offer = self.executor.offer
        if offer != self._offered and self.replicas.may_gossip(self.peer):
            self._offered = offer.copy()
            frame = GhostOffer(
                offer=self._offered,
                session=self._session,
                term=self.executor.term,
                former=self.former,
            )
            self.send(self.peer, "OFFER", frame)
            self.reports.route(self.peer, [self.me.writer])
        if self._direct and not self._hears_of_purges:
            self._hears_of_purges = True
            self.replicas.send_numbered(self.peer, "PURGED", {"w": {}})
        self.reports.flush()

    # --- records ----------------------------------------------------------------------

    def _on_change(self, record: Record, old: State | None, new: State | None) -> None:
        self.executor.changed.add(record.key)
        self.replicas.on_change(record, is_gone=new is None)
        if old is None and record.needs.keeper == self.me.node_id:
            self.on_own_task(record)
        if new is None:
            self._direct.discard(record.key)
        elif self._ends(record):
            self.untold[record.key] = 0.0
            if any(run.is_direct for run in record.runs.values()):
                self._direct.add(record.key)
                self._direct_writers.add(writer_of(record.key))
        else:
            del self.disk.dirty[record.key]  # Only ends are written.

    def _ends(self, record: Record) -> list[Run]:
        """Return a task's runs that ended on this ghost, or that a stop handed back.

        Its clairvoyant may have stopped first, and would take the latter for lost.
        A direct run counts from its grant on, since no crash may make it start again.
        """
        ours = (self.me.writer, *self.former)
        return [
            run
            for run in record.runs.values()
            if run.worker in ours
            if run.phase is Phase.ENDED
            or run.is_direct
            or was_returned(run, CauseKind.HANDED_BACK)
        ]

    def send(self, peer: str, kind: str, fields: Mapping[str, object]) -> None:
        """Send a frame. Small outputs go ahead of the records that name them."""
        if kind == "RECORDS":
            for key in self.replicas.boxes[peer].flying[parse_number(fields)]:
                for run in self._ends(self.queue.records[key]):
                    small = [output.digest for output in run.spread_outputs]
                    if small:
                        self.emit(Push(peer, small))
        super().send(peer, kind, fields)

    def persist(self, number: int, rows: Rows, meta: Mapping[str, str]) -> None:
        """Write direct runs and unconfirmed ends, and drop the other rows."""
        kept = (rows.keys() & self.untold.keys()) | (rows.keys() & self._direct)
        super().persist(number, {k: rows[k] if k in kept else "" for k in rows}, meta)

    def _keep_ends(self) -> None:
        """Ask the clairvoyant to store the ends that only this ghost has."""
        keys = [key for key, at in self.untold.items() if self.is_due(at)]

        def on_kept(error: str, has_copy: bool) -> None:
            for key in keys:
                if self.untold.get(key) != NEVER:
                    continue  # It has changed since, and is asked about again.
                if has_copy:
                    del self.untold[key]
                    self.disk.dirty[key] = None  # Its row may go.
                else:
                    self.untold[key] = self.now + AGAIN_S

        if keys:
            self.untold.update(dict.fromkeys(keys, NEVER))
            self.replicas.keep(keys, on_kept, patience_s=CONFIRM_S)

    def _forget(self) -> None:
        """Drop the oldest records if there are too many."""
        records = self.queue.records
        executor = self.executor
        if len(records) - len(self._direct) > RECORDS_MAX:
            needed = {*executor.mine.values(), *executor.changed, *self.untold}
            others = [key for key in records if key not in self._direct]
            oldest = others[: RECORDS_MAX // 10]
            self.queue.forget(key for key in oldest if key not in needed)

    def needed_contents(self, inputs: Iterable[str]) -> set[str]:
        """Return the digests that this node's store must not evict. This is a scan.

        They are the inputs of its runs, the outputs of ends that it has not reported,
        and the results that have not been delivered.
        """
        needed: set[str] = set()
        for record in self.queue.records.values():
            if record.state in UNFINISHED:
                needed.update(file.digest for file in record.needs.stored_files)
            for run in self._ends(record):
                if record.key in self.untold:
                    needed.update(content.digest for content in run.outputs)
                elif record.is_away or (run.is_good and record.state in UNFINISHED):
                    needed.update(content.digest for content in run.results)
        return needed

    def needed_disks(self) -> Disks:
        """Return the disks of this machine that unfinished tasks have noted."""
        return self._disks

    def surplus_among(self, digests: set[str]) -> set[str]:
        """Return those of some contents about which its clairvoyant can decide."""
        surplus = set(digests)
        for record in filter(None, map(self.queue.records.get, self.untold)):
            for run in self._ends(record):
                surplus.difference_update(content.digest for content in run.outputs)
        return surplus

    # --- the link ---------------------------------------------------------------------

    def on_link(self, peer: str, writer: str) -> None:
        """Attach to a comrade."""
        if self.peer:
            self.close(self.peer, "closing")
        self.choice.on_up(self.now)
        self.peer = peer
        self.clairvoyant = ""
        self._offered = None
        self._hears_of_purges = False
        self._heard_at = self._beat_at = self.now
        self._session += 1
        self.replicas.on_link(peer)

    def on_lost(self, peer: str, why: str) -> None:
        """Forget the link, and look for the next clairvoyant."""
        if peer == self.peer:
            self.replicas.on_lost(peer)
            self.reports.on_lost(peer)
            self.peer = self.clairvoyant = ""
            self._wanted = None
            self._requirements = ()
            self.choice.on_lost(self.now, why not in ("silent", "stopping"))

    def way_to(self, node_id: str) -> str | None:
        """Return the link towards a node; '' for this node, or None."""
        if node_id in (self.me.node_id, LASTING + self.me.lasting_id):
            return ""
        return self.peer if self.clairvoyant else None

    def _take(self, peer: str, kind: str, fields: Fields) -> None:
        self._heard_at = self.now
        if kind == "NEWS":
            self._on_news(fields)
        elif kind == "FETCH":
            self.local_contents.obey(parse_order(fields))
        elif kind == "RELEASE":
            self.pausing.on_release(fields)
        elif kind == "PURGED":  # Other keys may recur in a cluster that starts afresh.
            purged = parse_purged(fields)
            own = {w: purged[w] for w in purged.keys() & self._direct_writers}
            self.replicas.on_frame(peer, kind, {**fields, "w": own})
        else:
            self.replicas.on_frame(peer, kind, fields)

    def _on_news(self, fields: Fields) -> None:
        news = parse_news(fields)
        self.executor.term = max(self.executor.term, news["term"])
        self.clairvoyant = news["name"]
        self._wanted = news["conditions"] if news["on"] else None
        self._requirements = news["requirements"]
        self._disks = tuple(news["disks"])
        if not self.choice.is_meant(news["addresses"]):
            self.close(self.peer, "closing")
