"""Scripted histories of elections, partitions and deaths (D2, D3, D12).

    world = cluster(3); world.partition("a"); ...; world.heal()

The times are those that queue.md promises. The judge records where each run
started, and in a `healthy` cluster it also fails any task that starts twice (D2).
"""

import pytest

from records.record import State
from tests.sim.faults import SHAPES
from tests.sim.scenes import added, begun, cluster, finish, healthy
from tests.sim.world import World
from tests.support.tiers import seed_tiers, slow

pytestmark = pytest.mark.timeout(300)  # Some take 20 s of processor time.

LATE = {"conditions": ("worker:tag late",)}  # No node has this tag at first.


# --- D2: while the network is healthy each task starts once ---------------------------


def test_a_healthy_cluster_starts_each_task_once_and_uses_all_nodes():
    world = healthy(3)
    world.add("a", 6)
    finish(world)
    assert sorted(begun(world)) == list("aabbcc")


@pytest.mark.medium
@pytest.mark.parametrize(
    "story, again",
    [
        ("kill a; 7 start a", 2),  # It waits for the peers that it knew.
        ("kill c; 7 start c", 2),
        ("harm a wipe; 3 start a", 2),  # It has the lowest id and an empty queue.
        ("jump a 5; 1.5 jump b 600; 1.5 jump c 40000", 0),
        ("suspend c; 10 wake c; jump c 3600", 0),
    ],
)
def test_whatever_happens_to_one_node_each_task_starts_once(story, again):
    world = healthy(3)
    world.judge.is_prompt = False
    world.add("b", 16, "4 0")
    world.run(1)
    world.play(story)
    finish(world)
    assert len(begun(world)) == 16 + again


@pytest.mark.medium
@pytest.mark.parametrize("seeds", seed_tiers(1, 12))
def test_the_next_leader_hears_of_a_recent_end_before_it_gets_the_promise(seeds):
    """The leader dies within 50 ms of its grant.

    The run ends before the others hear of it, and its worker has a long backlog to
    send. Without this rule the task runs twice in one seed of four.
    """
    for seed in seeds:
        kill_the_leader_as_a_run_ends(seed)


def kill_the_leader_as_a_run_ends(seed):
    world = healthy(4, seed)
    for name in "cd":
        world.hosts[name].tags.append("tag here")
    busy = added(world, "b", 2, "60 0", conditions=("worker:tag d",))
    world.run(0.5)
    world.add("c", 300, "1 0 " + "x" * 20000, **LATE)
    world.add("a", 1, "0 0", conditions=("worker:tag here",))
    assert world.until(lambda: len(begun(world)) == 3, 5, 0.002)
    (key,) = {life.key for life in world.judge.lives.values()} - {*busy}
    copy = world.node("c").queue.records
    assert world.until(lambda: copy[key].state is State.DONE, 3, 0.002)
    world.delete("d", busy)  # Now d has room.
    world.kill("a")
    world.run(3)
    assert begun(world, key) == ["c"]


def test_a_record_that_a_dead_comrade_sent_to_only_one_peer_soon_reaches_all():
    world = cluster(3)
    world.slow["ca"] = 3.0
    (key,) = added(world, "c", 1, "1 0", **LATE)
    for i in range(200):  # The queue keeps changing, so root hashes do not help.
        world.after(i * 0.05, world.add, "ab"[i % 2], 1, "0.05 0")
    world.run(0.5)
    world.kill("c")
    assert world.until(lambda: key in world.node("a").queue.records, 5)


@pytest.mark.medium
@pytest.mark.parametrize(
    "shape", [*map(slow, ["one link", "chain", "star", "bridge"]), "one way", "ring"]
)
def test_nodes_that_are_only_linked_indirectly_have_the_same_leader(shape):
    world = healthy(5)
    world.cut(*SHAPES[shape]("abcde"))
    world.run(8)
    assert set(world.leaders()) == {"a"} and world.is_agreed()
    for name in world.hosts:
        world.add(name, 3, "2 0")
    finish(world)
    assert len(begun(world)) == 15


def test_a_restarted_node_waits_for_peers_that_it_knows_only_from_their_tasks():
    world = World(1, "abc")
    world.judge.is_healthy = True
    world.play("start a; start b")
    world.run(4)
    world.add("b", 4, "3 0")
    world.add("b", 1, "5 0")  # This task waits until c joins.
    world.start("c")
    disk, process = world.hosts["c"].disk, world.hosts["c"].process
    process.remember = lambda: None  # Members are stored later than records.
    assert world.until(lambda: len(disk.rows) == 5, 3, 0.001)
    world.kill("c")
    assert "members" not in disk.meta
    assert world.until(lambda: len(begun(world)) == 5, 6)
    world.start("c")
    finish(world)
    assert len(begun(world)) == 5


def test_a_grant_from_before_a_pause_is_not_started_after_it():
    world = healthy(3)
    world.pause_in_turn("a")
    world.add("b", 4, "9 0")  # a grants them all and is then stopped.
    world.run(5.2)
    assert sorted(begun(world)) == list("bbcc")
    assert all(record.runs for record in world.node("a").queue.records.values())
    world.resume("a")
    finish(world)
    assert len(begun(world)) == 4


