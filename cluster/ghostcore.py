"""The core of a ghost: a worker without a queue, that works through one comrade.

Rules. Pure (D6), told and asked as node.py says. It keeps only the records of what
it runs and ran, and uses the parts of a comrade: Executor for its runs, and Replication
with its *clairvoyant* as the only peer.

How it works. At a new link the ghost first sends what it holds, then OFFER. So whoever
becomes its clairvoyant knows what goes on here before it tells anybody of this ghost. A
run's end stays on this disk until the clairvoyant has answered the mark behind it: a
ghost that is killed tells its ends when it is started again.

D2   A run that is over stays over, also when an older copy of its task comes.
D4   Nothing that runs is stopped because a clairvoyant is gone.
D12  A clairvoyant that is silent for SILENT_S is left, and the next one has its turn.
"""

from __future__ import annotations

from collections import namedtuple
from typing import Any, Callable, Iterable

from cluster import worker
from cluster.membership import HEARTBEAT_S, in_order
from cluster.node import Node
from cluster.replication import NEVER
from taskqueue import Phase, Record, Run, State

SILENT_S = 4.0  # before the link ends by itself: a ghost that goes says so, or is dead
AGAIN_S = 2.0  # an end that couldn't be kept is told again
RECORDS_MAX = 2000  # of tasks that ran here: an older copy of one may still come
FIND_S = 1.0  # to look around: answers on the LAN take 0.2 s
SPREAD_S = 0.8  # ghosts of a lost clairvoyant come to the next within this
ROUND_S = 2.0  # from the last dial of a round to the first of the next
RETURN_S = 30.0  # a ghost that was given an address looks there so often


# Effects, as in worker.py.
Dial = namedtuple("Dial", "address")  # connect there -> on_link, or choice.on_failed
Push = namedtuple("Push", "peer digest")  # send a small output


class Choice:
    """Whom a ghost goes to. `wanted` is what the user gave: nothing, index or address.

    It looks around for FIND_S, and goes to the one at that index of those it has found,
    by address. That one names all comrades; if the index then means another, it goes
    there. When a link breaks: that clairvoyant once more, then the others, round after
    round, for ever. One that was given an address tries it first, and comes back to it.
    """

    def __init__(self, wanted: str, luck: Callable[[], float]) -> None:
        self.index: int | None = int(wanted or 0) if "." not in wanted else None
        self.home = wanted if "." in wanted else ""
        self.luck = luck  # 0..1, so that 200 ghosts don't all arrive at once
        self.known = {self.home} - {""}  # addresses that a user or a comrade has named
        self.at = ""  # the one that the ghost is attached to
        self.dialling = ""
        self.due = NEVER  # the time of the next dial
        self._line: list[str] = []  # whose turn is next

    def begin(self, addresses: Iterable[str], now: float) -> None:
        """Begin to look around; these are known from before."""
        self.known.update(addresses)
        self.due = now + FIND_S
        if self.home:
            self._line, self.due = [self.home], now

    def find(self, address: str) -> None:
        """Learn where somebody is just now: that is next."""
        if address not in self._line:
            self._line.insert(0, address)

    def next(self, now: float) -> str:
        """Give whom to dial now, or ''."""
        if now < self.due:
            return ""
        # Attached, but not where it belongs; or whose turn it is; or a new round.
        line = [self.home] if self.at else self._line or in_order(self.known)
        self._line = line if self.index is None else in_order(line)
        self.due = NEVER if line else now + ROUND_S
        self.dialling = self._line.pop((self.index or 0) % len(line)) if line else ""
        return self.dialling

    def on_up(self, now: float) -> None:
        """The dial succeeded: attached there."""
        self.at, self.dialling, self._line = self.dialling, "", []
        self.due = now + RETURN_S if self.home not in ("", self.at) else NEVER

    def is_meant(self, addresses: list[str]) -> bool:
        """Say whether the user meant this comrade, now that all are known.

        If not, that one is next. Only the first clairvoyant is chosen so.
        """
        self.known.update(addresses)
        index, self.index = self.index, None
        if index is None or not addresses:
            return True
        meant = in_order(addresses)[index % len(addresses)]
        self._line = [meant] * (meant != self.at)
        return not self._line

    def on_failed(self, now: float) -> None:
        """The dial came to nothing: the next one's turn, or a new round."""
        self.dialling = ""
        round_s = 0.0 if self._line else ROUND_S * (1 + self.luck()) / 2
        self.due = now + (RETURN_S if self.at else round_s)

    def on_lost(self, now: float, may_be_there: bool) -> None:
        """The clairvoyant is lost, or left for another: find the next."""
        lost, self.at = self.at, ""
        line = dict.fromkeys([*self._line, self.home, lost, *in_order(self.known)])
        self._line = [a for a in line if a and (a != lost or may_be_there)]
        if not self.dialling:
            self.due = now + SPREAD_S * (1 + self.luck()) / 2


