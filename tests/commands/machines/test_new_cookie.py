"""leoronic_new_cookie, on real nodes and in a keyring with a fake clock."""

import os
import time
from types import SimpleNamespace

import pytest

import net
from node import wire
from node.config import cookie
from node.errors import Misuse
from node.links.keyring import Keyring, rank
from tests.support.clusters.nodes import Member
from tests.support.clusters.real_ghosts import Ghost
from tests.support.fakes.link_pairs import ALICE, BOB, SECRET, Loop, Pair
from tests.support.helpers import free_port, until

CREATED = b"1-" + b"a" * 64


class Node:
    """A keyring with its files, and the frames that it sends."""

    def __init__(self, folder, secret=SECRET):
        folder.mkdir(exist_ok=True)
        self.file, self.list = folder / "cookie", folder / "cookies"
        if not self.file.exists():
            cookie.write_private(str(self.file), secret + b"\n")
        self.loop, self.sent, self.messages = Loop(), [], []
        self.tell, self.peers = self.messages.append, lambda: ["peer"]
        self.places = SimpleNamespace(cookie_file=str(self.file), user_home="")
        secret = cookie.find_cookie(self.places, self.tell)
        self.ring = Keyring(self.loop, self, self.places, str(folder), secret)
        self.settle()

    def send(self, peer, kind, fields):
        self.sent.append(fields)

    def settle(self, seconds=0.0):
        self.loop.now += seconds
        self.loop.turn()
        until("it is saved", lambda: not (self.loop.turn() or self.ring._pending_saves))


def meet(one, other):
    """Link two nodes and exchange their cookies; return whether they could link."""
    pair = Pair(one.ring.codec(ALICE, True), other.ring.codec(BOB, False))
    if pair.closed:
        assert set(pair.closed.values()) == {net.LinkEnd.WRONG_COOKIE}
        return False
    for node in (one, other):
        node.sent.clear()
        node.ring.on_link("peer")
    while one.sent or other.sent:
        for sender, receiver in ((one, other), (other, one)):
            if sender.sent:
                receiver.ring.on_frame("peer", sender.sent.pop(0))
    one.settle(), other.settle()
    return True


def test_an_absent_node_gets_the_new_cookie_only_within_the_grace_period(tmp_path):
    first, dials, is_dialled, late = (Node(tmp_path / name) for name in "abcd")
    first.ring.rotate(100)
    first.settle(99)
    assert meet(dials, first) and meet(first, is_dialled)
    for node in (first, dials, is_dialled):
        assert node.file.read_bytes() == first.ring.newest + b"\n" != SECRET + b"\n"
        assert node.file.stat().st_mode & 0o777 == node.list.stat().st_mode & 0o777
        assert node.file.stat().st_mode & 0o777 == 0o600
        node.settle(2)
        assert not meet(late, node) and not meet(node, late)
    assert not meet(late, Node(tmp_path / "a"))  # nor after a restart


def test_two_sides_of_a_partition_that_each_made_a_cookie_agree_afterwards(tmp_path):
    one, other = Node(tmp_path / "a"), Node(tmp_path / "b")
    best = max(one.ring.rotate(100), other.ring.rotate(100))
    assert meet(one, other)
    assert rank(one.ring.newest) == rank(other.ring.newest) == best
    assert one.file.read_bytes() == other.file.read_bytes()


@pytest.mark.parametrize("age_s, left_s", [(100, 900), (10**6, 500), (-(10**6), 500)])
def test_a_rotation_stored_by_the_first_release_continues_whatever_the_clock(
    tmp_path, age_s, left_s
):
    # It was killed before it replaced the cookie file, or could not write that.
    (tmp_path / "cookies").write_bytes(b"0 %s\n1000 %s\n" % (CREATED, SECRET))
    os.utime(tmp_path / "cookies", (time.time() - age_s,) * 2)
    node = Node(tmp_path)
    assert node.ring.newest == CREATED == node.file.read_bytes().strip()
    node.settle(left_s - 50)
    assert node.ring.former() == [SECRET]
    node.settle(51)
    assert node.ring.former() == []


@pytest.mark.medium
def test_a_cookie_that_the_user_put_in_place_voids_the_list(tmp_path):
    (tmp_path / "cookies").write_bytes(b"0 %s\n1000 %s\n" % (CREATED, SECRET))
    node = Node(tmp_path, b"another cluster's cookie")
    assert (node.ring.newest, node.ring.former()) == (b"another cluster's cookie", [])
    assert CREATED not in node.list.read_bytes()


