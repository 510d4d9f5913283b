"""A step waits for tasks that have not reached its leader. The judge's rule is STEP."""

import random

import pytest

from commands.adding.enqueue import resolve_condition
from commands.port.errors import Refused
from conditions import ConditionKind
from records.needs import Needs
from records.record import NewTask, State
from tests.sim.scenes import added, begun, cluster, finish

CONDITIONS = [
    "queue:is_first",
    "queue:all_with_cmd_done 0.1",
    "queue:all_with_cmd_ok 0.1",
    "queue:done TASK",
    "queue:after TASK",
    "queue:done JOB",
    "queue:after JOB",
]
ON_B = "worker:tag b"  # Nothing that is added at `a` can run there.


def task(*conditions, own="", label="", command="0.1 0"):
    return NewTask(command, Needs(conditions=(ON_B, *conditions)), own, label)


def job(count, ids=""):
    """Return tasks with generated ids, or with own ones that begin with `ids`."""
    return [task(own=ids and f"{ids}{n}", label="job") for n in range(count)]


def add(world, name, tasks):
    ticket = world.add_list(name, tasks)
    assert world.until(lambda: ticket in world.judge.acks, 5, 0)
    return list(world.judge.acks[ticket].keys)


def step_after(world, name, condition, key, label=""):
    earlier = world.node(name).queue.records[key]
    text = condition.replace("TASK", earlier.root).replace("JOB", earlier.label)
    return task(text, label=label, command="0.2 0")


def add_step(world, name, condition, key):
    return add(world, name, [step_after(world, name, condition, key)])[0]


def carry(world, source, target, *keys):
    """Let only some records arrive, and give their receiver time to act."""
    texts = [world.node(source).queue.records.text(key) for key in keys]
    world.hosts[target].process.tell(world.node(target).queue.merge, texts)
    world.run(2)


def apart(size=2):
    """Return comrades that do not hear each other, so that each of them leads."""
    world = cluster(size)
    for name in world.hosts:
        world.partition(name)
    world.run(25)
    return world


def assert_starts_only_after_healing(world, step):
    assert not begun(world, step)
    world.heal()
    finish(world)
    assert begun(world, step) == ["b"]


@pytest.mark.parametrize("ids", ["", "own"])
@pytest.mark.parametrize("condition", CONDITIONS)
def test_a_step_that_overtakes_its_tasks_waits_for_them(condition, ids):
    world = apart()
    first, middle, last = add(world, "a", job(3, ids))
    step = add_step(world, "a", condition, middle)
    carry(world, "a", "b", step)
    carry(world, "a", "b", first, last)
    assert begun(world, first) and begun(world, last)
    assert_starts_only_after_healing(world, step)


@pytest.mark.parametrize("condition", CONDITIONS)
def test_it_waits_for_a_retry_of_a_task_that_had_succeeded(condition):
    world = apart()
    (first,) = added(world, "a", 1, "0.1 0", label="job")
    world.run(1)
    add(world, "a", [task(own="again")._replace(origin=first)])
    step = add_step(world, "a", condition, first)
    carry(world, "a", "b", first, step)
    assert_starts_only_after_healing(world, step)


@pytest.mark.parametrize("ids", ["", "own"])
@pytest.mark.parametrize("condition", CONDITIONS)
def test_it_does_not_wait_for_tasks_that_were_purged_unseen(condition, ids):
    world = apart(3)
    tasks = [each._replace(needs=Needs(), command="0.1 0") for each in job(3, ids)]
    world.add("a", 1, "5 0", cores=2)  # The job is still waiting at the step's add.
    keys = add(world, "a", tasks)
    step = add_step(world, "a", condition, keys[1])
    carry(world, "a", "b", step)
    world.run(6)
    world.purge("a")
    assert keys[0] not in world.node("a").queue.records
    assert_starts_only_after_healing(world, step)


def test_it_waits_for_the_part_of_a_job_that_its_own_comrade_lacks():
    world = apart()
    first, *_ = add(world, "a", job(3))
    carry(world, "a", "b", first)
    step = add_step(world, "b", "queue:after JOB", first)
    world.run(2)
    assert_starts_only_after_healing(world, step)


