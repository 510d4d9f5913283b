"""What the cores of a comrade and of a ghost have in common.

Pure (D6). A role drives a core in three steps:

1. `wake(now)` sets the time: CLOCK_BOOTTIME, in seconds.
2. Method calls report what happened. They return nothing.
3. `tick(now)` returns the effects to perform, and the time of the next call.

In each turn every part looks at everything that may be due, and asks `is_due`. A time
that has not come yet schedules the next turn, so there is no separate list of timers.
Wall-clock times only pass through, for display (D4).
"""

from __future__ import annotations

from typing import Iterable, Mapping

from cluster.contents.inventory import Inventory
from cluster.contents.local_contents import LocalContents
from cluster.effects import Effect, Log, Persist, Rows, Send, Stopped
from cluster.frames import Fields
from cluster.replication.holdings import HoldingReports
from cluster.replication.persistence import Persistence
from cluster.replication.replication import Replication
from cluster.working.lookups import Lookups
from cluster.working.pausing import Pausing
from cluster.working.worker import SUSPENDED, Identity, RunKeeper
from records.noted_disks import Disks
from records.record import Record, State
from taskqueue import Queue

PAUSE_S = 2.5  # a gap this long between two steps means the process was suspended
BYE_WAIT_S = 0.5  # a stopping node waits this long for a slow peer
IDLE_S = 3600.0  # the longest time between turns
STALLED = "this node was suspended or overloaded for %.0f s; it is reconnecting"
HANGS = "its disk does not answer"


