"""Direct links: short-lived links between two ghosts, for contents and chunks.

All other traffic of a ghost passes its clairvoyant, which would have to send a shared
file once for each ghost. Over direct links the file flows from ghost to ghost instead.

    receiver                                   sender
      direct link (through the clairvoyant) ------> opens a port
      address, port  <------------------------
      dials, and both prove the cookie (D14) -> closes the port
      content, chunks -----------------------> the only services of this link
      closes the link once it is idle

Invariants
1. The port is open until one node has authenticated, and for OPEN_S at most.
2. A direct link serves nothing but contents and chunks.
"""

from __future__ import annotations

import socket
from contextlib import closing
from typing import Callable

import net
from node import wire
from node.futures import LoopFuture, spawn
from node.links.beacons import bound
from node.links.services import Service
from node.links.streams import Stream, Streams
from node.loop import Loop

OPEN_S = net.HANDSHAKE_S + net.DIAL_S
ASK_S = 5.0  # for the sender's answer
HEARTBEAT_S = 1.0
IDLE_S = 10.0  # without a stream, until the receiver closes the link
RETRY_S = 600.0  # after a failure, as behind a firewall, until a node is tried again
FAILURES_MAX = 2  # dials in a row, after which none is tried for as long
SERVED = Service.CONTENT, Service.CHUNKS
CALLERS_MAX = 8  # connections that have not authenticated; the oldest is dropped


class DirectLink:
    """One end of it. `streams` may be used once `is_up` is resolved with True."""

    def __init__(self, loop: Loop, me: str) -> None:
        self.links: dict[str, net.Link] = {}  # at most one is authenticated
        self.streams = Streams(me, loop, self.links, self)
        self.is_up: LoopFuture[bool] = LoopFuture()
        self.is_closed = False
        self.used_at = loop.clock()
        self._loop = loop
        self._me = me
        self._link: net.Link | None = None

    def add(self, link: net.Link) -> None:
        """Take a connection whose handshake has begun."""
        self.links[link.name] = link
        if len(self.links) > CALLERS_MAX:
            next(iter(self.links.values())).close()

    def close(self) -> None:
        """End the direct link, and whatever it still carries."""
        self._link = None
        self.is_closed = True
        self._loop.timers.pop(self._beat, None)
        self._loop.timers.pop(self.close, None)
        while self.links:
            self.links.popitem()[1].detach().close()
        for stream in list(self.streams.ends.values()):
            stream.close()
        self.is_up.settle(False)

    def _beat(self) -> None:
        if self.streams.ends or self._link is None or not self._link.is_dialled:
            self.used_at = self._loop.clock()
        elif self._loop.clock() > self.used_at + IDLE_S:
            self.close()
        if self._link is not None:
            self._loop.timers[self._beat] = self._loop.clock() + HEARTBEAT_S
            self.send(self._link.name, "HEARTBEAT", {"root": ""})

    # --- for links --------------------------------------------------------------------

    def on_peer(self, link: net.Link) -> None:
        """Use the first link that authenticates."""
        self._link, self.used_at = link, self._loop.clock()
        self._loop.timers.pop(self.close, None)
        for other in [other for other in self.links.values() if other is not link]:
            other.close()
        self._beat()
        self.is_up.settle(True)

    def on_frame(self, link: net.Link, kind: str, fields: net.Fields) -> None:
        """Pass a stream's frame on, and ignore any other."""
        if kind in wire.STREAMS:
            self.streams.on_frame(link.name, kind, fields)

    def on_ended(self, link: net.Link) -> None:
        """End with the link, unless it was a stranger's."""
        del self.links[link.name]
        if link is self._link or link.is_dialled:
            self.close()

    # --- for streams ------------------------------------------------------------------

    def way_to(self, node: str) -> str | None:
        """Return '' for this node, and the link for the other end."""
        if node == self._me:
            return ""
        link = self._link
        return link.name if link is not None and link.node == node else None

    def send(self, peer: str, kind: str, fields: net.Fields) -> None:
        """Send a frame at once."""
        if peer in self.links:
            link = self.links[peer]
            link.send(kind, fields)
            link.flush()


