"""The codec, links, and a real comrade that faces strangers and a faulty peer.

A `Pair` of codecs shakes hands byte by byte. Links use real sockets on 127.0.0.x, in a
loop with a fake clock.
"""

import os
import random
import re
import resource
import socket
import time
from contextlib import suppress

import pytest

import net
from cluster.frames import TERM_MAX
from net import Link
from node import wire
from node.links.beacons import bound
from node.links.discovery import STRANGERS_MAX
from node.tls.cookie_keys import key_of
from node.tls.tls_session import TlsSession
from node.wire import KINDS, Closed, LinkEnd, PeerHello
from records.checks import canonical
from records.keys import NUMBER_MAX
from records.needs import Needs, encode_needs
from tests.support import figures
from tests.support.clusters.nodes import Member, await_component, await_equal
from tests.support.fakes.link_pairs import (
    ALICE,
    BOB,
    PASSPHRASE,
    PROOF_MESSAGES,
    SECRET,
    Loop,
    Pair,
    client,
    server,
    weakened,
)
from tests.support.fakes.offline_comrade import OfflineComrade
from tests.support.figures import took
from tests.support.helpers import PATIENCE_S, free_port, memory_of, until
from tests.support.samples.sample_members import facts
from tests.support.samples.sample_records import MALFORMED

GHOST = PeerHello("cccccccccccccccc", "cccccccccccccccc")
ANSWER = wire.HELLO.size + wire.ACCEPTED_BYTES
CHOICE = wire.FINGERPRINT_BYTES + wire.PROOF_BYTES
HANDSHAKE = wire.HELLO.size + ANSWER + CHOICE + wire.PROOF_BYTES


# --- the codec ------------------------------------------------------------------------


def feed(end, data):
    for byte in data:
        end.feed(bytes([byte]))


@pytest.mark.medium
def test_frames_arrive_unchanged_however_the_bytes_are_split():
    rng = random.Random(1)
    for _ in range(50):
        alice, bob = Pair(client(), server()).ends
        assert (alice.peer, bob.peer) == (BOB, ALICE)
        frames = []
        for n in range(rng.randrange(1, 9)):
            fields = {"n": n, "text": "é\0" * rng.randrange(900)}
            frames.append((rng.choice(KINDS), fields))
        frames[0][1]["body"] = os.urandom(rng.randrange(70000))
        data = b"".join(alice.seal(kind, wire.encode(body)) for kind, body in frames)
        received = []
        while data:
            size = rng.choice((1, 7, 1000, 100000))
            received += bob.feed(data[:size])
            data = data[size:]
        assert received == frames


@pytest.mark.parametrize("how", ["doubled", "swapped", "lost", "flipped", "foreign"])
def test_a_repeated_reordered_lost_or_altered_frame_ends_the_link(how):
    alice, bob = Pair(client(), server()).ends
    one, two = (alice.seal("GOT", b'{"n":%d}' % n) for n in (1, 2))
    other = Pair(client(), server()).ends[0].seal("GOT", b'{"n":1}')
    sent = {"doubled": one + one, "swapped": two + one, "lost": two, "foreign": other}
    with pytest.raises(Closed):
        bob.feed(sent.get(how, one[:9] + bytes([one[9] ^ 1]) + one[10:]))


def test_a_frame_that_is_too_long_or_not_an_object_is_refused():
    for length in (wire.FRAME_BYTES_MAX + 1, 0xFFFFFFFF):
        alice, bob = Pair(client(), server()).ends
        with pytest.raises(Closed):
            bob.feed(alice.session.encrypt(wire.HEAD.pack(length, 3)))
    with pytest.raises(ValueError):
        wire.encode({"text": "x" * wire.FRAME_BYTES_MAX})
    junk = [b"", b"[]", b"{", b"\xff", b'"x"', b"[" * 100000, b'{"a":' * 100000, b"1 2"]
    for payload in junk:
        alice, bob = Pair(client(), server()).ends
        with pytest.raises(Closed):
            bob.feed(alice.seal("GOT", payload))


