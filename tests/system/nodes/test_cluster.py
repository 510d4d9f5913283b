"""Small clusters of real comrades on loopback, from end to end."""

import hashlib
import os
import shutil
import time
from functools import partial
from pathlib import Path

import pytest

from tests.support.clusters.nodes import (
    Cluster,
    at_once,
    await_component,
    await_equal,
    others,
)
from tests.support.figures import took, within
from tests.support.helpers import PATIENCE_S, is_alive, until
from tests.support.interpreters import find_python
from tests.support.tiers import slow_except

pytestmark = pytest.mark.medium
PYTHONS = ("3.7", "3.13", "3.11")
MIB = 1 << 20


@pytest.fixture(scope="module")
def three():
    """Three comrades. Each test leaves them without unfinished tasks."""
    with Cluster(3) as cluster:
        yield cluster


@pytest.fixture
def cluster():
    """Three comrades for one test, which may stop or damage them."""
    with Cluster(3, first=21) as cluster:
        yield cluster


def begin(cluster, by, count=6):
    """Add gated tasks at a node and wait until all run; return their names."""
    tasks = ["t%d" % i for i in range(count)]
    by.add_all([cluster.ledger.task(name, gated=True) for name in tasks])
    until("all tasks run", lambda: len(cluster.ledger.running()) == count)
    return tasks


def test_three_comrades_form_a_cluster_in_time_and_name_those_they_joined(three):
    took("3 on loopback form a cluster", three.joined_s, 3, slack_s=0)
    first, second, third = (node.printed() for node in three.nodes)
    # They share this host's name, so each name includes the address.
    assert "no other comrade was found yet" in first
    assert "joined" in second and "@127.0.0.11" in second
    assert "@127.0.0.11" in third and "@127.0.0.12" in third
    for node in three.nodes:
        rows = node.members()
        assert sorted(rows) == three.addresses
        for address, row in rows.items():
            assert (row["state"], row["role"], row["cores"]) == ("ready", "comrade", 4)
            assert row["name"].endswith("@" + address)


@pytest.mark.slow
def test_python_versions_started_at_once_form_one_cluster():
    pythons = [python for python in map(find_python, PYTHONS) if python]
    count = len(pythons)
    if count < 2:
        pytest.skip("fewer than two of the versions %s are here" % (PYTHONS,))
    cluster = Cluster(count, 41, pythons, env={"LEORONIC_CORES": "1"})
    try:
        cluster.start_at_once()
        took("%d started at once" % count, cluster.joined_s, 3)
        tasks = ["t%d" % i for i in range(12)]
        commands = [cluster.ledger.task(name, 0.1) for name in tasks]
        adds = [
            partial(n.add_all, commands[i::count]) for i, n in enumerate(cluster.nodes)
        ]
        ids = sum(at_once(adds), [])
        print_id = "echo $LEORONIC_TASK_ID"
        pinned = [
            cluster.nodes[0].add(print_id, "worker:is " + at)
            for at in cluster.addresses
        ]
        assert cluster.nodes[0].wait(*ids, *pinned) == 0
        cluster.ledger.check(tasks)
        assert len({row["node"] for row in await_equal(cluster.nodes)}) == count
        for task in pinned:
            assert {n.output(task) for n in cluster.nodes} == {task.encode() + b"\n"}
    finally:
        cluster.close()


def test_the_queue_and_the_outputs_are_the_same_at_every_node(three):
    first, second, third = three.nodes
    small = first.add("printf 'a\\0b'; echo oops >&2; exit 3", "worker:is 127.0.0.12")
    large = second.add("head -c %d /dev/zero" % MIB, "worker:is 127.0.0.13")
    good = third.add("sleep 0.3")
    for node in three.nodes:
        assert (node.wait(small, large), node.wait(large, good)) == (1, 0)
        assert node.output(small) == b"a\0b"
        assert node.output(small, "--stderr") == b"oops\n"
        assert node.output(large) == bytes(MIB)
    assert {"done", "failed"} <= {row["state"] for row in await_equal(three.nodes)}
    assert len({node.call("leoronic_get_queue", "--csv") for node in three.nodes}) == 1