class Node:
    """The parts that a comrade and a ghost both have.

    The subclasses Core and GhostCore decide in which order the parts act.
    """

    def __init__(self, me: Identity) -> None:
        self.me = me
        self.now = self.next_at = 0.0
        self._effects: list[Effect] = []
        self.queue = Queue(self._on_change)
        self.inventory = Inventory()
        self.local_contents = LocalContents(me.writer, self.inventory, self)
        self.disk = Persistence(self.queue, self)
        files = self.local_contents.files
        self.replicas = Replication(self.queue, self.disk, files, self)
        self.executor = RunKeeper(
            self.queue, me, files, self.replicas.is_shared, self.disk.save, self
        )
        self.lookups = Lookups(self.executor.offer, self)
        self.reports = HoldingReports(me.writer, self.inventory, self.replicas, self)
        self.pausing = Pausing(self.executor, self)
        self.refused = ""  # why a peer's record was last set aside, for the doctor
        self._bye_at: float | None = None

    # --- what a comrade and a ghost do differently ------------------------------------

    def _turn(self) -> None:
        """Do what is due."""
        raise NotImplementedError

    def _may_skip_turn(self) -> bool:
        """Return whether all that has happened can wait for the next planned turn."""
        return False

    def _on_change(self, record: Record, old: State | None, new: State | None) -> None:
        """Tell the parts that a record has changed."""
        raise NotImplementedError

    def _take(self, peer: str, kind: str, fields: Fields) -> None:
        """Handle a frame from a linked peer."""
        raise NotImplementedError

    def on_link(self, peer: str, writer: str) -> None:
        """Start working with a comrade that has proved that it has the cookie."""
        raise NotImplementedError

    def on_lost(self, peer: str, why: str) -> None:
        """Forget a link that has ended.

        `why` is "stopping" or "closing" if the peer said so, "eof", "silent" or
        "broken" if it did not, and "relay" if a comrade's relay ended under a ghost.
        """
        raise NotImplementedError

    def way_to(self, node_id: str) -> str | None:
        """Return the link towards a node id or writer; '' for this node, or None."""
        raise NotImplementedError

    def needed_contents(self, inputs: Iterable[str]) -> set[str]:
        """Return the digests that this node's store must not evict.

        A queue may have 100,000 inputs, so only those in `inputs` are sure to count.
        """
        raise NotImplementedError

    @property
    def are_tasks_waiting(self) -> bool:
        """Whether any task waits for a worker."""
        raise NotImplementedError

    def needed_disks(self) -> Disks:
        """Return the disks of this machine that unfinished tasks have noted."""
        raise NotImplementedError

    def may_be_input(self, digest: str) -> bool:
        """Return False if no unfinished task needs a content. A ghost cannot tell."""
        return True

    def holders(self, digest: str) -> list[str]:
        """Return the ids of the other nodes known to have a large content."""
        return []

    # --- time -------------------------------------------------------------------------

    def wake(self, now: float) -> None:
        """Set the time.

        If the process was suspended (SIGSTOP, a sleeping machine), everything that it
        knows or is about to read is stale. It closes its links and starts afresh.
        """
        gap = now - self.now
        self.now = now
        if gap > PAUSE_S and self.replicas.comrades:
            self.emit(Log(STALLED % gap))
            self.executor.hindrance = SUSPENDED
            for box in self.replicas.comrades:
                self.close(box.peer, "closing")

    def is_due(self, at: float) -> bool:
        """Return whether a time has come; if it has not, schedule a turn for it."""
        if at > self.now:
            self.turn_by(at)
        return at <= self.now

    def turn_by(self, at: float) -> None:
        """Schedule the next turn for that time, or earlier."""
        self.next_at = min(self.next_at, at)

    def tick(self, now: float) -> tuple[list[Effect], float]:
        """Do what is due; return the effects and the time of the next call."""
        self.wake(now)
        if now < self.next_at and not self._effects and self._may_skip_turn():
            return [], self.next_at
        self.next_at = now + IDLE_S
        self.pausing.update()
        self.inventory.expire(now)
        self._turn()
        if self.executor.is_stopping and not self.executor.mine:
            self._finish_stopping()
        self.replicas.end_turn()
        effects = self._effects
        self._effects = []
        return effects, self.next_at

    # --- peers and the disk -----------------------------------------------------------

    def emit(self, effect: Effect) -> None:
        """Add an effect to those of this turn."""
        self._effects.append(effect)

    def on_frame(self, peer: str, kind: str, fields: Fields) -> None:
        """Handle a frame; a malformed one ends its link (D9)."""
        known = len(self.queue.malformed)
        try:
            if peer in self.replicas.boxes:
                self._take(peer, kind, fields)
        # A peer can send anything, so each of these errors means a bad frame.
        except (ValueError, TypeError, LookupError, AttributeError) as problem:
            self.emit(Log("%s from %s: %r" % (kind, peer, problem)))
            self.close(peer, "bad frame")
        for why in self.queue.malformed[known:]:
            self.refused = why
            self.emit(Log("a record from %s is set aside: %.300s" % (peer, why)))

    def send(self, peer: str, kind: str, fields: Mapping[str, object]) -> None:
        """Send a frame with the effects of this turn."""
        self.replicas.addressed.add(peer)
        self.emit(Send(peer, kind, dict(fields)))

    def close(self, peer: str, why: str) -> None:
        """End a peer's link, and forget it at once."""
        self.send(peer, "BYE", {"why": "closing"})
        self.on_lost(peer, why)

    def persist(self, number: int, rows: Rows, meta: Mapping[str, str]) -> None:
        """Have rows written; the outcome goes to `on_written`."""
        self.emit(Persist(number, rows, meta))

    def on_written(self, number: int, error: str) -> None:
        """Receive the outcome of a Persist: an error, or ''."""
        self.disk.on_written(number, error)

    def surplus_among(self, digests: set[str]) -> set[str]:
        """Return the digests that count towards the limit on kept copies."""
        raise NotImplementedError

    def on_stuck(self, is_stuck: bool) -> None:
        """Learn that the disk has begun to hang, or has answered."""
        self.executor.on_disk(HANGS if is_stuck else "", "queue")
        self.turn_by(self.now)

    # --- stopping ---------------------------------------------------------------------

    def retire(self) -> bool:
        """Drain, and hand back what runs here.

        Returns whether all runs have ended and another comrade has all records.
        """
        self.executor.hand_back()
        is_ghost = self.me.node_id == self.me.writer  # It has no queue to compare.
        return not self.executor.mine and any(
            self.replicas.is_sent(box.peer) and (box.was_equal or is_ghost)
            for box in self.replicas.keepers()
        )

    def stop(self) -> None:
        """Hand back what runs here; Stopped follows."""
        self.executor.stop()

    def _finish_stopping(self) -> None:
        """Say goodbye once everything is on disk and sent."""
        if not self.disk.is_clean():
            return
        self._bye_at = self._bye_at or self.now + BYE_WAIT_S
        peers = [box.peer for box in self.replicas.comrades]
        if self.is_due(self._bye_at) or all(map(self.replicas.is_sent, peers)):
            for peer in peers:
                self.send(peer, "BYE", {"why": "stopping"})
            self.emit(Stopped())
