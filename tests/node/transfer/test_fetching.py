"""Fetching contents among three nodes with real stores, over streams in memory."""

import os
from contextlib import suppress
from pathlib import Path
from queue import Empty

import pytest

from node.contents import content_store
from node.contents.content_store import SMALL_OUTPUT_BYTES
from node.contents.hashing import DIGEST, digest_of
from node.futures import spawn
from node.store import Store
from node.transfer import packing, serving
from node.transfer.fetching import AGAIN_S, BATCH_MAX, STALL_S, Transfers
from tests.support.fakes.stream_network import Net, Node

MIB = 1 << 20


class NodeWithStore(Node):
    """A node with a store. It also stands in for the role and the core."""

    def __init__(self, net, name, home):
        super().__init__(net, name)
        self.store = Store(str(home), net)
        self.store.open()
        self.contents = self.store.contents
        self.local_contents, self.failed, self.sent = self, [], []
        self.base = ""
        self.transfers = Transfers(net, self.streams, self.store, self, self)

    def on_fetch_failed(self, digest):
        self.failed.append(digest)

    def base_for(self, digest):
        return self.base

    def on_sent(self, digest, size):
        self.sent.append(size)

    def ways_to_files_of(self, node):
        return [node]

    def holders(self, node):
        if DIGEST.fullmatch(node):
            return []
        return [node, *sorted(set(self.net.names) - {node, self.name})]

    def put(self, data):
        return self.contents.keep([data], len(data))

    def files(self):
        return {p.name: p.read_bytes() for p in Path(self.contents.folder).iterdir()}


@pytest.fixture
def net(monkeypatch, tmp_path):
    made = Net("abc", monkeypatch)
    made.nodes = {name: NodeWithStore(made, name, tmp_path / name) for name in "abc"}
    yield made
    for node in made.nodes.values():
        node.store.close(30)


def result_of(net, coroutine):
    results = []

    async def run():
        results.append(await coroutine)

    spawn(run())
    net.run()
    return results[0]


def run_until(net, kind, count):
    """Deliver frames until `count` of a kind have been sent."""
    while sum(sent == kind for sent, _ in net.frames) < count:
        net._soon.get()()


@pytest.mark.parametrize("size", [0, 10, 3 * MIB])
@pytest.mark.parametrize("wrong", ["it has none", "other bytes", "too few", "too many"])
def test_a_file_comes_from_the_first_node_whose_bytes_have_the_digest(net, size, wrong):
    a, b, c = net.nodes.values()
    data = os.urandom(size)
    digest = c.put(data)
    wrong_data = {
        "other bytes": data[::-1],
        "too few": data[:-1],
        "too many": data + b"x",
    }
    if wrong in wrong_data:
        Path(b.contents.path(digest)).write_bytes(wrong_data[wrong])
    a.transfers.want(digest, size, "b", is_file=True)
    net.run()
    assert a.files() == {digest: data} and list(a.contents.held) == [digest]


@pytest.mark.parametrize("data", [b"late", bytes(MIB)], ids=["small", "large"])
def test_a_file_that_no_node_has_is_fetched_once_one_has_it(net, data):
    a, _, c = net.nodes.values()
    for _ in range(2):
        a.transfers.want(digest_of(data), len(data), "", is_file=True)
        net.advance(100)
    assert not a.contents.held
    digest = c.put(data)
    net.advance(100)
    assert list(a.contents.held) == [digest] and not net.logged
    net.advance(100)
    assert not net.timers


def test_a_wanted_file_that_is_abandoned_is_not_asked_for_again(net):
    a, _, c = net.nodes.values()
    a.transfers.want(digest_of(bytes(MIB)), MIB, "c", is_file=True)
    net.run()
    a.transfers.abandon(c.put(bytes(MIB)))
    net.advance(2 * AGAIN_S)
    assert not a.files() and not net.timers


def test_find_stores_a_large_output_and_want_also_a_small_one(net):
    a, b, _ = net.nodes.values()
    data = os.urandom(SMALL_OUTPUT_BYTES), os.urandom(MIB)
    small, large = b.store.keep_output(data[0]), b.put(data[1])
    for _ in range(2):
        assert result_of(net, a.transfers.find(small, len(data[0]), "b")) == data[0]
        path = result_of(net, a.transfers.find(large, len(data[1]), "b"))
        assert Path(path).read_bytes() == data[1]
        if not net.cut:
            assert result_of(net, a.store.outputs([small])) == {}
            a.transfers.want(small, len(data[0]), "b", is_file=False)
            net.run()
        net.cut = ["ab"]  # The second time they are here.
    assert list(a.files()) == [large]
    assert result_of(net, a.transfers.find("0" * 64, 5, "b")) is None


def test_small_contents_share_their_round_trips(net):
    a, b, _ = net.nodes.values()
    outputs = {b.store.keep_output(b"%d" % n): b"%d" % n for n in range(300)}
    inputs = {b.put(b"input %d" % n): b"input %d" % n for n in range(100)}
    for digest, data in {**outputs, **inputs}.items():
        a.transfers.want(digest, len(data), "b", is_file=digest in inputs)
    net.run()
    assert a.files() == inputs
    assert result_of(net, a.store.outputs(list(outputs))) == outputs
    assert sum(kind == "OPEN" for kind, _ in net.frames) == 400 // BATCH_MAX


def test_a_fetch_asks_one_node_once_and_reports_progress_or_failure(net):
    a, b, c = net.nodes.values()
    data = os.urandom(8 * MIB)
    digest = c.put(data)
    a.transfers.fetch(digest, len(data), "b", is_spare=False)
    net.run()
    net.advance(serving.COMING_S)
    assert a.failed == [digest] and not a.files()
    b.transfers.fetch(digest, len(data), "c", is_spare=False)
    net.run()
    assert b.files() == {digest: data} and not b.failed
    assert len(c.sent) > 4 and len(data) // 2 <= sum(c.sent) <= len(data)
    assert [(d.size, d.source) for d in b.transfers.recent] == [(len(data), "c")]


