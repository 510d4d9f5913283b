"""A comrade's links and discovery, with real sockets on 127.0.0.x and a fake clock.

Tests that need several networks use real comrades, in system/nodes/test_lan.py.
"""

import os
import socket
import time
from socket import SOCK_STREAM
from types import SimpleNamespace

import pytest

import net
from cluster.working.worker import Identity
from node import wire
from node.links import beacons, discovery, peers
from node.links.beacons import ALSO_HERE, HERE, WHO, Beacons, bound
from node.links.discovery import Links
from node.links.keyring import Keyring
from node.tls.cookie_keys import CookieKey, key_of
from tests.support.fakes.link_pairs import SECRET, Loop
from tests.support.helpers import Told, free_port

PORT = 7117
REAL_S = 20.0  # the limit of one wait, in real time
STEP_S = 0.5  # the clock's largest jump


class Core(Told):
    """A stand-in for the core. It records calls, and sends a heartbeat on new links."""

    def on_link(self, peer, writer):
        self.append(("on_link", (peer, writer)))
        self.links.links[peer].send("HEARTBEAT", {"n": 0})

    def on_moved(self, address):
        self.append(("on_moved", (address,)))
        self.me = self.me._replace(address=address)


class Peer:
    """A comrade's links, without the rest of the comrade."""

    def __init__(self, lan, last, node, writer, peers):
        self.lan, self.core, self.notices = lan, Core(), []
        self.address = "127.0.0.%d" % last
        self.core.me = Identity(node * 16, writer * 15 + "0", "n" + node, self.address)
        self.id = self.core.me.node_id
        self.tell, self.take = self.notices.append, self.core.on_frame
        config = SimpleNamespace(address=self.address, port=lan.port, discovery=False)
        config.peers = [p if isinstance(p, str) else "127.0.0.%d" % p for p in peers]
        keyring = Keyring(lan.loop, self, config, os.devnull, SECRET)
        self.links = Links(lan.loop, self.core, self, keyring, config)
        self.core.links = self.links

    @property
    def up(self):
        """Return the peers to which the core has a link, each with its writer."""
        up = {}
        for method, args in self.core:
            if method == "on_link":
                assert args[0] not in up
                up[args[0]] = args[1]
            elif method == "on_lost":
                del up[args[0]]
        return up

    def die(self):
        """Close all sockets without a goodbye, as after SIGKILL."""
        self.links.stop()
        self.lan.peers.remove(self)


class Lan:
    """Comrades and the event loop that they share."""

    def __init__(self):
        self.loop = Loop()
        self.port = free_port(["127.0.0.%d" % n for n in (1, 2, 3)])
        self.peers = []
        self._beat = self.now

    @property
    def now(self):
        return self.loop.now

    def peer(self, last, node, writer="", peers=()):
        """Start a comrade at 127.0.0.`last`."""
        self.peers.append(Peer(self, last, node, writer or node, peers))
        return self.peers[-1]

    def turn(self):
        """Run one turn of the loop, and advance the clock if nothing was ready."""
        for peer in self.peers:
            net.flush(peer.links.links.values())
        times = [*self.loop.timers.values(), self._beat + 1.0]
        if not self.loop.turn():
            self.loop.now = min(max(min(times), self.now), self.now + STEP_S)
            if self.now >= self._beat + 1.0:
                self._beat = self.now
                for peer in self.peers:
                    for link in list(peer.links.links.values()):
                        link.send("HEARTBEAT", {"n": 0})

    def until(self, condition):
        """Run the loop until the condition holds."""
        deadline = time.monotonic() + REAL_S
        while not condition():
            assert time.monotonic() < deadline, "the condition was not met in time"
            self.turn()

    def advance(self, seconds):
        """Run the loop while the fake clock advances."""
        end = self.now + seconds
        self.until(lambda: self.now >= end)

    def close(self):
        for peer in list(self.peers):
            peer.die()


@pytest.fixture
def lan():
    made = Lan()
    yield made
    made.close()


def are_joined(a, b):
    return a.up.get(b.id) == b.core.me.writer and b.up.get(a.id) == a.core.me.writer


