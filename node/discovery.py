"""Whom a comrade is linked with: who is found, who is dialled, which link stays.

    Beacons      says on each network that a comrade is here, and hears others
    Links        all links of a comrade, between net.py and the core

Rules. Nothing is decided here about tasks or members: the core is told what happens
(`on_link`, `on_lost`, `on_dial_refused`, `on_moved`), and what it wants is sent. With
discovery off nothing is sent to an address that no user and no peer named.

How it works. A comrade listens at all its addresses and dials from any, unless its user
gave one. It dials whom a beacon names, once; LEORONIC_PEERS and the members that others
tell of, until there is a link, and soon when one broke. A refusal then proves that the
process is dead. What it tells others as its address is where most of them reach it.

Of two links to one process one stays. Who has dialled decides: he hangs up if he has
another by now, and the first frame that he sends says that he uses this one, so that an
old one must be dead. If both dial at once, the one of the lower node id stays. Of two
processes with one node id, the former stays until its link ends.

Invariants. The core sees at most one link to a node, and its end before the next. What
strangers can do is bounded: sockets, dials, addresses, lines told. Of too many that
connect the first goes, not the newcomer: so a thousand silent connections keep no good
peer out.
"""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import net
from net import End
from node.loop import Loop

LONELY_S, SETTLED_S = 2.0, 60.0  # between two beacons
ANSWER_S = 0.2  # from a question to the answer, which is for all who ask meanwhile
BEACONS_A_TURN, REST_S = 32, 0.1  # so a flood costs 320 datagrams a second
HINT_AGAIN_S = 10.0  # an address is told, and dialled, so often
ASK_S = 1.0  # before a cookie is made: is there a cluster that has one?

STRANGERS_MAX = 64  # sockets not yet authenticated, beyond which one goes
BACKLOG = 512  # wait to be accepted; where that is full a dial is lost for a second
ADDRESSES_MAX = 300  # that are heard; and so many strangers are told of
REDIAL_S = 2.0  # from a dial that failed to the next; bounds D12's take-over
BROKEN_S = 0.5  # ... from a link that broke
STRANGERS = ("wrong_cookie", "wrong_version", "copy")  # that the user is told of
ALONE_S = 30.0  # then the user is told why that may be
ALONE = """no other comrade is found. If there is one, both firewalls must let
  port %d through, TCP and UDP, and both machines need the same .leoronic_cookie.
  Where broadcasts don't pass, name it: LEORONIC_PEERS=ADDRESS bash leoronic"""
UNMET_S = 150.0  # who isn't met is shown so long

assert net.DIAL_S + REDIAL_S < net.DEAD_S  # one more try before a peer is dead

BEACON = struct.Struct("!8sB16s8sH")  # magic says cluster node port
HERE, WHO = 1, 2  # what it says: a comrade is here; who else is?
NO_CLUSTER = bytes(16)  # of one who has no cookie yet
CARDS = ("en", "eth", "wl")  # names of real ones; others are of tunnels and containers


def networks(table: str = "/proc/net/route") -> list[tuple[str, str]]:
    """Give where this machine is now, the likeliest LAN first; nothing is sent.

    Of each network: this machine's own address there, and that of all.
    """
    with open(table, encoding="ascii") as file:
        rows = [line.split() for line in file][1:]
    ways_out = {row[0] for row in rows if row[1] == row[7] == "00000000"}
    rows.sort(key=lambda row: (not row[0].startswith(CARDS), row[0] not in ways_out))
    found = []
    for _, target, gateway, *_, mask, _, _, _ in rows:
        # A VPN may take all ways out by two halves: no LAN is larger than a /8.
        if gateway == "00000000" and 8 <= bin(int(mask, 16)).count("1") < 32:
            everybody = int(target, 16) | ~int(mask, 16) & 0xFFFFFFFF
            broadcast = socket.inet_ntoa(struct.pack("=I", everybody))
            with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as unused:
                unused.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
                unused.connect((broadcast, 9))
                found.append((str(unused.getsockname()[0]), broadcast))
    return found


def bound(kind: int, address: str, port: int) -> socket.socket:
    """Make a socket that has a port, and never blocks. OSError: it can't be had."""
    sock = socket.socket(socket.AF_INET, kind)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock.bind((address, port))
    sock.setblocking(False)
    return sock