@pytest.mark.medium
def test_a_node_passes_a_file_on_while_it_is_still_receiving_it(net):
    a, b, c = net.nodes.values()
    data = os.urandom(24 * MIB)
    digest = c.put(data)
    a.transfers.fetch(digest, len(data), "b", is_spare=False)
    net.run()  # b has not been told to fetch it yet.
    b.transfers.fetch(digest, len(data), "c", is_spare=False)
    while not b.sent:
        net._soon.get()()
    assert not b.contents.held
    net.run()
    assert a.files() == b.files() == {digest: data} and not a.failed


@pytest.mark.parametrize("ring, wait_s", [("ab", 0), ("abc", STALL_S + 1)])
def test_nodes_that_follow_each_other_in_a_ring_give_up(net, ring, wait_s):
    """The leader and a job's caller both choose sources for its packs."""
    digest = digest_of(bytes(MIB))
    for name, source in zip(ring, ring[1:] + ring):
        net.nodes[name].transfers.fetch(digest, MIB, source, is_spare=False)
    with suppress(Empty):
        while len(net.frames) < 2000:
            net._soon.get(timeout=0.1)()
    assert len(net.frames) < 20, "They send each other signs of life for ever."
    net.advance(wait_s)
    assert all(net.nodes[name].failed == [digest] for name in ring)


def test_an_abandoned_fetch_leaves_nothing_and_fails_the_rest_of_its_cascade(net):
    a, b, c = net.nodes.values()
    digest = c.put(bytes(24 * MIB))
    b.transfers.fetch(digest, 24 * MIB, "c", is_spare=False)
    a.transfers.fetch(digest, 24 * MIB, "b", is_spare=False)
    run_until(net, "DATA", 8)
    b.transfers.abandon(digest)
    net.run()
    assert not a.files() and not b.files() and a.failed == [digest]
    assert not any(node.streams.ends for node in net.nodes.values())


def test_requests_for_one_file_share_a_download_that_a_user_keeps_alive(net):
    a, b, _ = net.nodes.values()
    digest, found = b.put(os.urandom(24 * MIB)), []

    async def find():
        found.append(await a.transfers.find(digest, 24 * MIB, "b"))

    a.transfers.fetch(digest, 24 * MIB, "b", is_spare=True)
    a.transfers.want(digest, 24 * MIB, "b", is_file=True)
    spawn(find())
    run_until(net, "DATA", 8)
    a.transfers.abandon(digest)
    net.run()
    assert found == [a.contents.path(digest)]
    assert 24 * MIB <= sum(size for _, size in net.frames) < 25 * MIB


def test_a_spare_copy_leaves_room_that_an_input_of_a_run_may_take(net, monkeypatch):
    a, b, _ = net.nodes.values()
    digest = b.put(bytes(MIB))
    monkeypatch.setattr(content_store, "free_bytes", lambda _: content_store.FREE_BYTES)
    a.transfers.fetch(digest, MIB, "b", is_spare=True)
    net.run()
    assert a.failed == [digest] and not a.files()
    a.transfers.fetch(digest, MIB, "b", is_spare=False)
    net.run()
    assert list(a.files()) == [digest]


def test_an_invalid_digest_never_becomes_a_path(net):
    stream = net.nodes["a"].streams.open(
        "b", "content", 5, digest="../lock", is_file=True
    )
    net.run()
    assert stream.error == "that is not a digest"


def test_a_download_is_completed_even_if_its_user_has_left(net):
    a, b, _ = net.nodes.values()
    digest = b.put(bytes(24 * MIB))
    user = spawn(a.transfers.find(digest, 24 * MIB, "b"))
    run_until(net, "DATA", 8)
    user.cancel()
    found = result_of(net, a.transfers.find(digest, 24 * MIB, "b"))
    assert found == a.contents.path(digest) and not a.transfers.server.downloads


def test_a_node_passes_compressed_blocks_on_as_they_arrived(net, monkeypatch):
    a, b, c = net.nodes.values()
    data = bytes(3 * MIB)
    digest = a.put(data)
    monkeypatch.setattr(packing, "MARGIN", 0)
    b.transfers.fetch(digest, len(data), "a", is_spare=False)
    net.run()
    monkeypatch.setattr(packing, "FAST_BYTES_S", 0)  # Nothing is compressed any more.
    c.transfers.fetch(digest, len(data), "b", is_spare=False)
    net.run()
    assert c.files() == {digest: data}
    assert sum(size for _, size in net.frames) < len(data) // 10


@pytest.mark.medium
@pytest.mark.parametrize("base", ["sound", "damaged here", "damaged there", "gone"])
def test_differences_travel_and_a_bad_base_only_costs_time(net, base):
    a, b, _ = net.nodes.values()
    old = os.urandom(3 * MIB)
    new = old[:MIB] + b"inserted" + old[MIB:]
    a.base, _, digest = a.put(old), b.put(old), b.put(new)
    if base == "gone":
        os.unlink(a.contents.path(a.base))
    elif base != "sound":
        damaged = a if base == "damaged here" else b
        Path(damaged.contents.path(a.base)).write_bytes(old[1:] + b"x")
    a.transfers.fetch(digest, len(new), "b", is_spare=False)
    net.run()
    assert a.files()[digest] == new and not a.failed
    assert (sum(size for _, size in net.frames) < MIB // 10) == (base == "sound")
