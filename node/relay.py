"""The relay: a process that holds the sockets of a comrade's ghosts.

Frames about the queue go on to the comrade. Heartbeats, and requests for files, end at
the relay, so a hundred ghosts cost the comrade almost nothing.

    ghosts --- TCP --- Ghosts ===== a manager ===== Relay --- comrade.py
                  the relay's process             the comrade's

The relay knows frames, but not what they mean. It has no queue and no keyring. A ghost
is handed over after it has proved the cookie (D14), with the keys that TLS needs, and
the comrade's core learns of it once the relay has encrypted the link.

The comrade calls `Ghosts` through a proxy of multiprocessing.managers, over a Unix
socket, so no network interface carries it. The relay reports by answering `events`, a
call that waits. Calls are made in threads, so that the comrade's loop never waits. The
relay ends when its standard input does, because the comrade has ended or its last ghost
has gone. A comrade imports multiprocessing, which costs 4 MiB, only when its first
ghost arrives.

Invariants
1. A stuck comrade is not masked: after FRESH_S of silence it must answer a ghost's next
   heartbeat itself. When it ends, the relay ends at once.
2. A relay that ends loses no run: its ghosts return, and the first starts another.
3. What a task printed reaches the comrade before the record that names it.
"""

from __future__ import annotations

import os
import signal
import socket
import struct
from collections import deque
from functools import partial
from queue import SimpleQueue
from threading import Thread
from typing import TYPE_CHECKING, Union, cast

import net
from node import command, wire
from node.futures import spawn
from node.links.streams import Streams
from node.log import LogFile
from node.loop import CLOSE_S, Loop, clock
from node.store import Store
from node.transfer.serving import RELAY, ContentServer
from records.compat import NamedTuple, Protocol

if TYPE_CHECKING:
    from subprocess import Popen

FRESH_S = 3.0  # the relay answers heartbeats this long after the comrade's last frame
REST_S = 5.0  # it stays this long after its last ghost, in case another is on its way
KEY_BYTES = 32  # the secret between the manager and its proxies
ADDRESS_BYTES_MAX = 108  # of a Unix socket
DESCRIPTOR = struct.Struct("i")


class Encrypted(NamedTuple):
    """A ghost's link is ready for frames."""

    peer: str
    writer: str


class Received(NamedTuple):
    """A ghost has sent a frame."""

    peer: str
    kind: str
    fields: net.Fields


class Lost(NamedTuple):
    """A ghost's link has ended."""

    peer: str
    how: str


Event = Union[Encrypted, Received, Lost]


class Outgoing(NamedTuple):
    """A frame for a ghost."""

    peer: str
    kind: str
    fields: net.Fields


class GhostListener(Protocol):
    """What the core is told about ghosts (cluster/core.py)."""

    def on_ghost(self, peer: str, writer: str) -> None: ...
    def on_lost(self, peer: str, why: str) -> None: ...


class RelayHost(Protocol):
    """The comrade that has this relay."""

    def take(self, peer: str, kind: str, fields: net.Fields) -> object:
        """Handle a frame from a ghost."""

    def on_ghost_link(self, peer: str) -> None:
        """A ghost's link is ready for frames."""

    def on_relay(self, is_up: bool) -> None:
        """The relay's process has started, or has ended."""


class Manager(Protocol):
    """A BaseManager, after "ghosts" has been registered."""

    def ghosts(self) -> Ghosts: ...


