"""--race in the simulator: when a copy starts, and which run counts."""

import pytest

from cluster.scheduling.racing import COPIES_MAX
from records.ended import OUTRUN
from records.record import Phase, State
from records.submitter import Submitter
from tests.sim import test_placement as placement
from tests.sim.scenes import added, begun, cluster, finish, healthy
from tests.sim.views import NEW

MB = placement.MB


def record_at(world, name, key):
    return world.node(name).queue.records[key]


def winners(world, key):
    """Return the nodes whose run counts, as all comrades see it."""
    copies = [process.node.queue.records[key] for process in world.comrades()]
    return {each.runs[each.telling_run()].detail["node"] for each in copies}


def tell(world, name, call, *args):
    world.machines[name].process.tell(call, *args)


def straggler(world, command="2 0", slow="c", pace=50.0, home="a:/", **needs):
    """Start a task on a slow node, finish one like it elsewhere, and return its key."""
    world.machines[slow].pace = pace
    others = [name for name in world.machines if name != slow]
    for name in others:
        tell(world, name, world.node(name).pausing.pause, None)
    world.run(1)
    (task,) = placement.job(1, 2, home=home, **{"race": True, **needs})
    (key,) = placement.submit(world, [task._replace(command=command)]).keys
    assert world.until(lambda: begun(world, key) == [slow], 30)
    for name in others:
        tell(world, name, world.node(name).pausing.resume)
    label = record_at(world, "a", key).label
    sample = task.needs._replace(conditions=("worker:tag a",))
    placement.submit(world, [task._replace(label=label, needs=sample)])
    return key


def await_copy(world, key):
    """Wait until a copy has started and all know it; return its machine."""
    assert world.until(lambda: len(begun(world, key)) == 2, 30)
    world.run(0.2)
    return begun(world, key)[1]


# --- when a copy starts ---------------------------------------------------------------


@pytest.mark.medium
@pytest.mark.parametrize("ghosts", ["", "xyz"])
@pytest.mark.parametrize("race, least, most", [(False, 12, 13), (True, 8, 9.5)])
def test_a_slow_machine_does_not_hold_up_its_first_job(ghosts, race, least, most):
    world = healthy(4 - len(ghosts), ghosts=ghosts)
    world.machines[ghosts[:1] or "b"].pace = 6.0
    assert least < placement.duration(world, placement.job(20, 2, race=race)) < most
    assert len(begun(world)) == 20 + 2 * race
    finish(world)


def test_equal_machines_start_no_copy():
    world = healthy(4)
    placement.duration(world, placement.job(21, 2, race=True))
    assert len(begun(world)) == 21


def test_a_job_of_very_short_tasks_is_raced_too():
    world = healthy(3)
    world.hosts["c"].pace = 1000.0
    assert placement.duration(world, placement.job(12, 0.1, race=True)) < 3


def test_a_node_that_is_known_to_be_slow_is_raced_before_any_task_has_finished():
    world = healthy(2)
    world.hosts["b"].pace = 8.0
    placement.duration(world, placement.job(4, 1, name="earlier"))
    added(world, "a", 2, "6 0", conditions=("worker:tag a",))
    world.run(1)
    tasks = placement.job(1, 5, race=True)
    assert placement.duration(world, tasks) < 12
    assert begun(world)[-2:] == ["b", "a"]


def test_a_task_on_a_paused_node_is_raced_at_once():
    world = healthy(2)
    (key,) = added(world, "a", 1, "30 0", race=True)
    world.run(5)
    (first,) = begun(world)
    tell(world, first, world.node(first).pausing.pause, None)
    world.run(1)
    second = await_copy(world, key)
    finish(world, 35)
    assert winners(world, key) == {second}


def test_waiting_tasks_go_first_unless_they_cannot_use_the_core():
    world = healthy(3, cores=1)
    key = straggler(world)
    added(world, "a", 1, "1 0", conditions=("worker:tag c",))
    others = added(world, "a", 8, "3 0")
    await_copy(world, key)
    assert all(begun(world, other) for other in others)


@pytest.mark.parametrize(
    "wishes", [{"is_for_one_machine": True}, {"may_repeat": False}]
)
def test_a_task_for_one_machine_or_one_run_gets_no_copy(wishes):
    world = healthy(3)
    key = straggler(world, pace=10.0, submitter=Submitter("a", NEW, **wishes))
    finish(world)
    assert begun(world, key) == ["c"]


def test_a_copy_goes_only_where_the_conditions_hold():
    world = healthy(4)
    for name in "cd":
        world.hosts[name].tags.append("tag x")
    key = straggler(world, conditions=("worker:tag x",))
    assert await_copy(world, key) == "d"


def test_a_ghost_gets_the_inputs_for_its_copy():
    world = healthy(1, ghosts="xy")
    key = straggler(world, slow="x", own=20 * MB)
    world.run(2.5)
    tell(world, "a", world.node("a").pausing.pause, None)
    assert await_copy(world, key) == "y"
    finish(world)
    assert winners(world, key) == {"y"}


