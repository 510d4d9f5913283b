"""Lookups, void runs and checked failures, on one new machine and several old ones."""

import pytest

from cluster.scheduling import unrunnable
from cluster.scheduling.jobs.verdicts import DOUBTS_MAX
from commands.following import reasons
from records.needs import Needs
from records.record import NewTask, Phase, State
from records.submitter import Submitter
from tests.sim.views import NEW, OLD
from tests.sim.world import World
from tests.support.tiers import slow

CONVERT = {"required": ("program convert",)}


def unalike(names="abc", ghosts="x", lacking="bcx"):
    """Start a cluster in which only `a` is new."""
    world = World(1, names, ghosts)
    world.judge.is_healthy = True
    for name, host in world.machines.items():
        host.system = NEW if name == "a" else OLD
        host.lacks = {"convert"} if name in lacking else set()
        host.tags.append("tag old" if name != "a" else "tag new")
        world.start(name)
    world.run(5)
    return world


def add(world, count, command, wishes=(), label="job", **needs):
    submitter = Submitter("a", NEW, **dict(wishes))
    world.add("a", count, command, label=label, submitter=submitter, **needs)
    world.run(0.2)


def finish(world, at="a", seconds=120):
    node = world.node(at)
    assert world.until(lambda: not node.scheduler.unfinished, seconds)
    return sorted(node.queue.records.values())


def machines_of(world, records):
    """Return where the runs of some tasks started, as one letter each."""
    lives = (life for r in records for life in world.judge.of_task.get(r.key, ()))
    return "".join(sorted(life.host.name for life in lives))


def states(records):
    return {record.state for record in records}


def test_a_program_in_the_command_is_looked_up_so_no_run_is_wasted():
    world = unalike(lacking="bx")
    add(world, 12, "1 0 +convert", CONVERT)
    records = finish(world)
    started = machines_of(world, records)
    assert states(records) == {State.DONE}
    assert len(started) == 12 and set(started) == {"a", "c"}


@pytest.mark.parametrize("at", "abc")
def test_seven_field_tasks_go_to_the_machines_with_their_programs(at):
    world = unalike(lacking="abx")
    world.add(at, 12, "1 0", programs=CONVERT["required"])
    world.run(0.2)
    assert machines_of(world, finish(world)) == "c" * 12


def test_seven_field_tasks_start_by_age_whatever_they_call():
    world = unalike(lacking="")
    calling = NewTask("5 0", Needs(programs=CONVERT["required"]))
    world.add_list("a", [calling] * 20 + [NewTask("5 0", Needs())] * 20)
    world.run(3)
    started = [r for r in world.node("a").queue.records.values() if r.runs]
    assert started and all(record.needs.programs for record in started)


def test_a_nested_task_stops_preferring_after_30_s():
    world = unalike(lacking="abx")
    world.add("a", 8, "100 0", programs=CONVERT["required"])
    world.run(2)
    world.add("b", label="child", programs=CONVERT["required"], is_nested=True)
    world.run(29)
    (child,) = world.node("a").queue.job("child")
    assert not child.runs
    world.run(2)
    assert machines_of(world, [child]) in ("a", "b", "x")


@pytest.mark.slow
def test_a_machine_that_lacks_a_program_gets_only_the_tasks_of_other_jobs():
    world = unalike()
    add(world, 600, "0.2 0 +convert")  # more than are examined in one line
    add(world, 6, "1 0", label="plain")
    world.run(5)
    plain = world.node("a").queue.job("plain")
    assert states(plain) == {State.DONE} and "a" not in machines_of(world, plain)
    finish(world)
    job = world.node("a").queue.job("job")
    assert states(job) == {State.DONE}
    assert all(machines_of(world, job).count(name) <= 3 for name in "bcx")
    assert {record.telling_run()[0] for record in job} == {"1"}  # the attempt


def test_why_shows_a_void_run_and_the_machine_that_the_task_waits_for():
    world = unalike("ab", "", "b")
    world.node("a").executor.offer["draining"] = True
    add(world, 1, "1 0 +convert")
    world.run(60)
    (record,) = world.node("a").queue.job("job")
    text = "\n".join(reasons.explain(world.node("a"), record))
    assert "a run on b did not count: that machine lacks convert" in text
    assert "b: it lacks convert; a: the node is draining" in text
    assert record.state is State.WAITING and machines_of(world, [record]) == "b"


def test_with_no_repeats_a_void_run_fails_with_its_cause_and_spares_the_rest():
    world = unalike("ab", "", "b")
    add(world, 10, "1 0 +convert", {"may_repeat": False})
    records = finish(world)
    failed = [record for record in records if record.state is State.FAILED]
    assert len(machines_of(world, records)) == 10
    assert set(machines_of(world, failed)) == {"b"} and len(failed) <= 3
    assert {reasons.cause(record) for record in failed} == {"the machine lacks convert"}


