"""Detours: short-lived links between two ghosts, each for one large content.

All other traffic of a ghost passes its clairvoyant, which would have to send a shared
file once for each ghost. Over detours the file flows from ghost to ghost instead.

    receiver                                   sender
      detour (through the clairvoyant) ------> opens a port
      address, port  <------------------------
      dials, and both prove the cookie (D14) -> closes the port
      content  ------------------------------> the only service of this link

Invariants
1. The port is open until one node has authenticated, and for OPEN_S at most.
2. A detour serves nothing but contents.
"""

from __future__ import annotations

import socket
from contextlib import closing
from typing import Callable

import net
from node import wire
from node.futures import LoopFuture
from node.links.beacons import bound
from node.links.services import Service
from node.links.streams import Stream, Streams
from node.loop import Loop

OPEN_S = net.HANDSHAKE_S + net.DIAL_S
ASK_S = 5.0  # for the sender's answer
HEARTBEAT_S = 1.0
CALLERS_MAX = 8  # connections that have not authenticated; the oldest is dropped


class Detour:
    """One end of a detour. `streams` may be used once `is_up` is resolved with True."""

    def __init__(self, loop: Loop, me: str) -> None:
        self.links: dict[str, net.Link] = {}  # at most one is authenticated
        self.streams = Streams(me, loop, self.links, self)
        self.is_up: LoopFuture[bool] = LoopFuture()
        self._loop, self._me = loop, me
        self._link: net.Link | None = None

    def add(self, link: net.Link) -> None:
        """Take a connection whose handshake has begun."""
        self.links[link.name] = link
        if len(self.links) > CALLERS_MAX:
            next(iter(self.links.values())).close()

    def close(self) -> None:
        """End the detour, and whatever it still carries."""
        self._link = None
        self._loop.timers.pop(self._beat, None)
        self._loop.timers.pop(self.close, None)
        while self.links:
            self.links.popitem()[1].detach().close()
        for stream in list(self.streams.ends.values()):
            stream.close()
        self.is_up.settle(False)

    def _beat(self) -> None:
        if self._link is not None:
            self._loop.timers[self._beat] = self._loop.clock() + HEARTBEAT_S
            self.send(self._link.name, "HEARTBEAT", {"root": ""})

    # --- for links --------------------------------------------------------------------

    def on_peer(self, link: net.Link) -> None:
        """Use the first link that authenticates."""
        self._link = link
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


class Detours:
    """Opens and accepts the detours of one ghost.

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
        self._loop, self._streams, self._me = streams.loop, streams, me
        self._codec, self._address, self._announced = codec, address, announced
        streams.handlers[Service.DETOUR] = self._accept

    async def open(self, node: str) -> Detour:
        """Return a detour to another ghost, or raise OSError. The caller closes it."""
        answer = await self._streams.ask(node, Service.DETOUR, ASK_S)
        address, port = answer.get("address"), answer.get("port")
        if not (isinstance(address, str) and isinstance(port, int)):
            raise OSError("it offers no direct link")
        socket.inet_aton(address)  # A name would be looked up, which blocks.
        detour, codec = Detour(self._loop, self._me.node), self._codec(self._me, True)
        link = net.dial(self._loop, detour, address, port, codec, self._address)
        detour.add(link)
        if not await detour.is_up:
            raise OSError(f"no direct link to {address}: {link.why}")
        return detour

    async def _accept(self, stream: Stream) -> None:
        """Open a port, name it, and let the first node that authenticates fetch."""
        loop, detour = self._loop, Detour(self._loop, self._me.node)
        detour.streams.handlers[Service.CONTENT] = self._streams.handlers[
            Service.CONTENT
        ]

        def on_call() -> None:
            try:
                sock, (address, _) = listener.accept()
            except OSError:
                return
            codec = self._codec(self._me, False)
            detour.add(net.Link(loop, detour, sock, address, codec))

        with closing(bound(socket.SOCK_STREAM, self._address, 0)) as listener:
            listener.listen(CALLERS_MAX)
            loop.watch(listener.fileno(), on_call)
            loop.timers[detour.close] = loop.clock() + OPEN_S
            answer = {"address": self._announced(), "port": listener.getsockname()[1]}
            stream.end(wire.encode(answer))
            await detour.is_up
            loop.unwatch(listener.fileno())
