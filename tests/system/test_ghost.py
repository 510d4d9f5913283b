"""Ghosts, for real: their clairvoyants, their tasks, and what becomes of both."""

import os
import signal
import subprocess
import time

import pytest

from node.config.homes import machine_id
from tests.support.figures import took, within
from tests.support.helpers import CHECKOUT, PATIENCE_S, until
from tests.support.nodes import Cluster
from tests.support.real_ghosts import Ghost, GhostCluster, relays_of


def test_a_ghost_takes_tasks_with_files_and_gives_their_outputs_back():
    with GhostCluster(2, 1) as haunted:
        first, second = haunted.nodes
        (ghost,) = haunted.ghosts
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


def test_which_comrade_a_ghost_goes_to():
    with Cluster(3, 8) as cluster:  # 127.0.0.8, .9, .10: as numbers, not as words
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


def test_a_ghost_that_cant_start_says_why_in_words(tmp_path):
    env = dict(os.environ, HOME=str(tmp_path), LEORONIC_DISCOVERY="off")
    env["LEORONIC_COOKIE_FILE"] = str(tmp_path / "no cookie")
    for argument in ("-1", "1.2.3", "old1", "1 2", "0"):
        words = [env["LEORONIC_PYTHON"], str(CHECKOUT / "ghost.py"), argument]
        done = subprocess.run(words, env=env, cwd=str(tmp_path), capture_output=True)
        named = "/no cookie" if argument == "0" else argument
        assert done.returncode == 100 and named in done.stderr.decode()
        assert b"Traceback" not in done.stderr


def test_a_ghost_that_finds_no_comrade_says_so():
    cluster = Cluster(1)  # not started
    (node,) = cluster.nodes
    tried = {"127.0.0.99": "127.0.0.99: it refuses connections", "0": "bash leoronic"}
    ghosts = [Ghost(node.top, node, n, []) for n in (1, 2)]
    try:
        for ghost, argument in zip(ghosts, tried):
            ghost.start(argument)
        for ghost, why in zip(ghosts, tried.values()):
            until("it says so", lambda: why in ghost.printed())  # noqa: B023
            assert "no comrade answers yet" in ghost.printed()
    finally:
        for ghost in ghosts:
            ghost.close()
        cluster.close()


# How a clairvoyant goes, and within which time its ghost is elsewhere (D12).
GOES = {signal.SIGKILL: 5, signal.SIGTERM: 5, signal.SIGSTOP: 10}


@pytest.mark.parametrize("number", list(GOES))
def test_its_tasks_go_on_when_its_clairvoyant_is_killed_stopped_or_stuck_17(number):
    with GhostCluster(2, 1) as haunted:
        first, second = haunted.nodes
        tasks = haunted.begin(2)
        with within(GOES[number], "%s: its ghost is elsewhere" % number.name):
            os.kill(first.pid, number)
            haunted.await_attached(haunted.ghosts[0], second)
        assert "clairvoyant" in second.members()[second.address]["tags"]
        os.kill(first.pid, signal.SIGCONT)
        assert haunted.finish(tasks) == [1, 1]


def test_what_ended_while_all_comrades_were_gone_is_told_to_the_first_that_is_back():
    with GhostCluster(2, 1) as haunted:
        first, second = haunted.nodes
        (ghost,) = haunted.ghosts
        tasks = haunted.begin(1)
        first.kill9()
        second.kill9()
        haunted.ledger.open_gate()
        log = ghost.home / "queue" / "db-wal"
        until("the end is on the ghost's disk", lambda: b"said\n" in log.read_bytes())
        ghost.kill9()
        ghost.start()
        second.start()
        assert haunted.finish(tasks) == [1]
        haunted.await_attached(ghost, second)
        ghost.kill9()
        until("lost", lambda: second.members()[ghost.address]["state"] == "lost")
        assert second.call("leoronic_nodes").count("\n" + ghost.address) == 1


def test_a_large_output_is_found_at_its_ghost_when_its_clairvoyant_is_gone():
    with GhostCluster(3, 1) as haunted:
        first, second, third = haunted.nodes
        task = second.add("head -c 200000 /dev/zero", "worker:tag ghost1")
        assert second.wait(task) == 0
        first.kill9()
        haunted.await_attached(haunted.ghosts[0], second, seen_by=third)
        assert third.output(task) == bytes(200000)  # by way of its new clairvoyant


