"""Streams between nodes in a row: a frame goes one step at a time, and may be lost."""

from functools import partial
from queue import SimpleQueue

import pytest

from node.futures import spawn
from node.links import streams
from node.links.streams import WINDOW_BYTES_MAX, Streams
from node.loop import Loop, Thread

PATIENCE_S = 60.0
DATA = bytes(range(256)) * 4096 * 3  # 3 MiB


class Net(Loop):
    """Nodes a, b, c, ...: each has a link to its neighbours. Also their one loop."""

    def __init__(self, names, monkeypatch):
        self.now, self.names = 1000.0, names
        self.cut = []  # links, as "ab"
        self.frames = []  # kinds, and bytes of their bodies
        self.drop = ""  # a kind that is lost
        self.working = 0  # threads that don't wait for this loop
        self.timers, self.logged, self._soon = {}, [], SimpleQueue()
        self.call_soon, self.log = self._soon.put, self.logged.append
        self.clock = lambda: self.now
        monkeypatch.setattr(streams, "clock", self.clock)
        self.nodes = {name: Node(self, name) for name in names}

    def _count(self, step, then, *answer):
        self.working += step
        then(*answer)

    def thread(self):
        def do(job, then=lambda *_: None):
            self.working += 1
            Thread.do(made, job, partial(self._count, -1, then))

        made = super().thread()
        made.do = do
        return made

    def wait(self, start):
        counted = lambda then: start(partial(self._count, 1, then))  # noqa: E731
        return super().wait(partial(self._count, -1, counted))

    def run(self):
        while self.working or not self._soon.empty():
            self._soon.get()()

    def pass_by(self, seconds):
        self.now += seconds
        for function in [f for f, at in self.timers.items() if at <= self.now]:
            del self.timers[function]
            function()
        self.run()


class Node:
    """A node, as its streams see it."""

    def __init__(self, net, name):
        self.net, self.name, self.served = net, name, []
        self.streams = Streams(name, net, {}, self)
        self.streams.verbs["take"] = self.take
        self.streams.verbs["echo"] = self.echo

    async def take(self, stream):
        self.served.append(stream)

    async def echo(self, stream, **args):
        return dict(args, body=b"body")

    def open(self, to, verb="take", wait_s=PATIENCE_S):
        return self.streams.open(to, verb, wait_s)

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
            self.net.call_soon(arrive)


@pytest.fixture
def net(monkeypatch):
    return Net("abcd", monkeypatch)


def read(stream):
    """Read all that comes, into a list; its last is b''."""
    came = []

    def on_data(data):
        came.append(data)
        if data:
            stream.read_to(on_data)

    stream.read_to(on_data)
    return came


@pytest.mark.parametrize("opener, server", ["ab", "ad", "da", "aa"])
def test_bytes_go_both_ways_between_any_two_nodes(net, opener, server):
    stream = net.nodes[opener].open(server)
    stream.end(DATA)
    net.run()
    (other,) = net.nodes[server].served
    question, answer = read(other), read(stream)
    net.run()
    net.in_thread(other.send, iter([b"so ", b"it ", DATA]))
    net.run()
    assert b"".join(question) == DATA and other.error == ""
    assert b"".join(answer) == b"so it " + DATA and stream.error == ""
    assert not any(node.streams.ends for node in net.nodes.values())


def test_who_reads_slowly_is_sent_no_more_than_a_window(net):
    stream = net.nodes["a"].open("b")
    stream.write(DATA * 9)
    net.run()
    (other,) = net.nodes["b"].served
    for _ in range(10):
        before = sum(size for _, size in net.frames)
        net.run()
        assert sum(size for _, size in net.frames) == before
        other.read_to(lambda data: None)
        net.run()
        assert 0 < sum(size for _, size in net.frames) - before <= WINDOW_BYTES_MAX
    assert stream.out


@pytest.mark.parametrize("drop", ["DATA", "MORE", "END", "OPEN"])
def test_what_is_lost_on_the_way_ends_the_stream_and_gives_no_wrong_bytes(net, drop):
    net.drop = drop
    stream = net.nodes["a"].open("c")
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
    stream = net.nodes["a"].open("b", wait_s=float("inf"))
    net.run()
    came = read(stream), read(net.nodes["b"].served[0])
    net.cut = ["ab"]
    net.pass_by(1)
    assert came == ([b""], [b""])
    assert stream.error == net.nodes["b"].served[0].error == "the link to it broke"


@pytest.mark.parametrize("cut", ["ab", "bc"])
def test_a_stream_that_had_arrived_is_cut_rather_than_unreachable(net, cut):
    stream = net.nodes["a"].open("c")
    net.run()
    net.cut = [cut]
    stream.write(b"more")
    net.run()
    assert stream.error == streams.CUT


@pytest.mark.parametrize("cut, to", [("ab", "c"), ("bc", "c"), ("", "x")])
def test_who_cant_be_reached_is_told_at_once(net, cut, to):
    net.cut = [cut]
    stream = net.nodes["a"].open(to)
    came = read(stream)
    net.run()
    assert came == [b""] and stream.error == streams.UNREACHABLE


def test_what_fails_in_a_thread_is_told_to_the_other_end(net):
    async def serve(stream):
        await net.in_thread(stream.send, pieces())

    def pieces():
        yield DATA
        raise OSError(5, "the disk is broken")

    net.nodes["b"].streams.verbs["give"] = serve
    stream = net.nodes["a"].open("b", "give")
    came = read(stream)
    net.run()
    assert DATA.startswith(b"".join(came)) and stream.error == "the disk is broken"


def test_a_question_is_answered_or_given_up(net):
    said = []

    async def ask(verb, **args):
        said.append(await net.nodes["a"].streams.ask("d", verb, 5, **args))

    for steps in (ask("echo", a=1), ask("unknown"), ask("take")):
        spawn(steps)
    net.run()
    assert said == [{"a": 1, "body": b"body"}, {}]
    net.pass_by(4)
    assert len(said) == 2
    net.pass_by(1)
    assert said[2] == {}
    net.pass_by(1)
    assert not net.timers  # nothing is due (D5)
