"""Finding comrades on the LAN by UDP broadcasts.

A beacon is only a hint about whom to dial; it proves nothing. All datagrams have one
size, and questions are answered together by one broadcast, so nothing is amplified.
With LEORONIC_DISCOVERY=off no Beacons are created.

Nodes of different versions recognize each other's beacons, dial, and so learn why they
cannot link.
"""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from typing import Callable, Sequence

from node import wire
from node.loop import Loop
from node.tls.cookie_keys import CookieKey

LONELY_S, SETTLED_S = 2.0, 60.0  # between two beacons, without and with company
ANSWER_S = 0.2  # from a question to the answer, which serves all who ask meanwhile
DATAGRAMS_A_TURN, REST_S = 32, 0.1  # so a flood costs 320 datagrams a second
HINT_AGAIN_S = 10.0  # an address is reported at most this often
ADDRESSES_MAX = 300  # that are remembered
ASK_S = 1.0  # before a cookie is created: is there a cluster that has one?

BEACON = struct.Struct("!8sB16s8sH")  # magic, kind, cluster, node, port
HERE, WHO = 1, 2  # a comrade is here; which comrades are there?
ALSO_HERE = 3  # a comrade is here, and still accepts this former cookie
NO_CLUSTER = bytes(16)  # the fingerprint of a node that has no cookie yet
NO_COOKIE = CookieKey(b"", NO_CLUSTER)
MAGICS = wire.MAGIC, b"LeoronSt"  # Version 1.6 sends the second for a passphrase.

CARDS = ("en", "eth", "wl")  # real network cards, as opposed to tunnels and bridges
UNSPECIFIED = "00000000"
IP_FREEBIND = 15  # most Pythons lack the name

# An address, the node id that it claims, and whether it shares a cookie with us.
OnHint = Callable[[str, str, bool], None]


def networks(table: str = "/proc/net/route") -> list[tuple[str, str]]:
    """Return this machine's address and the broadcast address on each network.

    The most likely LAN comes first. Nothing is sent.
    """
    with open(table, encoding="ascii") as file:
        routes = [line.split() for line in file][1:]
    defaults = {route[0] for route in routes if route[1] == route[7] == UNSPECIFIED}
    routes.sort(key=lambda r: (not r[0].startswith(CARDS), r[0] not in defaults))
    found = []
    for route in routes:
        target = int(route[1], 16)
        gateway = route[2]
        mask = int(route[7], 16)
        # A VPN may replace the default route by two halves; no LAN is larger than a /8.
        if gateway == UNSPECIFIED and 8 <= bin(mask).count("1") < 32:
            everybody = target | ~mask & 0xFFFFFFFF
            broadcast = socket.inet_ntoa(struct.pack("=I", everybody))
            with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as unused:
                unused.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
                unused.connect((broadcast, 9))
                found.append((str(unused.getsockname()[0]), broadcast))
    return found


def bound(kind: int, address: str, port: int) -> socket.socket:
    """Return a non-blocking socket that is bound to a port, or raise OSError.

    This machine need not have the address yet; the socket works once it does.
    """
    sock = socket.socket(socket.AF_INET, kind)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    with suppress(OSError):  # Some emulations of Linux lack this option.
        sock.setsockopt(socket.IPPROTO_IP, IP_FREEBIND, 1)
    sock.bind((address, port))
    sock.setblocking(False)
    return sock


class Beacons:
    """Announces a comrade (kind HERE) or asks for comrades (WHO), and hears others."""

    def __init__(
        self,
        loop: Loop,
        on_hint: OnHint,
        keys: Callable[[], Sequence[CookieKey]],
        node: str,
        port: int,
        kind: int,
    ) -> None:
        """`keys` returns those of our cookies. OSError: the port is taken."""
        self._loop = loop
        self._on_hint = on_hint
        self._keys = keys
        self._node = bytes.fromhex(node)
        self._port = port
        self._kind = kind
        self.heard: dict[str, float] = {}  # when each address was last reported
        # Ghosts use the same port, because a firewall may open only this one.
        self._sock = bound(socket.SOCK_DGRAM, "", port)
        self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        self._listen()

    def _listen(self) -> None:
        self._loop.watch(self._sock.fileno(), self._on_readable)

    def close(self) -> None:
        """Stop listening."""
        self._loop.unwatch(self._sock.fileno())
        self._sock.close()

    def say(self) -> None:
        """Broadcast on every network that this machine has now."""
        newest, *former = self._keys()
        # Former cookies go first. A node that has only one of them has then heard of us
        # as a friend, and does not report the newest as another cluster's.
        messages = [(ALSO_HERE if self._kind == HERE else WHO, each) for each in former]
        messages.append((self._kind, newest))
        for _, broadcast in networks():
            for kind, key in messages:
                fields = kind, key.fingerprint, self._node, self._port
                beacon = BEACON.pack(wire.MAGIC, *fields)
                with suppress(OSError):  # That network is down at the moment.
                    self._sock.sendto(beacon, (broadcast, self._port))

    def _on_readable(self) -> None:
        for _ in range(DATAGRAMS_A_TURN):
            try:
                datagram, (address, _) = self._sock.recvfrom(BEACON.size + 1)
            except OSError:
                return
            self.take(datagram, address)
        self._loop.unwatch(self._sock.fileno())
        self._loop.timers[self._listen] = self._loop.clock() + REST_S

    def take(self, datagram: bytes, address: str) -> None:
        """Handle a datagram, which anybody may have sent."""
        if len(datagram) != BEACON.size:
            return
        magic, kind, cluster, node, port = BEACON.unpack(datagram)
        # A cluster has one port, so nobody can aim our dials at other services.
        if magic not in MAGICS or port != self._port or node == self._node:
            return
        ours = [key.fingerprint for key in self._keys()]
        is_ours = cluster in ours or NO_CLUSTER in ours
        now = self._loop.clock()
        if kind == WHO:
            if self._kind == HERE and (is_ours or cluster == NO_CLUSTER):
                self._loop.timers.setdefault(self.say, now + ANSWER_S)
        elif (is_ours or kind != ALSO_HERE) and self._is_news(address, now):
            self.heard[address] = now
            self._on_hint(address, node.hex(), is_ours)

    def _is_news(self, address: str, now: float) -> bool:
        if len(self.heard) >= ADDRESSES_MAX:
            recent = self.heard.items()
            self.heard = {a: at for a, at in recent if now - at < HINT_AGAIN_S}
        if address in self.heard:
            return now - self.heard[address] >= HINT_AGAIN_S
        return len(self.heard) < ADDRESSES_MAX


def find_cluster(port: int) -> list[str]:
    """Return the addresses of comrades on the LAN, whatever their cookie. It blocks."""
    loop = Loop(lambda: None, lambda text: None)
    beacons = Beacons(
        loop, lambda *hint: None, lambda: [NO_COOKIE], "00" * 8, port, WHO
    )
    beacons.say()
    until = loop.clock() + ASK_S
    loop.timers[beacons.say] = until - ASK_S / 2  # once more, since datagrams get lost
    while loop.clock() < until:
        loop.turn(until)
    beacons.close()
    return sorted(beacons.heard, key=socket.inet_aton)
