"""Disks that are full, hang, or are a year old; and tasks that users shouldn't run.

What single calls of the store do when they fail is shown in its own tests; damaged,
copied and empty disks in test_crash.py and test_cluster.py.
"""

import os
import shutil
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.figures import took, within
from tests.support.helpers import memory_of, processes_of, until
from tests.support.netlab import NEVER, fill, run, small_disk
from tests.support.nodes import await_component, await_equal, of_user

LONG = "x" * 30000  # a command that takes room


def is_taken(node, name, words):
    """Add a task that takes room, within 2 s; say whether that was not refused."""
    fields = ["1K", "1", "1K", "true", NEVER, "", "true " + LONG, name]
    with within(2, "full disks: an add is answered"):
        code, _, err = node.ask("add_task", *fields)
    assert code == 0 or (code == 1 and words in err.lower()), err
    return code == 0


@pytest.mark.parametrize("count", [1, 3])
def test_full_disks_refuse_adds_and_end_tasks_and_lose_nothing_43_44(lab, count):
    lan = lab(3, is_up=False)
    full, taken, refused, i = lan.nodes[:count], [], 0, 0
    with ExitStack() as stack:
        disks = [stack.enter_context(small_disk(node, "16m")) for node in full]
        lan.start()
        tasks = lan.begin(6)
        fillers = [fill(disk) for disk in disks]
        while refused < 5 and i < 400:
            i += 1
            node = lan.nodes[i % 3]
            if is_taken(node, "n%d" % i, b"nothing was added"):
                taken.append("n%d" % i)
            else:
                refused += 1
                assert node in full
        assert refused == 5
        lan.ledger.open_gate()
        until("tasks end", lambda: len(lan.ledger.lines("end")) == 6, 30)
        for filler in fillers:
            filler.unlink()
        until("full ones have all", lambda: set(taken) <= set(full[0].states()), 30)
        assert is_taken(full[0], "again", b"")
        rows = await_equal(lan.nodes, 30)
        assert sum(row["state"] == "done" for row in rows) == 6
        lan.ledger.check(tasks)


@pytest.mark.parametrize("how", ["no inodes", "cleaned away"])
def test_a_disk_that_fails_hands_its_tasks_back_and_says_why(lab, how):
    lan = lab(2, is_up=False)
    bad, good = lan.nodes
    with small_disk(bad, "64m,nr_inodes=200") as disk:
        lan.start()
        script = "touch {1..200}" if how == "no inodes" else "rm -r ./*"
        subprocess.run(["bash", "-c", script], cwd=str(disk), stderr=subprocess.DEVNULL)
        tasks = good.add_all(["head -c 99999 /dev/zero; sleep 0.2"] * 20)
        assert good.wait(*tasks) == 0, good.rows()
        assert {row["node"] for row in good.rows()} == {good.name}
        assert "this node takes no tasks: " in bad.printed()
        assert b"old1: it takes no task: " in good.ask("doctor")[1]


def test_a_working_directory_that_becomes_read_only_fails_no_task(lab, request):
    lan = lab(2, is_up=False)
    bad, good = lan.nodes
    run("mount", "-t", "tmpfs", "none", str(bad.directory))
    request.addfinalizer(lambda: run("umount", "-l", str(bad.directory)))
    lan.start()
    run("mount", "-o", "remount,ro", str(bad.directory))
    assert good.wait(*good.add_all(["touch x && sleep 0.2"] * 20)) == 0
    assert "has become read-only" in bad.printed()


def test_a_healthy_network_starts_each_of_a_thousand_tasks_once_1(lab):
    lan = lab(4)
    tasks = []
    for i in range(4):
        tasks += lan.add(250, by=i, name="of%d-" % i)
    lan.finish(tasks)
    assert len(lan.leaders()) == 1
    ids = [lan.nodes[i % 4].add("true") for i in range(60)]
    assert lan.nodes[0].wait(*ids) == 0
    rows = [row for row in lan.nodes[0].rows() if row["id"] in ids]
    waits = sorted(row["started"] - row["added"] for row in rows)
    took("healthy: added to started, 95 %", waits[57], 0.05)