@pytest.mark.medium
def test_only_equal_cookies_authenticate_and_both_ends_learn_the_cause():
    flipped = bytes([SECRET[0] ^ 1]) + SECRET[1:]
    for other in (PASSPHRASE, b"1-" + SECRET, flipped):
        pair = Pair(client(other), server())
        assert pair.closed == {0: LinkEnd.WRONG_COOKIE, 1: LinkEnd.WRONG_COOKIE}
        assert not (pair.ends[0].peer or pair.ends[1].peer)
        assert SECRET not in b"".join(pair.messages)
    impostor = client(b"a" * 64)  # It has read the fingerprint on the LAN.
    impostor._accepted = {key_of(SECRET).fingerprint: key_of(b"a" * 64)}
    pair = Pair(impostor, server())
    assert pair.closed[1] is LinkEnd.WRONG_COOKIE and pair.messages[3] == b""


def test_an_altered_or_replayed_handshake_opens_no_link():
    good = Pair(client(), server())
    assert sum(map(len, good.messages[:PROOF_MESSAGES])) == HANDSHAKE
    for at in range(HANDSHAKE):  # each byte
        left = [at]

        def change(message, left=left):
            place, left[0] = left[0], left[0] - len(message)
            if not 0 <= place < len(message):
                return message
            flipped = message[place] ^ 1 << at % 8  # noqa: B023
            return message[:place] + bytes([flipped]) + message[place + 1 :]

        one, other = Pair(client(), server(), change, PROOF_MESSAGES).ends
        # The server has accepted the client before it sends the last message.
        assert not one.peer and (at >= HANDSHAKE - wire.PROOF_BYTES or not other.peer)
    for end, messages in (
        (server(), good.messages[::2]),
        (client(), good.messages[1::2]),
    ):
        with pytest.raises(Closed):  # a recorded handshake
            feed(end, b"".join(messages))
    mirrored = client()  # It receives its own messages.
    with pytest.raises(Closed, match="WRONG_COOKIE"):
        feed(mirrored, mirrored.out + good.messages[1][wire.HELLO.size :])
        feed(mirrored, mirrored.out[-wire.PROOF_BYTES :])


def test_other_versions_copies_ghosts_and_other_protocols_are_distinguished():
    later = server()
    later._hello = later._hello[:8] + b"\0\x63" + later._hello[10:]
    assert Pair(client(), later).closed[0] is LinkEnd.WRONG_VERSION
    copy = BOB._replace(node=ALICE.node)
    assert Pair(client(), server(me=copy)).closed == {1: LinkEnd.COPY, 0: LinkEnd.COPY}
    assert Pair(client(me=GHOST), server()).ends[1].peer == GHOST
    for junk in (b"GET / HTTP/1.1\r\n", b"\0", b"leoronic\0\5"):
        with pytest.raises(Closed, match="NOT_OURS"):
            server().feed((junk * wire.HELLO.size)[: wire.HELLO.size])


# --- links ----------------------------------------------------------------------------


class Ends:
    """A listener on 127.0.0.1 and links to it."""

    def __init__(self):
        self.loop, self.port = Loop(), free_port()
        self.listener = bound(socket.SOCK_STREAM, "127.0.0.1", self.port)
        self.listener.listen(5)
        self.loop.watch(self.listener.fileno(), self.accept)
        self.served, self.dialled, self.ended, self.received = [], [], [], []
        self.on_peer = lambda link: None
        self.on_frame = lambda link, *frame: self.received.append((link, *frame))
        self.on_ended = self.ended.append

    def accept(self):
        sock, (address, _) = self.listener.accept()
        self.served.append(Link(self.loop, self, sock, address, server()))

    def dial(self, codec, address="127.0.0.1", own=""):
        self.dialled += [net.dial(self.loop, self, address, self.port, codec, own)]
        return self.dialled[-1]

    def until(self, condition):
        deadline = time.monotonic() + 5
        while not condition():
            assert time.monotonic() < deadline, "the condition was not met in time"
            self.loop.turn()

    def joined(self, me=ALICE):
        link = self.dial(client(me=me))
        self.until(lambda: link.node and self.served and self.served[-1].node)
        return link, self.served[-1]


@pytest.fixture
def ends():
    made = Ends()
    yield made
    made.listener.close()
    for link in made.served + made.dialled:
        link.close()


