"""The relay: a process that holds the sockets of a comrade's ghosts.

What concerns the queue goes on to the comrade. Heartbeats, and files that ghosts need,
end here: so a hundred ghosts cost the comrade next to nothing.

    ghosts --- TCP --- Ghosts ===== a manager ===== Relay --- comrade.py
                  the relay's process             the comrade's

Rules. Knows frames, not what they mean; no queue, no cookie: a ghost is handed over
once it has proved that it has the cookie (D14).

How it works. The comrade calls `Ghosts.do` by a proxy (multiprocessing.managers); what
the relay has to tell is the answer to `told`, a call that waits. Both are made in
threads, so that the comrade's loop never waits. The relay ends when its stdin does: the
comrade has ended, or its last ghost has gone. A comrade loads all this, 4 MiB, when its
first ghost comes.

Invariants
1. A comrade that is stuck isn't masked: once it has been silent for FRESH_S, it must
   answer the next heartbeat of a ghost itself. When it ends, the relay does at once.
2. A relay that ends loses no run: its ghosts come back, and the first starts another.
3. What a task printed reaches the comrade before the record that names it.
"""

from __future__ import annotations

import os
import signal
import socket
from _queue import SimpleQueue
from functools import partial
from threading import Thread
from typing import Any

import net
from node import command
from node.files import RELAY, Contents
from node.loop import CLOSE_S, LogFile, Loop, clock
from node.store import Store
from node.streams import Streams

FRESH_S = 3.0  # since the comrade's last word; so long the relay answers heartbeats
REST_S = 5.0  # after its last ghost: another may be on its way
KEY_BYTES = 32  # with which a manager and its proxies prove themselves


class Relay:
    """The comrade's end: it starts the process when the first ghost comes.

    `owner` takes the frames of ghosts, `take(peer, kind, fields)`, and is told by
    `on_relay(is_up)`.
    """

    def __init__(self, loop: Loop, core: Any, owner: Any, home: str) -> None:
        self.links: set[str] = set()  # of ghosts, by the names that the core knows
        self._core, self._owner, self._home = core, owner, home
        self._loop = loop
        self._reader, self._writer = loop.thread(), loop.thread()
        self._process: Any = None  # a Popen, while there is a relay
        self._way: Any = None  # its stdout: its port comes that way, and sockets go
        self._ghosts: Any = None  # a proxy

    def adopt(self, link: net.Link) -> None:
        """Take over the link of a ghost that has just proved itself."""
        if self._process is None:
            self._start()
        self.links.add(link.name)
        self._writer.do(partial(self._hand_over, *link.give()))
        self._core.on_ghost(link.name, link.writer)

    def _hand_over(self, sock: socket.socket, ticket: Any) -> None:
        from multiprocessing.reduction import sendfds

        sendfds(self._way, [sock.fileno()])
        sock.close()
        self._ghosts.do("adopt", ticket)

    def send(self, peer: str, kind: str, fields: net.Fields) -> None:
        """Send a frame to a ghost."""
        if peer in self.links:
            self._writer.do(lambda: self._ghosts.do("deliver", peer, kind, fields))

    def stop(self) -> None:
        """Let the last words leave; the relay ends when this process does."""
        self._writer.close(CLOSE_S)

    def _start(self) -> None:
        import subprocess

        self._way, theirs = socket.socketpair()
        words = [*command("node.relay"), self._home]
        how: Any = dict(stdin=subprocess.PIPE, stdout=theirs, bufsize=0)
        with theirs:  # a session of its own: Ctrl-C isn't for the relay
            self._process = subprocess.Popen(words, start_new_session=True, **how)
        self._writer.do(self._connect, self._on_told)
        self._owner.on_relay(True)

    def _connect(self) -> list[Any]:
        """In a thread: wait for the relay, and become its manager's client."""
        from multiprocessing.managers import BaseManager

        key = os.urandom(KEY_BYTES)
        self._process.stdin.write(key)
        port = int(self._way.recv(16))
        BaseManager.register("ghosts")
        manager: Any = BaseManager(("127.0.0.1", port), key)
        manager.connect()
        self._ghosts = manager.ghosts()
        return []

    def _on_told(self, calls: Any, error: Exception | None) -> None:
        """Take what the relay tells, and wait for more."""
        if error is not None:
            return self._on_end()
        self._reader.do(self._ghosts.told, self._on_told)
        for method, args in calls:
            getattr(self, method)(*args)

    def _on_end(self) -> None:
        self._process.stdin.close()
        self._process.kill()  # likely it has ended
        self._writer.do(self._process.wait)
        self._reader.close(0)  # with a thread goes its connection to the manager
        self._writer.close(0)
        self._reader, self._writer = self._loop.thread(), self._loop.thread()
        self._process = None
        self._way.close()
        self._owner.on_relay(False)
        links, self.links = self.links, set()
        for peer in links:
            self._core.on_lost(peer, "relay")

    # --- what the relay tells ---------------------------------------------------------

    def on_frame(self, peer: str, kind: str, fields: net.Fields) -> None:
        """Take a frame of a ghost."""
        if peer in self.links:
            self._owner.take(peer, kind, fields)

    def on_lost(self, peer: str, why: str) -> None:
        """Tell the core that a ghost's link has ended; the last one ends the relay."""
        if peer in self.links:
            self.links.discard(peer)
            self._core.on_lost(peer, why)
        if not self.links:
            self._loop.timers[self._rest] = clock() + REST_S

    def _rest(self) -> None:
        """End the relay, unless a ghost has come meanwhile."""
        if self._process is not None and not self.links:
            self._process.stdin.close()


