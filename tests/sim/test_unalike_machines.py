"""Lookups and checked failures, on one new machine and several old ones."""

import pytest

from cluster.scheduling import unrunnable
from cluster.scheduling.jobs.findings import CONFIRMED_MAX, DOUBTS_MAX
from commands.following import causes, reasons
from records.needs import Needs
from records.record import NewTask, Phase, State
from records.submitter import MINE, NODE, Submitter
from tests.sim.scenes import begun
from tests.sim.views import NEW, OLD
from tests.sim.world import World
from tests.support.tiers import slow

CONVERT = {"required": ("program convert",)}
# On one machine: too few cleared failures, too few open ones, and one for each core.
WASTED_MAX = 2 * (DOUBTS_MAX - 1) + 2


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
    assert all(machines_of(world, job).count(name) <= WASTED_MAX for name in "bcx")
    assert {record.telling_run()[0] for record in job} == {"1"}  # the attempt


def test_a_failure_elsewhere_is_tried_once_at_home_and_that_run_counts():
    world = unalike("ab", "", "b")
    world.add("a", 1, "3 0", cores=2, conditions=("worker:tag new",))
    world.run(1)
    add(world, 1, "1 0 +convert")
    add(world, 1, "1 1", label="bad")
    _, cleared, confirmed = finish(world)
    assert (cleared.state, confirmed.state) == (State.DONE, State.FAILED)
    for record in (cleared, confirmed):
        assert begun(world, record.key) == ["b", "a"]
        assert reasons.detail(record)["node"] == "a"
    assert not causes.next_step(world.node("a"), [confirmed])


@pytest.mark.medium
def test_a_check_that_succeeds_moves_the_job_and_requeues_the_other_failures():
    world = unalike()
    add(world, 40, "1 0 new")
    records = finish(world)
    started = machines_of(world, records)
    assert states(records) == {State.DONE} and started.count("a") == 40
    assert len(started) - 40 <= 3 * WASTED_MAX


def test_rare_failures_that_succeed_at_home_exclude_no_machine():
    world = unalike("ab", "")
    needs = Needs(submitter=Submitter("a", NEW))
    commands = (["0.3 0 b"] * 3 + ["0.3 0"] * 25) * 5
    commands[:2] = ["0.3 0"] * 2
    world.add_list("a", [NewTask(each, needs, label="job") for each in commands])
    world.run(0.2)
    records = finish(world)
    failed = [r for r in records if begun(world, r.key) == ["b", "a"]]
    assert states(records) == {State.DONE} and len(failed) > DOUBTS_MAX
    assert "b" in machines_of(world, records[-8:])


@pytest.mark.parametrize(
    "words, has_waited, is_checked",
    [("", False, False), ("hangs", False, True), ("", True, True)],
)
def test_after_three_confirmed_failures_only_time_outs_and_waits_are_checked(
    words, has_waited, is_checked
):
    world = unalike("ab", "")
    if has_waited:
        world.on_start = lambda process, start: world.waits.update({start.run: 0.1})
    add(world, 24, "1 1 " + words)
    records = finish(world)
    histories = ["".join(begun(world, record.key)) for record in records]
    assert states(records) == {State.FAILED} and set(histories) <= {"a", "b", "ba"}
    if is_checked:
        assert "b" not in histories and histories.count("ba") > CONFIRMED_MAX + 1
    else:  # Home has two cores, so one further check may have begun.
        assert "b" in histories and histories.count("ba") - CONFIRMED_MAX in (0, 1)


def test_a_check_does_not_count_as_a_retry():
    world = unalike("ab", "")
    world.add("a", 1, "3 0", cores=2, conditions=("worker:tag new",))
    world.run(1)
    add(world, 1, "1 1", retries=2)
    record = finish(world)[-1]
    assert len(record.attempts(Phase.ENDED)) == 3
    assert len(machines_of(world, [record])) == 4


@pytest.mark.parametrize(
    "words, wishes, needs, why",
    [
        ("", {"may_repeat": False}, {}, "it has --retries 0"),
        ("", {"is_for_one_machine": True}, {}, "that machine's programs"),
        ("", {"programs": NODE}, {}, "that machine's programs"),
        ("", {}, {"conditions": ("worker:tag old",)}, "that machine's programs"),
        ("connects", {}, {}, "it had connected to a server"),
    ],
)
def test_a_failure_that_may_not_be_repeated_is_not_checked(words, wishes, needs, why):
    world = unalike("ab", "")
    add(world, 4, "1 0 b " + words, wishes, **needs)
    records = finish(world)
    failed = [record for record in records if record.state is State.FAILED]
    assert len(machines_of(world, records)) == 4
    assert causes.describe(world.node("a"), failed).endswith(why)


@pytest.mark.parametrize("home", ["draining", "paused", "full", "off"])
def test_a_failure_counts_if_home_cannot_take_the_task(home):
    world = unalike("ab", "")
    if home == "full":
        world.add("a", 1, "100 0", cores=2, conditions=("worker:tag new",))
    elif home == "paused":
        world.node("a").pausing.pause(None)
    else:
        world.node("a").executor.offer["draining"] = True
    world.run(1)
    add(world, 1, "1 0 b")
    if home == "off":
        world.stop("a")
    (record,) = world.node("b").queue.job("job")
    patience_s = unrunnable.AWAY_S if home in ("full", "off") else 0
    assert world.until(lambda: record.state is State.FAILED, patience_s + 3)
    assert begun(world, record.key) == ["b"]
    message = causes.describe(world.node("b"), [record])
    assert message.endswith("It was not checked on a, since it could not go there")


def test_a_broken_machine_does_not_use_up_a_job_whose_home_checks_nothing():
    world = unalike("abc", "", "b")
    world.node("a").executor.offer["draining"] = True
    world.hosts["b"].pace = 0.05  # Failing is quick.
    add(world, 40, "0.5 0 +convert")
    failed = [record for record in finish(world) if record.state is State.FAILED]
    assert len(failed) < 10


def test_the_retry_of_an_unchecked_failure_goes_to_another_machine():
    world = unalike("abc", "", "b")
    world.node("a").executor.offer["draining"] = True
    add(world, 4, "1 0 +convert", retries=1)
    assert states(finish(world)) == {State.DONE}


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
    add(world, 8, "2 0 +convert", CONVERT)
    world.kill("a")
    world.run(120)
    node = world.node("b")
    assert states(node.queue.job("job")) == {State.WAITING}
    why = reasons.reason(node, node.queue.job("job")[0])
    assert why.endswith("it lacks convert; a, where it was added, is not connected")
    world.start("a")
    assert states(finish(world, "b")) == {State.DONE}


@pytest.mark.medium
@pytest.mark.parametrize("wishes", [CONVERT, slow({"programs": MINE})])
def test_a_job_that_no_permitted_machine_can_run_fails_with_the_cause(wishes):
    world = unalike()
    add(world, 700, "1 0 +convert", wishes, conditions=("worker:tag old",))
    records = finish(world, seconds=20)
    (cause,) = {record.given_up for record in records}
    assert cause.startswith("no machine can run it; b: ")
    assert ("the programs of a" if "programs" in wishes else "lacks convert") in cause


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
    add(world, 2, "1 0 +convert", CONVERT, conditions=("worker:tag b",))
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
    assert all(begun(world, r.key).count("d") <= 1 for r in finish(world, "d"))


def test_the_only_machine_that_can_run_a_failing_job_is_not_slowed_down():
    world = unalike()
    add(world, 8, "0.5 0", label="good")
    finish(world)
    add(world, 40, "0.1 1 +convert", CONVERT)
    finish(world, seconds=9)
