"""Real ghosts: choosing a clairvoyant, running tasks, and losing either side."""

import os
import signal
import subprocess
import time

import pytest

from node.config.homes import machine_id
from tests.support.clusters.nodes import Cluster
from tests.support.clusters.real_ghosts import Ghost, GhostCluster, relays_of
from tests.support.figures import took, within
from tests.support.helpers import CHECKOUT, PATIENCE_S, until
from tests.support.tiers import slow_except


def test_a_ghost_runs_tasks_with_files_and_returns_their_outputs():
    with GhostCluster(2, 1) as cluster:
        first, second = cluster.nodes
        (ghost,) = cluster.ghosts
        row = second.members()[ghost.address]
        assert (row["role"], row["state"], row["cores"]) == ("ghost", "ready", 2)
        assert "ghost of " in second.call("leoronic_nodes")
        assert "clairvoyant" in first.call("leoronic_get_tags")

        (ghost.directory / "there.txt").write_text("here\n")
        big = first.directory / "big"
        big.write_bytes(os.urandom(3 << 20))
        pwd = b"%s\n" % bytes(ghost.directory)
        expected = {
            second.add("cat there.txt", "worker:has_file there.txt"): b"here\n",
            second.add("pwd", "worker:is " + ghost.address): pwd,
            first.add("wc -c < big", "worker:tag ghost1", "big"): b"%d\n" % (3 << 20),
            second.add("head -c 200000 /dev/zero", "worker:tag ghost1"): bytes(200000),
        }
        loud = second.add("echo $LEORONIC_NODE; echo err >&2", "worker:tag ghost1")
        assert second.wait(loud, *expected) == 0
        for task, output in expected.items():
            assert second.output(task) == output
        assert second.output(loud).endswith(b"@%s\n" % ghost.address.encode())
        assert first.output(loud, "--stderr") == b"err\n"
        assert os.listdir(str(ghost.directory)) == ["there.txt"]


@pytest.mark.slow
def test_a_ghost_attaches_to_the_comrade_that_its_argument_names():
    with Cluster(3, 8) as cluster:  # .8, .9 and .10 must be sorted as numbers.
        wanted = {"": 8, "1": 9, "5": 10, "127.0.0.9": 9}
        first, peers = cluster.nodes[0], cluster.addresses[::-1]
        ghosts = [Ghost(first.top, first, n, peers) for n in range(1, 5)]
        try:
            for ghost, argument in zip(ghosts, wanted):
                ghost.start(*filter(None, [argument]))
            for ghost, last in zip(ghosts, wanted.values()):
                GhostCluster.await_attached(ghost, cluster.nodes[last - 8])
        finally:
            for ghost in ghosts:
                ghost.close()


def test_a_ghost_that_cannot_start_names_the_cause(tmp_path):
    env = dict(os.environ, HOME=str(tmp_path), LEORONIC_DISCOVERY="off")
    env["LEORONIC_COOKIE_FILE"] = str(tmp_path / "no cookie")
    for argument in ("-1", "1.2.3", "old1", "1 2", "0"):
        words = [env["LEORONIC_PYTHON"], str(CHECKOUT / "ghost.py"), argument]
        done = subprocess.run(words, env=env, cwd=str(tmp_path), capture_output=True)
        named = "/no cookie" if argument == "0" else argument
        assert done.returncode == 100 and named in done.stderr.decode()
        assert b"Traceback" not in done.stderr


@pytest.mark.slow
def test_a_ghost_that_finds_no_comrade_says_so():
    cluster = Cluster(1)  # not started
    (node,) = cluster.nodes
    hints = {"127.0.0.99": "127.0.0.99: it refuses connections", "0": "bash leoronic"}
    ghosts = [Ghost(node.top, node, n, []) for n in (1, 2)]
    try:
        for ghost, argument in zip(ghosts, hints):
            ghost.start(argument)
        for ghost, why in zip(ghosts, hints.values()):
            until("it says so", lambda: why in ghost.printed())  # noqa: B023
            assert "no comrade answers yet" in ghost.printed()
    finally:
        for ghost in ghosts:
            ghost.close()
        cluster.close()


