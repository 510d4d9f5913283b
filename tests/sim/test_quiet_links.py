"""During a job, no core waits for a slow comrade, and bystanders get few frames."""

import pytest

from records.record import State
from tests.sim.homes import Home
from tests.sim.scenes import begun
from tests.sim.test_placement import is_over, submit

pytestmark = pytest.mark.medium
SLOW = dict(b=50, c=50, d=50)  # They get no task, and the laptop leads.


@pytest.mark.parametrize("may_repeat", [True, False])
def test_only_the_first_task_waits_for_a_peer_if_tasks_may_repeat(may_repeat):
    world = Home(**SLOW)
    world.delay = 0.05
    alone_s = Home().map(40, "0.1 0", may_repeat=may_repeat)
    extra_s = world.map(40, "0.1 0", may_repeat=may_repeat) - alone_s
    assert begun(world) == ["a"] * 40
    assert extra_s < 0.5 if may_repeat else extra_s > 1


def test_a_bystander_gets_the_changes_of_a_job_together_and_the_last_ones_soon():
    world = Home(**SLOW)
    boxes = world.node("a").replicas.boxes.values()
    before = [box.sent for box in boxes]
    tasks = world.tasks(100, "0.1 0")
    began = world.t
    # The limit keeps their ranges short, so that the first peer hears of many.
    submit(world, [t._replace(needs=t.needs._replace(timeout=1.0)) for t in tasks])
    assert world.until(lambda: is_over(world), 100, 0.01)
    took_s = world.t - began
    frames = sorted(box.sent - sent for box, sent in zip(boxes, before))
    assert frames[1] < 3 * took_s < frames[2]
    world.run(0.1)
    assert all(world.node(name).queue.counts[State.DONE] == 100 for name in "bcd")


@pytest.mark.parametrize("seed", range(4))
def test_the_ends_that_only_the_first_peer_has_heard_reach_the_next_leader(seed):
    """The judge fails if a task starts again whose end any comrade knew."""
    world = Home(seed, b=50, c=50, d=20)  # b is the first peer, and d leads next.
    world.judge.is_healthy = True
    submit(world, world.tasks(30, "0.1 0"))
    world.run(1.2 + seed * 0.13)
    world.play("kill a; 5 start a")
    world.run(6)
    assert world.until(lambda: is_over(world), 100)


def test_answers_wait_for_other_frames_only_while_tasks_do():
    world = Home(**SLOW)
    boxes = world.node("a").replicas.boxes.values()
    submit(world, world.tasks(10, "3 0"))
    world.run(4)
    assert world.until(lambda: any(box.flying for box in boxes), 5)
    world.run(0.1)
    assert any(box.flying for box in boxes)
    world.run(1.2)  # A heartbeat has come.
    assert not any(box.flying for box in boxes)
    assert world.until(lambda: is_over(world), 100, 0.01)
    world.run(0.2)
    assert not any(box.flying for box in boxes)


def test_a_slow_comrade_works_while_it_catches_up_and_holds_up_nobody():
    world = Home(programs=0, b=1, c=1, d=1)
    for other in "abc":
        world.slow_way(other + "d", 0.3)
    count = 1000
    tasks = [task._replace(value="x" * 3000) for task in world.tasks(count, "1 0")]
    submit(world, tasks)
    assert world.until(lambda: begun(world).count("d") >= 2, 30)
    known = {name: len(world.node(name).queue.records) for name in "bcd"}
    assert known["b"] == known["c"] == count > known["d"]
    assert min(map(begun(world).count, "abc")) >= 2
    assert world.until(lambda: len(world.node("d").queue.records) == count, 60)