def test_a_relay_that_is_killed_alone_costs_nothing():
    with GhostCluster(2, 2) as haunted:
        first = haunted.nodes[0]
        tasks = haunted.begin(4)
        (relay,), files = relays_of(first), "/proc/%d/fd" % first.pid
        before = len(os.listdir(files))
        os.kill(relay, signal.SIGKILL)
        until("another is started", lambda: relays_of(first) not in ([], [relay]))
        for ghost in haunted.ghosts:
            haunted.await_attached(ghost, first)
        assert haunted.finish(tasks) == [1] * 4
        until("nothing is left of it", lambda: len(os.listdir(files)) <= before)
        (relay,) = relays_of(first)
        first.kill9()
        until("it goes with main", lambda: not os.path.exists("/proc/%d" % relay))


def test_tasks_of_a_killed_ghost_and_of_a_stopped_one_run_elsewhere_14_70():
    with GhostCluster(2, 2) as haunted:
        second, ledger = haunted.nodes[1], haunted.ledger
        tasks = haunted.begin(4)
        victim, other = haunted.ghosts
        mine = {n for n, x in ledger.running().items() if victim.address in x.node}
        second.call("leoronic_add_tag", "spooky")
        at = time.time()
        victim.kill9()
        until("again", lambda: set(ledger.extra()) == mine)
        again = [line.at - at for line in ledger.lines("start") if line.at > at]
        assert len(mine) == 2 and min(again) > 1.0
        took("a ghost is killed: its tasks run elsewhere", max(again), 3)
        with within(2, "Ctrl-C of a ghost: it has ended"):
            assert other.end(signal.SIGINT) == 0
        until("all again", lambda: len(ledger.extra()) == 4)
        tries = haunted.finish(tasks, tasks)
        assert tries == [1, 1, 2, 2]  # handed back: that's no try


def test_a_ghost_can_be_drained_and_its_task_deleted_from_anywhere():
    with GhostCluster(2, 1) as haunted:
        second, address = haunted.nodes[1], haunted.ghosts[0].address
        name = second.members()[address]["name"]
        task = second.add("sleep 60", "worker:tag ghost1")
        until("it runs", lambda: second.state(task) == "running")
        second.call("leoronic_drain", name)
        until("it drains", lambda: second.members()[address]["state"] == "draining")
        late = second.add("echo late", "worker:tag ghost1")
        second.call("leoronic_del_task", task)
        until("it is stopped", lambda: second.members()[address]["running"] == 0)
        assert second.state(late) == "waiting"
        assert "the node is draining" in second.call("leoronic_why", late)
        second.call("leoronic_undrain", name)
        assert second.wait(late) == 0
        first, env = haunted.nodes[0], {"LEORONIC_HOME": str(haunted.ghosts[0].home)}
        assert second.ask("stop", first.address, env=env)[0] == 0  # its clairvoyant
        assert first.process.wait(PATIENCE_S) == 0


@pytest.mark.parametrize("setting", ["auto", "off"])
def test_a_core_is_the_relays_while_there_are_ghosts_if_the_user_lets_it(setting):
    with GhostCluster(1, 1, env={"LEORONIC_RELAY_CORE": setting}) as haunted:
        (node,) = haunted.nodes
        assert len(relays_of(node)) == 1
        assert node.members()[node.address]["cores"] == 4 - (setting == "auto")
        assert haunted.ghosts[0].stop() == 0
        until("the relay has ended", lambda: relays_of(node) == [])
        until("it is back", lambda: node.members()[node.address]["cores"] == 4)
        assert "clairvoyant" not in node.members()[node.address]["tags"]


def test_ghosts_of_one_machine_take_a_home_each_whatever_their_stdin_and_stdout_are():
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


def test_a_wait_ends_when_the_ghost_that_the_files_belong_to_is_lost():
    with GhostCluster(1, 1) as haunted:
        (node,), (ghost,) = haunted.nodes, haunted.ghosts
        env = {"LEORONIC_HOME": str(ghost.home)}
        words = ["--on", node.address, "sleep 1; head -c 20000000 /dev/zero >big"]
        node.ask("add", *words, cwd=ghost.directory, env=env)
        ghost.process.send_signal(signal.SIGSTOP)
        wait = "(sleep 3; kill -9 %d) & leoronic_wait" % ghost.process.pid
        assert node.sh(wait)[0] == 0