def sleeping(pids):
    """Say whether one of these processes is the task that sleeps for 1000 s."""
    paths = [Path("/proc/%d/cmdline" % pid) for pid in pids]
    found = [path.read_bytes() for path in paths if path.exists()]
    return any(words.startswith(b"sleep\x001000") for words in found)


def test_a_task_is_deleted_at_every_moment_54(lab):
    lan = lab(3)
    first, second, third = lan.nodes
    delete = lambda task: second.ask("del_task", task)[0]  # noqa: E731
    waiting = first.add("true", NEVER)
    assert delete(waiting) == 0  # before it is granted
    running = first.add("trap '' TERM; sleep 1000", "worker:is old3")
    until("it runs", lambda: sleeping(third.pids()))
    lan.unplug(third)
    until("it is away", lambda: len(first.ready()) == 2)
    assert delete(running) == 0
    lan.plug(third)
    with within(10, "deleted in the other half, healed: stopped"):
        until("it is stopped", lambda: not sleeping(third.pids()))
    await_component(lan.nodes)
    over = first.add("true")
    assert first.wait(over) == 0
    until("all know that", lambda: second.state(over) == "done")  # within 50 ms
    assert delete(over) == delete(running) == delete("nothing") == 1
    ids = [first.add(lan.ledger.task("race%d" % i, gated=True)) for i in range(20)]
    deleted = ["race%d" % i for i, task in enumerate(ids) if delete(task) == 0]
    known = len(lan.ledger.lines("start"))
    lan.ledger.open_gate()
    time.sleep(3)
    late = lan.ledger.lines("start")[known:] + lan.ledger.lines("end")
    assert deleted and not {line.task for line in late} & set(deleted)


def test_a_task_that_fills_the_disk_or_prints_more_than_it_holds_harms_no_other_57(lab):
    lan = lab(2, is_up=False)
    node, here = lan.nodes[0], "worker:is old1"
    with small_disk(node, "200m") as disk:
        lan.start()
        before = memory_of(node.pid)
        loud = node.add("head -c 10G /dev/zero", here)
        beside = [node.add("sleep 1; echo beside", here) for _ in range(3)]
        assert node.wait(*beside, seconds=120) == 0, node.told()
        assert node.wait(loud, seconds=200) == 0
        assert shutil.disk_usage(str(disk)).free > 100e6
        assert memory_of(node.pid) - before < 64
        said = node.sh("leoronic_get_output %s | tr -d '\\0'" % loud)[1]
        assert said.count(b"were dropped here") == 1
        # Its own working directory is as good a place: here it is the worst one.
        filler = node.add("head -c 1G /dev/zero >'%s/filler'" % disk, here)
        assert node.wait(filler, seconds=60) == 1
        (disk / "filler").unlink()
        assert node.run("echo next", here) == b"next\n"
        await_equal(lan.nodes)


def test_large_outputs_get_the_room_of_old_ones(lab):
    lan = lab(1, is_up=False)
    (node,) = lan.nodes
    with small_disk(node, "150m"):
        lan.start()
        for _ in range(12):
            assert len(node.run("head -c 20000000 /dev/urandom")) == 20000000
            for path in (node.home / "files").iterdir():
                os.utime(str(path), (0, path.stat().st_mtime - 3600))


def new_file(folder, name, megabytes):
    data = os.urandom(megabytes * 10**6)
    (folder / name).write_bytes(data)
    return data


@pytest.mark.parametrize("command", ["wc -c <in", "(echo; cat in) >out; wc -c <in"])
def test_new_inputs_and_results_get_the_room_of_finished_ones(lab, command):
    lan = lab(1, is_up=False)
    (node,) = lan.nodes
    with small_disk(node, "200m"):
        lan.start()
        for _ in range(14):
            new_file(node.directory, "in", 20)
            assert node.call("leoronic_run", command) == "20000000\n"
        assert node.ask("doctor")[0] == 0


