"""Full and failing disks, deletions at awkward moments, and tasks that abuse a node.

tests/node/store/ covers failures of single calls of the store. tests/system/ covers
damaged, copied and empty disks, in test_crash.py and test_cluster.py.
"""

import os
import shutil
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.clusters.nodes import await_component, await_equal, of_user
from tests.support.figures import took, within
from tests.support.helpers import memory_of, processes_of, until
from tests.support.machines.netlab import NEVER, fill, run, small_disk
from tests.support.tiers import in_ci

LONG = "x" * 30000  # makes a command that needs disk space


def is_accepted(node, name, words):
    """Add a large task, which must be answered in 2 s; return whether it was added."""
    fields = ["1K", "1", "1K", "true", NEVER, "", "true " + LONG, name]
    with within(2, "full disks: an add is answered"):
        code, _, err = node.ask("add_task", *fields)
    assert code == 0 or (code == 1 and words in err.lower()), err
    return code == 0


@pytest.mark.parametrize("count", [in_ci(1), pytest.param(3, marks=pytest.mark.timed)])
def test_full_disks_refuse_adds_and_end_tasks_and_lose_nothing(lab, count):
    lan = lab(3, is_up=False)
    full, accepted, refused, i = lan.nodes[:count], [], 0, 0
    with ExitStack() as stack:
        disks = [stack.enter_context(small_disk(node, "16m")) for node in full]
        lan.start()
        tasks = lan.begin(6)
        fillers = [fill(disk) for disk in disks]
        while refused < 5 and i < 400:
            i += 1
            node = lan.nodes[i % 3]
            if is_accepted(node, "n%d" % i, b"nothing was added"):
                accepted.append("n%d" % i)
            else:
                refused += 1
                assert node in full
        assert refused == 5
        lan.ledger.open_gate()
        until("the tasks end", lambda: len(lan.ledger.lines("end")) == 6, 30)
        for filler in fillers:
            filler.unlink()
        until(
            "a full node has all tasks",
            lambda: set(accepted) <= set(full[0].states()),
            30,
        )
        assert is_accepted(full[0], "again", b"")
        rows = await_equal(lan.nodes, 30)
        assert sum(row["state"] == "done" for row in rows) == 6
        lan.ledger.check(tasks)


@pytest.mark.parametrize("how", [in_ci("no inodes"), "cleaned away"])
def test_a_node_whose_disk_fails_requeues_its_tasks_and_says_why(lab, how):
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


@pytest.mark.ci
def test_a_working_directory_that_becomes_read_only_fails_no_task(lab, request):
    lan = lab(2, is_up=False)
    bad, good = lan.nodes
    run("mount", "-t", "tmpfs", "none", str(bad.directory))
    request.addfinalizer(lambda: run("umount", "-l", str(bad.directory)))
    lan.start()
    run("mount", "-o", "remount,ro", str(bad.directory))
    assert good.wait(*good.add_all(["touch x && sleep 0.2"] * 20)) == 0
    assert "has become read-only" in bad.printed()


@pytest.mark.timed
def test_a_healthy_network_starts_each_of_a_thousand_tasks_once(lab):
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


def is_sleeping(pids):
    """Return whether one of these processes is the task that sleeps for 1000 s."""
    paths = [Path("/proc/%d/cmdline" % pid) for pid in pids]
    found = [path.read_bytes() for path in paths if path.exists()]
    return any(words.startswith(b"sleep\x001000") for words in found)


@pytest.mark.timed
def test_a_task_can_be_deleted_in_every_state(lab):
    lan = lab(3)
    first, second, third = lan.nodes
    delete = lambda task: second.ask("del_task", task)[0]  # noqa: E731
    waiting = first.add("true", NEVER)
    assert delete(waiting) == 0  # before it is granted
    running = first.add("trap '' TERM; sleep 1000", "worker:is old3")
    until("the task runs", lambda: is_sleeping(third.pids()))
    lan.unplug(third)
    until("the node is lost", lambda: len(first.ready()) == 2)
    assert delete(running) == 0
    lan.plug(third)
    with within(10, "deleted in the other half, healed: stopped"):
        until("the task is stopped", lambda: not is_sleeping(third.pids()))
    await_component(lan.nodes)
    finished = first.add("true")
    assert first.wait(finished) == 0
    until(
        "the second node knows it", lambda: second.state(finished) == "done"
    )  # within 50 ms
    assert delete(finished) == delete(running) == delete("nothing") == 1
    ids = [first.add(lan.ledger.task("race%d" % i, gated=True)) for i in range(20)]
    deleted = ["race%d" % i for i, task in enumerate(ids) if delete(task) == 0]
    known = len(lan.ledger.lines("start"))
    lan.ledger.open_gate()
    time.sleep(3)
    late = lan.ledger.lines("start")[known:] + lan.ledger.lines("end")
    assert deleted and not {line.task for line in late} & set(deleted)