class GhostCore(Node):
    """One ghost's decisions."""

    def __init__(self, me: worker.Identity, choice: Choice) -> None:
        super().__init__(me, self._on_change)
        self.choice = choice
        self.peer = ""  # the link to its clairvoyant
        self.clairvoyant = ""  # its name, once it has answered
        # Tasks whose ends aren't kept elsewhere yet -> when that is asked for.
        self.untold: dict[str, float] = {}
        self.former: list[str] = []  # told, so that nobody waits for what they ran
        self._session = 0
        self._wanted: list[str] | None = None  # conditions; None: no task waits
        self._told: dict[str, Any] = {}  # what was offered last
        self._heard_at = self._beat_at = 0.0

    def send(self, peer: str, kind: str, fields: dict[str, Any]) -> None:
        """Send a frame with the effects of this turn; outputs ahead of their ends."""
        is_told = kind == "RECORDS"
        for key in self.replicas.boxes[peer].flying[fields["n"]] if is_told else ():
            for run in self._ends(self.queue.records[key]):
                for size, digest in run.outputs:
                    if size <= worker.SMALL_OUTPUT_BYTES:
                        self.emit(Push(peer, digest))
        super().send(peer, kind, fields)

    def _ends(self, record: Record) -> list[Run]:
        ours, runs = (self.me.writer, *self.former), record.runs.values()
        return [run for run in runs if run.phase is Phase.ENDED and run.worker in ours]

    def _on_change(self, record: Record, old: State | None, new: State | None) -> None:
        self.executor.changed.add(record.key)
        self.replicas.on_change(record, is_gone=new is None)
        if new is not None and self._ends(record):
            self.untold[record.key] = 0.0
        elif new is not None:
            del self.replicas.dirty[record.key]  # no end, no row

    def persist(self, number: int, rows: Any, meta: Any) -> None:
        """Write the ends that nobody else keeps yet; drop the others."""
        kept = {key: row if key in self.untold else "" for key, row in rows.items()}
        self.emit(worker.Persist(number, kept, {}))

    # --- start and stop ---------------------------------------------------------------

    def load(self, rows: Iterable[str], former: Iterable[str]) -> None:
        """Take the ends that former processes couldn't tell anybody."""
        self.former = list(former)
        self.replicas.load(rows, {})

    def begin(self, addresses: Iterable[str], now: float) -> None:
        """Start work: look for comrades, also where they were before."""
        self.wake(now)
        self.choice.begin(addresses, now)
        self.executor.check(())

    # --- time -------------------------------------------------------------------------

    def _turn(self) -> None:
        if self.peer and self.is_due(self._heard_at + SILENT_S):
            self.emit(worker.Log("no answer of the clairvoyant; on to the next"))
            self.close(self.peer, "silent")
        address = "" if self.executor.is_stopping else self.choice.next(self.now)
        if address:
            self.emit(Dial(address))
        self.turn_by(self.choice.due)
        if self._wanted is not None:
            self.executor.check(self._wanted)
        self.executor.look()
        if self.peer:
            self._keep_ends()
        self._forget()
        self.replicas.flush()
        if self.peer:
            self._tell()

    def _tell(self) -> None:
        """Send a heartbeat when it is due, and what is offered, behind what is held."""
        while self.is_due(self._beat_at):
            self._beat_at = self.now + HEARTBEAT_S
            self.send(self.peer, "HEARTBEAT", {"root": ""})
        offer = dict(self.executor.offer)
        if offer != self._told and self.replicas.may_gossip(self.peer):
            self._told = offer
            fields = {"offer": offer, "session": self._session, "former": self.former}
            self.send(self.peer, "OFFER", dict(fields, term=self.executor.term))

    # --- records ----------------------------------------------------------------------

    def _keep_ends(self) -> None:
        """Have ends kept elsewhere; as long as they aren't, they stay on this disk."""
        keys = [key for key, at in self.untold.items() if self.is_due(at)]

        def then(error: str, has_copy: bool) -> None:
            for key in [key for key in keys if self.untold.get(key) == NEVER]:
                self.untold[key] = self.now + AGAIN_S
                if has_copy:
                    del self.untold[key]
                    self.replicas.dirty[key] = None  # its row may go

        if keys:
            self.untold.update(dict.fromkeys(keys, NEVER))
            self.replicas.keep(keys, then)

    def _forget(self) -> None:
        """Drop the oldest records of what ran here, if they are many."""
        records, executor = self.queue.records, self.executor
        if len(records) > RECORDS_MAX:
            needed = {*executor.mine.values(), *executor.changed, *self.untold}
            old = list(records)[: RECORDS_MAX // 10]
            self.queue.forget(key for key in old if key not in needed)

    # --- the link ---------------------------------------------------------------------

    def on_link(self, peer: str, writer: str) -> None:
        """Attach to a comrade: what is held goes first, then OFFER."""
        if self.peer:
            self.close(self.peer, "closing")
        self.choice.on_up(self.now)
        self.peer, self.clairvoyant, self._told = peer, "", {}
        self._heard_at = self._beat_at = self.now
        self._session += 1
        self.replicas.on_link(peer)

    def on_lost(self, peer: str, why: str) -> None:
        """The link is gone, as of a comrade's (core.py)."""
        if peer == self.peer:
            self.replicas.on_lost(peer)
            self.peer = self.clairvoyant = ""
            self._wanted = None
            self.choice.on_lost(self.now, why not in ("silent", "stopping"))

    def way_to(self, node: str) -> str | None:
        """Give the link that leads to a node; '': it is this one; None: none does."""
        if node == self.me.node_id:
            return ""
        return self.peer if self.clairvoyant else None

    def _take(self, peer: str, kind: str, fields: dict[str, Any]) -> None:
        self._heard_at = self.now
        if kind == "NEWS":
            self._on_news(fields)
        else:
            self.replicas.on_frame(peer, kind, fields)

    def _on_news(self, fields: dict[str, Any]) -> None:
        self.executor.term = max(self.executor.term, int(fields["term"]))
        self.clairvoyant = str(fields["name"])
        wanted = [str(text) for text in fields["conditions"]]
        self._wanted = wanted if fields["on"] else None
        if not self.choice.is_meant([str(address) for address in fields["addresses"]]):
            self.close(self.peer, "closing")
