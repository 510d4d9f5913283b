"""Runs in the caller's real directory, which nothing can undo, and jobs that stay home.

The judge's rules DIRECT and STEP hold throughout.
"""

import pytest

from cluster import ghostcore
from cluster.contents.due_results import Delivery
from cluster.working import pausing
from commands.following import reasons
from records.ended import HALF_WRITTEN, NO_MACHINE, Lack
from records.record import State
from records.submitter import IN_TURN, SIDE_BY_SIDE
from records.ways import Way
from tests.sim.scenes import begun
from tests.sim.test_ways import add, cluster, drain, finish, job, results, runs

SECRET = "it uses a secret variable"


def started(world, at="a", command="5 0", **wishes):
    """Add a direct task, and run until the moment of its start."""
    drain(world, at)
    add(world, 1, command, at=at, direct=IN_TURN, **wishes)
    process = world.machines[at].process
    process.tell(process.node.executor.offer.update, {"draining": False})
    assert world.until(lambda: world.judge.lives, 5, 0)


def most_at_once(world):
    lives = [life for life in world.judge.lives.values() if life.is_direct]
    return max(sum(other.is_alive(life.begun) for other in lives) for life in lives)


@pytest.mark.parametrize(
    "word, wishes, count",
    [("", {"direct": IN_TURN}, 1), ("links", {}, 1), ("", {"direct": SIDE_BY_SIDE}, 2)],
)
def test_direct_runs_take_turns_unless_the_user_has_asked_for_them(word, wishes, count):
    world = cluster(b="old")
    add(world, 8, "0.05 0 " + word, **wishes)
    assert finish(world) == {State.DONE} and results(world) == {("a", Way.DIRECT)}
    assert most_at_once(world) == count


def test_a_worker_keeps_the_turns_even_if_its_leader_does_not():
    world = cluster()
    drain(world, "a")
    add(world, 2, "1 0", direct=IN_TURN)
    node = world.node("a")
    (worker,) = node.scheduler.workers.values()
    for record in job(world):
        node.scheduler.grant([record], worker, node.now, node.members.facts["ballot"])
    drain(world, "a", False)
    assert finish(world) == {State.DONE} and most_at_once(world) == 1


def test_a_job_that_takes_turns_leaves_the_other_cores_to_other_jobs():
    world = cluster()
    add(world, 3, "2 0", direct=IN_TURN)
    add(world, 3, "2 0", label="other", direct=IN_TURN)
    assert finish(world) == {State.DONE} and most_at_once(world) == 2


def test_a_copy_at_home_that_shows_its_path_is_followed_by_a_direct_run():
    world = cluster(a="viewless")
    add(world, 1, "0.2 0 pwd")
    assert finish(world) == {State.DONE}
    expected = [("a", Way.PLAIN, Lack.REAL_PATH), ("a", Way.DIRECT, None)]
    assert runs(world, *job(world)) == expected


@pytest.mark.parametrize("word, wishes", [("links", {}), ("", {"direct": IN_TURN})])
def test_a_task_that_may_not_run_directly_fails_with_the_reason(word, wishes):
    world = cluster(b="old")
    add(world, 1, "0.2 0 " + word, results="*.png", **wishes)
    assert finish(world) == {State.FAILED}
    assert "it cannot run directly: it has --results" in reasons.cause(*job(world))


def test_a_slow_direct_run_gets_no_second_copy():
    world = cluster(a="viewless", b="old")
    world.hosts["a"].pace = 20.0
    drain(world, "b")
    add(world, 3, "1 0", above="../x", race=True)  # b could run it in a view.
    drain(world, "b", False)
    assert finish(world) == {State.DONE}
    assert runs(world, min(job(world))) == [("a", Way.DIRECT, None)]


@pytest.mark.parametrize("at", "bx")
@pytest.mark.parametrize(
    "story", ["partition K; 30 mend K", "suspend K; 30 wake K", "pause K; 30 resume K"]
)
def test_a_direct_run_waits_for_a_machine_that_is_taken_for_lost(story, at):
    world = cluster(b="new", x="new")
    started(world, at, "40 0")
    world.play(story.replace("K", at))
    world.run(28)
    (record,) = job(world)
    assert "waits for that machine" in reasons.reason(world.node("a"), record)
    assert finish(world) == {State.DONE} and begun(world) == [at]


