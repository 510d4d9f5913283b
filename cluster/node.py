"""What a comrade and a ghost have in common: a queue, runs, copies, time, and an end.

Rules. Pure (D6). First `wake(now)` says what time it is: CLOCK_BOOTTIME in seconds.
What happens is told by method calls that return nothing. Then `tick(now)` gives
effects, values that the role performs (comrade.py, ghost.py), and the time of the next
call. Times of the wall clock only pass through, for display (D4).

How it works. Each part looks at all that is due in each turn, and asks `is_due`. What
isn't due yet makes the next turn come in time: so no time-out is written down twice.
"""

from __future__ import annotations

from typing import Any, Callable

from cluster import worker
from cluster.replication import Replication
from taskqueue import Queue

PAUSE_S = 2.5  # woken so much later than a heartbeat is due: this process was stopped
BYE_WAIT_S = 0.5  # all is handed back and on disk: a slow peer gets it so long
IDLE_S = 3600.0  # a turn comes at least so often
HANGS = "its disk doesn't answer"


class Node:
    """One process. `Core` and `GhostCore` decide when its parts act."""

    _turn: Callable[[], None]  # do what is due
    _take: Callable[[str, str, dict[str, Any]], None]  # a frame of a peer
    on_lost: Callable[[str, str], None]  # a peer's link is gone, and why

    def __init__(self, me: worker.Identity, on_change: Callable[..., None]) -> None:
        self.me = me
        self.now = self.next_at = 0.0
        self._effects: list[worker.Effect] = []
        self.emit: Callable[[worker.Effect], None] = self._effects.append
        self.queue = Queue(on_change)
        self.executor = worker.Executor(self.queue, me, self)
        self.replicas = Replication(self.queue, self.executor.files, self)
        self.on_written = self.replicas.on_written
        self._bye_at: float | None = None

    def wake(self, now: float) -> None:
        """Say what time it is.

        If this process was stopped meanwhile (SIGSTOP, a suspended machine), what its
        links still hold is as old as what it knows: it accuses nobody and begins anew.
        """
        gap, self.now = now - self.now, now
        if gap > PAUSE_S and self.replicas.comrades:
            self.emit(worker.Log("this process was stopped; it begins anew"))
            self.executor.hindrance = worker.PAUSED
            for box in self.replicas.comrades:
                self.close(box.peer, "closing")

    def is_due(self, at: float) -> bool:
        """Say whether a time has come; if it hasn't, there is a turn then."""
        if at > self.now:
            self.turn_by(at)
        return at <= self.now

    def turn_by(self, at: float) -> None:
        """Have the next turn at that time, or earlier."""
        self.next_at = min(self.next_at, at)

    def tick(self, now: float) -> tuple[list[worker.Effect], float]:
        """Do what is due; give it, and the time of the next call."""
        self.next_at = now + IDLE_S
        self.wake(now)
        self._turn()
        if self.executor.is_stopping and not self.executor.mine:
            self._end_stop()
        effects = list(self._effects)
        self._effects.clear()
        return effects, self.next_at

    def on_frame(self, peer: str, kind: str, fields: dict[str, Any]) -> None:
        """Take a frame; one that isn't what it must be ends its link (D9)."""
        try:
            if peer in self.replicas.boxes:
                self._take(peer, kind, fields)
        # A peer may send anything: each way to stumble over it is a verdict.
        except (ValueError, TypeError, LookupError, AttributeError) as problem:
            self.emit(worker.Log("%s of %s: %r" % (kind, peer, problem)))
            self.close(peer, "bad frame")

    def send(self, peer: str, kind: str, fields: dict[str, Any]) -> None:
        """Send a frame with the effects of this turn."""
        self.emit(worker.Send(peer, kind, fields))

    def close(self, peer: str, why: str) -> None:
        """End a peer's link, and forget it at once."""
        self.send(peer, "BYE", {"why": "closing"})
        self.on_lost(peer, why)

    def persist(self, number: int, rows: Any, meta: Any) -> None:
        """Have something written, as Persist says; `on_written` is told."""
        self.emit(worker.Persist(number, rows, meta))

    def on_stuck(self, is_stuck: bool) -> None:
        """The disk owes an answer for long, or has given it."""
        self.executor.on_disk(HANGS * is_stuck, "queue")
        self.turn_by(self.now)

    def stop(self) -> None:
        """Hand back what runs here; Stopped follows."""
        self.executor.stop()

    def _end_stop(self) -> None:
        """Say good-bye once all is handed back, on disk and sent."""
        if not self.replicas.is_clean():
            return
        self._bye_at = self._bye_at or self.now + BYE_WAIT_S
        peers = [box.peer for box in self.replicas.comrades]
        if self.is_due(self._bye_at) or all(map(self.replicas.is_sent, peers)):
            for peer in peers:
                self.send(peer, "BYE", {"why": "stopping"})
            self.emit(worker.Stopped())
