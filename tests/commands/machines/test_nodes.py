"""The commands about nodes: nodes, tags, drain, stop, top and doctor."""

import json
import select
import socket
from collections import Counter

import pytest

from commands.machines.nodes import HEADINGS
from commands.port.columns import width_of
from commands.tasks.doctor import findings
from tests.support.clusters.nodes import Cluster, await_component
from tests.support.clusters.real_ghosts import GhostCluster
from tests.support.fakes.offline_comrade import OfflineComrade
from tests.support.helpers import PATIENCE_S, until


@pytest.fixture
def comrade():
    return OfflineComrade()


def test_nodes_are_listed_as_a_table_or_as_json(comrade):
    comrade.add()
    comrade.ask("add_tag", "gpu", "big")
    clients = comrade.client("nodes"), comrade.client("nodes", "--json")
    comrade.advance(1)
    (head, line), whole = (client.answer.lines for client in clients)
    assert head.split() == HEADINGS
    assert line.split()[:5] == ["127.0.0.2", "old1", "comrade", "ready", "3/4"]
    assert line.split()[7:] == ["1", "big", "gpu"]
    (node,) = json.loads("".join(whole))
    names = "address name role state cores cores_free memory_free disk_free running "
    names += "tags clairvoyant version paused architecture view no_view resources speed"
    assert list(node) == names.split()
    assert (node["cores_free"], node["disk_free"] >> 20) == (3, 100 * 1024 - 1)


def test_tags_are_added_and_removed_and_an_invalid_one_changes_nothing(comrade):
    assert comrade.ask("add_tag", "b", "a", "é").code == 0
    answer = comrade.ask("del_tag", "a", "nope")
    assert answer.code == 1 and "no tag nope" in answer.err[0]
    for tag in ("", "a b", "a\nb", "\x1b", "-x", "x" * 201):
        codes = [comrade.ask(verb, "new", tag).code for verb in ("add_tag", "del_tag")]
        assert codes == [2, 2] and comrade.ask("get_tags").lines == ["b", "é"]


@pytest.mark.parametrize("name", [[], ["old1"], ["OLD1"], ["127.0.0.2"]])
def test_a_drained_node_takes_no_new_task_until_it_is_undrained(comrade, name):
    assert comrade.ask("drain", *name).code == 0
    text = comrade.add()
    assert (
        not comrade.started
        and "the node is draining" in comrade.ask("why", text).lines[1]
    )
    assert comrade.ask("undrain", *name).code == 0 and comrade.started
    assert "there is no node x. See: leoronic_nodes" in comrade.ask("drain", "x").err[0]


def test_a_paused_node_says_why_in_nodes_top_and_why(comrade):
    comrade.core.pausing.pause(None)
    comrade.settle()
    why = comrade.core.executor.offer["paused"]
    task = comrade.add()
    shown = [comrade.client(verb, tty="1") for verb in ("nodes", "top")]
    piped, as_json = comrade.client("nodes"), comrade.client("nodes", "--json")
    comrade.advance(0.5)
    assert b'"paused": "leoronic_pause was called"' in as_json.answer.out
    assert why and all(f"  paused: {why}" in x.answer.out.decode() for x in shown)
    assert len(piped.answer.lines) == 2 and piped.answer.lines[1].split()[3] == "paused"
    assert piped.answer.err == [f"leoronic: old1 is paused: {why}"]
    assert f"old1: it is paused ({why})" in comrade.ask("why", task).lines[1]


def test_drain_waits_for_running_tasks_or_returns_124_and_keeps_draining(comrade):
    task = comrade.add()
    short, long = (comrade.client("drain", "--timeout", t) for t in ("10", "1h"))
    comrade.advance(9.9)
    assert short.answer.code is None
    comrade.advance(0.2)
    assert short.answer.code == 124 and "1 task still running" in short.answer.err[0]
    assert long.answer.code is None and comrade.core.executor.offer["draining"]
    comrade.end(task)
    comrade.advance(2)
    assert long.answer == (0, b"", [], [])


