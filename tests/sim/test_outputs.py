"""A small output survives the node that has reported its task's end."""

import pytest

from cluster.replication.outbox import AHEAD_BYTES_MAX, Outbox
from records.record import SMALL_BYTES, Content, Phase
from tests.sim.scenes import added, cluster, finish


def foreign_outputs(process):
    """Return the outputs of the other nodes' runs whose ends a comrade knows."""
    runs = (run for r in process.node.queue.records.values() for run in r.runs.values())
    ends = (r for r in runs if r.phase is Phase.ENDED and r.worker != process.writer)
    return {run.detail["out"].digest for run in ends}


@pytest.mark.medium
@pytest.mark.parametrize(
    "victim, ghosts, size, command",
    [
        ("b", "", 7, "0.1 0"),
        ("a", "", 7, "0.1 0"),
        ("b", "", SMALL_BYTES, "0.1 0"),
        ("b", "", 7, "0.1 1"),
        ("b", "x", 7, "0.1 0"),
    ],
    ids=["worker", "leader", "largest", "failed", "clairvoyant"],
)
def test_whoever_knows_an_end_has_its_output(victim, ghosts, size, command):
    world = cluster(3, ghosts=ghosts, at=ghosts and victim)
    world.output_bytes = size
    added(world, "c", 40, command)
    caller = world.hosts["c"].process

    def is_half_done():
        assert all(foreign_outputs(p) <= p.outputs for p in world.comrades())
        return len(foreign_outputs(caller)) >= 15

    assert world.until(is_half_done, 10, 0.002)
    world.power_off(victim)
    finish(world)
    survivors = world.comrades()
    kept = set().union(*(process.outputs for process in survivors))
    assert foreign_outputs(caller) <= kept
    assert not any(box.ahead for p in survivors for box in p.node.replicas.comrades)


def test_a_link_that_falls_behind_gets_no_more_outputs_until_it_has_caught_up():
    box, most = Outbox("b", ""), AHEAD_BYTES_MAX // SMALL_BYTES

    def end(key):
        box.first[key] = None
        box.put_ahead(key, [Content(SMALL_BYTES, key)])
        return key in box.ahead

    assert sum(end(str(n)) for n in range(2 * most)) == most
    box.drop("0")
    assert not end("early")
    for key in list(box.first):
        box.drop(key)
    assert end("late")
