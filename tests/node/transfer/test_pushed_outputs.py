"""Outputs on their way from one node's memory into another's store."""

import os
import zlib
from types import SimpleNamespace

import pytest

from cluster.effects import Push
from node import wire
from node.contents.hashing import digest_of
from node.loop import Loop
from node.transfer.pushed_outputs import KEPT_BYTES_MAX, FreshOutputs, outputs_in
from roles.machine import Machine


def machine(stored):
    """Return just enough of a comrade to send and take outputs."""

    def keep_output(data):
        stored.append(data)
        return digest_of(data)

    node = Machine.__new__(Machine)
    node._fresh_outputs, node._links = (
        FreshOutputs(Loop(lambda: None, pytest.fail)),
        {"b": 1},
    )
    node.core = SimpleNamespace(replicas=SimpleNamespace(comrades=["b"]))
    node.store = SimpleNamespace(keep_output=keep_output)
    return node


@pytest.mark.parametrize("peer", ["b", "a ghost"])
@pytest.mark.parametrize(
    "outputs",
    [[b"1\n"], [b"a" * 65536, b"\0\n"], [os.urandom(65536), b"x"]],
    ids=["short", "compressible", "dense"],
)
def test_outputs_arrive_unchanged_and_a_ghosts_can_be_passed_on(peer, outputs):
    stored, by_digest = [], {digest_of(data): data for data in outputs}
    sender, receiver = machine([]), machine(stored)
    sender.send = lambda _, kind, fields: receiver.take(
        peer, kind, wire.decode(wire.encode(fields))
    )
    sender.keep_unsent(by_digest)
    sender._perform(Push("a", [*by_digest, "forgotten", *by_digest]))
    assert stored == outputs
    assert receiver.unsent() == ({} if peer == "b" else by_digest)


@pytest.mark.parametrize("sizes", [[], [-1, 99], [1], [1 << 30], [1001]])
def test_a_frame_with_wrong_sizes_is_refused(sizes):
    with pytest.raises(ValueError):
        outputs_in({"sizes": sizes, "body": zlib.compress(bytes(1000))})


def test_only_the_latest_stay_in_memory_and_none_on_an_idle_node():
    loop = SimpleNamespace(timers={}, clock=float)
    fresh = FreshOutputs(loop)
    fresh.keep({str(n): bytes(65536) for n in range(200)})
    assert "199" in fresh.by_digest and len(fresh.by_digest) * 65536 <= KEPT_BYTES_MAX
    (expire,) = loop.timers
    expire()
    assert not fresh.by_digest