def test_a_failed_dial_reports_its_cause(ends):
    wrong, refused = ends.dial(client(b"a" * 64)), ends.dial(client(), "127.0.0.9")
    gone = ends.dial(client(), own="192.0.2.1")
    ends.until(lambda: len(ends.ended) == 4)
    assert (wrong.ended, refused.ended) == (LinkEnd.WRONG_COOKIE, LinkEnd.REFUSED)
    assert gone.ended is LinkEnd.SILENT
    with socket.socket() as silent:
        silent.bind(("127.0.0.3", ends.port))
        silent.listen(5)
        late = ends.dial(client(), "127.0.0.3")
        ends.loop.now += net.DIAL_S - 0.01
        ends.loop.turn()
        assert late.ended is None
        ends.loop.now += 0.01
        ends.loop.turn()
        assert late.ended is LinkEnd.SILENT
        busy = ends.dial(client(), "127.0.0.3")
        silent.accept()[0].close(), silent.accept()[0].close()
        ends.until(lambda: busy.ended)
    assert busy.ended is LinkEnd.EOF


@pytest.mark.parametrize("how", ["flipped", "doubled", "cut"])
def test_damaged_bytes_end_a_link_that_has_frames_waiting_and_deliver_none(ends, how):
    one, other = ends.joined()
    other.send("GOT", {"n": 1})
    good = one.codec.seal("GOT", b"{}")
    flipped = good[:-1] + bytes([good[-1] ^ 1])
    one._sock.send({"flipped": flipped, "doubled": good * 2, "cut": good[:-1]}[how])
    one._sock.shutdown(socket.SHUT_WR)
    ends.until(lambda: other.ended)
    assert not [frame for frame in ends.received if frame[0] is other]


