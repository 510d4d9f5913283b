"""Joining a machine never makes a job slower than the laptop alone (D22)."""

import random

import pytest

from records.ended import CauseKind, was_returned
from tests.sim.homes import WIFI, WIRED, Home
from tests.sim.scenes import begun
from tests.sim.test_placement import MB, records, submit
from tests.support.tiers import extra_after

pytestmark = pytest.mark.timeout(300)

SLOW = dict(b=4.5, c=4.5, d=4.5)


def taken_back(world):
    runs = (run for record in records(world) for run in record.runs.values())
    return sum(was_returned(run, CauseKind.TAKEN_BACK) for run in runs)


@pytest.mark.medium
@pytest.mark.parametrize("seed", extra_after(5, range(100)))
def test_no_mix_of_machines_is_slower_than_the_laptop_alone_d22(seed):
    pick = random.Random(seed).choice
    paces = {n: pick([0.6, 1, 1.5, 2, 3, 5, 10]) for n in pick(["b", "bx", "bcd"])}
    home = seed, pick([WIRED, WIFI]), pick([1, 2, 4]), pick([2, 10, 40]) * MB
    count, seconds = pick([1, 2, 3, 5, 8, 13, 30, 60]), pick([0.05, 0.3, 1, 3, 10])
    job = count, f"{seconds} 0", pick([0, 0, MB, 20 * MB])
    alone_s, world = Home(*home).map(*job), Home(*home, **paces)
    most_s = 1.1 * alone_s + 0.1  # A timing may be wrong.
    for _ in range(2):
        before, took_s = taken_back(world), world.map(*job)
        # The size of unknown programs cannot be foreseen; that costs one late start.
        late_s = 1.5 if taken_back(world) > before else 0
        assert took_s <= most_s + late_s, (home, paces, job, begun(world))


@pytest.mark.medium
def test_slow_machines_get_nothing_of_a_small_job_and_their_share_of_a_large_one():
    world = Home(**SLOW)
    world.map(4, "2.5 0")
    assert begun(world) == ["a"] * 4
    assert world.map(80, "0.55 0", name="large") < 80 * 0.58 / 1.4


def test_a_long_first_task_keeps_no_equal_machine_idle():
    assert Home(b=1, c=1).map(3, "40 0") < 45


def test_a_task_that_sleeps_is_no_slower_on_a_slow_processor():
    assert Home(**SLOW).map(4, "40 0 sleeps") < 52


@pytest.mark.parametrize("why", ["drained", "busy"])
def test_the_others_start_at_once_if_the_caller_is_no_alternative(why):
    world = Home(b=10)
    if why == "drained":
        world.offer("a", draining=True)
    else:
        submit(world, world.tasks(1, "100 0", name="other"))
    world.run(1)
    (key,) = submit(world, world.tasks(1, "1 0")).keys
    world.run(0.1)
    assert begun(world, key) == ["b"]


def test_a_pools_workers_go_to_the_laptop_and_then_to_the_fastest_machine():
    world = Home(b=5, c=0.5, d=2)
    for number in range(3):
        kind = {"is_pool": True, "wants_trace": False, "name": f"pool{number}"}
        submit(world, world.tasks(1, "100 0", **kind))
        world.run(5)
    assert begun(world) == ["a", "c", "d"]


@pytest.mark.parametrize("is_idle", [True, False])
def test_a_job_gives_a_pools_worker_on_the_laptop_a_moment_to_end(is_idle):
    world = Home(b=5)
    kind = {"is_pool": True, "wants_trace": False, "name": "pool"}
    submit(world, world.tasks(1, "1.5 0" if is_idle else "100 0", **kind))
    world.run(1)
    (key,) = submit(world, world.tasks(1, "1 0")).keys
    world.run(2)
    assert begun(world, key) == ["a" if is_idle else "b"]


def test_a_named_pools_small_job_stays_on_the_laptop():
    world = Home(**SLOW)
    world.map(4, "2.5 0", is_pool=True)
    assert begun(world) == ["a"] * 4


def test_a_limited_job_keeps_to_the_fastest_cores():
    world = Home(cores=2, **SLOW)
    world.map(20, "1 0", at_most=2)
    assert set(begun(world)) == {"a"}


@pytest.mark.parametrize("name", "bx")
@pytest.mark.parametrize("may_repeat", [True, False])
def test_a_run_that_waits_for_files_is_taken_back_if_it_may_repeat(name, may_repeat):
    world = Home(programs=200 * MB, **{name: 1})
    took_s = world.map(6, "1 0", at_most=6, may_repeat=may_repeat)  # so, no copy
    assert taken_back(world) == may_repeat == (took_s < 7)


def test_no_run_is_taken_back_for_an_idle_helper():
    world = Home(programs=200 * MB, b=1, c=1)
    world.warm_at[world.machines["b"]] = 0
    world.offer("a", draining=True)
    world.run(1)
    world.map(3, "1 0")
    assert "c" in begun(world) and not taken_back(world)


def test_what_two_tasks_each_have_shown_is_known_after_a_restart():
    world = Home(cores=2, programs=MB, b=1, c=1)
    world.hosts["b"].pace = 6  # Its processor is as fast as the others.
    world.map(6, "5 0", may_repeat=False)  # No copy cuts its runs short.
    assert begun(world).count("b") == 2
    world.run(1)
    world.play("kill a; kill b; kill c; 1 start a; start b; start c")
    world.run(2)
    world.meet()
    assert world.map(12, "2 0", name="second") < 9
    assert set(begun(world)[6:]) == {"a", "c"}


def test_inputs_stay_at_home_in_a_short_job_unless_an_add_waits_for_their_copies():
    world = Home(**SLOW)
    world.map(12, "0.1 0", 40 * MB)
    world.run(1)
    before = world.network.sent["a"]
    world.map(12, "0.1 0", 40 * MB, name="again")
    assert set(begun(world)) == {"a"} and world.network.sent["a"] == before
    assert not submit(world, world.tasks(2, "9 0", MB), wait_for_files=True).note
    assert world.node("a").safe_count(records(world)) == 26


@pytest.mark.medium
def test_a_long_job_gets_its_spare_copies_while_a_ghost_is_fed():
    world = Home(link=WIFI, cores=2, b=1, x=1)
    world.offer("b", draining=True)
    submit(world, world.tasks(150, "1 0", 3 * MB))
    world.run(15)
    assert world.network.received["b"] >= world.network.sent["a"] / 4