def test_a_cookie_file_that_cannot_be_replaced_is_reported(tmp_path, monkeypatch):
    node, replace = Node(tmp_path), os.replace

    def read_only(source, target):
        if target == str(node.file):
            raise OSError(30, "Read-only file system")
        replace(source, target)

    monkeypatch.setattr(os, "replace", read_only)
    node.ring.rotate(100)
    node.settle()
    assert "Read-only file system" in node.messages[-1] and node.ring.problems()
    assert Node(tmp_path).ring.newest == node.ring.newest
    assert sorted(os.listdir(tmp_path)) == ["cookie", "cookies"]


def test_malformed_cookie_frames_change_nothing(tmp_path):
    node, good = Node(tmp_path), {"cookie": CREATED.decode(), "grace": 10}
    far = "5000-" + "a" * 64
    changes = [{"cookie": "x" * 20}, {"cookie": far}, {"cookie": "é"}, {"grace": -1}]
    for change in [*changes, {"grace": None}, {"grace": "nan"}]:
        with pytest.raises((TypeError, ValueError)):
            node.ring.on_frame("peer", {**good, **change})
    assert (node.ring.newest, node.ring.former()) == (SECRET, [])


def test_the_new_cookie_cannot_be_read_on_the_wire():
    alice, bob = Pair(
        net.Codec(SECRET, ALICE, True), net.Codec(SECRET, BOB, False)
    ).ends
    fields = {"cookie": CREATED.decode()}
    frames = [alice.seal("COOKIE", wire.encode(fields)) for _ in range(2)]
    assert b"aaaa" not in b"".join(frames) and frames[0][5:25] != frames[1][5:25]
    assert bob.feed(b"".join(frames)) == [("COOKIE", fields)] * 2


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-8"])
def test_a_cookie_that_an_editor_saved_is_the_same_cookie(tmp_path, encoding):
    content = (SECRET.decode() + " \r\n\r\n").encode(encoding)
    cookie.write_private(str(tmp_path / "cookie"), content)
    node = Node(tmp_path)
    assert node.ring.newest == SECRET
    node.ring.rotate(10)
    node.settle()
    assert node.file.read_bytes().strip() == node.ring.newest
    node.file.write_bytes("two lines are not\none cookie".encode(encoding))
    with pytest.raises(Misuse):
        cookie.find_cookie(node.places, print)


# --- real nodes -----------------------------------------------------------------------

ADDRESSES = ["127.0.0.%d" % n for n in (124, 125, 126)]


def cookie_of(node):
    with open(node.env["LEORONIC_COOKIE_FILE"]) as file:
        return file.read()


@pytest.mark.slow
def test_comrades_and_ghosts_get_the_new_cookie_even_if_they_were_off(tmp_path):
    port = free_port(ADDRESSES)
    comrades = [Member(address, port, ADDRESSES) for address in ADDRESSES]
    first, second, away = comrades
    ghost, away_ghost = (
        Ghost(tmp_path, second, 90 + n, ADDRESSES[1:2]) for n in (1, 2)
    )
    nodes = [*comrades, ghost, away_ghost]
    for node in (ghost, away_ghost):  # as on machines of their own
        node.env["LEORONIC_COOKIE_FILE"] = path = str(node.directory / "cookie")
        cookie.write_private(path, SECRET)
    try:
        for node in nodes[:4]:
            node.start()
        until("all are ready", lambda: len(first.ready()) == 4)
        old = cookie_of(first)
        for wrong in ("1s", "400d", "soon", ""):
            assert first.ask("new_cookie", "--grace", wrong)[0] == 2
        assert cookie_of(first) == old

        at_ghost = "LEORONIC_HOME='%s' leoronic_new_cookie --grace 7d" % ghost.home
        code, out, _ = first.sh(at_ghost)
        expected = "4 of 4 nodes have the new cookie; the old one lets nodes in for "
        assert (code, out.decode()) == (0, expected + "another 7d00h\n")
        (new,) = {cookie_of(node) for node in nodes[:4]}
        assert new.startswith("1-")

        away.kill9()
        until("it is lost", lambda: len(first.ready()) == 3)
        code, out, _ = first.ask("new_cookie")
        assert code == 1 and out.startswith(b"3 of 4 nodes have the new cookie, not ")
        second.restart()
        away.start()
        away_ghost.start()  # two cookies behind
        until("all are back", lambda: len(first.ready()) == len(away.ready()) == 5)
        until("all have it", lambda: len({cookie_of(node) for node in nodes}) == 1)
        assert cookie_of(away_ghost).startswith("2-")
        assert away.run("echo ok", "worker:tag ghost92") == b"ok\n"
        for node in nodes:
            assert "another cookie" not in node.printed()
            assert new[2:20] not in node.printed()
    finally:
        for node in reversed(nodes):
            node.close()
