"""Large files on 100 Mbit/s links: where files are copied and how long jobs take.

Times are simulated, and compared with the best that the links and cores allow.
"""

import hashlib

import pytest

from records.estimates import Estimate
from records.needs import File, Needs, Workspace
from records.record import NewTask, Phase, State
from tests.sim.contents import RATE
from tests.sim.scenes import begun, cluster, finish, healthy
from tests.support.tiers import extra, slow

pytestmark = pytest.mark.timeout(300)  # Some simulate eight nodes, or ten minutes.

MB = 1000000


def file(name, size):
    return File(name, hashlib.sha256(name.encode()).hexdigest(), size, 0o644)


def job(count, seconds, own=0, shared=0, result=0, name="job", home="a:/", **needs):
    """Make tasks with a file of their own, one that they share, and a result."""
    tasks = []
    for n in range(count):
        files = [file(f"{name}-{n}", own), file(name, shared)]
        files = tuple(one for one in files if one.size)
        command = f"{seconds} 0" + (f" ={result} out-{n}" if result else "")
        task_needs = Needs(files=files, results="*", workspace=Workspace(), **needs)
        tasks.append(NewTask(command, task_needs, label=name, home=home))
    return tasks


def second_step(world, count, seconds, name="job", **more):
    """Make tasks that each take one result of a job."""
    label = world.survivors()[0].node.queue.last_under(name)
    tasks = job(
        count, seconds, name="next", conditions=("queue:after " + label,), **more
    )
    return [
        task._replace(
            needs=task.needs._replace(workspace=Workspace(named=(f"out-{n}",)))
        )
        for n, task in enumerate(tasks)
    ]


def submit(world, tasks, name="a", wait_for_files=False):
    ticket, acks = world.add_list(name, tasks, wait_for_files), world.judge.acks
    assert world.until(lambda: ticket in acks, 600, 0)
    return acks[ticket]


def is_over(world, name="a"):
    node = world.node(name)
    return not node.scheduler.unfinished and not node.deliveries.away


def duration(world, tasks):
    """Run a job from a, and return the seconds until its last result is home."""
    began = world.t
    submit(world, tasks)
    assert world.until(lambda: is_over(world), 600)
    assert world.node("a").queue.counts[State.FAILED] == 0
    return world.t - began


def records(world, name="a"):
    return list(world.node(name).queue.records.values())


# --- job durations --------------------------------------------------------------------