def test_the_advice_after_the_timeout_names_the_drained_node(comrade):
    comrade.add()
    client = comrade.client("drain", "--timeout", "1", "old1")
    comrade.advance(2)
    assert client.answer.err[0].endswith("undrain old1")


def test_a_wrong_timeout_drains_nothing(comrade):
    assert comrade.ask("drain", "--timeout", "soon").code == 2
    assert not comrade.core.executor.offer["draining"]


def test_the_live_view_fits_the_screen_and_is_drawn_each_second(comrade):
    for n in range(40):
        comrade.add(f"echo {n} " + "日" * 50)
    client = comrade.client("top", tty="1", columns="70")
    comrade.advance(3.5)
    frames = client.answer.out.decode().split("\033[H")[1:]
    assert len(frames) == 4
    lines = frames[-1].replace("\033[J\n", "").split("\033[K\n")
    assert len(lines) <= 23 and max(map(width_of, lines)) <= 70
    assert lines[0] == "1 job running; 4 of 4 cores busy; 1 machine"
    assert [lines[n].split()[0] for n in (2, 5, 8)] == ["JOB", "MACHINE", "TASK"]
    assert lines[9].startswith("echo 0") and "1-aaaaaaaa" in lines[9]
    assert len(comrade.ask("top").lines) == 6 + 28 + 1


def node(number):
    """Return the health report of a comrade that has links to all three."""
    found = dict(id=f"id{number}", name=f"old{number}", address=f"10.0.0.{number}")
    found.update(version="1.0", wall=1.0, ahead=0.0, ahead_error=0.0, port=7117)
    found.update(stuck="")
    found.update(hears=["id1", "id2", "id3"], failing=[], strange={})
    return found


@pytest.mark.parametrize(
    "name, value, text, remedy",
    [
        ("wall", ..., "it does not answer", "ping -c 3 10.0.0.1"),
        ("hears", ["id2"], "no link with old3", "on old1: nc -vz 10.0.0.3 7117"),
        ("version", "0.9", "Leoronic 0.9 is behind old2's 1.0", "copy the newer"),
        ("ahead", 7200.0, "its clock is 2h00m ahead of old3's", "on old1: sudo date"),
        ("problems", [["a database was set aside", "ls"]], "was set aside", "ls"),
        (
            "undelivered",
            {"t": ["t: refused", "Fetch them with: leoronic_get t"]},
            "1 task were not delivered",
            "leoronic_get t",
        ),
        ("stuck", "it is read-only", "takes no task: it is read-only", "dmesg"),
        ("failing_runs", ["old1"], "its recent runs failed", "leoronic_drain old1"),
        ("never", {"t": "p failed"}, "1 task can't start, such as t: p", "why t"),
        (
            "failing",
            [["10.0.0.9", "refused"]],
            "9: Leoronic is not running",
            "leoronic_join 10.0.0.9",
        ),
        (
            "strange",
            {"10.0.0.9": ["it is old", "update"]},
            "not a node of this",
            "update",
        ),
    ],
)
def test_doctor_reports_each_problem_once_with_its_fix(name, value, text, remedy):
    nodes = [node(1), node(2), node(3)]
    nodes[0].update({name: value})
    if value is ...:
        del nodes[0][name]
    assert not list(findings(nodes[1], nodes))
    ((problem, fix),) = findings(nodes[0], nodes)
    assert text in problem and remedy in fix


def test_doctor_expects_no_dial_to_a_machine_behind_nat():
    nodes = [node(1), node(2), node(3)]
    for laptop in nodes[:2]:
        laptop.update(behind_nat=True, hears=[nodes[2]["id"]])
    assert not any(findings(one, nodes) for one in nodes)
    del nodes[0]["wall"]
    ((_, fix),) = findings(nodes[0], nodes)
    assert "behind NAT" in fix and "ping" not in fix


def test_versions_are_compared_as_numbers():
    old, new = dict(node(1), version="1.9"), dict(node(2), version="1.10")
    assert len(findings(old, [old, new])) == 1 and not findings(new, [old, new])