def test_it_waits_for_every_list_of_a_job_that_has_grown():
    world = apart()
    keys = add(world, "a", job(2))
    label = world.node("a").queue.records[keys[0]].label
    world.hosts["a"].process.tell(world.node("a").adder.reserve, 5)  # never used
    add(world, "a", [task(label=label)])
    step = add_step(world, "a", "queue:after JOB", keys[0])
    carry(world, "a", "b", *keys, step)
    assert_starts_only_after_healing(world, step)


def test_no_comrade_takes_a_step_while_another_is_still_adding_its_job():
    world = cluster(2)
    adding, after_job = world.node("a").deliveries, ConditionKind.AFTER.of("job")
    hold = adding.hold("", "job")
    (key,) = add(world, "a", job(1))
    world.run(1)
    with pytest.raises(Refused, match="still being added"):
        resolve_condition(world.node("b"), after_job, {})
    world.hosts["a"].process.tell(adding.release, hold)
    world.run(1)
    assert resolve_condition(world.node("b"), after_job, {}) == f"queue:after job/{key}"


def test_it_waits_for_the_whole_chain_whose_results_it_may_receive():
    world = apart()
    (first,) = added(world, "a", 1, "0.1 0", label="job")
    (second,) = added(world, "a", 1, "0.1 0", conditions=("queue:after " + first,))
    world.run(1)
    step = add_step(world, "a", "queue:after TASK", second)
    carry(world, "a", "b", second, step)
    assert_starts_only_after_healing(world, step)


def test_it_waits_for_matching_tasks_that_follow_it_in_its_list():
    world = apart()
    waiting = task("queue:all_with_cmd_done 0.1", command="0.2 0")
    step, _ = add(world, "a", [waiting, task()])
    carry(world, "a", "b", step)
    assert_starts_only_after_healing(world, step)


@pytest.mark.parametrize("is_purged", [False, True])
def test_a_task_that_two_comrades_have_added_counts_for_both(is_purged):
    world = apart()
    (key,) = add(world, "b", [task(own="twice")])
    assert add(world, "a", [task(own="twice")]) == [key]
    step = add_step(world, "a", "queue:is_first", key)
    world.run(1)
    if is_purged:
        world.purge("b")
    carry(world, "a", "b", step)
    assert_starts_only_after_healing(world, step)


def test_a_step_of_an_older_format_waits_for_a_job_of_which_nothing_has_arrived():
    world = apart()
    first, *_ = add(world, "a", job(2))
    queue = world.node("a").queue
    (step,) = world.node("a").adder.reserve(1)
    stored = queue.new(step, step_after(world, "a", "queue:after JOB", first), "a", 0.0)
    world.hosts["a"].process.tell(queue.join, stored)
    carry(world, "a", "b", step)
    assert_starts_only_after_healing(world, step)


@pytest.mark.parametrize("ids", ["", "own"])
def test_the_record_of_a_step_does_not_grow_with_the_job(ids):
    world = apart()
    keys = add(world, "a", job(1, ids))
    label = world.node("a").queue.records[keys[0]].label
    for n in range(20):  # Another job's tasks lie between those of this one.
        world.add_list("a", [task(own=ids and f"x{n}", label=label)])
        world.add_list("a", [task(own=ids and f"y{n}", label="other")])
    world.run(3)
    for condition in CONDITIONS:
        step = add_step(world, "a", condition, keys[0])
        assert len(world.node("a").queue.records[step].awaited.split()) <= 2


@pytest.mark.parametrize("seed", range(3))
def test_steps_of_all_kinds_wait_and_then_run_in_any_order_of_arrival(seed):
    world, rng = apart(), random.Random(seed)
    steps = []
    for number, condition in enumerate(rng.sample(CONDITIONS, len(CONDITIONS))):
        keys = add(world, "a", job(rng.randint(1, 6), rng.choice(["", f"j{number}."])))
        steps.append(add_step(world, "a", condition, rng.choice(keys)))
    keys = sorted(world.node("a").queue.records)
    for key in rng.sample(keys, len(keys)):
        carry(world, "a", "b", key)
    world.run(5)
    records = world.node("b").queue.records
    assert [records[step].state for step in steps] == [State.DONE] * len(steps)