def test_an_add_that_does_not_fit_leaves_the_room_to_the_next_one(lab):
    lan = lab(1, is_up=False)
    (node,) = lan.nodes
    with small_disk(node, "100m"):
        lan.start()
        for name in "abcde":
            new_file(node.directory, name, 30)
        code, _, err = node.ask("run", "cat a b c d | wc -c")
        assert code != 0 and b"No space left" in err
        assert node.call("leoronic_run", "cat d e | wc -c") == "60000000\n"


def test_a_comrade_with_a_small_disk_keeps_working_through_a_large_job(lab):
    lan = lab(3, is_up=False)
    first, small, _ = lan.nodes
    for node in lan.nodes:
        node.env["LEORONIC_CORES"] = "2"
    with small_disk(small, "100m") as disk:
        small.directory = disk / "work"  # its tasks write to the same disk
        small.directory.mkdir()
        lan.start()
        names = ["%d.in" % number for number in range(80)]
        inputs = {name: new_file(first.directory, name, 3) for name in names}
        command = "sleep 1; head -c 1000000 {} >{.}.out"
        first.call("leoronic_map", command, "--", *names, timeout=170)
        for name, data in inputs.items():
            result = (first.directory / name).with_suffix(".out")
            assert result.read_bytes() == data[:1000000]
        assert sum(row["node"] == small.name for row in first.rows()) >= 10
        assert "takes no tasks" not in small.printed()
        assert (
            first.call("leoronic_run", "--on", small.name, "wc -c <0.in") == "3000000\n"
        )


def test_the_doctor_reports_a_disk_before_it_is_full(lab):
    lan = lab(2, is_up=False)
    first, small = lan.nodes
    with small_disk(small, "100m") as disk:
        lan.start()
        assert first.ask("doctor")[0] == 0
        new_file(disk, "filler", 80)
        code, out, _ = first.ask("doctor")
        assert code == 1 and b"old2" in out and b"is nearly full" in out


USER = 61307  # nobody else's: the limit is one on all processes of a user
PROCESSES = 320
PREFIX = ["setpriv", "--reuid=%d" % USER, "--regid=%d" % USER, "--clear-groups"]
LIMITED = ["bash", "-c", 'ulimit -u %d; exec "$@"' % PROCESSES, "limited", *PREFIX]


def test_a_fork_bomb_ends_with_its_task_and_the_next_one_runs():
    node = of_user(USER, LIMITED)
    node.env["LEORONIC_NICE"] = "19"  # others use this machine
    try:
        node.start()
        node.run("true")
        before = len(processes_of(node.home))
        task = node.add("bomb() { bomb | bomb & }; bomb; sleep 300")
        until("it forks", lambda: len(processes_of(node.home)) > 150)
        time.sleep(1)
        assert len(processes_of(node.home)) < PROCESSES - 60  # there are some left
        with within(5, "a fork bomb: leoronic_nodes answers"):
            assert node.ready() and node.add("true", NEVER, name="needs-a-thread")
        with within(10, "... all gone after leoronic_del_task", 10):
            node.call("leoronic_del_task", task)
            until("all are gone", lambda: len(processes_of(node.home)) <= before)
        assert node.run("echo next") == b"next\n"
    finally:
        node.close()


def test_a_task_that_kills_all_of_its_user_is_given_up_after_five_nodes_56():
    node = of_user(USER, PREFIX)
    # A node that dies meanwhile says nothing.
    is_over = lambda: node.ask("get_queue", "--csv", "failed")[1].count(b"\n") > 1  # noqa: E731
    try:
        node.start()
        # The one that kills is spared by the system, and with nobody left it goes on.
        deadly = node.add("kill -9 -1; exec sleep 1000")
        until("the node is gone", lambda: not node.is_up())
        deaths = 0
        while not node.is_up():
            deaths += 1
            node.start()
            until("it is gone, or the task", lambda: not node.is_up() or is_over())
        assert (deaths, node.row(deadly)["reason"]) == (5, "lost its node 5 times")
        assert node.run("echo next") == b"next\n"
    finally:
        node.close()