def test_a_short_answer_overtakes_a_long_file_and_each_keeps_its_order(ends):
    one, _ = ends.joined()
    body = bytes(net.EARLY_BYTES // 2)
    frames = [(stream, n) for stream, count in ((1, 9), (2, 3)) for n in range(count)]
    for stream, n in frames:
        one.send("DATA", {"n": stream, "at": n * len(body), "body": body})
    ends.until(lambda: len(ends.received) == len(frames))
    got = [(fields["n"], fields["at"] // len(body)) for _, _, fields in ends.received]
    assert got == [*frames[:2], (2, 0), (2, 1), *frames[2:9], (2, 2)]


@pytest.mark.parametrize("at", [net.SMALL_BYTES + 1, net.EARLY_BYTES + 1])
def test_a_hang_up_follows_its_own_data_but_no_later_request(ends, at):
    one, _ = ends.joined()
    frames = [("DATA", 1, at, b"x"), ("END", 1, at + 1, b"")]
    frames += [("END", 2, at, b""), ("DATA", 3, 0, b"request")]
    for kind, n, offset, body in frames:
        one.send(kind, {"to": "a", "by": "b", "n": n, "at": offset, "body": body})
    ends.until(lambda: len(ends.received) == len(frames))
    got = [(kind, fields["n"]) for _, kind, fields in ends.received]
    assert got == [("END", 2), ("DATA", 3), ("DATA", 1), ("END", 1)]


def test_heartbeats_overtake_queued_frames_and_bulk_data_comes_last(ends):
    one, _ = ends.joined()
    one.bulk.extend(
        ("DATA", {"n": n, "body": bytes(net.PIECE_BYTES)}) for n in range(99)
    )
    for _ in range(99):  # The peer reads nothing until all buffers are full.
        one.flush()
    left = len(one.bulk)
    assert 0 < left and len(one._wire) <= net.PIECE_BYTES + 100
    for n in range(20):
        one.send("RECORDS", {"n": n, "text": "x" * net.PIECE_BYTES})
    one.send("HEARTBEAT", {})
    ends.until(lambda: len(ends.received) == 99 + 21)
    kinds = [kind for _, kind, _ in ends.received]
    assert kinds[99 - left :] == ["HEARTBEAT", *["RECORDS"] * 20, *["DATA"] * left]
    numbers = [fields["n"] for _, kind, fields in ends.received if kind == "RECORDS"]
    assert numbers == list(range(20))


def test_the_reason_for_a_bye_reaches_a_peer_that_is_still_writing(ends):
    one, other = ends.joined()
    for _ in range(20):
        other.send("RECORDS", {"text": "x" * 50000})
    one.send("BYE", {"why": "stopping"})
    ends.until(lambda: one.ended and other.ended)
    assert (other.ended, other.how) == (LinkEnd.STOPPING, "stopping")


def test_the_queue_for_a_peer_that_reads_nothing_is_bounded(ends):
    one, _ = ends.joined()
    for _ in range(100):
        one.send("RECORDS", {"text": "x" * 100000})
        one.flush()
    assert one.ended is LinkEnd.SILENT and ends.ended == [one]


def read_until_closed(sock):
    """Return all that the other end sends before it closes."""
    sock.settimeout(PATIENCE_S)
    received = b""
    with suppress(ConnectionError):
        for data in iter(lambda: sock.recv(4096), b""):
            received += data
    sock.close()
    return received


# --- a real comrade -------------------------------------------------------------------

ONE, TWO, FAULTY = "127.13.0.1", "127.13.0.31", "127.13.0.32"
WRITER = "0123456789abcdef"
CONTROLS = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f\u202e]")
ESCAPES = "\x1b[2J\x07\u202e\x9b\r"


@pytest.fixture(scope="module")
def pair():
    port = free_port([ONE, TWO])
    with Member(ONE, port, [TWO]) as one, Member(TWO, port, [ONE]) as two:
        await_component([one, two])
        yield [one, two]
        # After all the tests, a task added on one node still runs on the other.
        assert one.run("echo on", "worker:is " + TWO) == b"on\n"
        await_equal([one, two])
        for node in (one, two):
            text = node.told()
            assert "Traceback" not in text and not CONTROLS.search(text), text
            assert len(text) < 50000 and max(map(len, text.splitlines())) < 2000


class Peer:
    """One end of a link to a comrade, driven by `turn`, that can send any frame."""

    def __init__(self, port, own=FAULTY, me=None):
        self.me = me or PeerHello(os.urandom(8).hex(), os.urandom(8).hex())
        self.loop, self.began = Loop(time.monotonic), time.monotonic()
        self.on_peer = self.on_frame = self.on_ended = lambda *_: None
        self.dial = lambda: net.dial(
            self.loop, self, ONE, port, client(me=self.me), own
        )
        self.link = self.dial()

    def join(self, meanwhile=lambda: None):
        """Dial until the comrade accepts; return the elapsed seconds."""
        while not self.link.node:
            self.turn()
            meanwhile()
            assert time.monotonic() < self.began + 20, self.link.ended
            if self.link.ended is not None:
                time.sleep(0.2)
                self.link = self.dial()
        return time.monotonic() - self.began

    def turn(self):
        """Read and write without blocking."""
        self.loop.turn()
        net.flush([self.link])

    def until(self, condition):
        """Run the loop until the condition holds."""
        until("the condition holds", lambda: self.turn() or condition())

    def send(self, kind, fields):
        """Send a frame with these fields, or with arbitrary bytes."""
        self.link.send(kind, fields)
        self.turn()


def connect(port, own):
    """Connect without waiting."""
    sock = socket.socket()
    sock.setblocking(False)
    sock.bind((own, 0))
    sock.connect_ex((ONE, port))
    return sock


@pytest.mark.medium
@pytest.mark.parametrize("sources", [1, 250], ids=["one source", "250 sources"])
def test_silent_and_slow_connections_do_not_keep_a_peer_out(pair, sources):
    port, pid = pair[0].port, pair[0].pid
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(limits[1], 2500), limits[1]))
    open_files = lambda: len(os.listdir("/proc/%d/fd" % pid))  # noqa: E731
    before, memory = open_files(), memory_of(pid, "VmRSS")
    socks = [connect(port, "127.13.1.%d" % (1 + n % sources)) for n in range(1000)]

    def drip():  # one more connection, and one byte on each
        socks.append(connect(port, "127.13.1.1"))
        for sock in socks:
            with suppress(OSError):
                sock.send(wire.MAGIC[:1])

    try:
        for n in range(3):
            peer = Peer(port, "127.13.0.%d" % (2 + n))
            case = "1,000 silent connections of %d: a good peer is in" % sources
            figures.took(case, peer.join(drip), 2, slack_s=0)
            # The peer, and files that the node opens briefly: its log, a probe.
            assert open_files() - before <= STRANGERS_MAX + 5
            peer.link.close()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        for sock in socks:
            sock.close()
    assert memory_of(pid, "VmRSS") - memory < 10