def test_races_cost_nothing_without_the_option_or_when_they_are_over():
    def turns_while_idle(race):
        world = healthy(3)
        straggler(world, pace=10.0, race=race)
        finish(world)
        assert not world.node("a")._races.running
        before = world.events
        world.run(100)
        return world.events - before

    assert turns_while_idle(True) < 1.05 * turns_while_idle(False)


# --- which run counts -----------------------------------------------------------------


def test_the_original_is_stopped_and_is_neither_a_failure_nor_an_attempt():
    world = healthy(3)
    key = straggler(world)
    second = await_copy(world, key)
    finish(world, 5)
    record = record_at(world, "b", key)
    assert winners(world, key) == {second} and record.next_attempt() == 1
    whys = [run.detail.get("why") for run in record.runs.values()]
    assert sorted(whys, key=bool) == [None, OUTRUN]


@pytest.mark.medium
def test_ends_at_nearly_the_same_time_have_one_winner_from_the_first_moment():
    """The judge compares every comrade's first outcome with all later ones."""
    outcomes = set()
    for step in range(14):
        world = healthy(3, seed=step)
        world.slow_way("ca", 0.4), world.slow_way("cb", 0.4)
        key = straggler(world, "2 0 =100000 out", pace=3.2 + step / 6)
        finish(world)
        record = record_at(world, "a", key)
        assert record.winner == record.telling_run() and record.brought
        successes = sum(run.is_good for run in record.runs.values())
        outcomes.add((winners(world, key) == {"c"}, successes))
    assert {(True, 2), (False, 1)} <= outcomes


@pytest.mark.medium
def test_a_copy_that_fails_leaves_the_original_alone():
    world = healthy(6)
    key = straggler(world, "2 0 a b d e f", pace=20.0)
    finish(world)
    assert record_at(world, "a", key).state is State.DONE
    assert winners(world, key) == {"c"}
    assert len(set(begun(world, key))) == len(begun(world, key)) == 1 + COPIES_MAX


def test_an_original_that_fails_leaves_the_copy_alone():
    world = healthy(3)
    key = straggler(world, "4 0 c", pace=2.0)
    second = await_copy(world, key)
    finish(world)
    record = record_at(world, "a", key)
    assert record.state is State.DONE and winners(world, key) == {second}
    whys = [run.detail.get("why") for run in record.runs.values()]
    assert "it failed (exit 1) while another copy ran" in whys


@pytest.mark.parametrize("retries", [0, 1])
def test_two_copies_that_fail_are_one_attempt(retries):
    world = healthy(3)
    key = straggler(world, "4 1", pace=2.0, retries=retries)
    await_copy(world, key)
    finish(world)
    record = record_at(world, "a", key)
    assert record.state is State.FAILED
    assert record.attempts(Phase.ENDED) == set(range(1, retries + 2))
    assert len(begun(world, key)) == 2 + retries


def test_a_void_copy_teaches_the_job_and_another_follows():
    world = healthy(3)
    world.hosts["a"].lacks = {"convert"}
    key = straggler(world, "2 0 +convert", submitter=Submitter("c", NEW))
    finish(world, 20)
    assert begun(world, key) == ["c", "a", "b"] and winners(world, key) == {"b"}


def test_a_deletion_stops_both_and_keeps_the_files_of_the_original():
    world = healthy(3)
    key = straggler(world)
    await_copy(world, key)
    world.delete("a", [key])
    world.run(1.5)
    assert not world.judge.alive(world.comrades()) and winners(world, key) == {"c"}


# --- faults ---------------------------------------------------------------------------


@pytest.mark.medium
@pytest.mark.parametrize("fault", ["kill", "power_off", "stop"])
@pytest.mark.parametrize("victim", ["original", "copy", "leader"])
def test_a_race_ends_well_whichever_node_leaves(fault, victim):
    world = cluster(4)
    key = straggler(world, "4 0", home="d:/")
    second, leader = await_copy(world, key), world.leaders()[0]
    name = {"original": "c", "copy": second, "leader": leader}[victim]
    world.play(f"{fault} {name}")
    world.run(3)
    finish(world, 40)
    assert len(begun(world, key)) == 2 + (name == second)
    assert winners(world, key) == {begun(world, key)[-1]}


@pytest.mark.parametrize("home, expected", [("a", "copy"), ("c", "c"), ("x", "copy")])
def test_after_a_partition_the_run_that_the_home_has_taken_counts(home, expected):
    world = cluster(3)
    key = straggler(world, pace=6.0, home=home + ":/")
    second = await_copy(world, key)
    world.partition("c")
    world.run(30)
    assert winners(world, key) == {"c", second}
    world.mend()
    finish(world)
    assert winners(world, key) == {second if expected == "copy" else expected}


def test_a_copy_waits_for_an_original_that_is_cut_off_briefly():
    world = cluster(3)
    key = straggler(world, pace=4.0)
    await_copy(world, key)
    world.partition("c")
    world.run(4)
    record = record_at(world, "a", key)
    assert record.state is State.RUNNING
    assert any(run.is_good for run in record.runs.values())
    world.mend()
    finish(world)
    assert winners(world, key) == {"c"}