@pytest.mark.slow
def test_deleting_a_task_stops_it_on_another_node(three, tmp_path):
    pids = tmp_path / "pids"
    command = "sleep 300 & echo $$ $! >'%s'; trap '' TERM; sleep 300" % pids
    task = three.nodes[1].add(command, "worker:is 127.0.0.13")
    until("the task runs", lambda: pids.exists() and pids.read_text().endswith("\n"))
    with within(7, "del_task elsewhere, a task that ignores TERM", 1):
        three.nodes[0].call("leoronic_del_task", task)
        running = pids.read_text().split()
        until("its processes are gone", lambda: not any(map(is_alive, running)))
    assert [node.state(task) for node in three.nodes] == ["deleted"] * 3
    code, _, err = three.nodes[2].ask("del_task", task)
    assert code == 1 and b"already deleted" in err


def test_why_has_a_line_for_each_node_wherever_it_is_asked(three):
    task = three.nodes[0].add("true", "worker:tag nowhere-at-all")
    for node in three.nodes:
        until(
            "this node knows the task", lambda node=node: node.state(task) == "waiting"
        )
        lines = node.call("leoronic_why", task).splitlines()
        assert lines[0] == task + " is waiting"
        for address in three.addresses:
            about = [line for line in lines if "@" + address in line]
            assert about and "worker:tag nowhere-at-all" in about[0], lines
    three.nodes[2].call("leoronic_del_task", task)


def test_a_node_is_drained_and_undrained_from_another(three):
    first, second, third = three.nodes
    first.call("leoronic_drain", "127.0.0.12")
    state = lambda node: node.members()["127.0.0.12"]["state"]  # noqa: E731
    until("all nodes know it", lambda: {*map(state, three.nodes)} == {"draining"})
    held = third.add("true", "worker:is 127.0.0.12")
    free = third.add_all(["echo $LEORONIC_NODE"] * 6)
    assert third.wait(*free) == 0
    assert not [t for t in free if b"127.0.0.12" in third.output(t)]
    assert third.state(held) == "waiting"
    assert "drain" in third.call("leoronic_why", held)
    third.call("leoronic_undrain", "127.0.0.12")
    assert second.wait(held) == 0


def test_tasks_go_where_their_conditions_hold(three):
    first, second, third = three.nodes
    (third.directory / "data").mkdir()
    (third.directory / "data" / "x.bin").write_text("")
    conditions = ["tag has_gpu", "has_file data/x.bin", "is 127.0.0.11"]
    ids = [first.add("echo $LEORONIC_NODE", "worker:" + text) for text in conditions]
    assert first.wait(*ids[1:]) == 0 and first.state(ids[0]) == "waiting"
    second.call("leoronic_add_tag", "has_gpu")
    assert first.wait(*ids) == 0
    ran = [first.output(task).strip().rpartition(b"@")[2] for task in ids]
    assert ran == [b"127.0.0.12", b"127.0.0.13", b"127.0.0.11"]


def test_a_named_task_runs_once_wherever_it_is_added(three):
    command = three.ledger.task("named")
    for node in three.nodes:
        assert node.add(command, name="named") == "named"
        assert node.wait("named") == 0
    assert three.ledger.starts()["named"] == 1
    words = ["1K", "1", "1K", "true", "", "", "echo other", "named"]
    code, _, err = three.nodes[2].ask("add_task", *words)
    assert code != 0 and b"named" in err


@pytest.mark.slow
def test_a_large_file_reaches_its_task_without_delaying_heartbeats(three):
    data = os.urandom(MIB) * 20
    source = three.nodes[0].directory / "big file.bin"
    source.write_bytes(data)
    command, where = "sha256sum <'big file.bin'; sleep 0.5", "worker:is 127.0.0.13"
    with within(30, "a 20 MB file, at its task's node"):
        task = three.nodes[0].add(command, where, "big file.bin")
        while three.nodes[1].state(task) in ("waiting", "running"):
            for node in three.nodes:
                assert sorted(node.ready()) == three.addresses, node.told()
    printed = three.nodes[1].output(task).split()[0].decode()
    assert printed == hashlib.sha256(data).hexdigest()
    source.unlink()
    folder = three.nodes[2].directory
    until("the copy is removed", lambda: not list(folder.glob("*.bin")))