# By the signal that a clairvoyant gets: the time for its ghost to reattach (D12).
REATTACH_S = {signal.SIGKILL: 5, signal.SIGTERM: 5, signal.SIGSTOP: 10}


@pytest.mark.parametrize("number", slow_except(REATTACH_S, signal.SIGKILL))
@pytest.mark.timed
def test_a_ghosts_tasks_continue_when_its_clairvoyant_dies_stops_or_hangs(number):
    with GhostCluster(2, 1) as cluster:
        first, second = cluster.nodes
        tasks = cluster.begin(2)
        with within(REATTACH_S[number], "%s: its ghost has reattached" % number.name):
            os.kill(first.pid, number)
            cluster.await_attached(cluster.ghosts[0], second)
        assert "clairvoyant" in second.members()[second.address]["tags"]
        os.kill(first.pid, signal.SIGCONT)
        assert cluster.finish(tasks) == [1, 1]


@pytest.mark.slow
def test_an_end_while_all_comrades_were_down_reaches_the_first_to_return():
    with GhostCluster(2, 1) as cluster:
        first, second = cluster.nodes
        (ghost,) = cluster.ghosts
        tasks = cluster.begin(1)
        first.kill9()
        second.kill9()
        cluster.ledger.open_gate()
        log = ghost.home / "queue" / "db-wal"
        until("the end is on the ghost's disk", lambda: b"said\n" in log.read_bytes())
        ghost.kill9()
        ghost.start()
        second.start()
        assert cluster.finish(tasks) == [1]
        cluster.await_attached(ghost, second)
        ghost.kill9()
        until(
            "the ghost is lost",
            lambda: second.members()[ghost.address]["state"] == "lost",
        )
        assert second.call("leoronic_nodes").count("\n" + ghost.address) == 1


@pytest.mark.slow
def test_a_large_output_is_fetched_from_its_ghost_after_its_clairvoyant_dies():
    with GhostCluster(3, 1) as cluster:
        first, second, third = cluster.nodes
        task = second.add("head -c 200000 /dev/zero", "worker:tag ghost1")
        assert second.wait(task) == 0
        first.kill9()
        cluster.await_attached(cluster.ghosts[0], second, seen_by=third)
        assert third.output(task) == bytes(200000)  # through its new clairvoyant


@pytest.mark.slow
def test_a_killed_relay_is_replaced_and_no_task_repeats():
    with GhostCluster(2, 2) as cluster:
        first = cluster.nodes[0]
        tasks = cluster.begin(4)
        (relay,), files = relays_of(first), "/proc/%d/fd" % first.pid
        before = len(os.listdir(files))
        os.kill(relay, signal.SIGKILL)
        until("a new relay runs", lambda: relays_of(first) not in ([], [relay]))
        for ghost in cluster.ghosts:
            cluster.await_attached(ghost, first)
        assert cluster.finish(tasks) == [1] * 4
        until(
            "the old relay's descriptors are closed",
            lambda: len(os.listdir(files)) <= before,
        )
        (relay,) = relays_of(first)
        first.kill9()
        until("the relay has ended too", lambda: not os.path.exists("/proc/%d" % relay))


@pytest.mark.slow
@pytest.mark.timed
def test_tasks_of_a_killed_ghost_and_of_a_stopped_one_run_elsewhere():
    with GhostCluster(2, 2) as cluster:
        second, ledger = cluster.nodes[1], cluster.ledger
        tasks = cluster.begin(4)
        victim, other = cluster.ghosts
        its_tasks = {n for n, x in ledger.running().items() if victim.address in x.node}
        second.call("leoronic_add_tag", "spooky")
        at = time.time()
        victim.kill9()
        until("its tasks run again", lambda: set(ledger.extra()) == its_tasks)
        again = [line.at - at for line in ledger.lines("start") if line.at > at]
        assert len(its_tasks) == 2 and min(again) > 1.0
        took("a ghost is killed: its tasks run elsewhere", max(again), 3)
        with within(2, "Ctrl-C of a ghost: it has ended"):
            assert other.end(signal.SIGINT) == 0
        until("all tasks run again", lambda: len(ledger.extra()) == 4)
        attempts = cluster.finish(tasks, tasks)
        assert attempts == [1, 1, 2, 2]  # A requeued run is not an attempt.