@pytest.mark.medium
def test_a_check_that_succeeds_moves_the_job_and_requeues_the_other_failures():
    world = unalike()
    add(world, 40, "1 0 new")
    records = finish(world)
    started = machines_of(world, records)
    assert states(records) == {State.DONE} and started.count("a") == 40
    assert len(started) - 40 <= 3 * 2 + DOUBTS_MAX  # one round of the old cores


def test_a_check_that_fails_is_not_repeated():
    world = unalike()
    add(world, 30, "1 1")
    records = finish(world)
    assert states(records) == {State.FAILED}
    assert len(machines_of(world, records)) == 31


def test_a_check_does_not_count_as_a_retry():
    world = unalike("ab", "")
    world.add("a", 1, "3 0", cores=2, conditions=("worker:tag new",))
    world.run(1)
    add(world, 1, "1 1", retries=2)
    record = finish(world)[-1]
    assert len(record.attempts(Phase.ENDED)) == 3
    assert len(machines_of(world, [record])) == 4


@pytest.mark.parametrize(
    "command, wishes",
    [
        ("11 1", {}),
        ("1 1", {"may_repeat": False}),
        ("1 1", {"is_for_one_machine": True}),
    ],
)
def test_a_failure_without_a_sign_or_without_permission_to_repeat_is_not_checked(
    command, wishes
):
    world = unalike()
    add(world, 8, command, wishes)
    assert len(machines_of(world, finish(world))) == 8


def test_on_identical_machines_only_an_illegal_instruction_is_checked():
    world = World(1, "abc")
    world.play("start a; start b; start c")
    world.run(5)
    add(world, 12, "1 1")
    assert len(machines_of(world, finish(world))) == 12
    add(world, 12, "20 132", label="illegal")
    assert len(machines_of(world, finish(world, seconds=200))) == 24 + 1


def test_failures_count_after_a_single_wait_for_an_absent_last_resort():
    world = unalike()
    world.node("a").executor.offer["paused"] = "x"
    add(world, 30, "1 1")
    world.kill("a")
    records = finish(world, "b", unrunnable.AWAY_S + 30)
    assert states(records) == {State.FAILED}


@pytest.mark.medium
def test_a_task_waits_for_the_only_machine_that_has_its_program():
    world = unalike()
    add(world, 8, "2 0 +convert")
    world.kill("a")
    world.run(120)
    node = world.node("b")
    assert states(node.queue.job("job")) == {State.WAITING}
    why = reasons.reason(node, node.queue.job("job")[0])
    assert why.endswith("it lacks convert; a, where it was added, is not connected")
    world.start("a")
    assert states(finish(world, "b")) == {State.DONE}


@pytest.mark.medium
@pytest.mark.parametrize("wishes", [{}, slow(CONVERT), slow({"programs": "mine"})])
def test_a_job_that_no_permitted_machine_can_run_fails_with_the_cause(wishes):
    world = unalike()
    add(world, 700, "1 0 +convert", wishes, conditions=("worker:tag old",))
    records = finish(world, seconds=20)
    (cause,) = {record.given_up for record in records}
    assert cause.startswith("no machine can run it; b: ")
    assert "--programs mine" in cause if "programs" in wishes else "convert" in cause


def test_a_task_is_not_given_up_while_a_machine_that_may_have_the_program_is_away():
    world = unalike(lacking="bx")
    world.stop("c")
    world.run(3)
    add(world, 2, "1 0 +convert", CONVERT, conditions=("worker:tag old",))
    world.run(60)
    world.start("c")
    assert states(finish(world)) == {State.DONE}


def test_an_absent_machine_that_the_job_may_not_use_holds_nothing_up():
    world = unalike()
    world.stop("c")
    world.run(3)
    add(world, 2, "1 0 +convert", conditions=("worker:tag b",))
    assert states(finish(world, seconds=10)) == {State.FAILED}


def test_a_program_that_is_installed_while_tasks_wait_is_found():
    world = unalike()
    world.node("a").executor.offer["draining"] = True
    add(world, 2, "1 0 +convert", CONVERT)
    world.run(10)
    world.machines["x"].lacks.clear()
    assert machines_of(world, finish(world, seconds=5)) == "xx"


def test_a_new_leader_does_not_check_again_what_the_old_one_is_checking():
    world = unalike("bcd", "", "")  # b leads
    world.hosts["d"].system = NEW
    world.play("stop d; 3 start d")
    world.run(10)
    world.add("d", 6, "4 1", label="job", submitter=Submitter("d", NEW))
    queue = world.node("d").queue
    assert world.until(lambda: any(len(r.runs) > 1 for r in queue.job("job")), 20)
    world.run(1)
    world.kill("b")
    assert len(machines_of(world, finish(world, "d"))) == 7


def test_the_only_machine_that_can_run_a_failing_job_is_not_slowed_down():
    world = unalike()
    add(world, 8, "0.5 0", label="good")
    finish(world)
    add(world, 40, "0.1 1 +convert", CONVERT)
    finish(world, seconds=9)