@pytest.mark.slow
def test_a_node_with_another_cookie_is_reported_once_and_learns_nothing(three):
    stranger = three.node("127.0.0.19")
    Path(stranger.env["LEORONIC_COOKIE_FILE"]).write_text("a cookie of others\n")
    stranger.start()
    try:
        assert stranger.states() == {}
        task = stranger.add("echo mine")
        assert stranger.wait(task) == 0
        until("the stranger reports it", lambda: "cookie" in stranger.printed())
        until(
            "a comrade reports it", lambda: "127.0.0.19: " in three.nodes[0].printed()
        )
        time.sleep(2.5)  # Neither side may repeat its message.
        assert stranger.ready() == ["127.0.0.19"] and set(stranger.states()) == {task}
        for node in three.nodes:
            assert task not in node.states()
            assert sorted(node.members()) == three.addresses
            assert node.printed().count("127.0.0.19") <= 1
        assert 1 <= stranger.printed().count("another cookie") <= 3
    finally:
        stranger.close()
        three.all.remove(stranger)


def test_an_add_warns_of_a_single_copy_only_if_known_comrades_are_away():
    cluster = Cluster(2, first=51)
    first, second = cluster.nodes
    words = "leoronic_add_task 1K 1 1K true '' '' true"
    try:
        first.start()
        assert first.sh(words)[::2] == (0, b"")
        second.start()
        await_component(cluster.nodes)
        assert second.sh(words)[::2] == (0, b"")
        first.kill9()
        until("the first is lost", lambda: second.ready() == [second.address])
        with within(0, "add, known members away"):
            code, _, err = second.sh(words)
        assert code == 0 and err.startswith(b"leoronic: ") and b"only" in err
    finally:
        cluster.close()


@pytest.mark.slow
def test_a_deletion_that_was_acknowledged_survives_its_node_and_disk(cluster):
    for node in cluster.nodes:
        task = node.add("echo", "worker:tag never")
        script = "leoronic_del_task %s && kill -9 %d" % (task, node.pid)
        assert node.sh(script) == (0, b"", b"") and node.process.wait(PATIENCE_S) == -9
        shutil.rmtree(str(node.home))
        assert others(cluster.nodes, node)[0].state(task) == "deleted"
        node.start()
        await_component(cluster.nodes)


@pytest.mark.slow
def test_the_queue_continues_from_the_disks_after_all_nodes_were_killed(cluster):
    first, second, third = cluster.nodes
    gated = begin(cluster, first, 4)
    task = second.add("echo kept", "worker:tag later")
    at_once([node.kill9 for node in cluster.nodes])
    cluster.start_at_once()
    took("3 restarted at once", cluster.joined_s, 3)
    assert task in third.states()
    until("the tasks run again", lambda: set(cluster.ledger.running()) == set(gated))
    cluster.ledger.open_gate()
    third.call("leoronic_add_tag", "later")
    assert second.wait() == 0
    cluster.ledger.check(gated, extra=gated)
    assert set(cluster.ledger.extra().values()) == {1}


@pytest.mark.parametrize(
    "which, disk", slow_except([(0, "old"), (1, "empty"), (2, "old")], (0, "old"))
)
@pytest.mark.timed
def test_tasks_of_a_killed_node_run_again_elsewhere_and_it_comes_back(
    cluster, which, disk
):
    ledger, victim = cluster.ledger, cluster.nodes[which]
    tasks = begin(cluster, victim)
    interrupted, at = ledger.running_on(victim), time.time()
    assert interrupted
    victim.kill9()
    until("the tasks run again", lambda: set(ledger.extra()) == set(interrupted))
    again = [line.at - at for line in ledger.lines("start") if line.at > at]
    took("kill -9 of node %d: its tasks start elsewhere" % which, max(again), 3)
    assert min(again) >= 1.0  # Its orphan killer has certainly ended them by then.
    if disk == "empty":
        shutil.rmtree(str(victim.home))
    with within(3, "restart with %s disk: joined" % disk):
        victim.start()
        await_component(cluster.nodes)
    ledger.open_gate()
    assert victim.wait() == 0
    ledger.check(tasks, extra=interrupted)
    assert [line.attempt for line in ledger.lines("end", interrupted[0])] == [2]
    assert len(await_equal(cluster.nodes)) == 6