class RelayConnection:
    """The comrade's connection to one relay process."""

    _ghosts: Ghosts  # a proxy, once `_connect` has run

    def __init__(self, loop: Loop, home: str) -> None:
        import subprocess

        self._reader = loop.thread()
        self._writer = loop.thread()
        # The relay's stdout: its address arrives this way, and ghosts' sockets leave.
        self._socket, theirs = socket.socketpair()
        stdin, self._lifeline = os.pipe()
        self._is_ending = False
        self._outgoing: deque[Outgoing] = deque()
        argv = [*command("node.relay"), home]
        try:  # In a session of its own, so that Ctrl-C does not reach it.
            self._process: Popen[bytes] = subprocess.Popen(
                argv, stdin=stdin, stdout=theirs.fileno(), start_new_session=True
            )
        finally:
            theirs.close()
            os.close(stdin)
        self.connected = self._writer.submit(self._connect)

    def _connect(self) -> None:
        """In a thread: wait for the relay, and become a client of its manager."""
        from multiprocessing.managers import BaseManager

        key = os.urandom(KEY_BYTES)
        os.write(self._lifeline, key)
        address = self._socket.recv(ADDRESS_BYTES_MAX).decode("ascii")
        BaseManager.register("ghosts")
        manager = BaseManager(address, key)
        manager.connect()
        self._ghosts = cast(Manager, manager).ghosts()

    async def events(self) -> list[Event]:
        """Wait for the relay's next events. There are none once it has ended."""
        return await self._reader.submit(self._wait_for_events)

    def _wait_for_events(self) -> list[Event]:
        try:
            return self._ghosts.events()
        except (EOFError, OSError):  # Its traceback would keep a socket open.
            return []

    def hand_over(self, link: net.Link) -> None:
        """Move a link to the relay."""
        self._outgoing = deque()  # Its frames must not go with earlier ones, before it.
        self._writer.do(partial(self._hand_over, link.handover(), link.detach()))

    def _hand_over(self, handover: net.Handover, sock: socket.socket) -> None:
        # Not multiprocessing's sendfds, which waits for an answer since Python 3.14.
        with sock:
            rights = (
                socket.SOL_SOCKET,
                socket.SCM_RIGHTS,
                DESCRIPTOR.pack(sock.fileno()),
            )
            self._socket.sendmsg([b"."], [rights])
        self._ghosts.adopt(handover)

    def send(self, peer: str, kind: str, fields: net.Fields) -> None:
        """Send a frame to a ghost."""
        self._outgoing.append(Outgoing(peer, kind, fields))
        self._writer.do(partial(self._deliver, self._outgoing))

    def _deliver(self, outgoing: deque[Outgoing]) -> None:
        """In a thread: send all waiting frames in one call.

        Each call waits for the interpreter's lock several times, so a busy comrade
        makes only about a hundred in a second.
        """
        frames = [outgoing.popleft() for _ in range(len(outgoing))]
        if frames:
            self._ghosts.deliver(frames)

    def flush(self, wait_s: float) -> None:
        """Wait at most this long for the last frames to leave."""
        self._writer.close(wait_s)

    def end(self) -> None:
        """Ask the relay to end."""
        if not self._is_ending:
            self._is_ending = True
            os.close(self._lifeline)

    def close(self) -> None:
        """Clean up after a relay that has ended, or has failed."""
        self.end()
        self._process.kill()
        self._writer.do(self._process.wait)
        self._reader.close(0)  # A thread's connection to the manager ends with it.
        self._writer.close(0)
        self._socket.close()


class Relay:
    """The comrade's end. It starts the process when the first ghost arrives."""

    def __init__(
        self, loop: Loop, core: GhostListener, owner: RelayHost, home: str
    ) -> None:
        self.links: set[str] = set()  # of ghosts, by the names that the core knows
        self._arriving: set[str] = set()  # links on which TLS is not up yet
        self._loop = loop
        self._core = core
        self._owner = owner
        self._home = home
        self._connection: RelayConnection | None = None

    def adopt(self, link: net.Link) -> None:
        """Take over the link of a ghost that has just proved the cookie."""
        connection = self._connection
        if connection is None:
            connection = self._connection = RelayConnection(self._loop, self._home)
            self._owner.on_relay(True)
            spawn(self._listen(connection))
        self._arriving.add(link.name)
        connection.hand_over(link)

    def send(self, peer: str, kind: str, fields: net.Fields) -> None:
        """Send a frame, if the peer is one of our ghosts."""
        if peer in self.links and self._connection is not None:
            self._connection.send(peer, kind, fields)

    def stop(self) -> None:
        """Let the last frames leave. The relay ends when this process does."""
        if self._connection is not None:
            self._connection.flush(CLOSE_S)

    async def _listen(self, connection: RelayConnection) -> None:
        """Handle the relay's events until it ends."""
        try:
            await connection.connected
            events = await connection.events()
            while events:
                for event in events:
                    self._handle(event)
                events = await connection.events()
        except (EOFError, OSError, ValueError) as error:
            self._loop.log("the relay failed: %r" % error)
        finally:
            connection.close()
            self._connection = None
            self._owner.on_relay(False)
            self._arriving.clear()
            links, self.links = self.links, set()
            for peer in links:
                self._core.on_lost(peer, "relay")

    def _handle(self, event: Event) -> None:
        if isinstance(event, Encrypted):
            self._arriving.discard(event.peer)
            self.links.add(event.peer)
            self._core.on_ghost(*event)
            self._owner.on_ghost_link(event.peer)
        elif isinstance(event, Lost):
            self._arriving.discard(event.peer)
            if event.peer in self.links:
                self.links.remove(event.peer)
                self._core.on_lost(event.peer, event.how)
            self._loop.timers[self._end_if_unused] = clock() + REST_S
        elif event.kind == "HEARTBEAT":  # The relay wants to know that we still answer.
            self.send(*event)
        else:
            self._owner.take(*event)

    def _end_if_unused(self) -> None:
        if self._connection is not None and not (self.links or self._arriving):
            self._connection.end()