class Beacons:
    """Says on each network that a comrade is here, or asks who is; hears others.

    With discovery off make none. The owner is told `on_hint(address, node, is_ours)` of
    a comrade that says that it is there. Datagrams have one size, and only all are
    answered, together: so nothing is amplified.
    """

    def __init__(
        self, loop: Any, owner: Any, cluster: bytes, node: str, port: int, says: int
    ) -> None:
        """`cluster` is the cookie's fingerprint. OSError: the port is taken."""
        self._loop, self._owner = loop, owner
        self._cluster, self._node, self._port = cluster, bytes.fromhex(node), port
        self._says = says
        self.heard: dict[str, float] = {}  # addresses -> when the owner was told
        # Ghosts have the same port: a firewall may open this one only.
        self._sock = bound(socket.SOCK_DGRAM, "", port)
        self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        self.listen()

    def listen(self) -> None:
        """Hear what others say."""
        self._loop.watch(self._sock.fileno(), self.on_readable)

    def close(self) -> None:
        """Hear nothing any more."""
        self._loop.unwatch(self._sock.fileno())
        self._sock.close()

    def say(self) -> None:
        """Tell all networks, as they are now, that we are here, or ask who is."""
        what = (net.MAGIC, self._says, self._cluster, self._node, self._port)
        for _, broadcast in networks():
            with suppress(OSError):  # That network is down just now.
                self._sock.sendto(BEACON.pack(*what), (broadcast, self._port))

    def on_readable(self) -> None:
        """Take some datagrams in."""
        for _ in range(BEACONS_A_TURN):
            try:
                datagram, (address, _) = self._sock.recvfrom(BEACON.size + 1)
            except OSError:
                return
            self.take(datagram, address)
        self._loop.unwatch(self._sock.fileno())
        self._loop.timers[self.listen] = self._loop.clock() + REST_S

    def take(self, datagram: bytes, address: str) -> None:
        """Take a datagram of anybody."""
        if len(datagram) != BEACON.size:
            return
        magic, says, cluster, node, port = BEACON.unpack(datagram)
        # One port for a cluster: so nobody can aim our dials at other services.
        if (magic, port) != (net.MAGIC, self._port) or node == self._node:
            return
        is_ours = cluster == self._cluster or self._cluster == NO_CLUSTER
        now = self._loop.clock()
        if says == WHO:
            if self._says == HERE and (is_ours or cluster == NO_CLUSTER):
                self._loop.timers.setdefault(self.say, now + ANSWER_S)
            return
        if len(self.heard) >= ADDRESSES_MAX:
            new = {a: at for a, at in self.heard.items() if now - at < HINT_AGAIN_S}
            self.heard = new
        is_known = address in self.heard or len(self.heard) < ADDRESSES_MAX
        if is_known and now - self.heard.get(address, -HINT_AGAIN_S) >= HINT_AGAIN_S:
            self.heard[address] = now
            self._owner.on_hint(address, node.hex(), is_ours)


def find_cluster(port: int) -> list[str]:
    """Ask for a second who is here, whatever the cookie; give addresses. It blocks."""
    owner = SimpleNamespace(on_hint=lambda *hint: None)
    loop = Loop(lambda: None, lambda text: None)
    beacons = Beacons(loop, owner, NO_CLUSTER, "00" * 8, port, WHO)
    beacons.say()
    until = loop.clock() + ASK_S
    loop.timers[beacons.say] = until - ASK_S / 2  # once more: datagrams get lost
    while loop.clock() < until:
        loop.turn(until)
    beacons.close()
    return sorted(beacons.heard, key=socket.inet_aton)