@pytest.mark.medium
def test_a_late_grant_is_not_started_once_another_comrade_leads():
    world = healthy(4)
    for name in "cd":
        world.hosts[name].tags.append("tag late")
    added(world, "b", 2, "2 0", conditions=("worker:tag c",))
    added(world, "b", 1, "60 0", conditions=("worker:tag d",))
    world.run(0.1)
    world.cut("ab", "ac", "ad")  # a still hears all, and grants the next task to d.
    (key,) = added(world, "c", 1, "9 0", **LATE)
    world.slow["bd"] = world.slow["cd"] = 1.5
    assert world.until(lambda: begun(world, key) == ["c"], 10, 0)
    world.mend("a", "d")  # The old grant arrives before news of the new one.
    world.run(3)
    world.heal()
    finish(world, 90)
    assert begun(world, key) == ["c"]


# --- D3: partitions -------------------------------------------------------------------


@pytest.mark.parametrize("command, delay", [("60 0", 3.5), ("1 0", 0.4)])
def test_a_healed_partition_restarts_no_running_or_finished_task(command, delay):
    world = cluster(3)
    (key,) = added(world, "a", 1, command, **LATE)
    world.partition("a")
    world.run(5)
    world.hosts["a"].tags.append("tag late")
    world.run(4)
    world.add("a", 2, "60 0")  # So a has no room when the sides meet.
    world.run(1)
    world.slow["ab"] = delay
    world.mend("a", "b")
    assert world.until(lambda: "a" in world.node("b").members.links, 5, 0)
    world.hosts["b"].tags.append("tag late")
    world.node("b").refresh()
    world.run(8)
    assert begun(world, key) == ["a"]


@pytest.mark.parametrize("seeds", seed_tiers(1, 4))
def test_the_leader_after_a_partition_knows_all_running_tasks(seeds):
    for seed in seeds:  # The leader is usually a, which knows none of these runs.
        world = cluster(2, seed, cores=50)
        added(world, "b", 50, "20 0 " + 33000 * "x", **LATE)  # a frame for each
        world.partition("a")
        world.run(5)
        world.hosts["b"].tags.append("tag late")
        world.run(5)
        assert begun(world) == ["b"] * 50
        world.slow["ba"] = 0.45  # eight frames at once
        world.mend()
        world.run(5)


def test_the_stop_of_a_duplicate_does_not_fail_the_good_run():
    world = cluster(2)
    (key,) = added(world, "a", 1, "60 0")
    world.run(0.5)
    world.partition("a")
    world.run(25)  # The run is lost after 20 s, and restarts on the other side.
    first, second = world.judge.of_task[key]
    world.heal()
    world.run(2 + 5 + 5)
    assert first.ended is None and second.ended is not None
    finish(world)
    assert world.node("a").queue.records[key].state is State.DONE


def test_in_a_full_mesh_a_change_crosses_each_link_once():
    counts = {}
    for size in (2, 4):
        world = cluster(size)
        world.run(2)
        boxes = [b for p in world.comrades() for b in p.node.replicas.boxes.values()]
        before = sum(box.sent for box in boxes)
        world.add("a", 1, "0 0", conditions=("worker:tag a",))
        finish(world)
        counts[size] = sum(box.sent for box in boxes) - before
    assert counts[4] <= 3 * counts[2]  # Forwarding would make it more.


def test_a_change_that_was_never_sent_is_found_by_comparing():
    world = cluster(2)
    added(world, "a", 1, "3 0", conditions=("worker:tag a",))
    world.run(2.5)
    world.node("a").replicas._recipients = lambda record: []  # a sends no changes.
    finish(world, 10)


# --- D12: stops and deaths ------------------------------------------------------------


def test_a_planned_stop_hands_over_within_half_a_second():
    world = cluster(3)
    assert set(world.leaders()) == {"a"}
    added(world, "b", 6, "4 0")
    world.run(0.5)
    world.hosts["a"].disk.delay = (0.6, 0.7)
    world.stop("a")
    world.run(0.5)
    assert world.leaders()[1:] == ["b", "b"] and len(world.comrades()) == 3
    finish(world)
    fates = [life.fate for life in world.judge.lives.values()]
    assert len(fates) == 6 + 2 == fates.count("0") + fates.count("handed back")


@pytest.mark.parametrize(
    "story, least, most",
    [
        ("stop b", 0, 1.5),
        ("kill b", 1.2, 3),  # not before the orphan killer is done
        ("kill b; 0.1 start b", 1.2, 3),
        ("power_off b", 15, 20),
        ("partition b", 15, 20),
    ],
)
def test_the_tasks_of_a_lost_node_restart_elsewhere_in_time(story, least, most):
    world = cluster(3)
    world.add("a", 4, "30 0")
    world.run(1)
    count, at = 4 + begun(world).count("b"), world.t
    assert count > 4
    world.play(story)
    assert world.until(lambda: len(begun(world)) == count, most, 0)
    times = [life.begun for life in world.judge.lives.values()]
    assert min(times[4:]) >= at + least


def test_a_lone_comrade_that_restarts_continues_at_once():
    world = cluster(1)
    added(world, "a", 1, "60 0")
    world.play("1 kill a; 1 start a")
    world.run(2.2)
    assert len(begun(world)) == 2


def test_a_task_that_kills_each_node_it_runs_on_is_given_up():
    world = cluster(3)
    (key,) = added(world, "a", 1, "60 0")
    for count in range(1, 6):
        assert world.until(lambda count=count: len(begun(world, key)) == count, 20)
        world.kill(begun(world, key)[-1])
        world.start(begun(world, key)[-1])
    finish(world)
    assert len(begun(world, key)) == 5
    assert "5 times" in world.node("a").queue.records[key].given_up
