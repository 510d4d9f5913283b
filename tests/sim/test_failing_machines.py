"""A machine is held back for its own failures, and not for those of a job."""

import random

import pytest

from cluster.scheduling.jobs.streaks import DOUBT_S, JOBS_MAX, STREAK
from commands.following import reasons
from commands.following.held_machines import HeldMachines
from records.needs import Needs
from records.record import NewTask, State
from tests.sim.scenes import healthy


def add(world, codes, label="job", seconds=0.1, **needs):
    needs = Needs(results="", **needs)
    tasks = [NewTask(f"{seconds} {code}", needs, label=label) for code in codes]
    ticket = world.add_list("a", tasks)
    world.run(0.2)
    assert len(world.judge.acks[ticket].keys) == len(codes)


def is_done_unhindered(world):
    return world.until(lambda: not world.node("a").scheduler.unfinished, DOUBT_S - 1)


def after_a_success_everywhere(size):
    world = healthy(size, cores=1)
    add(world, [0] * 2 * size, "earlier")
    add(world, [0] * 2 * size, "")
    assert is_done_unhindered(world)
    return world


def break_machine(world, name):
    executor = world.node(name).executor
    on_ended = executor.on_ended
    executor.on_ended = lambda end: on_ended(end._replace(exit=3))


def mostly_failing(count):
    draw = random.Random(1)
    return [int(draw.random() < 0.9) for _ in range(count)]


@pytest.mark.medium
@pytest.mark.parametrize("label", ["job", ""])
@pytest.mark.parametrize("size", [2, 3])
def test_a_job_that_mostly_fails_is_not_slowed_by_a_paused_machine(size, label):
    world = after_a_success_everywhere(size)
    world.node("a").pausing.pause(None)
    add(world, mostly_failing(40), label)
    assert is_done_unhindered(world)


def test_nor_by_one_that_is_drained_after_the_tasks_that_succeed():
    world = healthy(2, cores=1)
    add(world, [0] * 20 + [1] * 30)
    world.run(0.3)
    world.node("a").executor.offer["draining"] = True
    assert is_done_unhindered(world)


def test_nor_by_one_that_is_busy_with_another_job():
    world = after_a_success_everywhere(2)
    add(world, [0], "long", seconds=999)
    add(world, mostly_failing(40))
    world.run(DOUBT_S - 1)
    assert len(world.node("a").scheduler.unfinished) == 1


def test_nor_by_one_that_may_not_run_it():
    world = after_a_success_everywhere(2)
    world.hosts["b"].tags.append("tag old")
    add(world, [1] * 30, "", conditions=("worker:tag old",))
    assert is_done_unhindered(world)


@pytest.mark.medium
@pytest.mark.parametrize("codes, most", [([0], 2), ([0, 0, 0, 0, 1], 4)])
def test_a_broken_machine_gets_little_of_a_job_and_the_user_is_told(codes, most):
    world = healthy(2, cores=1)
    break_machine(world, "b")
    add(world, (codes * 60)[:60], seconds=0.3)
    node, messages, whys = world.node("a"), [], set()
    held = HeldMachines(node)
    while node.scheduler.unfinished:
        waiting = [r for r in node.scheduler.unfinished if r.state is State.WAITING]
        messages += held.news(waiting[:1])
        whys.update(why for r in waiting[:1] for why in reasons.explain(node, r))
        world.run(0.5)
    on_b = [life for life in world.judge.lives.values() if life.host.name == "b"]
    assert STREAK <= len(on_b) <= most * STREAK
    assert [text.split(",")[0] for text in messages] == [
        "b gets only one task every 10 s"
    ]
    assert any("b: all its recent runs failed" in why for why in whys)


def test_a_machine_that_fails_one_job_still_works_on_another():
    world = healthy(2, cores=1)
    break_machine(world, "b")
    add(world, [0] * 200)
    world.run(2)
    before = sum(life.host.name == "b" for life in world.judge.lives.values())
    add(world, [0] * 4, "other")
    world.run(2)
    assert sum(life.host.name == "b" for life in world.judge.lives.values()) > before


def test_a_broken_machine_does_not_use_up_the_next_job_while_the_others_are_busy():
    world = healthy(2, cores=1)
    break_machine(world, "b")
    add(world, [0] * 30)
    assert is_done_unhindered(world)
    world.hosts["a"].tags.append("tag new")
    add(world, [0], "long", seconds=999, conditions=("worker:tag new",))
    world.run(2)
    add(world, [0] * 50, "next")
    world.run(DOUBT_S)
    assert len(world.node("a").scheduler.unfinished) > 50 - 2 * STREAK


def test_only_the_latest_jobs_are_remembered():
    world = healthy(1)
    for number in range(JOBS_MAX + 5):
        add(world, [1], f"job{number}")
    (worker,) = world.node("a").scheduler.workers.values()
    assert len(worker.outcomes) == JOBS_MAX