def assert_one_link(a, b):
    """Check that both ends use the same link, and that no other is open."""
    one, other = a.links.links[b.id], b.links.links[a.id]
    assert one._sock.getsockname() == other._sock.getpeername()
    assert [x for x in a.links._open if x.node == b.id] == [one]
    assert [x for x in b.links._open if x.node == a.id] == [other]


def test_a_mutual_dial_leaves_one_link_on_which_both_ends_agree(lan):
    for round_ in range(20):
        a = lan.peer(1, "ab"[round_ % 2], peers=(2,))
        b = lan.peer(2, "ba"[round_ % 2], peers=(1,))
        lan.until(lambda: are_joined(a, b))  # noqa: B023
        lan.advance(3.0)
        assert_one_link(a, b)
        assert all(len(one.core.of("on_lost")) <= 1 for one in (a, b)), round_
        a.die()
        b.die()


def test_a_mutual_dial_with_a_slow_node_leaves_no_turn_without_a_link(lan):
    """Such a turn would tell the user that the node is lost."""
    slow, fast = lan.peer(1, "a"), lan.peer(2, "b")
    slow.links.dial(fast.address)
    fast.links.dial(slow.address)
    # Its core takes long to send the first frame.
    slow.core.on_link = lambda *link: slow.core.append(("on_link", link))
    lan.until(lambda: fast.core.of("on_lost"))  # Its own dial gives way.
    assert are_joined(slow, fast)
    lan.advance(3.0)
    assert_one_link(slow, fast)


def test_a_node_known_under_two_addresses_has_one_link(lan):
    a, b = lan.peer(1, "a", peers=(2, 3)), lan.peer(2, "b")
    first, second = b.links._listener, bound(SOCK_STREAM, "127.0.0.3", lan.port)
    second.listen(5)

    def accept():
        b.links._listener = second
        b.links._accept()
        b.links._listener = first

    lan.loop.watch(second.fileno(), accept)
    lan.until(lambda: a.links.targets["127.0.0.3"] == b.id)
    lan.advance(3.0)
    assert are_joined(a, b) and len(a.core.of("on_link")) == 1
    assert_one_link(a, b)
    lan.loop.unwatch(second.fileno())
    second.close()


def test_links_that_keep_closing_are_not_dialled_in_a_tight_loop(lan):
    a, b = lan.peer(1, "a", peers=(2,)), lan.peer(2, "b")
    b.core.on_link = lambda peer, writer: b.links.links[peer].bye()
    lan.advance(20.0)
    assert 5 < len(a.core.of("on_link")) < 60


def test_an_oversized_frame_is_dropped_and_only_an_exception_closes_the_link(lan):
    a, b = lan.peer(1, "a", peers=(2,)), lan.peer(2, "b")
    lan.until(lambda: are_joined(a, b))
    lan.loop.log = a.notices.append
    a.links.links[b.id].send("RECORDS", {"r": "x" * wire.FRAME_BYTES_MAX})
    a.links.links[b.id].send("GOT", {"n": 1})
    lan.until(lambda: (a.id, "GOT", {"n": 1}) in b.core.of("on_frame"))
    assert len(a.notices) == 1 and "RECORDS" in a.notices[0]
    assert b.links.links[a.id].is_expendable  # loop.py closes it after an exception


def test_a_lone_node_is_told_why_once_and_only_if_it_expects_peers(lan):
    a, b = lan.peer(1, "a", peers=(2,)), lan.peer(3, "b")
    lan.advance(90.0)
    assert not b.notices and len(a.notices) == 1
    assert "port %d through, TCP and UDP" % lan.port in a.notices[0]
    assert "127.0.0.2: it refuses connections" in a.notices[0]


def test_a_node_that_is_heard_but_unreachable_is_shown_for_a_while(lan):
    a = lan.peer(1, "a")
    a.links.on_hint("127.0.0.2", "b" * 16, True)
    lan.advance(1.0)
    assert a.links.health()["failing"] == [("127.0.0.2", "refused")]
    lan.advance(discovery.UNMET_S)
    assert not a.links.health()["failing"]