class DirectLinks:
    """Opens and accepts the direct links of one ghost.

    `streams` are its ordinary ones. `address` is the one that the user chose, or ''.
    `announced` returns the address at which others reach this ghost.
    """

    def __init__(
        self,
        streams: Streams,
        me: net.PeerHello,
        codec: Callable[[net.PeerHello, bool], net.Codec],
        address: str,
        announced: Callable[[], str],
    ) -> None:
        self._loop = streams.loop
        self._streams = streams
        self._me = me
        self._codec = codec
        self._address = address
        self._announced = announced
        self._dialled: dict[str, LoopFuture[DirectLink | None]] = {}  # by node
        self._failures = 0
        streams.handlers[Service.DIRECT_LINK] = self._accept
        streams.direct_link_to = self.streams_to

    async def streams_to(self, node: str) -> Streams:
        """Return those of a direct link if possible, and else the ordinary ones."""
        if node not in self._dialled:
            if self._failures >= FAILURES_MAX:
                return self._streams
            self._dialled[node] = LoopFuture()
            spawn(self._dial(node, self._dialled[node]))
        dialled = self._dialled[node]
        direct_link = await dialled
        if direct_link is None:
            return self._streams
        if direct_link.is_closed:
            if self._dialled.get(node) is dialled:
                del self._dialled[node]
            return await self.streams_to(node)
        direct_link.used_at = self._loop.clock()
        return direct_link.streams

    async def _dial(self, node: str, outcome: LoopFuture[DirectLink | None]) -> None:
        self._loop.timers.setdefault(self._forget, self._loop.clock() + RETRY_S)
        try:
            direct_link = await self.open(node)
            self._failures = 0
        except OSError as error:
            self._failures += isinstance(error, ConnectionError)
            return outcome.resolve(None)
        outcome.resolve(direct_link)

    def _forget(self) -> None:
        self._dialled = {}
        self._failures = 0

    async def open(self, node: str) -> DirectLink:
        """Return a new direct link to another ghost, or raise OSError."""
        answer = await self._streams.ask(node, Service.DIRECT_LINK, ASK_S)
        address = answer.get("address")
        port = answer.get("port")
        if not (isinstance(address, str) and isinstance(port, int)):
            raise OSError("it offers no direct link")
        socket.inet_aton(address)  # A name would be looked up, which blocks.
        direct_link = DirectLink(self._loop, self._me.node)
        codec = self._codec(self._me, True)
        link = net.dial(self._loop, direct_link, address, port, codec, self._address)
        direct_link.add(link)
        if not await direct_link.is_up:
            raise ConnectionError(f"no direct link to {address}: {link.why}")
        return direct_link

    async def _accept(self, stream: Stream) -> None:
        """Open a port, name it, and let the first node that authenticates fetch."""
        loop = self._loop
        direct_link = DirectLink(self._loop, self._me.node)
        direct_link.streams.handlers.update(
            {s: self._streams.handlers[s] for s in SERVED}
        )

        def on_call() -> None:
            try:
                sock, (address, _) = listener.accept()
            except OSError:
                return
            codec = self._codec(self._me, False)
            direct_link.add(net.Link(loop, direct_link, sock, address, codec))

        with closing(bound(socket.SOCK_STREAM, self._address, 0)) as listener:
            listener.listen(CALLERS_MAX)
            loop.watch(listener.fileno(), on_call)
            loop.timers[direct_link.close] = loop.clock() + OPEN_S
            answer = {"address": self._announced(), "port": listener.getsockname()[1]}
            stream.end(wire.encode(answer))
            await direct_link.is_up
            loop.unwatch(listener.fileno())
