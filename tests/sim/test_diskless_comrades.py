"""Comrades that lose everything with the power are never the spare copy (D10)."""

import random

import pytest

from cluster.replication.acknowledging import ONLY_IN_MEMORY
from records.needs import File
from records.record import State
from tests.sim.faults import large_files
from tests.sim.scenes import added, begun, finish, settle
from tests.sim.world import World
from tests.support.tiers import extra_after

FILES = (File("small", "%064x" % 7, 100, 0o644), *large_files(1))
NOWHERE = ("worker:tag none",)


def room(names, diskless, seed=1):
    world = World(seed, names)
    for name, host in world.hosts.items():
        host.is_diskless, host.architecture = name in diskless, "x86_64"
        world.start(name)
    settle(world)
    return world


def note_of_add(world):
    ticket = world.add("a", conditions=NOWHERE)
    assert world.until(lambda: ticket in world.judge.acks, 5)
    return world.judge.acks[ticket].note


@pytest.mark.parametrize("files", [(), FILES[:1], FILES[1:]])
def test_a_task_is_safe_only_once_a_second_disk_has_it(files):
    world = room("abc", "b")
    world.stop("c")
    world.run(3)
    (key,) = added(world, "a", files=files, conditions=NOWHERE)
    world.run(30)
    core = world.node("a")
    record = core.queue.records[key]
    assert core.acknowledger.is_safe(record, in_memory=True) and not core.is_safe(
        record
    )
    world.start("c")
    assert world.until(lambda: core.is_safe(record), 30)


@pytest.mark.parametrize("has_facts", [True, False])
def test_its_answer_does_not_stand_in_for_a_disk_that_hangs(has_facts):
    world = room("abc", "b")
    if not has_facts:  # as on a link that has just been made
        world.node("a").replicas.is_durable = lambda peer: True
    world.disk("c", "hung")
    assert "on this node only" in note_of_add(world)


def test_no_add_waits_for_it():
    world = room("ab", "b")
    world.pause("b")
    began = world.t
    assert note_of_add(world) == "" and world.t < began + 0.5  # simulated seconds


def test_an_add_that_reaches_no_disk_says_so():
    assert note_of_add(room("ab", "ab")) == ONLY_IN_MEMORY
    assert note_of_add(room("ab", "a")) == ""


@pytest.mark.parametrize("seed", extra_after(3, range(30)))
def test_an_acknowledged_add_survives_on_the_one_other_disk(seed):
    world = room("abcd", "bc", seed)
    world.play(random.Random(seed).choice(["disk d slow", "delay 0.1"]))
    keys = added(world, "a", 3, files=FILES, conditions=("worker:tag d",))
    for name in "abc":
        world.power_off(name)
    counts = world.node("d").queue.counts
    assert world.until(lambda: counts[State.DONE] == len(keys), 100)


@pytest.mark.parametrize("conditions, places", [((), "a"), (("worker:tag b",), "b")])
def test_it_takes_a_seven_field_task_only_if_selected(conditions, places):
    world = room("ab", "b")
    added(world, "a", 12, conditions=conditions)
    finish(world)
    assert set(begun(world)) == set(places)


@pytest.mark.parametrize("diskless, may_go", [("", True), ("b", False)])
def test_a_node_that_leaves_hands_over_only_to_a_disk(diskless, may_go):
    world = room("ab", diskless)
    added(world, "a", conditions=NOWHERE)
    world.run(5)
    assert world.node("a").retire() == world.node("a").members.is_keeper("b") == may_go
