"""Short tasks are granted in ranges, and faults cost them nothing but a repetition."""

import random
from collections import Counter

import pytest

from cluster.scheduling.timing import ranges
from records.record import RANGE_S, Phase, State
from tests.sim.homes import WIFI, WIRED, Home
from tests.sim.scenes import begun, finish
from tests.sim.test_placement import submit
from tests.support.tiers import extra_after


def tasks_of(world, name="a"):
    return sorted(world.node(name).queue.records.values())


def lengths(world):
    """Return how many runs each range has had."""
    return Counter(t.range_of(key) for t in tasks_of(world) for key in t.runs).values()


def queued_on(world, name):
    writer = world.machines[name].process.writer
    runs = ((t, run) for t in tasks_of(world) for run in t.runs.values())
    return [task for task, run in runs if run.is_queued and run.worker == writer]


@pytest.mark.medium
def test_each_task_starts_once_and_ranges_grow_to_a_second():
    world = Home(programs=0, b=1, x=1)
    world.judge.is_healthy = True
    world.map(900, "0.01 0")
    assert len(begun(world)) == 900 and set(begun(world)) == set("abx")
    longest_s = ranges.STRETCH_MAX * RANGE_S
    assert 0.8 * longest_s <= 0.011 * max(lengths(world)) <= longest_s
    assert list(dict.fromkeys(lengths(world)))[:2] == [1, ranges.GROWTH]


@pytest.mark.parametrize(
    "command, how, needs",
    [
        ("0.6 0", {}, {}),
        ("0.01 0", {"may_repeat": False}, {}),
        ("0.01 0", {"is_pool": True}, {}),
        ("0.01 0", {"at_most": 1}, {}),
        ("0.01 0", {}, {"race": True}),
        ("0.01 0", {}, {"timeout": 0.5}),
    ],
)
def test_other_tasks_are_granted_singly(command, how, needs):
    world = Home()
    tasks = world.tasks(20, command, **how)
    submit(world, [t._replace(needs=t.needs._replace(**needs)) for t in tasks])
    finish(world)
    assert set(lengths(world)) == {1}


def test_only_as_many_tasks_show_as_running_as_there_are_cores():
    world = Home(cores=2)
    submit(world, world.tasks(300, "0.01 0"))
    counts = world.node("a").queue.counts
    assert world.until(lambda: len(queued_on(world, "a")) > 20, 5, 0.01)
    assert counts[State.RUNNING] == 2
    assert {task.state for task in queued_on(world, "a")} == {State.WAITING}


def test_nothing_waits_behind_a_long_task():
    world = Home(cores=2)
    tasks = world.tasks(200, "0.01 0")
    tasks[40] = tasks[40]._replace(command="100 0")
    submit(world, tasks)
    counts = world.node("a").queue.counts
    assert world.until(lambda: counts[State.DONE] == 199, 4)
    (run,) = tasks_of(world)[40].runs.values()
    assert run.phase is Phase.STARTED and counts[State.RUNNING] == 1
    returned = [r for t in tasks_of(world) for r in t.runs.values() if r.is_unstarted]
    assert returned and len(begun(world)) == 200
    assert not any(w.refused for w in world.node("a").scheduler.workers.values())


@pytest.mark.medium
@pytest.mark.parametrize("name", "bx")
def test_a_lost_range_uses_no_attempt_and_its_tasks_run_singly(name):
    world = Home(programs=0, **{name: 1})
    submit(world, world.tasks(600, "0.01 0"))
    assert world.until(lambda: len(queued_on(world, name)) > 10, 5, 0.01)
    world.power_off(name)
    finish(world)
    lost = [
        t for t in tasks_of(world) if Phase.LOST in {r.phase for r in t.runs.values()}
    ]
    assert len(lost) > 10
    for task in lost:
        last = task.telling_run()
        assert task.state is State.DONE and not task.attempts(Phase.LOST)
        assert last.startswith("1.")
        assert not task.runs[last].detail.keys() & {"leads", "behind"}


def test_a_deleted_task_of_a_range_does_not_start():
    world = Home()
    submit(world, world.tasks(100, "0.01 0"))
    assert world.until(lambda: len(queued_on(world, "a")) > 15, 5, 0.01)
    key = queued_on(world, "a")[-1].key
    world.delete("a", [key])
    finish(world)
    assert not begun(world, key) and len(begun(world)) == 99


@pytest.mark.parametrize("drained, has_ranges", [("a", False), ("b", True)])
def test_failures_lead_to_ranges_only_on_the_callers_machine(drained, has_ranges):
    world = Home(programs=0, b=1)
    world.offer(drained, draining=True)
    world.run(1)
    submit(world, world.tasks(40, "0.01 1"))
    assert world.until(lambda: len(begun(world)) >= 4, 5)
    world.run(2)
    assert (max(lengths(world)) > 1) == has_ranges


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(6))
def test_short_tasks_end_no_later_than_on_the_laptop_alone_d22(seed):
    pick = random.Random(seed).choice
    paces = {n: pick([0.6, 1, 2, 5, 10]) for n in pick(["b", "bx", "bcd"])}
    home = seed, pick([WIRED, WIFI]), pick([1, 2])
    job = pick([30, 100, 300]), f"{pick([0.003, 0.02, 0.1])} 0"
    alone_s = Home(*home).map(*job)
    assert Home(*home, **paces).map(*job) <= 1.1 * alone_s + 0.1, (home, paces, job)


FAULTS = [
    "kill N; 1 start N",
    "power_off N; 2 start N",
    "stop N; 3 start N",
    "pause N; 8 resume N",
    "suspend N; 25 wake N",
    "partition N; 22 mend",
    "refuse N 0.3; 2 refuse N 0",
    "crash_views N 0.2; 2 crash_views N 0",
    "disk N full; 2 disk N",
]


def run_with_faults(seed):
    rng = random.Random(seed)
    world = Home(seed, cores=rng.choice([1, 2]), programs=0, b=1, c=2, x=1)
    tasks = [
        task._replace(command=f"{rng.choice([0.02] * 40 + [0.3, 2])} 0")
        for task in world.tasks(250, "")
    ]
    keys = submit(world, tasks).keys
    for name in rng.sample("abcx", 2):
        story = rng.choice(FAULTS).replace("N", name)
        world.after(rng.uniform(0.1, 1.5), world.play, story)
    doomed = rng.sample(keys, 3)
    world.after(rng.uniform(0, 1.5), world.delete, "b", doomed)
    world.run(28)
    world.heal()
    finish(world, 200)
    assert max(lengths(world)) > 2
    unfinished = {t.key for t in tasks_of(world) if t.state is not State.DONE}
    assert unfinished <= set(doomed)
    for process in world.processes():
        assert not process.node.executor.ranges
    assert not any(world.node("a").scheduler.runs.values())


@pytest.mark.slow
@pytest.mark.parametrize("seed", extra_after(2, range(6)))
def test_no_fault_loses_a_task_of_a_range_or_breaks_a_promise(seed):
    run_with_faults(seed)