class Ghosts:
    """The relay's end: the links of all ghosts."""

    def __init__(self, home: str) -> None:
        self.log = LogFile(os.path.join(home, "log"))
        self.loop = Loop(self.tick, self.log.write)
        self.links: dict[str, net.Link] = {}
        self.streams = Streams(RELAY, self.loop, self.links, self)
        Contents(self.loop, self.streams, Store(home, self.loop), self)
        self._way = socket.socket(fileno=1)
        self._calls: SimpleQueue[Any] = SimpleQueue()  # that the comrade is to get
        self._heard_at = clock()  # the comrade
        self.loop.watch(0, self._end)

    def tick(self) -> None:
        """Send what waits."""
        net.flush(self.links.values())

    def _end(self) -> None:
        self.loop.is_over = True

    def _tell(self, method: str, *args: Any) -> None:
        self._calls.put((method, args))

    # --- what links and streams tell --------------------------------------------------

    def on_frame(self, link: net.Link, kind: str, fields: net.Fields) -> None:
        """Answer it, or pass it on to the comrade."""
        if kind == "HEARTBEAT" and clock() < self._heard_at + FRESH_S:
            link.send(kind, fields)
        elif kind == "HEARTBEAT":
            self._tell("send", link.name, kind, fields)
        elif kind in net.STREAMS and fields["to"] == RELAY:
            self.streams.on_frame(link.name, kind, fields)
        else:
            self._tell("on_frame", link.name, kind, fields)

    def on_ended(self, link: net.Link) -> None:
        """A ghost's link is over."""
        del self.links[link.name]
        self._tell("on_lost", link.name, link.how)

    def way_to(self, node: str) -> str | None:
        """Give the link to a ghost; '' is this process."""
        ghosts = (n for n, link in self.links.items() if link.node == node)
        return "" if node == RELAY else next(ghosts, None)

    def send(self, peer: str, kind: str, fields: net.Fields) -> None:
        """Send a frame to a ghost."""
        self.links[peer].send(kind, fields)

    # --- what the comrade calls, in threads -------------------------------------------

    def told(self) -> list[Any]:
        """Wait until there is something to tell; give the calls to be made."""
        calls = [self._calls.get()]
        while not self._calls.empty():
            calls.append(self._calls.get())
        return calls

    def do(self, method: str, *args: Any) -> None:
        """Have a method called in the loop."""
        self.loop.call_soon(partial(getattr(self, method), *args))

    def adopt(self, ticket: Any) -> None:
        """Go on with a ghost; its socket has been sent just before."""
        from multiprocessing.reduction import recvfds

        (fd,) = recvfds(self._way, 1)
        link = net.adopt(self.loop, self, socket.socket(fileno=fd), ticket)
        self.links[link.name] = link

    def deliver(self, peer: str, kind: str, fields: net.Fields) -> None:
        """Send a frame to a ghost, if it is still there."""
        self._heard_at = clock()
        if peer in self.links:
            self.send(peer, kind, fields)


def main(arguments: list[str]) -> None:
    """Be the relay of a comrade, whose key comes over stdin: HOME."""
    from multiprocessing.managers import BaseManager

    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # it ends with the comrade
    key, ghosts = os.read(0, KEY_BYTES), Ghosts(*arguments)
    BaseManager.register("ghosts", lambda: ghosts)
    server: Any = BaseManager(("127.0.0.1", 0), key).get_server()
    Thread(target=server.serve_forever, daemon=True).start()
    os.write(1, b"%d" % server.address[1])
    ghosts.loop.run()
    ghosts.log.close(CLOSE_S)