@pytest.mark.slow
def test_a_ghost_can_be_drained_and_its_task_deleted_from_anywhere():
    with GhostCluster(2, 1) as cluster:
        second, address = cluster.nodes[1], cluster.ghosts[0].address
        name = second.members()[address]["name"]
        task = second.add("sleep 60", "worker:tag ghost1")
        until("the task runs", lambda: second.state(task) == "running")
        second.call("leoronic_drain", name)
        until(
            "the ghost drains", lambda: second.members()[address]["state"] == "draining"
        )
        late = second.add("echo late", "worker:tag ghost1")
        second.call("leoronic_del_task", task)
        until("the task is stopped", lambda: second.members()[address]["running"] == 0)
        assert second.state(late) == "waiting"
        assert "the node is draining" in second.call("leoronic_why", late)
        second.call("leoronic_undrain", name)
        assert second.wait(late) == 0
        first, env = cluster.nodes[0], {"LEORONIC_HOME": str(cluster.ghosts[0].home)}
        assert second.ask("stop", first.address, env=env)[0] == 0  # its clairvoyant
        assert first.process.wait(PATIENCE_S) == 0


@pytest.mark.slow
@pytest.mark.parametrize("setting", ["auto", "off"])
def test_a_core_is_reserved_for_the_relay_while_there_are_ghosts_unless_that_is_off(
    setting,
):
    with GhostCluster(1, 1, env={"LEORONIC_RELAY_CORE": setting}) as cluster:
        (node,) = cluster.nodes
        assert len(relays_of(node)) == 1
        assert node.members()[node.address]["cores"] == 4 - (setting == "auto")
        assert cluster.ghosts[0].stop() == 0
        until("the relay has ended", lambda: relays_of(node) == [])
        until(
            "the core is free again", lambda: node.members()[node.address]["cores"] == 4
        )
        assert "clairvoyant" not in node.members()[node.address]["tags"]


@pytest.mark.slow
def test_ghosts_of_one_machine_get_separate_homes_whatever_their_stdio_is():
    with Cluster(1) as cluster:
        (node,) = cluster.nodes
        files = ["<&-", ">&-", "2>&-", ">/dev/full"]
        ghosts = [Ghost(node.top, node, n, cluster.addresses) for n in range(1, 5)]
        try:
            for number, (ghost, redirection) in enumerate(zip(ghosts, files), 1):
                del ghost.env["LEORONIC_HOME"]
                ghost.start(redirection=redirection)
                task = node.add("echo hi; echo ho >&2", "worker:tag ghost%d" % number)
                assert node.wait(task) == 0 and node.output(task) == b"hi\n"
            homes = sorted(path.name for path in (node.top / ".leoronic").iterdir())
            assert homes == ["%s-ghost%d" % (machine_id(), n) for n in range(1, 5)]
            # Without the comrade's home, the utilities there find the first ghost.
            code, out, _ = node.sh("leoronic_get_tags", env={"LEORONIC_HOME": ""})
            assert (code, out.split()) == (0, [b"ghost1", b"spooky"])
        finally:
            for ghost in ghosts:
                assert ghost.stop() == 0


@pytest.mark.slow
def test_a_wait_ends_when_the_ghost_that_the_files_belong_to_is_lost():
    with GhostCluster(1, 1) as cluster:
        (node,), (ghost,) = cluster.nodes, cluster.ghosts
        env = {"LEORONIC_HOME": str(ghost.home)}
        words = ["--on", node.address, "sleep 1; head -c 20000000 /dev/zero >big"]
        node.ask("add", *words, cwd=ghost.directory, env=env)
        ghost.process.send_signal(signal.SIGSTOP)
        wait = "(sleep 3; kill -9 %d) & leoronic_wait" % ghost.process.pid
        assert node.sh(wait)[0] == 0
