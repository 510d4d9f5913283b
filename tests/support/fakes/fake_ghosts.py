"""Many ghosts in one process, with real cores and frames but no real tasks.

    with FakeGhosts(200, addresses, port) as many:
        many.until(lambda: many.at(address) == 200, 20)

Each is a GhostCore with its own net.Link over loopback, so a comrade and its relay
cannot tell it from a real ghost. Its runs end at once and it writes nothing to disk,
which leaves the processor to the nodes that are measured.
"""

import os
import random
import time
from typing import Any, Callable, List, Optional

import net
from cluster import effects
from cluster.effects import Dial
from cluster.ghostcore import Attachment, GhostCore
from cluster.working import worker
from node.loop import Loop, clock
from records.ended import Ended
from tests.support.helpers import COOKIE

TICK_S = 0.05  # between two checks of all deadlines


class FakeGhost:
    """One fake ghost."""

    def __init__(self, many: "FakeGhosts", number: int, writer: str = "") -> None:
        self.many = many
        self.writer = writer or os.urandom(8).hex()
        names = (self.writer, self.writer, "fake%d" % number, "127.0.1.1")
        me = worker.Identity(*names, cores=1, memory=1 << 30, tags=["fake"])
        self.core = GhostCore(me, Attachment("", random.Random(number).random))
        self.link: Optional[net.Link] = None
        self.peer = ""
        self.due: Optional[float] = 0.0  # 0 means at once: the core has new input

    def tick(self, now: float) -> None:
        self.core.wake(now)
        if self.due is not None and now >= self.due:
            due_effects, self.due = self.core.tick(now)
            for effect in due_effects:
                self.due = 0.0
                self.perform(effect)
        if self.link is not None:
            net.flush([self.link])

    def perform(self, effect: Any) -> None:
        executor = self.core.executor
        if isinstance(effect, effects.Check):
            executor.on_found((), None, 1 << 34)
        elif isinstance(effect, effects.Want):
            self.core.local_contents.on_stored(effect.digest, effect.size)
        elif isinstance(effect, Dial):
            self.dial(effect.address)
        elif isinstance(effect, effects.Persist):
            self.core.on_written(effect.number, "")
        elif isinstance(effect, effects.Send) and self.link and self.peer:
            if effect.kind == "BYE":
                self.link.bye()
            else:
                self.link.send(effect.kind, effect.fields)
        elif isinstance(effect, effects.Start):
            self.many.started.append(effect.run)
            executor.on_started(effect.run, 1.0)
            nothing = [0, ""]
            ended = Ended(effect.run, 0, "", 1.0, 2.0, 1.0, nothing, nothing)
            executor.on_ended(ended)

    def dial(self, address: str) -> None:
        hello = net.PeerHello(self.writer, self.writer)
        codec = net.Codec(self.many.cookie, hello, True)
        former, self.link, self.peer = self.link, None, ""
        if former is not None:
            former.close()
        self.link = net.dial(self.many.loop, self, address, self.many.port, codec)

    def on_peer(self, link: net.Link) -> None:
        self.peer, self.due = link.name, 0.0
        self.core.wake(clock())
        self.core.on_link(self.peer, link.writer)

    def on_frame(self, link: net.Link, kind: str, fields: net.Fields) -> None:
        self.due = 0.0
        self.core.wake(clock())
        self.core.on_frame(self.peer, kind, fields)

    def on_ended(self, link: net.Link) -> None:
        if link is self.link:
            self.link, self.due, peer, self.peer = None, 0.0, self.peer, ""
            if peer:
                self.core.on_lost(peer, link.how)
            else:
                self.core.choice.on_failed(clock())


class FakeGhosts:
    """Fake ghosts that share one event loop."""

    cookie = COOKIE.strip().encode("ascii")

    def __init__(self, count: int, addresses: List[str], port: int) -> None:
        self.port = port
        self.started: List[str] = []
        self.loop = Loop(self.tick, print)
        self.all = [self.make(n) for n in range(count)]
        for ghost in self.all:
            ghost.core.begin(addresses, clock())
            any(map(ghost.core.choice.find, addresses))

    def make(self, number: int) -> FakeGhost:
        return FakeGhost(self, number)

    def tick(self) -> float:
        now = clock()
        for ghost in self.all:
            ghost.tick(now)
        return now if any(ghost.due == 0.0 for ghost in self.all) else now + TICK_S

    def at(self, address: str) -> int:
        """Count the ghosts that are attached to the comrade at this address."""
        cores = [ghost.core for ghost in self.all]
        return sum(bool(c.clairvoyant) and c.choice.at == address for c in cores)

    def until(self, holds: Callable[[], bool], seconds: float) -> float:
        """Run the loop until `holds` returns true; return the seconds that it took."""
        began = time.monotonic()
        while not holds():
            assert time.monotonic() - began < seconds, "not within %g s" % seconds
            self.loop.turn()
        return time.monotonic() - began

    def go_on(self, seconds: float) -> None:
        """Run the loop for this long."""
        deadline = time.monotonic() + seconds
        self.until(lambda: time.monotonic() > deadline, 2 * seconds)

    def __enter__(self) -> "FakeGhosts":
        return self

    def __exit__(self, *_: Any) -> None:
        for ghost in self.all:
            if ghost.link is not None:
                ghost.link.close()