def test_doctor_blames_the_one_wrong_clock_of_three_but_neither_of_two():
    clocks = [node(1), node(2), node(3)]
    clocks[1]["ahead"], clocks[2]["ahead"] = -90.0, -91.0
    found = [list(findings(one, clocks)) for one in clocks]
    assert found[1:] == [[], []] and "1m30s ahead of old2's" in found[0][0][0]
    ((_, fix),) = findings(clocks[0], clocks[:2])
    assert "on the one that is wrong: sudo date" in fix


@pytest.mark.parametrize("ahead, count", [(2.4, 0), (-2.4, 0), (5.0, 1), (-5.0, 1)])
def test_doctor_does_not_take_a_slow_answer_for_a_wrong_clock(ahead, count):
    clocks = [node(1), dict(node(2), ahead=ahead, ahead_error=2.4)]
    assert sum(len(findings(one, clocks)) for one in clocks) == count


@pytest.mark.slow
def test_doctor_notices_a_killed_node_and_stop_all_ends_a_real_cluster():
    with GhostCluster(2, 1, first=61) as cluster:
        first, second = cluster.nodes
        (ghost,) = cluster.ghosts
        for env in ({}, {"LEORONIC_HOME": str(ghost.home)}):
            answer = first.sh("leoronic_doctor", env=env)
            assert answer == (0, b"3 nodes, all is well\n", b"")
        assert first.sh(f"leoronic_stop {ghost.address}") == (0, b"", b"")
        assert ghost.process.wait(PATIENCE_S) == 0
        second.kill9()
        until("lost", lambda: first.members()[second.address]["state"] == "lost")
        code, out, err = first.sh("leoronic_doctor")
        assert (code, err) == (1, b"") and b"ping -c 3 " in out, out
        second.start()
        until("ready", lambda: first.members()[second.address]["state"] == "ready")
        assert first.sh("leoronic_stop all") == (0, b"", b"")
        assert second.process.wait(PATIENCE_S) == first.process.wait(PATIENCE_S) == 0


def listening(address):
    listener = socket.socket()
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    listener.bind(address)
    listener.listen()
    listener.settimeout(PATIENCE_S)
    return listener


@pytest.mark.slow
def test_an_address_that_a_comrade_has_left_is_not_dialled_for_ever():
    with Cluster(2) as cluster:
        here, moved = cluster.nodes
        old = moved.address, moved.port
        for node in cluster.nodes:
            node.stop()
        # Each round of dials includes this peer, which never answers.
        recorder = "127.0.0.48", cluster.port
        here.env["LEORONIC_PEERS"] = recorder[0]
        here.start()
        moved.address = moved.env["LEORONIC_ADDRESS"] = "127.0.0.49"
        moved.env["LEORONIC_PEERS"] += " " + recorder[0]
        moved.start()
        await_component(cluster.nodes)
        with listening(old) as left, listening(recorder) as peer:
            rounds = Counter()
            while min(rounds[here.address], rounds[moved.address]) < 2:
                link, (source, _) = peer.accept()
                link.close()
                rounds[source] += 1
            assert not select.select([left], [], [], 0)[0]


@pytest.mark.slow
def test_a_lost_node_can_be_forgotten():
    with Cluster(2) as cluster:
        first, second = cluster.nodes
        second.kill9()
        until("lost", lambda: first.members()[second.address]["state"] == "lost")
        first.call("leoronic_leave", "--forget", second.address)
        assert list(first.members()) == [first.address]


@pytest.mark.parametrize("count", [0, 3, 30])
def test_a_terminal_shows_every_tag(comrade, count):
    tags = ["gpu", *(f"feature_{n}" for n in range(count))]
    comrade.ask("add_tag", *tags)
    client = comrade.client("nodes", tty="1")
    comrade.advance(1)
    lines = [line for line in client.answer.lines if "programs" not in line]
    assert max(map(width_of, lines)) <= 80 and (len(lines) > 2) == bool(count)
    assert " ".join(lines).split()[-len(tags) :] == sorted(tags)
