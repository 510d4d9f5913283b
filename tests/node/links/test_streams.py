"""Streams along a chain of nodes, where frames travel hop by hop and may be lost."""

import pytest

from node.futures import spawn
from node.links import streams
from node.links.streams import WINDOW_BYTES_MAX
from tests.support.fakes.stream_network import PATIENCE_S, Net

DATA = bytes(range(256)) * 4096 * 3  # 3 MiB


@pytest.fixture
def net(monkeypatch):
    return Net("abcd", monkeypatch)


def read(stream):
    """Return a list that collects the stream's data, and b'' at its end."""
    received = []

    def on_data(data):
        received.append(data)
        if data:
            stream.read_to(on_data)

    stream.read_to(on_data)
    return received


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


def test_a_slow_reader_is_sent_no_more_than_one_window(net):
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
def test_a_lost_frame_ends_the_stream_and_causes_no_wrong_bytes(net, drop):
    net.drop = drop
    stream = net.nodes["a"].open("c")
    stream.end(DATA)
    answer = read(stream)
    net.run()
    net.drop = ""
    received = [read(other) for other in net.nodes["c"].served]
    net.run()
    for _ in range(3):
        net.advance(PATIENCE_S)
    assert answer == [b""] and stream.error
    assert all(DATA.startswith(b"".join(pieces)) for pieces in received)


def test_a_lost_link_ends_its_streams_at_both_ends(net):
    stream = net.nodes["a"].open("b", wait_s=float("inf"))
    net.run()
    received = read(stream), read(net.nodes["b"].served[0])
    net.cut = ["ab"]
    net.advance(1)
    assert received == ([b""], [b""])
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
def test_a_stream_to_an_unreachable_node_fails_at_once(net, cut, to):
    net.cut = [cut]
    stream = net.nodes["a"].open(to)
    received = read(stream)
    net.run()
    assert received == [b""] and stream.error == streams.UNREACHABLE


def test_an_error_in_a_thread_is_reported_to_the_other_end(net):
    async def serve(stream):
        await net.in_thread(stream.send, pieces())

    def pieces():
        yield DATA
        raise OSError(5, "the disk is broken")

    net.nodes["b"].streams.handlers["give"] = serve
    stream = net.nodes["a"].open("b", "give")
    received = read(stream)
    net.run()
    assert DATA.startswith(b"".join(received)) and stream.error == "the disk is broken"


def test_a_question_is_answered_or_times_out(net):
    answers = []

    async def ask(verb, **args):
        answers.append(await net.nodes["a"].streams.ask("d", verb, 5, **args))

    for steps in (ask("echo", a=1), ask("unknown"), ask("take")):
        spawn(steps)
    net.run()
    assert answers == [{"a": 1, "body": b"body"}, {}]
    net.advance(4)
    assert len(answers) == 2
    net.advance(1)
    assert answers[2] == {}
    net.advance(1)
    assert not net.timers  # An idle node has no timer (D5).
