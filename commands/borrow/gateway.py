"""The home end of the tunnel: it lets pilots work without knowing the cookie.

A pilot authenticates to the gateway with a credential that exists only for this run of
borrow. The gateway then attaches to a comrade as a ghost with the pilot's id, using the
real cookie, and passes on the frames that guard.py allows. Once borrow has ended,
nothing accepts the credential. The gateway has an event loop in a thread of its own.
"""

from __future__ import annotations

import resource
import socket
import threading
from contextlib import suppress
from queue import SimpleQueue
from typing import AbstractSet

import net
from commands.borrow.guard import Guard, Verdict
from commands.borrow.policy import SeenPilots
from node.config.cookie import find_cookie
from node.errors import Misuse
from node.loop import Loop
from node.terminal import say
from node.tls.cookie_keys import key_of
from records.compat import NamedTuple

STRANGERS_MAX = 512  # connections that have not authenticated; the oldest is dropped
DIALS_MAX = 32  # at a time; a comrade allows only 64 handshakes, and drops the oldest
EARLY_FRAMES_MAX = 1000  # from a pilot, while the comrade is being dialled


class HomeComrade(NamedTuple):
    """The comrade that pilots work through."""

    address: str
    port: int
    cookie_file: str
    names: AbstractSet[str]  # of the cluster's own nodes, and their tags; in lower case
    program: str = ""  # Both are empty so that no other cookie is looked for.
    user_home: str = ""


class Pair:
    """A pilot's link, and the link that stands in for it at the comrade."""

    def __init__(self, pilot: net.Link, home: net.Link, guard: Guard) -> None:
        self.pilot = pilot
        self.home = home
        self.guard = guard

    def other(self, link: net.Link) -> net.Link:
        """Return the link at the other side."""
        return self.home if link is self.pilot else self.pilot