class Ghosts:
    """The relay's end: the links of all ghosts."""

    def __init__(self, home: str) -> None:
        self.log = LogFile(os.path.join(home, "log"))
        self.loop = Loop(self._flush, self.log.write)
        self.links: dict[str, net.Link] = {}
        self.streams = Streams(RELAY, self.loop, self.links, self)
        ContentServer(self.loop, self.streams, Store(home, self.loop))
        self._socket = socket.socket(fileno=1)
        self._events: SimpleQueue[Event] = SimpleQueue()
        self._comrade_heard_at = clock()
        self.loop.watch(0, self._end)

    def _flush(self) -> None:
        net.flush(self.links.values())

    def _end(self) -> None:
        self.loop.is_over = True

    # --- for links and streams --------------------------------------------------------

    def on_peer(self, link: net.Link) -> None:
        """Tell the comrade that a ghost's link is encrypted."""
        self._events.put(Encrypted(link.name, link.writer))

    def on_frame(self, link: net.Link, kind: str, fields: net.Fields) -> None:
        """Answer a ghost's frame, or pass it on to the comrade."""
        if kind == "HEARTBEAT" and clock() < self._comrade_heard_at + FRESH_S:
            link.send(kind, fields)
        elif kind in wire.STREAMS and fields["to"] == RELAY:
            self.streams.on_frame(link.name, kind, fields)
        else:
            self._events.put(Received(link.name, kind, fields))

    def on_ended(self, link: net.Link) -> None:
        """A ghost's link has ended."""
        del self.links[link.name]
        self._events.put(Lost(link.name, link.how))

    def way_to(self, node: str) -> str | None:
        """Return the link to a ghost, "" for this process, or None."""
        if node == RELAY:
            return ""
        return next(
            (link.name for link in self.links.values() if link.node == node), None
        )

    def send(self, peer: str, kind: str, fields: net.Fields) -> None:
        """Send a frame to a ghost."""
        self.links[peer].send(kind, fields)

    # --- what the comrade calls, in the manager's threads -----------------------------

    def events(self) -> list[Event]:
        """Wait until something has happened, and return all that has."""
        events = [self._events.get()]
        while not self._events.empty():
            events.append(self._events.get())
        return events

    def adopt(self, handover: net.Handover) -> None:
        """Continue a ghost's link, whose socket has just been sent."""
        self.loop.call_soon(partial(self._adopt, handover))

    def deliver(self, frames: list[Outgoing]) -> None:
        """Send frames to ghosts, as far as those are still there."""
        self.loop.call_soon(partial(self._deliver, frames))

    def _adopt(self, handover: net.Handover) -> None:
        _, rights, _, _ = self._socket.recvmsg(1, socket.CMSG_SPACE(DESCRIPTOR.size))
        (fd,) = DESCRIPTOR.unpack(rights[0][2])
        link = net.adopt(self.loop, self, socket.socket(fileno=fd), handover)
        self.links[link.name] = link

    def _deliver(self, frames: list[Outgoing]) -> None:
        self._comrade_heard_at = clock()
        for frame in frames:
            if frame.peer in self.links:
                self.send(*frame)


def main(arguments: list[str]) -> None:
    """Be a comrade's relay. The argument is its state directory; stdin has the key."""
    from multiprocessing.managers import BaseManager

    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # It ends with the comrade.
    key = os.read(0, KEY_BYTES)
    ghosts = Ghosts(*arguments)
    BaseManager.register("ghosts", lambda: ghosts)
    address = "\0leoronic-relay-" + os.urandom(8).hex()  # abstract: it leaves no file
    server = BaseManager(address, key).get_server()
    Thread(target=server.serve_forever, daemon=True).start()
    os.write(1, address.encode("ascii"))
    ghosts.loop.run()
    ghosts.log.close(CLOSE_S)