class Links:
    """All links of one comrade.

    `owner` takes the frames, `take(peer, kind, fields)`, and ghosts that have proved
    themselves, `on_ghost(link)`. `tell(text)` is for the user.
    """

    def __init__(
        self, loop: Any, core: Any, owner: Any, cookie: bytes, config: Any
    ) -> None:
        """`config` has address ('': all), port, peers, discovery. OSError: no port."""
        self.links: dict[str, net.Link] = {}  # node id -> the link that the core knows
        # Addresses that a user or a member has named -> who is there, if that is known.
        self.targets: dict[str, str] = {}
        self.loop, self._core, self._owner = loop, core, owner
        self._cookie, self._config = cookie, config
        self._me = net.Hello(core.me.node_id, core.me.writer)
        self._all: dict[net.Link, None] = {}  # that haven't ended, the oldest first
        # Addresses that there is no link to -> when that was seen last, how and why.
        self._unmet: dict[str, tuple[float, str, str]] = {}
        loop.timers[self._tell_why_alone] = loop.clock() + ALONE_S
        self._port = bound(socket.SOCK_STREAM, config.address, config.port)
        self._port.listen(BACKLOG)
        loop.watch(self._port.fileno(), self._accept)
        self.beacons: Beacons | None = None
        if config.discovery:
            who = (net.fingerprint(cookie), core.me.node_id, config.port, HERE)
            self.beacons = Beacons(loop, self, *who)
            self._call_out()
        self.know({})

    def know(self, members: dict[str, str]) -> None:
        """Take the addresses that members tell, by node id; former ones are dropped."""
        self.targets = dict.fromkeys(self._config.peers, "")
        self.targets.update((address, node) for node, address in members.items())
        self._dial_missing()

    def _call_out(self) -> None:
        """Say on each network, now and then, that this comrade is here."""
        if self.beacons is not None:
            self.beacons.say()
            pause = SETTLED_S if self.links else LONELY_S
            self.loop.timers[self._call_out] = self.loop.clock() + pause
        self._choose_address()

    def _choose_address(self) -> None:
        """Tell others the address at which most of them reach this node."""
        here = [link.here for link in self.links.values()]
        here = here or list(dict(networks()))
        if here and not self._config.address:
            best = max(here, key=here.count)
            if here.count(best) > here.count(self._core.me.address):
                self._core.on_moved(best)

    def stop(self) -> None:
        """Listen no more and close everything."""
        self.loop.unwatch(self._port.fileno())
        self._port.close()
        for link in self._all:
            link.give()[0].close()  # The core is told nothing any more.

    # --- dialling, and who dials us ---------------------------------------------------

    def on_hint(self, address: str, node: str, is_ours: bool) -> None:
        """Dial whoever says that he is there."""
        if not is_ours:
            self._note(address, "wrong_cookie", End.WRONG_COOKIE.value)
        elif node not in self.links:
            self.dial(address)

    def _dial_missing(self) -> None:
        """Dial those that there is no link to, until there is none of them."""
        missing = [a for a, node in self.targets.items() if node not in self.links]
        dialled = {x.address for x in self._all if x.is_dialled and not x.node}
        for address in missing:
            if address not in dialled:
                self.dial(address)
        if missing:
            self.loop.timers[self._dial_missing] = self.loop.clock() + REDIAL_S

    def dial(self, address: str) -> None:
        """Connect to whoever is there."""
        codec = net.Codec(self._cookie, self._me, is_client=True)
        where = (address, self._config.port, codec, self._config.address)
        with suppress(OSError):  # No descriptor is free.
            self._all[net.dial(self.loop, self, *where)] = None

    def _accept(self) -> None:
        """Take in who connects; of too many strangers the first one goes."""
        try:
            sock, (address, _) = self._port.accept()
        except OSError:
            return
        codec = net.Codec(self._cookie, self._me, is_client=False)
        self._all[net.Link(self.loop, self, sock, address, codec)] = None
        strangers = [one for one in self._all if not (one.is_dialled or one.node)]
        if len(strangers) > STRANGERS_MAX:
            strangers[0].close()

    # --- what links tell --------------------------------------------------------------

    def on_peer(self, link: net.Link) -> None:
        """Somebody has proved himself; who has dialled decides what becomes of it."""
        if link.node == link.writer:  # a ghost
            del self._all[link]
            self._owner.on_ghost(link)
            return
        self._unmet.pop(link.address, None)
        if link.address in self.targets:
            self.targets[link.address] = link.node
        if link.is_dialled and link.node in self.links:
            link.bye()
        elif link.is_dialled:
            self._use(link)

    def on_frame(self, link: net.Link, kind: str, fields: net.Fields) -> None:
        """Pass a frame on. The first one of who has dialled begins a link's use."""
        old = self.links.get(link.node)
        if old is not None and old is not link:
            is_race = old.is_dialled and self._me.node < link.node
            if is_race or old.writer != link.writer:
                return link.bye()
            old.close()
        if old is not link:
            self._use(link)
        self._owner.take(link.node, kind, fields)

    def _use(self, link: net.Link) -> None:
        self.links[link.node] = link
        self._choose_address()
        self._core.on_link(link.node, link.writer)

    def on_ended(self, link: net.Link) -> None:
        """A link, or a dial, is over."""
        self._all.pop(link, None)
        if self.links.get(link.node) is link:
            del self.links[link.node]
            soon = self.loop.clock() + BROKEN_S
            self.loop.timers.update({self._dial_missing: soon, self._call_out: soon})
            self._core.on_lost(link.node, link.how)
        elif link.ended is End.SELF:
            self.targets.pop(link.address, None)
        elif link.how in STRANGERS or (link.is_dialled and not link.node):
            self._note(link.address, link.how, link.why)
            if link.ended is End.REFUSED:
                self._core.on_dial_refused(self.targets.get(link.address, ""))

    # --- words for the user -----------------------------------------------------------

    def _note(self, address: str, how: str, why: str) -> None:
        """Know why there is no link to an address; tell the user of a stranger once."""
        former = self._unmet.get(address)
        if former or len(self._unmet) < ADDRESSES_MAX:
            self._unmet[address] = self.loop.clock(), how, why
            if how in STRANGERS and (former is None or former[1] not in STRANGERS):
                self._owner.tell("%s: %s" % (address, why))

    def _tell_why_alone(self) -> None:
        """Say why no other comrade may be found, unless one is, or none is expected."""
        if self.links:
            return
        failed = ["%s: %s" % (a, why) for a, (_, _, why) in self._unmet.items()]
        if self.beacons is not None and not networks():
            self._owner.tell("this machine has no network yet; others are met then")
        elif self.beacons or self.targets:
            self._owner.tell("\n  ".join([ALONE % self._config.port, *failed[:3]]))

    def health(self) -> dict[str, Any]:
        """Give what leoronic_doctor asks: who is heard, who is strange, what fails."""
        since = self.loop.clock() - UNMET_S
        unmet = [(a, *one) for a, one in self._unmet.items() if one[0] >= since]
        return {
            "strange": {a: why for a, _, how, why in unmet if how in STRANGERS},
            "hears": sorted(self.links),
            "failing": [(a, how) for a, _, how, _ in unmet],
            "port": self._config.port,
        }