class Gateway:
    """All pilots' connections. A pilot's id must end with `session`."""

    def __init__(self, credential: bytes, session: str, home: HomeComrade) -> None:
        self.home = home
        self._credential = credential
        self._session = session
        self._loop = Loop(self._flush, say)
        self._listener: socket.socket | None = None
        self._strangers: dict[net.Link, None] = {}  # oldest first
        # The frames of pilots for which the comrade has not answered yet, oldest first.
        self._early: dict[net.Link, list[net.Frame]] = {}
        self._dialling: set[net.Link] = set()  # links to the comrade
        self._pairs: dict[net.Link, Pair] = {}  # by either link
        self._guards: dict[str, Guard] = {}  # by pilot; they outlast a broken tunnel
        self._events: SimpleQueue[str] = SimpleQueue()

    # --- for the main thread ----------------------------------------------------------

    def start(self) -> int:
        """Start listening on loopback, unless it already does, and return the port."""
        if self._listener is None:
            with suppress(Misuse):  # A passphrase is stretched before a pilot waits.
                key_of(find_cookie(self.home, say))
            _, most = resource.getrlimit(resource.RLIMIT_NOFILE)  # two for each pilot
            resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
            self._listener = socket.socket()
            self._listener.bind(("127.0.0.1", 0))
            self._listener.listen(STRANGERS_MAX)
            self._listener.setblocking(False)
            self._loop.watch(self._listener.fileno(), self._accept)
            threading.Thread(target=self._loop.run, daemon=True).start()
        return int(self._listener.getsockname()[1])

    def sightings(self) -> SeenPilots:
        """Return the jobs whose pilots have arrived, and those that were given work."""
        # A pilot that is just connecting has not named its job yet.
        guards = [guard for guard in list(self._guards.values()) if guard.job]
        worked = {guard.job for guard in guards if guard.has_worked}
        return SeenPilots({guard.job for guard in guards}, worked)

    def forget(self, jobs: AbstractSet[str]) -> None:
        """Drop what is known about the pilots of jobs that have ended."""
        for writer, guard in list(self._guards.items()):
            if guard.job in jobs:
                del self._guards[writer]

    def take_events(self) -> list[str]:
        """Return what has happened since the last call, as messages for the user."""
        return [self._events.get() for _ in range(self._events.qsize())]

    # --- in the loop ------------------------------------------------------------------

    def _flush(self) -> None:
        self._dial_more()
        net.flush(self._pairs)

    def _accept(self) -> None:
        assert self._listener is not None
        with suppress(OSError):
            sock, (address, _) = self._listener.accept()
            me = net.PeerHello("0" * 16, "0" * 16)
            codec = net.Codec(self._credential, me, is_client=False)
            self._strangers[net.Link(self._loop, self, sock, address, codec)] = None
        if len(self._strangers) > STRANGERS_MAX:
            next(iter(self._strangers)).close()

    def on_peer(self, link: net.Link) -> None:
        """Continue once a pilot, or the comrade for it, has authenticated."""
        if link.is_dialled:
            self._dialling.remove(link)
            pilot = self._pairs[link].pilot
            for kind, fields in self._early.pop(pilot):
                self.on_frame(pilot, kind, fields)
        else:
            del self._strangers[link]
            if link.node != link.writer or not link.writer.endswith(self._session):
                link.close()  # It must not pose as a comrade or as a ghost at home.
                return
            self._early[link] = []

    def _dial_more(self) -> None:
        """Dial the comrade for the pilots that have waited longest."""
        waiting = [pilot for pilot in self._early if pilot not in self._pairs]
        for pilot in waiting[: DIALS_MAX - len(self._dialling)]:
            try:
                cookie = find_cookie(self.home, say)  # It may have been replaced.
                me = net.PeerHello(pilot.node, pilot.writer)
                where = self.home.address, self.home.port
                home = net.dial(self._loop, self, *where, net.Codec(cookie, me, True))
            except (Misuse, OSError) as error:
                self._events.put(f"cannot connect a pilot to the comrade: {error}")
                pilot.close()
                continue
            self._dialling.add(home)
            guard = Guard(pilot.writer, lambda word: word in self.home.names)
            guard = self._guards.setdefault(pilot.writer, guard)
            self._pairs[pilot] = self._pairs[home] = Pair(pilot, home, guard)

    def on_frame(self, link: net.Link, kind: str, fields: net.Fields) -> None:
        """Pass a frame to the other side, as far as the guard allows."""
        if link in self._early:
            self._early[link].append((kind, fields))
            if len(self._early[link]) > EARLY_FRAMES_MAX:
                link.close()
            return
        pair = self._pairs.get(link)
        if pair is None:
            return
        guard = pair.guard
        job = pair.guard.job
        judge = guard.from_pilot if link is pair.pilot else guard.from_home
        try:
            self._carry_out(judge(kind, fields), kind, link, pair)
        except (LookupError, TypeError, ValueError) as error:
            self._events.put(f"dropped pilot {job} after a bad {kind}: {error!r:.200}")
            link.close()
        if guard.job != job:
            self._events.put(f"pilot {guard.job} has arrived")

    def _carry_out(
        self, verdict: Verdict, kind: str, source: net.Link, pair: Pair
    ) -> None:
        if verdict.refusal is not None:
            source.send("END", verdict.refusal)
        if verdict.forward is not None:
            pair.other(source).send(kind, verdict.forward)

    def on_ended(self, link: net.Link) -> None:
        """End the other side too."""
        self._strangers.pop(link, None)
        self._early.pop(link, None)
        self._dialling.discard(link)
        pair = self._pairs.pop(link, None)
        if pair is None:
            return
        other = pair.other(link)
        del self._pairs[other]
        if not other.node:
            other.close()
        elif link.ended is net.LinkEnd.STOPPING:
            other.send("BYE", {"why": "stopping"})
        else:  # After "closing", the comrade waits before it counts the runs as lost.
            other.bye()