@pytest.mark.slow
def test_waiting_tasks_start_once_although_a_node_joins_and_one_is_killed(cluster):
    ledger, victim = cluster.ledger, cluster.nodes[0]
    tasks = ["t%d" % i for i in range(100)]
    # The gate keeps tasks waiting, however long the new node takes to start.
    victim.add_all([ledger.task(name, 0.4, name in tasks[50:]) for name in tasks])
    until("some tasks have finished", lambda: len(ledger.lines("end")) > 12)
    fourth = cluster.node("127.0.0.29")
    fourth.start()
    until("the new node runs tasks", lambda: ledger.running_on(fourth))
    ledger.open_gate()
    assert not ledger.extra()
    at = time.time()
    victim.kill9()
    assert fourth.wait() == 0
    # Its running tasks may repeat, and so may those whose end it had not yet sent.
    reported = {line.run for line in ledger.lines("end") if line.at < at - 0.5}
    there = [x for x in ledger.lines("start") if x.node.endswith(victim.address)]
    ledger.check(tasks, extra=[line.task for line in there if line.run not in reported])
    await_equal(others([*cluster.nodes, fourth], victim))


@pytest.mark.slow
@pytest.mark.timed
def test_a_planned_stop_requeues_the_nodes_tasks_at_once(cluster):
    ledger, leaver = cluster.ledger, cluster.nodes[0]
    tasks = begin(cluster, leaver)
    requeued, at = ledger.running_on(leaver), time.time()
    with within(2, "planned stop", 0.5):
        assert leaver.stop() == 0
    until("the tasks run elsewhere", lambda: set(ledger.extra()) == set(requeued))
    last = max(line.at for line in ledger.lines("start")) - at
    took("planned stop: tasks run elsewhere", last, 2, 0.5)
    ledger.open_gate()
    assert cluster.nodes[1].wait() == 0
    ledger.check(tasks, extra=requeued)
    # A requeued run does not count as an attempt.
    assert {line.attempt for line in ledger.lines("end")} == {1}


@pytest.mark.slow
def test_a_cloned_state_directory_becomes_a_node_of_its_own(cluster):
    ledger, origin = cluster.ledger, cluster.nodes[0]
    begin(cluster, origin, 3)
    origin.stop()
    clone = cluster.node("127.0.0.29")
    shutil.copytree(str(origin.home), str(clone.home))
    origin.start()
    await_component(cluster.nodes)
    until("all tasks run", lambda: len(ledger.running()) == 3)
    before = ledger.starts()
    time.sleep(5.5)  # A node that has been up for 5 s counts as the original.
    clone.start()
    until("the clone reports it", lambda: "copy of another node" in clone.printed())
    until("the clone is up again", lambda: clone.ask("nodes")[0] == 0)
    await_component([*cluster.nodes, clone])
    time.sleep(2)  # The two must not keep displacing each other.
    await_component([*cluster.nodes, clone])
    assert "copy of another node" not in origin.printed()
    ledger.open_gate()
    assert clone.wait() == 0
    assert ledger.starts() == before
    assert len(await_equal([*cluster.nodes, clone])) == 3


@pytest.mark.slow
def test_a_node_that_fails_every_task_does_not_empty_the_queue():
    with Cluster(2) as cluster:
        good, bad = cluster.nodes
        command = "case $LEORONIC_NODE in *%s) exit 3; esac; sleep 0.1" % bad.address
        assert good.wait(*good.add_all([command] * 60)) == 1
        failed = [row["node"] for row in good.rows() if row["state"] == "failed"]
        assert all(name.endswith("@" + bad.address) for name in failed)
        # It is suspected after five failures, and may have more tasks by then.
        assert 5 <= len(failed) <= 15
        code, out, _ = good.ask("doctor")
        assert code == 1 and b"its recent runs failed while other nodes' succeed" in out