def test_a_stranger_is_reported_once_whatever_it_sends(lan):
    a = lan.peer(1, "a")
    for version in range(20):
        with socket.create_connection(("127.0.0.1", lan.port)) as stranger:
            magic = wire.MAGIC + bytes([0, 100 + version])
            stranger.sendall(magic + bytes(200))
            lan.advance(1.0)
    assert len(a.notices) == 1


def test_a_node_of_another_version_that_misses_a_dial_is_not_reported_again(lan):
    a = lan.peer(1, "a")
    for how in ("wrong_version", "silent", "wrong_version", "eof"):
        dial = Dial("127.0.0.2", [])
        dial.ended, dial.how = wire.LinkEnd[how.upper()], how
        dial.why, dial.mismatch = wire.LinkProblem("it is " + how, "update"), None
        a.links.on_ended(dial)
    assert a.notices == ["127.0.0.2: it is wrong_version; update"]
    assert a.links.health()["strange"] == {
        "127.0.0.2": ("it is wrong_version", "update")
    }


def test_with_discovery_off_only_named_addresses_are_dialled(lan, monkeypatch):
    dialled = []
    real = net.dial

    def dial(loop, owner, address, *more):
        dialled.append(address)
        return real(loop, owner, address, *more)

    monkeypatch.setattr(net, "dial", dial)
    monkeypatch.setattr(discovery, "Beacons", None)
    a = lan.peer(1, "a", peers=(2,))
    lan.advance(60.0)
    assert set(dialled) == {"127.0.0.2"}
    a.links.know({"b" * 16: "127.0.0.3"})
    lan.advance(5.0)
    assert set(dialled) == {"127.0.0.2", "127.0.0.3"}
    a.links.know({})  # An hour later, that node is no longer a member.
    lan.advance(20.0)
    assert set(a.links.targets) == {"127.0.0.2"}


def test_a_silent_contact_is_no_problem_and_is_dialled_seldom_in_company(lan):
    a, b = lan.peer(1, "a"), lan.peer(2, "b", peers=(1,))
    lan.until(lambda: are_joined(a, b))
    a.links.know({}, {"127.0.0.3": "c" * 16})
    lan.advance(discovery.SETTLED_S / 2)
    assert len(a.core.of("on_dial_refused")) == 1 and not a.links.health()["failing"]
    c = lan.peer(3, "c")
    lan.until(lambda: are_joined(a, c))


def test_an_address_that_is_only_tried_is_not_remembered(lan):
    a, b = lan.peer(1, "a"), lan.peer(2, "b")
    contacts = []
    a.links.on_contact = contacts.append
    wrong, right = a.links.try_address("127.0.0.3"), a.links.try_address(b.address)
    lan.until(lambda: wrong.is_done and are_joined(a, b))
    assert wrong.result().how == "refused" and contacts == [right.result()]
    assert not a.links.health()["failing"]


def test_members_that_appear_at_once_are_dialled_once_each(lan, monkeypatch):
    dialled = []
    monkeypatch.setattr(net, "dial", lambda *args: Dial(args[2], dialled))
    a, members = lan.peer(1, "a"), {}
    for n in range(2, 40):
        members["%016x" % n] = "127.0.0.%d" % n
        a.links.know(members)
    assert dialled == list(members.values())
    a.links._open.clear()


class Dial:
    """A dial that is never answered."""

    is_dialled, node = True, ""

    def __init__(self, address, dialled):
        self.address = address
        dialled.append(address)


def test_a_node_announces_the_address_at_which_most_peers_reach_it(lan, monkeypatch):
    monkeypatch.setattr(discovery, "networks", lambda: [])
    a = lan.peer(1, "a")
    a.links._config = SimpleNamespace(address="", port=lan.port, peers=[])
    ends = [SimpleNamespace(here=x, owes=False) for x in ("10.0.0.1", "10.9.0.1")]
    for links in ([], ends[:1], ends, [*ends, ends[1]], [*ends, ends[1], ends[0]]):
        a.links.links = dict(enumerate(links))
        a.links._choose_address()
        a.notices.append(a.core.me.address)
    assert a.notices == ["127.0.0.1", "10.0.0.1", "10.0.0.1", "10.9.0.1", "10.9.0.1"]
    a.links.links = {}


