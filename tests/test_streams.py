"""Streams between nodes in a row: a frame goes one step at a time, and may be lost."""

from collections import deque

import pytest

from node import streams
from node.loop import follow
from node.streams import PATIENCE_S, WINDOW_BYTES_MAX, Streams

DATA = bytes(range(256)) * 4096 * 3  # 3 MiB


class Net:
    """Nodes a, b, c, ...: each has a link to its neighbours. Also plays their loop."""

    def __init__(self, names, monkeypatch):
        self.now = 1000.0
        self.names = names
        self.cut = []  # links, as "ab"
        self.soon = deque()
        self.frames = []  # kinds, and bytes of their bodies
        self.drop = ""  # a kind that is lost
        monkeypatch.setattr(streams, "clock", lambda: self.now)
        self.nodes = {name: Node(self, name) for name in names}

    def run(self):
        while self.soon:
            self.soon.popleft()()

    def pass_by(self, seconds):
        self.now += seconds
        for node in self.nodes.values():
            for function in [f for f, at in node.timers.items() if at <= self.now]:
                del node.timers[function]
                function()
        self.run()


class Node:
    """A node, as its streams see it: it owns them, their loop, and their thread."""

    def __init__(self, net, name):
        self.net, self.name, self.timers = net, name, {}
        self.clock = lambda: net.now
        self.streams = Streams(name, self, {}, self)
        self.served = []
        self.streams.verbs["take"] = self.served.append
        self.streams.verbs["echo"] = lambda stream, **args: stream.answer(args, b"body")

    def call_soon(self, function):
        self.net.soon.append(function)

    def do(self, job, then=lambda *_: None):
        def work():
            try:
                answer = job(), None
            except OSError as problem:
                answer = None, problem
            then(*answer)

        self.net.soon.append(work)

    def way_to(self, to):
        if to in ("", self.name):
            return ""
        step = 1 if to > self.name else -1
        peer = chr(ord(self.name) + step)
        is_cut = "".join(sorted(self.name + peer)) in self.net.cut
        return peer if to in self.net.names and not is_cut else None

    def send(self, peer, kind, fields):
        size = len(fields.get("body", b""))
        self.net.frames.append((kind, size))

        def arrive():
            self.net.nodes[peer].streams.on_frame(self.name, kind, fields)

        if kind != self.net.drop:
            self.net.soon.append(arrive)

    def push(self, peer):
        pass


@pytest.fixture
def net(monkeypatch):
    return Net("abcd", monkeypatch)


def read(stream):
    """Read all that comes, into a list; its last is b''."""
    came = []

    def on_data(data):
        came.append(data)
        if data:
            stream.read(on_data)

    stream.read(on_data)
    return came


@pytest.mark.parametrize("opener, server", ["ab", "ad", "da", "aa"])
def test_bytes_go_both_ways_between_any_two_nodes(net, opener, server):
    stream = net.nodes[opener].streams.open(server, "take")
    stream.end(DATA)
    net.run()
    (other,) = net.nodes[server].served
    question, answer = read(other), read(stream)
    net.run()
    thread = net.nodes[server]
    follow(other.send(iter([b"so ", b"it ", DATA]), thread))
    net.run()
    assert b"".join(question) == DATA and other.error == ""
    assert b"".join(answer) == b"so it " + DATA and stream.error == ""
    assert not any(node.streams.ends for node in net.nodes.values())


def test_who_reads_slowly_is_sent_no_more_than_a_window(net):
    stream = net.nodes["a"].streams.open("b", "take")
    stream.write(DATA * 9)
    net.run()
    (other,) = net.nodes["b"].served
    for _ in range(10):
        before = sum(size for _, size in net.frames)
        net.run()
        assert sum(size for _, size in net.frames) == before
        other.read(lambda data: None)
        net.run()
        assert 0 < sum(size for _, size in net.frames) - before <= WINDOW_BYTES_MAX
    assert not stream.has_room


@pytest.mark.parametrize("drop", ["DATA", "MORE", "END", "OPEN"])
def test_what_is_lost_on_the_way_ends_the_stream_and_gives_no_wrong_bytes(net, drop):
    net.drop = drop
    stream = net.nodes["a"].streams.open("c", "take")
    stream.end(DATA)
    answer = read(stream)
    net.run()
    net.drop = ""
    came = [read(other) for other in net.nodes["c"].served]
    net.run()
    for _ in range(3):
        net.pass_by(PATIENCE_S)
    assert answer == [b""] and stream.error
    assert all(DATA.startswith(b"".join(pieces)) for pieces in came)


def test_a_link_that_is_lost_ends_its_streams_at_both_ends(net):
    stream = net.nodes["a"].streams.open("b", "take")
    stream.patience = float("inf")
    net.run()
    came = read(stream), read(net.nodes["b"].served[0])
    net.cut = ["ab"]
    net.pass_by(1)
    assert came == ([b""], [b""])
    assert stream.error == net.nodes["b"].served[0].error == "the link to it broke"


@pytest.mark.parametrize("cut, to", [("ab", "c"), ("bc", "c"), ("", "x")])
def test_who_cant_be_reached_is_told_at_once(net, cut, to):
    net.cut = [cut]
    stream = net.nodes["a"].streams.open(to, "take")
    came = read(stream)
    net.run()
    assert came == [b""] and stream.error == streams.UNREACHABLE


def test_what_fails_in_a_thread_is_told_to_the_other_end(net):
    def serve(stream):
        yield from stream.send(pieces(), thread)

    def pieces():
        yield DATA
        raise OSError(5, "the disk is broken")

    thread = net.nodes["b"]
    net.nodes["b"].streams.verbs["give"] = serve
    stream = net.nodes["a"].streams.open("b", "give")
    came = read(stream)
    net.run()
    assert DATA.startswith(b"".join(came)) and stream.error == "the disk is broken"


def test_a_question_is_answered_or_given_up(net):
    said = []

    def ask(verb, **args):
        said.append((yield from net.nodes["a"].streams.ask("d", verb, 5, **args)))

    for steps in (ask("echo", a=1), ask("unknown"), ask("take")):
        follow(steps)
    net.run()
    assert said == [({"a": 1}, b"body"), None]
    net.pass_by(4)
    assert len(said) == 2
    net.pass_by(1)
    assert said[2] is None
    assert not net.nodes["a"].timers  # nothing is due (D5)