# The best possible times on 4 nodes of 2 cores follow from the submitter's link.
WORK = {
    "photos": (dict(count=80, seconds=1, own=3 * MB, result=MB), 14.1),
    "slow photos": (dict(count=80, seconds=6, own=3 * MB, result=MB), 60.3),
    "render": (dict(count=48, seconds=2, shared=100 * MB), 18.4),
    "videos": (dict(count=8, seconds=8, own=40 * MB, result=20 * MB), 23.1),
    "thumbnails": (dict(count=400, seconds=0.2, own=MB // 5), 10.0),
    "both": (dict(count=80, seconds=2, own=MB, shared=30 * MB), 22.0),
}
QUICK = ("render", "videos")


@pytest.mark.medium
@pytest.mark.parametrize("leader", [extra("a"), "c"])
@pytest.mark.parametrize("work", [w if w in QUICK else extra(w) for w in sorted(WORK)])
def test_a_job_takes_little_longer_than_the_links_and_cores_allow_d18(work, leader):
    world, (shape, limit) = healthy(4), WORK[work]
    world.node(leader).members.learn_term(99, is_ghosts=True)
    world.run(1)
    assert set(world.leaders()) == {leader}
    tasks = job(**shape)
    inputs = sum(one.size for one in {f for task in tasks for f in task.needs.files})
    seconds = duration(world, tasks)
    assert limit / seconds >= (0.75 if work == "thumbnails" else 0.9)
    assert world.network.sent["a"] <= 1.05 * inputs
    assert len(begun(world)) == len(tasks)
    finish(world)


@pytest.mark.slow
@pytest.mark.parametrize("work", [extra("photos"), extra("render"), "videos"])
def test_eight_nodes_are_not_slower_than_four(work):
    four, eight = (duration(healthy(n), job(**WORK[work][0])) for n in (4, 8))
    assert eight <= 1.01 * four


@pytest.mark.parametrize("work", [slow("photos"), "videos"])
def test_ghosts_are_sent_their_inputs_ahead_of_time(work):
    world, (shape, limit) = healthy(1, ghosts="xyz"), WORK[work]
    assert limit / duration(world, job(**shape)) >= 0.9
    assert set(begun(world)) == set("axyz")
    assert world.network.sent["a"] <= shape["count"] * shape["own"]


@pytest.mark.medium
def test_a_shared_file_flows_from_ghost_to_ghost():
    world, (shape, limit) = healthy(1, ghosts="xyz"), WORK["render"]
    assert limit / duration(world, job(**shape)) >= 0.9
    assert world.network.sent["a"] <= shape["shared"] + 1


@pytest.mark.slow
def test_ghosts_behind_firewalls_get_a_shared_file_from_their_clairvoyant():
    world, (shape, _) = healthy(1, ghosts="xyz"), WORK["render"]
    world.network.has_firewalls = True
    duration(world, job(**dict(shape, count=120)))
    assert set(begun(world)) == set("axyz")
    assert world.network.sent["a"] <= 3 * shape["shared"] + 1


def test_a_single_task_runs_where_its_input_is_if_that_node_is_idle():
    world = healthy(4)
    assert duration(world, job(1, 0.5, own=40 * MB)) < 0.7
    assert begun(world) == ["a"]
    world.run(0.5)
    assert not world.network.flows  # The spare copy of a finished task is cancelled.


def test_a_task_that_only_one_node_can_run_gets_its_input_there_first():
    world = healthy(4)
    tasks = job(1, 1, own=40 * MB, conditions=("worker:tag d",))
    assert duration(world, tasks) < 1.3 + 40 * MB / RATE
    assert begun(world) == ["d"] and world.network.sent["a"] <= 40 * MB + 1


@pytest.mark.medium
def test_inputs_that_a_node_still_has_are_not_sent_again():
    world = healthy(4)
    duration(world, job(**WORK["render"][0]))
    sent = sum(world.network.sent.values())
    assert duration(world, job(**WORK["render"][0])) < 48 * 2 / 8 + 0.7
    assert sum(world.network.sent.values()) == sent


@pytest.mark.medium
def test_nodes_that_hear_the_leader_only_through_others_get_files_too():
    world = cluster(4)
    world.cut("ac", "ca", "ad", "da", "bd", "db")
    world.run(8)
    duration(world, job(16, 4, own=MB))
    assert set(begun(world)) == set("abcd")


# --- nodes of different speeds --------------------------------------------------------


def with_slow_node():
    world = healthy(4)
    world.hosts["a"].pace = 6
    assert duration(world, job(20, 2, name="first")) > 12  # Nothing is known yet.
    world.run(1)
    return world


def test_a_slow_node_does_not_hold_up_the_end_of_a_job():
    assert 8 / duration(with_slow_node(), job(20, 2)) >= 0.95


@pytest.mark.slow
def test_a_slow_node_still_helps_with_a_long_job():
    world = with_slow_node()
    count = len(begun(world))
    assert duration(world, job(190, 2)) < 1.05 * 190 * 2 / (6 + 2 / 6)
    assert begun(world)[count:].count("a") >= 8


def test_a_single_task_goes_to_a_fast_node_unless_only_the_slow_one_is_left():
    world = with_slow_node()
    assert duration(world, job(1, 2, name="one")) < 2.2
    world.play("kill b; kill c; kill d")
    world.run(3)
    assert duration(world, job(2, 2, name="two")) < 12.2


def test_a_slow_node_does_not_wait_for_fast_ones_that_are_busy_with_other_work():
    world = with_slow_node()
    submit(world, job(6, 1000, name="long"))
    world.run(1)
    (key,) = submit(world, job(1, 1, name="short")).keys
    world.run(1)
    assert begun(world, key) == ["a"]


# --- safety (D10) ---------------------------------------------------------------------


def test_an_add_waits_while_its_files_move_to_a_second_comrade():
    world, tasks = healthy(3), job(4, 1, own=30 * MB, conditions=("worker:tag late",))
    began = world.t
    assert submit(world, tasks, wait_for_files=True).note == ""
    assert 120 * MB / RATE <= world.t - began <= 1.05 * 120 * MB / RATE
    copied = world.hosts["b"].files | world.hosts["c"].files
    assert copied == world.hosts["a"].files


@pytest.mark.parametrize("story", ["kill b", "pause b", "partition b"])
def test_an_add_whose_files_stop_moving_says_so_after_two_seconds(story):
    world = cluster(2)
    world.play("3 " + story)
    began = world.t
    answer = submit(world, job(1, 99, own=100 * MB), wait_for_files=True)
    assert "on this node only" in answer.note and answer.keys
    assert 4.8 <= world.t - began <= 5.2


def test_an_add_does_not_wait_for_the_files_of_a_task_that_has_finished():
    world = healthy(2)
    began = world.t
    assert submit(world, job(1, 1, own=100 * MB), wait_for_files=True).note == ""
    assert world.t - began < 1.2


@pytest.mark.medium
def test_a_job_survives_its_submitter_from_the_moment_that_it_is_reported_safe():
    world, counts = cluster(4), []
    submit(world, job(40, 20, own=3 * MB) + job(5, 20, own=1000, name="small"))
    while not counts or counts[-1] < 45:
        counts.append(world.node("a").safe_count(records(world)))
        world.run(0.1)
    assert counts[0] <= 5 and len(counts) * 0.1 < 1.1 * 120 * MB / RATE
    world.harm("a", "wipe")
    assert world.until(lambda: not world.node("b").scheduler.unfinished, 300)
    assert world.node("b").queue.counts[State.DONE] == 45


def test_a_task_whose_small_input_is_only_here_is_not_safe():
    world = cluster(2)
    world.pause("b")
    submit(world, job(1, 99, own=1000))
    assert world.node("a").safe_count(records(world)) == 0
    world.resume("b")
    assert world.until(lambda: world.node("a").safe_count(records(world)) == 1, 10)


@pytest.mark.medium
@pytest.mark.parametrize("at", [slow(0.3), 2, slow(7), slow(12)])
@pytest.mark.parametrize("work", [extra("photos"), "render"])
def test_a_job_finishes_whenever_another_node_dies_even_the_leader(work, at):
    world, tasks = cluster(4), job(**WORK[work][0], home="d:/")
    world.play(f"{at} kill a")
    submit(world, tasks, "d")
    assert world.until(lambda: is_over(world, "d"), 2 * WORK[work][1])
    assert world.node("d").queue.counts[State.DONE] == len(tasks)


@pytest.mark.slow
@pytest.mark.parametrize("survivor", "bd")
def test_any_single_comrade_can_eventually_finish_the_queue(survivor):
    world = cluster(4)
    submit(world, job(30, 60, own=3 * MB, shared=20 * MB))
    world.run(3 * 110 * MB / RATE)
    assert world.network.sent["a"] <= 110 * MB + 1
    for name in sorted(set("abcd") - {survivor}):
        world.harm(name, "wipe")
    assert world.until(lambda: not world.node(survivor).scheduler.unfinished, 1000, 1)


def test_another_copy_is_made_when_a_holder_is_lost():
    world = cluster(2)
    submit(
        world, job(3, 1, own=MB, conditions=("worker:tag late",)), wait_for_files=True
    )
    world.harm("b", "wipe")
    world.run(1)
    assert world.node("a").safe_count(records(world)) == 0
    world.start("b")
    assert world.until(lambda: world.node("a").safe_count(records(world)) == 3, 6)


@pytest.mark.extra
def test_tasks_with_unavailable_inputs_block_no_others_and_run_when_those_return():
    world = cluster(3)
    world.hosts["b"].bandwidth = world.hosts["c"].bandwidth = 1000
    submit(world, job(600, 0.1, own=MB, name="first", home=""), "c")
    world.kill("c")
    world.hosts["b"].bandwidth = world.hosts["c"].bandwidth = 100 * RATE
    keys = submit(world, job(8, 1, own=MB)).keys
    world.run(6)
    assert all(world.node("a").queue.records[key].state is State.DONE for key in keys)
    world.start("c")
    assert world.until(lambda: is_over(world), 60)


# --- disks ----------------------------------------------------------------------------


@pytest.mark.slow
def test_a_node_with_a_small_disk_keeps_working():
    world = healthy(4)
    world.hosts["c"].capacity = 30 * MB
    assert duration(world, job(80, 6, own=3 * MB)) < 1.15 * 60.3
    assert begun(world).count("c") >= 15
    assert world.hosts["c"].process.used() <= 30 * MB


@pytest.mark.slow
def test_a_node_that_has_no_room_is_asked_again_with_backoff():
    world = healthy(2)
    world.hosts["b"].capacity = MB
    tasks = job(50, 1, own=3 * MB, conditions=("worker:tag late",))
    assert "on this node only" in submit(world, tasks, wait_for_files=True).note
    world.run(600)
    assert sum("b fetches" in line for line in world.story) < 30


# --- chains ---------------------------------------------------------------------------


def test_the_next_step_runs_where_the_results_of_the_last_one_are():
    world = healthy(4)
    first = submit(world, job(8, 4, result=20 * MB)).keys
    second = submit(world, second_step(world, 8, 4)).keys
    assert world.until(lambda: not world.node("a").scheduler.unfinished, 8.4)
    assert [begun(world, key) for key in first] == [begun(world, key) for key in second]


def test_a_step_that_takes_all_results_runs_where_most_of_them_are():
    world = healthy(4)
    submit(world, job(8, 1, result=20 * MB))
    (last,) = second_step(world, 1, 1)
    last = last._replace(needs=last.needs._replace(workspace=Workspace()))
    assert duration(world, [last]) < 2.5 + 120 * MB / RATE
    assert begun(world)[-1] == "a"


def test_a_lost_result_that_a_task_waits_for_is_made_again():
    world = cluster(3)
    submit(world, job(1, 1, result=20 * MB, home="", cores=2), "c")
    world.run(2)
    (maker,) = begun(world)
    world.harm(maker, "wipe")
    name = world.survivors()[0].host.name
    submit(world, second_step(world, 1, 1, home=""), name)
    assert world.until(lambda: not world.node(name).scheduler.unfinished, 30)
    first, second = sorted(records(world, name))
    assert sorted(run.phase for run in first.runs.values()) == [
        Phase.ENDED,
        Phase.UNDONE,
    ]
    assert (first.state, second.state) == (State.DONE, State.DONE)


# --- what really travels --------------------------------------------------------------


@pytest.mark.parametrize("holder", "bcd")
def test_a_task_goes_to_the_node_that_has_an_earlier_version_of_its_input(holder):
    world, tasks = healthy(4), job(1, 1, own=20 * MB)
    (new,), old = tasks[0].needs.files, file("old", 20 * MB)
    origin = world.hosts["a"].process
    origin.node.executor.offer["draining"] = True
    for name, one in (("a", old), (holder, old), ("a", new)):
        world.hosts[name].process.store(one.digest, one.size)
    origin.tell(
        origin.node.local_contents.on_estimated, new.digest, (Estimate(MB, old.digest),)
    )
    world.run(2)
    duration(world, tasks)
    assert begun(world) == [holder]
