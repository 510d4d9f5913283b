"""Pausing a node, in the simulator. Its tasks outlast every pause here."""

import pytest

from cluster.working import pausing
from cluster.working.pausing import SensorReading
from records.record import Phase
from tests.sim.scenes import added, begun, cluster

LONG = "100000 0"


@pytest.fixture(autouse=True)
def short_patience(monkeypatch):
    monkeypatch.setattr(pausing, "RELEASE_S", 60.0)


def call(world, name, method, *args):
    process = {**world.hosts, **world.ghosts}[name].process
    process.tell(getattr(process.node.pausing, method), *args)
    world.run(1)


def tag(world, name):
    world.hosts[name].tags.append("tag x")
    process = world.hosts[name].process
    process.tell(process.node.executor.tag, ["x"])


def test_a_paused_node_takes_no_task_until_its_time_is_up():
    world = cluster(1)
    call(world, "a", "pause", 30.0)
    (key,) = added(world, "a")
    world.run(20)
    assert begun(world) == []
    world.run(15)
    assert begun(world, key) == ["a"]


def test_a_task_stays_until_another_node_could_run_it_and_loses_no_attempt():
    world = cluster(2)
    call(world, "b", "pause", None)
    (key,) = added(world, "a", 1, LONG)
    world.run(2)
    call(world, "a", "pause", None)
    world.run(90)
    assert begun(world, key) == ["a"] and world.node("a").executor.mine
    call(world, "b", "resume")
    world.run(15)
    assert begun(world, key) == ["a", "b"]
    record = world.node("b").queue.records[key]
    assert sorted(run.phase for run in record.runs.values()) == sorted(
        [Phase.RETURNED, Phase.STARTED]
    )
    assert {run_key.split(".")[0] for run_key in record.runs} == {"1"}


def test_a_release_that_arrives_after_a_timed_pause_has_ended_stops_nothing():
    world = cluster(1)
    added(world, "a", 1, LONG)
    world.run(2)
    call(world, "a", "pause", 5.0)
    node = world.node("a")
    node.wake(node.now + 5.0)  # The frame is read before the next turn.
    node.pausing.release(list(node.executor.mine))
    assert node.executor.mine and not node.executor.killed


def test_a_task_that_only_the_paused_node_can_run_stays_frozen():
    world = cluster(2)
    tag(world, "b")
    (key,) = added(world, "a", 1, LONG, conditions=("worker:tag x",))
    world.run(3)
    call(world, "b", "pause", None)
    world.run(90)
    assert list(world.node("b").executor.mine.values()) == [key]
    tag(world, "a")
    world.run(15)
    assert begun(world, key) == ["b", "a"]


def test_a_paused_ghost_gives_up_its_task_when_its_clairvoyant_releases_it():
    world = cluster(1, ghosts="g")
    call(world, "a", "pause", None)
    (key,) = added(world, "a", 1, LONG)
    world.run(3)
    call(world, "g", "pause", None)
    call(world, "a", "resume")
    world.run(50)
    assert begun(world, key) == ["g"]
    world.run(25)
    assert begun(world, key) == ["g", "a"]


def test_the_task_of_a_node_that_dies_while_paused_restarts_at_once():
    world = cluster(2)
    call(world, "a", "pause", None)
    (key,) = added(world, "a", 1, LONG)
    world.run(3)
    call(world, "b", "pause", None)
    call(world, "a", "resume")
    world.kill("b")
    world.run(3)
    assert begun(world, key) == ["b", "a"]


def test_readings_pause_a_node_without_flapping():
    world = cluster(1)

    def after(**state):
        call(world, "a", "on_reading", SensorReading(**state))
        return world.node("a").executor.offer["paused"]

    heat = [after(excess_c=excess) for excess in (-1, 1, -1, -6, -1)]
    assert heat == ["", pausing.TOO_HOT, pausing.TOO_HOT, "", ""]
    assert after(is_on_battery=True) == pausing.ON_BATTERY
    assert after(is_off_hours=True) == pausing.OFF_HOURS
    load = [after(other_cores=cores) for cores in (2, 0, 1, 1, 0)]
    assert load == ["", "", "", pausing.IN_USE, pausing.IN_USE]
    world.run(pausing.QUIET_S)
    assert world.node("a").executor.offer["paused"] == ""
