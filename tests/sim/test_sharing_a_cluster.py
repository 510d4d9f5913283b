"""Turns, limits and start times hold under faults; sharing.py has the rules."""

from collections import Counter

import pytest

from cluster.scheduling.jobs.countdowns import SAVE_S
from records.record import State
from records.submitter import Submitter
from tests.sim.faults import simulate
from tests.sim.scenes import added, begun, cluster, finish
from tests.sim.sharing import Shared, start_time
from tests.sim.test_seeds import END, FIRST
from tests.sim.views import NEW

DAY_S = 86400


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_no_seed_breaks_a_turn_or_a_limit():
    seeds, seen = range(FIRST, END, 5), Counter()
    for seed in seeds:
        seen += simulate(seed, kind=Shared).seen
    rules = {"TURN", "MOST", "UNIT", "PEAK", "ALONE", "EARLY"}
    assert set(seen) == rules or len(seeds) < 20


def test_a_task_that_always_runs_out_of_memory_fails_after_a_repeat_and_a_check():
    world = cluster(2)
    world.memory_of = lambda *args: (None, True)
    (key,) = added(world, "a", 1, "1 1", submitter=Submitter("a", NEW), results="")
    finish(world)
    assert begun(world) == ["a", "b", "a"]
    assert world.node("a").queue.records[key].state is State.FAILED


@pytest.mark.parametrize("submitter", [None, Submitter("a", NEW, may_repeat=False)])
def test_a_task_that_may_not_run_twice_is_not_repeated(submitter):
    world = cluster(1)
    world.memory_of = lambda *args: (None, True)
    added(world, "a", 1, "1 1", submitter=submitter)
    finish(world)
    assert len(begun(world)) == 1


def seconds_until_it_starts(story, delay_s=100, size=3, error_at_home=0):
    """Add a held task at a. The other wall clocks are days ahead."""
    world = cluster(size)
    since, start = world.t, start_time(world.hosts["a"].process, delay_s)
    for name, host in world.hosts.items():
        host.wall_error = error_at_home if name == "a" else 3 * DAY_S
    added(world, "a", start=start)
    world.play(story)
    assert world.until(lambda: begun(world), 3 * delay_s)
    return world.t - since


@pytest.mark.parametrize(
    "story",
    [
        "power_off a",
        "power_off a; 30 power_off b; 9 start b; 9 power_off c",
        "30 harm c wipe; 9 start c; 9 power_off a; power_off b",
        "30 power_off a; power_off b; power_off c; 20 start a; start b; 9 kill a",
        "power_off a; power_off b; 50 stop c; 1 start c",
        "suspend a; power_off b; power_off c; 80 wake a",
    ],
)
def test_a_held_task_starts_on_time_whichever_comrade_is_left(story):
    assert 98 < seconds_until_it_starts(story) < 105


def test_the_adders_own_clock_is_not_trusted_while_another_has_kept_count():
    story = "20 power_off a; 9 start a"
    assert 98 < seconds_until_it_starts(story, error_at_home=DAY_S) < 105


def test_a_power_cut_without_the_adder_delays_it_by_little_more_than_it_lasts():
    story = f"power_off a; {2.5 * SAVE_S} power_off b; 60 start b"
    took_s = seconds_until_it_starts(story, 3 * SAVE_S, size=2)
    assert 3 * SAVE_S < took_s < 4 * SAVE_S + 60


def test_a_job_that_has_begun_is_not_held_again_after_a_power_cut():
    world = cluster(2)
    added(world, "a", 9, "5 0", start=start_time(world.hosts["a"].process, 100))
    world.play("power_off a; 108 power_off b; 2 start b")
    world.run(115)
    finish(world, 40)