def test_a_task_that_fills_the_disk_or_prints_more_than_it_holds_harms_no_other(lab):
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
        # A task may write anywhere, and the state directory is the worst place.
        filler = node.add("head -c 1G /dev/zero >'%s/filler'" % disk, here)
        assert node.wait(filler, seconds=60) == 1
        (disk / "filler").unlink()
        assert node.run("echo next", here) == b"next\n"
        await_equal(lan.nodes)


@pytest.mark.ci
def test_old_outputs_are_evicted_for_large_new_ones(lab):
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


@pytest.mark.parametrize(
    "command", [in_ci("wc -c <in"), "(echo; cat in) >out; wc -c <in"]
)
def test_files_of_finished_tasks_are_evicted_for_new_inputs_and_results(lab, command):
    lan = lab(1, is_up=False)
    (node,) = lan.nodes
    with small_disk(node, "200m"):
        lan.start()
        for _ in range(14):
            new_file(node.directory, "in", 20)
            assert node.call("leoronic_run", command) == "20000000\n"
        assert node.ask("doctor")[0] == 0


@pytest.mark.ci
def test_an_add_that_does_not_fit_leaves_the_space_free_for_the_next_one(lab):
    lan = lab(1, is_up=False)
    (node,) = lan.nodes
    with small_disk(node, "100m"):
        lan.start()
        for name in "abcde":
            new_file(node.directory, name, 30)
        copy = "--no-send", "--send"
        code, _, err = node.ask("run", *copy, "[a-d]", "cat a b c d | wc -c")
        assert code != 0 and b"No space left" in err
        assert node.call("leoronic_run", *copy, "[de]", "cat ? | wc -c") == "60000000\n"
        assert node.call("leoronic_run", "cat a b c d | wc -c") == "120000000\n"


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


@pytest.mark.ci
def test_the_doctor_reports_a_disk_before_it_is_full(lab):
    lan = lab(2, is_up=False)
    first, small = lan.nodes
    with small_disk(small, "100m") as disk:
        lan.start()
        assert first.ask("doctor")[0] == 0
        new_file(disk, "filler", 80)
        code, out, _ = first.ask("doctor")
        assert code == 1 and b"old2" in out and b"is nearly full" in out


# Unused uids, one for each test: the limit and the kill reach all processes of a user.
FORKER, KILLER = 61307, 61308
PROCESSES = 320
LIMITED = ["bash", "-c", 'ulimit -u %d; exec "$@"' % PROCESSES, "limited"]


def as_user(uid):
    return ["setpriv", f"--reuid={uid}", f"--regid={uid}", "--clear-groups"]


@pytest.mark.timed
def test_a_fork_bomb_ends_with_its_task_and_the_next_one_runs():
    node = of_user(FORKER, [*LIMITED, *as_user(FORKER)])
    node.env["LEORONIC_NICE"] = "19"  # Other programs share this machine.
    try:
        node.start()
        node.run("true")
        before = len(processes_of(node.home))
        task = node.add("bomb() { bomb | bomb & }; bomb; sleep 300")
        until("it forks", lambda: len(processes_of(node.home)) > 150)
        time.sleep(1)
        assert (
            len(processes_of(node.home)) < PROCESSES - 60
        )  # Some remain for the node.
        with within(5, "a fork bomb: leoronic_nodes answers"):
            assert node.ready() and node.add("true", NEVER, name="needs-a-thread")
        with within(10, "... all gone after leoronic_del_task", 10):
            node.call("leoronic_del_task", task)
            until(
                "its processes are gone", lambda: len(processes_of(node.home)) <= before
            )
        assert node.run("echo next") == b"next\n"
    finally:
        node.close()


def test_a_task_that_kills_all_of_its_users_processes_fails_after_five_nodes():
    node = of_user(KILLER, as_user(KILLER))
    # If the node dies during this call, the output is empty.
    has_failed = lambda: node.ask("get_queue", "--csv", "failed")[1].count(b"\n") > 1  # noqa: E731
    try:
        node.start()
        # `kill -1` spares its caller, which continues after its node has died.
        deadly = node.add("kill -9 -1; exec sleep 1000")
        until("the node is gone", lambda: not node.is_up())
        deaths = 0
        while not node.is_up():
            deaths += 1
            node.start()
            until(
                "the node dies or the task fails",
                lambda: not node.is_up() or has_failed(),
            )
        assert (deaths, node.row(deadly)["reason"]) == (5, "lost its node 5 times")
        assert node.run("echo next") == b"next\n"
    finally:
        node.close()