class Hints:
    """Beacons, and the hints that they pass to their owner."""

    def __init__(self, monkeypatch, says=HERE):
        self.received = []
        self.loop = Loop()
        monkeypatch.setattr(beacons, "networks", lambda: [("10.0.0.7", "127.0.0.1")])
        self.ours = [key_of(SECRET)]
        ours = self.ours.copy
        self.beacons = Beacons(self.loop, self.on_hint, ours, "a" * 16, PORT, says)

    def on_hint(self, *hint):
        self.received.append(hint)

    def take(self, address="10.0.0.2", **changed):
        fields = dict(magic=wire.MAGIC, says=HERE)
        fields.update(cluster=key_of(SECRET).fingerprint, node=b"n" * 8, port=PORT)
        self.beacons.take(beacons.BEACON.pack(*{**fields, **changed}.values()), address)


@pytest.fixture
def hints(monkeypatch):
    made = Hints(monkeypatch)
    yield made
    made.beacons.close()


def test_a_beacon_is_a_hint_once_in_ten_seconds_and_an_invalid_one_never(hints):
    hints.take()
    hints.take()
    assert hints.received == [("10.0.0.2", "6e" * 8, True)]
    hints.loop.now += 10
    hints.take(cluster=bytes(16))
    assert [is_ours for _, _, is_ours in hints.received] == [True, False]
    bad = [dict(magic=b"x" * 8), dict(port=22), dict(node=b"\xaa" * 8), dict(says=WHO)]
    for n, changed in enumerate(bad):
        hints.take("10.0.1.%d" % n, **changed)
    hints.beacons.take(b"x" * 99, "10.0.2.1")
    assert len(hints.received) == 2
    for n in range(1000):
        hints.take("10.1.%d.%d" % (n >> 8, n & 255))
    assert len(hints.received) <= 2 + beacons.ADDRESSES_MAX
    hints.loop.now += 10
    hints.take("10.0.0.9")
    assert hints.received[-1][0] == "10.0.0.9"  # It listens again after the flood.


def test_simultaneous_questions_are_answered_by_one_broadcast(hints, monkeypatch):
    broadcasts = []
    monkeypatch.setattr(hints.beacons, "say", lambda: broadcasts.append(hints.loop.now))
    hints.take(says=WHO, cluster=b"c" * 16)
    assert not hints.loop.timers
    for n in range(3):
        hints.take("10.0.0.%d" % n, says=WHO)
    for _ in range(5):
        hints.loop.now += beacons.ANSWER_S
        hints.loop.turn()
    assert len(broadcasts) == 1 and not hints.loop.timers


def test_a_comrade_is_recognized_by_any_cookie_that_both_still_accept(hints):
    hints.take(says=ALSO_HERE)  # It has a newer cookie, and still accepts ours.
    hints.take(cluster=b"n" * 16)
    hints.take("10.0.0.3", says=ALSO_HERE, cluster=b"o" * 16)  # one that we never had
    hints.take("10.0.0.3")
    hints.ours.append(CookieKey(b"", b"o" * 16))
    hints.take("10.0.0.4", cluster=b"o" * 16)  # It has only our former one.
    assert [is_ours for _, _, is_ours in hints.received] == [True] * 3


def test_a_named_peer_is_found_late_and_followed_to_a_new_address(lan, monkeypatch):
    hosts, asked = {}, []

    def resolve(name):
        asked.append(name)
        if name not in hosts:
            raise socket.gaierror(-2, "Name or service not known")
        return [hosts[name]]

    monkeypatch.setattr(peers, "resolve", resolve)
    a, b = lan.peer(1, "a", peers=("old2",)), lan.peer(2, "b")
    lan.until(lambda: a.notices)
    assert "old2: this name can't be resolved (Name or service not" in a.notices[0]
    hosts["old2"] = b.address
    lan.until(lambda: are_joined(a, b))
    assert not a.links.health()["strange"]
    lan.advance(2 * peers.RETRY_MOST_S)
    asked.clear()
    lan.advance(4 * peers.RETRY_MOST_S)
    assert not asked
    b.die()
    moved = lan.peer(3, "b", "c")
    hosts["old2"] = moved.address
    lan.until(lambda: are_joined(a, moved))