@pytest.mark.parametrize("is_paused", [False, True])
def test_a_direct_run_stays_on_a_node_that_is_drained_or_paused(is_paused, monkeypatch):
    monkeypatch.setattr(pausing, "RELEASE_S", 1.0)
    world = cluster(a="viewless", b="old")
    drain(world, "b")
    add(world, 1, "3 0", above="../x")
    drain(world, "b", False)
    process = world.hosts["a"].process
    if is_paused:
        process.tell(process.node.pausing.pause, 10)
    else:
        drain(world, "a")
    assert finish(world) == {State.DONE}
    assert runs(world, *job(world)) == [("a", Way.DIRECT, None)]


@pytest.mark.parametrize("at", "abx")
@pytest.mark.parametrize("fault", ["stop", "kill", "power_off"])
def test_a_direct_run_fails_as_half_written_when_its_node_ends(fault, at):
    world = cluster(b="new", x="new")
    started(world, at)
    world.play(f"1 {fault} {at}; 3 start {at}")
    world.run(5)
    assert finish(world) == {State.FAILED} and begun(world) == [at]
    assert reasons.cause(*job(world)) == "its node stopped" + HALF_WRITTEN


@pytest.mark.parametrize("at", "abx")
def test_a_direct_run_is_not_repeated_after_a_power_cut_at_its_start(at):
    world = cluster(b="new", x="new")
    for name in world.hosts.keys() - {at}:
        world.hosts[name].disk.delay = 1.0, 1.0
    world.machines[at].disk.delay = 0.5, 0.5
    started(world, at)
    for name, host in world.machines.items():
        host.disk.under_way = []
        world.power_off(name)
    world.play("start a; start b; start x")
    world.run(1)
    assert finish(world) == {State.FAILED} and begun(world) == [at]
    assert reasons.cause(*job(world)).endswith(HALF_WRITTEN)


def beside_a_stale_comrade(count):
    """Finish direct tasks of x through a, while b is off and has them as waiting."""
    world = cluster(b="new", x="new")
    drain(world, "x")
    add(world, count, "0.2 0", at="x", direct=IN_TURN)
    world.run(1)
    world.stop("b")
    world.run(10)
    drain(world, "x", False)
    assert finish(world) == {State.DONE}
    world.run(5)
    assert not world.node("x").untold
    return world


@pytest.mark.parametrize("fault", ["stop", "kill", "power_off"])
def test_a_restarted_ghost_repeats_no_direct_run_for_a_stale_comrade(fault):
    world = beside_a_stale_comrade(2)
    world.play(f"kill a; 1 {fault} x; 3 start x; start b")
    world.run(5)
    assert finish(world, "b") == {State.DONE} and begun(world) == ["x"] * 2


def test_a_ghost_remembers_more_direct_runs_than_others(monkeypatch):
    monkeypatch.setattr(ghostcore, "RECORDS_MAX", 10)
    world = beside_a_stale_comrade(30)
    world.play("kill a; 1 start b")
    world.run(5)
    assert finish(world, "b") == {State.DONE} and begun(world) == ["x"] * 30


def test_a_ghost_drops_a_cleaned_direct_run_and_does_not_repeat_it():
    world = beside_a_stale_comrade(2)
    process = world.hosts["a"].process
    process.tell(process.node.queue.purge, [record.key for record in job(world)])
    world.run(2)
    assert not world.machines["x"].disk.rows
    world.play("kill a; 1 kill x; 3 start x; start b")
    world.run(20)
    assert not job(world, "b") and begun(world) == ["x"] * 2


def test_a_direct_run_does_not_start_while_its_node_cannot_store_that():
    world = cluster(b="old")
    drain(world, "a")
    add(world, 1, "1 0", direct=IN_TURN)
    world.disk("a", "eio")
    drain(world, "a", False)
    world.run(5)
    assert not begun(world)
    world.disk("a")
    assert finish(world) == {State.DONE}


@pytest.mark.parametrize("seconds", [5, 40])
def test_a_direct_run_prevails_over_a_run_that_returns_from_a_partition(seconds):
    """The other run has ended by then, or it has not."""
    world = cluster(a="viewless", b="old")
    drain(world, "a")
    add(world, 1, f"{seconds} 0 =100 out", above="../x")
    (record,) = job(world)
    world.hosts["b"].process.lack_of = lambda record, grant: ("", None)
    assert world.until(lambda: begun(world), 5)
    world.partition("b")
    drain(world, "a", False)
    assert world.until(lambda: begun(world) == ["b", "a"], 30)
    world.mend()
    world.run(seconds + 1)
    assert results(world) == {("a", Way.DIRECT)} and not record.brought


