"""Spare copies and traces take little from a job (D24): the bytes that nodes get."""

import pytest

from cluster.scheduling.timing.precautions import ATTENDED_S
from records.record import State
from tests.sim.contents import RATE
from tests.sim.homes import Home
from tests.sim.scenes import begun
from tests.sim.test_placement import MB, is_over, records, submit
from tests.sim.views import LARGE_TRACE_BYTES

pytestmark = [pytest.mark.timeout(300), pytest.mark.medium]

HELPERS = dict(b=2, c=2, d=2)


def received(world):
    return {name: round(world.network.received[name] / MB) for name in "bcd"}


def await_safety(world, seconds):
    node = world.node("a")

    def is_safe():
        return node.safe_count(records(world)) == len(node.queue.records)

    assert world.until(is_safe, seconds, 0.5)


def test_an_input_gets_one_spare_copy_and_its_task_runs_there():
    world = Home(**HELPERS)
    submit(world, world.tasks(50, "3 0", 5 * MB))
    await_safety(world, 1.3 * 50 * 5 * MB / RATE)
    assert world.until(lambda: is_over(world), 200)
    assert sum(received(world).values()) <= 50 * 5
    in_vain = [received(world)[name] - 5 * begun(world).count(name) for name in "bcd"]
    assert min(in_vain) >= 0 and sum(in_vain) <= 5 * begun(world).count("a")


def test_spare_copies_are_divided_by_the_machines_speeds():
    world = Home(b=1, c=2, d=4)
    submit(world, world.tasks(70, "9 0", 5 * MB))
    await_safety(world, 60)
    b, c, d = received(world).values()
    assert 1.6 < b / c < 2.5 and 1.6 < c / d < 2.5


def test_every_comrade_gets_small_inputs_of_long_tasks():
    world = Home(**HELPERS)
    submit(world, world.tasks(30, "100 0", MB))
    world.run(150)
    assert min(received(world).values()) >= 25


def test_a_machine_with_nothing_to_run_takes_further_copies_only_from_another_such():
    world = Home(**HELPERS)
    for name in "cd":
        world.offer(name, draining=True)
    submit(world, world.tasks(40, "5 0", 10 * MB))
    world.run(60)
    assert received(world)["b"] > 300
    assert world.network.sent["b"] <= 2 * LARGE_TRACE_BYTES
    world.offer("b", draining=True)
    world.run(90)
    assert (
        min(received(world).values())
        >= 10 * world.node("a").queue.counts[State.WAITING]
    )


def test_a_spare_copy_is_restored_when_its_holder_is_lost():
    world = Home(**HELPERS)
    submit(world, world.tasks(60, "9 0", 5 * MB))
    await_safety(world, 60)
    world.harm("b", "wipe")
    world.run(5)
    assert world.node("a").safe_count(records(world)) < 60
    await_safety(world, 30)


@pytest.mark.parametrize("own, waits, is_copied", [(10, 0, 0), (10, 1, 1), (0.1, 0, 1)])
def test_a_job_that_only_its_caller_can_run_is_copied_if_that_is_cheap_or_awaited(
    own, waits, is_copied
):
    world = Home(**HELPERS)
    tasks = [
        task._replace(needs=task.needs._replace(conditions=("worker:tag a",)))
        for task in world.tasks(24, "6 0", int(own * MB))
    ]
    submit(world, tasks, wait_for_files=bool(waits))
    world.run(60)
    assert set(begun(world)) == {"a"}
    assert (sum(world.network.received[name] for name in HELPERS) > MB) == is_copied


def budgets(world):
    """Return the bytes that each grant to a helper allows for a trace."""
    runs = (run for record in records(world) for run in record.runs.values())
    details = (run.detail for run in runs if run.detail.get("way") == "full")
    return [float("inf") if "safety" in d else d.get("budget", 0) for d in details]


@pytest.mark.parametrize("event", ["the call ends", "the caller is drained"])
def test_a_trace_has_a_budget_until_the_user_may_be_leaving(event):
    world = Home(**HELPERS)
    laptop = world.node("a")
    laptop.attended.append("job")
    submit(world, world.tasks(100, "3 0"))
    world.run(40)
    assert 10 * MB < max(budgets(world)) < 25 * MB  # 2% of two minutes
    if event == "the call ends":
        laptop.attended.clear()
    else:
        world.offer("a", draining=True)
    world.run(10)
    assert max(budgets(world)) == float("inf")


@pytest.mark.parametrize("sending_s, seconds", [(1.5 * ATTENDED_S, 20), (150, 5)])
def test_costly_spare_copies_are_made_only_when_the_user_may_be_leaving(
    sending_s, seconds
):
    world = Home(**HELPERS)
    laptop = world.node("a")
    laptop.attended.append("job")
    size = 10 * MB
    submit(world, world.tasks(int(sending_s * RATE / size), f"{seconds} 0", size))
    world.run(60)
    used = size * sum(map(begun(world).count, HELPERS))
    assert sum(received(world).values()) * MB < used + 3 * len(HELPERS) * size
    laptop.attended.clear()
    world.run(30)
    assert sum(received(world).values()) * MB > used + 20 * RATE