@pytest.mark.slow
def test_strangers_learn_nothing_and_are_disconnected_after_a_timeout(pair):
    began, hello = time.monotonic(), client().out
    openings = [
        b"",
        b"GET / HTTP/1.1\r\n\r\n",
        hello[:20],
        hello,
        hello + bytes(CHOICE),
    ]
    socks = [socket.create_connection((ONE, pair[0].port)) for _ in openings]
    for sock, data in zip(socks, openings):
        sock.sendall(data)
    received = [len(read_until_closed(sock)) for sock in socks]
    assert received == [0, 0, 0, ANSWER, ANSWER]
    took("strangers are disconnected", time.monotonic() - began, net.HANDSHAKE_S)


@pytest.mark.medium
@pytest.mark.parametrize("is_ghost", [False, True])
@pytest.mark.parametrize("how", ["TLS 1.2", "no certificate", "no TLS"])
def test_a_peer_that_avoids_tls_1_3_changes_nothing(pair, monkeypatch, how, is_ghost):
    def state():
        return sorted(pair[0].members()), sorted(pair[0].states())

    before, peer = state(), Peer(pair[0].port, me=GHOST if is_ghost else None)
    payload = wire.encode({"n": 1, "r": [task(c="echo unprotected")]})
    if how == "no TLS":
        frame = wire.HEAD.pack(len(payload), KINDS.index("RECORDS")) + payload
        monkeypatch.setattr(TlsSession, "take_flights", lambda session: frame)
    else:
        weakened(monkeypatch, how, is_client=True)
    peer.on_peer = lambda link: link.send("RECORDS", wire.decode(payload))
    peer.until(lambda: peer.link.ended)
    assert peer.link.codec.peer and peer.link.ended is not LinkEnd.SILENT
    assert state() == before


@pytest.fixture
def faulty(pair):
    peer = Peer(pair[0].port)
    peer.join()
    yield peer
    peer.link.close()


def task(**changed):
    """Return the record of a valid task, with some fields replaced."""
    record = {"k": "1-" + os.urandom(8).hex(), "c": "true", "o": 1, "by": "faulty"}
    return canonical({**record, **changed})


@pytest.mark.medium
def test_malformed_records_are_set_aside_and_the_rest_of_a_frame_is_accepted(
    pair, faulty
):
    lost = {
        f"99.{TERM_MAX}.{WRITER}.{NUMBER_MAX}": [WRITER, NUMBER_MAX, 2, {"at": 1e12}]
    }
    high = [task(o=NUMBER_MAX, c="echo high"), task(runs=lost, c="echo lost", at=-1e12)]
    records = [task(c="echo sound"), *MALFORMED[:-6], *high]
    faulty.send("RECORDS", {"n": 1, "r": records})
    faulty.send("PURGED", {"n": 2, "w": {WRITER: [[1, NUMBER_MAX]]}})

    def are_done():
        done = [row["command"] for row in pair[1].rows() if row["state"] == "done"]
        return {"echo sound", "echo high", "echo lost"} <= set(done)

    faulty.until(are_done)


@pytest.mark.medium
def test_control_characters_from_a_peer_never_reach_a_terminal(pair, faulty):
    fields = dict(
        writer=faulty.me.writer, name="n" + ESCAPES, tags=["t" + ESCAPES], address="x"
    )
    faulty.send("MEMBER", facts(faulty.me.node, **fields))
    faulty.until(lambda: b"x " in pair[1].ask("nodes")[1])
    for node in pair:
        code, out, err = node.ask("nodes")
        assert code == 0 and not CONTROLS.search((out + err).decode())
    comrade = OfflineComrade()
    detail = dict(exit=1, cause="c" + ESCAPES, at=1.5, end=2.0, took=0.5, node=ESCAPES)
    needs = encode_needs(Needs(conditions=("worker:has_file " + ESCAPES,)))
    records = [
        task(k="1-" + WRITER, c="echo\n" + ESCAPES, by=ESCAPES, gu=ESCAPES),
        task(k="2-" + WRITER, c="echo " + ESCAPES, n=needs),
        task(k="3-" + WRITER, runs={"1.1.%s.1" % WRITER: [WRITER, 0, 4, detail]}),
    ]
    comrade.core.queue.merge(records)
    assert len(comrade.records()) == 3
    for words in "get_queue", "get_queue all", "why 1-", "why 2-", "why 3-", "top":
        code, out, err, progress = comrade.ask(*words.split())
        assert not CONTROLS.search(out.decode() + "".join(err + progress)), words