# --- steps ----------------------------------------------------------------------------


def add_step(world, count, command, after, label="job", **wishes):
    parent = world.node("a").queue.last_under(after)
    wishes["direct_seen"] = world.node("a").chains.ancestry((parent,)).direct_seen
    add(world, count, command, label, conditions=("queue:after " + parent,), **wishes)


def test_the_steps_after_a_direct_job_run_directly():
    world = cluster(b="old")
    add(world, 2, "1 0 links", label="first")
    add_step(world, 2, "0.2 0", "first", label="second")
    add_step(world, 6, "0.2 0", "second")
    assert finish(world) == {State.DONE} and results(world) == {("a", Way.DIRECT)}


@pytest.mark.parametrize("added_s", [0, 1, 5])
def test_a_step_is_direct_if_it_is_added_before_the_last_direct_run_has_ended(added_s):
    world = cluster(b="old")
    add(world, 2, "4 0", label="first", direct=IN_TURN)
    world.run(added_s)
    add_step(world, 4, "4 0", "first")
    assert finish(world) == {State.DONE} and results(world) == {("a", Way.DIRECT)}


@pytest.mark.parametrize("has_middle", [False, True])
def test_a_step_that_is_added_after_the_end_of_a_direct_job_uses_all_machines(
    has_middle,
):
    world = cluster(b="old")
    add(world, 1, "4 0", label="first", direct=IN_TURN)
    world.run(5)
    if has_middle:
        add_step(world, 1, "1 0", "first", label="middle")
    add_step(world, 4, "4 0", "middle" if has_middle else "first")
    assert finish(world) == {State.DONE}
    assert results(world) == {("a", Way.LOCAL), ("b", Way.FULL)}


def step_behind_a_delivery():
    """Add a direct step after a task whose delivery has begun, and does not end."""
    world = cluster(b="old")
    process, brings = world.hosts["a"].process, []
    process.do_bring = brings.append
    add(world, 1, "0.2 0 =100 out", label="first")
    add_step(world, 1, "0.2 0", "first", direct=SIDE_BY_SIDE)
    world.run(10)
    assert len(begun(world)) == 1
    assert "have not arrived" in reasons.reason(process.node, *job(world))
    (bring,) = brings
    return world, (process.node.on_delivery, bring.record.key, bring.run)


def test_a_direct_step_starts_once_the_earlier_results_are_delivered():
    world, report = step_behind_a_delivery()
    world.hosts["a"].process.tell(*report, Delivery.DELIVERED)
    assert finish(world) == {State.DONE}


def test_a_direct_step_fails_if_an_earlier_delivery_has_failed():
    world, report = step_behind_a_delivery()
    world.hosts["a"].process.tell(*report, Delivery.FAILED, "Permission denied")
    assert finish(world) == {State.FAILED} and len(begun(world)) == 1
    assert reasons.cause(*job(world)).startswith("it has to run directly, but the res")


# --- tasks that only home may run -----------------------------------------------------


@pytest.mark.parametrize(
    "word, wishes",
    [("", {"home_only": SECRET}), ("", {"direct": IN_TURN}), ("private", {})],
)
def test_a_task_that_only_home_may_run_fails_if_home_is_too_small(word, wishes):
    world = cluster(b="old")
    process = world.hosts["a"].process
    process.tell(process.node.executor.offer.update, {"cores": 1})
    add(world, 1, "1 0 " + word, cores=2, **wishes)
    assert finish(world) == {State.FAILED}
    expected = NO_MACHINE + "only a may run it (cores: needs 2, 1 there)"
    assert reasons.cause(*job(world)).startswith(expected)


@pytest.mark.parametrize("is_off", [False, True])
def test_a_task_that_only_home_may_run_waits_while_home_is_drained_or_off(is_off):
    world = cluster(b="old")
    drain(world, "a")
    add(world, 1, "1 0", home_only=SECRET)
    world.run(1)
    if is_off:
        world.stop("a")
    world.run(60)
    why = reasons.reason(world.node("b"), *job(world, "b"))
    assert f"only a may run it: {SECRET}" in why and not begun(world)
    assert why.endswith("is not connected" if is_off else "the node is draining")
    world.start("a")
    drain(world, "a", False)
    assert finish(world, "b") == {State.DONE}
