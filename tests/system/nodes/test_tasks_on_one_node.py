"""How one real comrade runs tasks: order, resources, conditions, files and outputs."""

import os
import re
import shutil
import subprocess
import time

import pytest

from tests.support.clusters.nodes import Member, await_text
from tests.support.figures import took
from tests.support.helpers import is_alive, until

ANSWER_S = 2.0  # for a call, on a busy machine
GATE = "until [ -e go ]; do sleep 0.02; done"


@pytest.fixture(scope="module")
def shared_node():
    with Member(env={"LEORONIC_CORES": "2", "LEORONIC_MEMORY": "64M"}) as node:
        yield node


@pytest.fixture
def node(shared_node):
    """A node with two cores, an empty queue and an empty working directory."""
    node = shared_node
    yield node
    node.ask("del_task", "--yes", "all")
    until("no task runs", lambda: node.members()[node.address]["running"] == 0)
    until("the queue is empty", lambda: node.ask("clean") and not node.rows())
    assert node.sh("rm -rf ./*")[0] == 0


def open_gate(node):
    (node.directory / "go").touch()


@pytest.mark.medium
def test_tasks_end_with_the_exit_code_and_output_that_a_shell_gives_them(node):
    commands = ["echo hello", "ls nofile", "echo what's up"]
    ids = [node.add(c, memory="1024", storage="1024") for c in commands]
    assert node.wait(*ids) == 1  # Some have failed.
    states = [(row["state"], row["exit"]) for row in node.rows()]
    assert states == [("done", 0), ("failed", 2), ("failed", 2)]
    outputs = [(node.output(i), node.output(i, "--stderr")) for i in ids]
    bash = subprocess.run(["bash", "-c", commands[2]], stderr=subprocess.PIPE).stderr
    assert outputs[0] == (b"hello\n", b"") and outputs[2] == (b"", bash) and bash
    assert outputs[1][0] == b"" and b"nofile" in outputs[1][1]


def test_tasks_run_by_priority_and_then_in_the_order_they_were_added(node):
    node.add(GATE, cores="2")
    for priority in (-5, 0, 7):
        for n in range(4):
            command = "echo %d.%d >>order" % (priority, n)
            node.add(command, options="--priority %d" % priority, cores="2")
    open_gate(node)
    assert node.wait() == 0
    order = ["%d.%d" % (priority, n) for priority in (7, 0, -5) for n in range(4)]
    assert await_text(node, "order").split() == order


@pytest.mark.slow
def test_running_tasks_never_need_more_than_the_node_has(node):
    for needs, most in (
        ({}, 2),
        ({"concurrency": "false"}, 1),
        ({"cores": "2"}, 1),
        ({"memory": "40M"}, 1),
        ({"memory": "30M"}, 2),
    ):
        node.add(GATE, concurrency="false")
        meet = f"until [ $(grep -c begin log) -ge {most} ]; do sleep 0.02; done"
        for _ in range(4):
            node.add(f"echo begin >>log; {meet}; sleep 0.2; echo end >>log", **needs)
        open_gate(node)
        assert node.wait() == 0
        words = await_text(node, "log").split()
        running = [words[:n].count("begin") - words[:n].count("end") for n in range(9)]
        assert max(running) == most, needs
        node.sh("rm go log")


def test_conditions_of_the_queue_hold_a_task_back_until_they_are_true(node):
    gated = node.add(GATE + "; exit 3 # prepare-1", name="prepare-data")
    runs_after_failure = {
        "queue:is_first": True,
        "queue:all_with_cmd_done prepare-[0-9]+$": True,
        "queue:done prepare-d": True,
        "queue:all_with_cmd_ok prepare-[0-9]+$": False,
    }
    ids = [node.add("true", condition) for condition in runs_after_failure]
    assert node.run("echo young") == b"young\n"
    assert [node.state(task) for task in ids] == ["waiting"] * 4
    assert "prepare-data is running" in node.call("leoronic_why", ids[0])
    open_gate(node)
    assert node.wait(gated, *ids[:3]) == 1  # because `gated` has failed
    assert [node.state(task) == "done" for task in ids] == list(
        runs_after_failure.values()
    )
    assert "all_with_cmd_ok" in node.call("leoronic_why", ids[3])


def test_conditions_of_the_node_take_effect_when_they_become_true(node):
    own = "worker:has_command bash; worker:is 127.0.0.1; worker:is %s"
    name = node.members()["127.0.0.1"]["name"]
    assert node.run("echo ran", own % name) == b"ran\n"
    tagged = node.add("true", "worker:tag has_gpu")
    filed = node.add("cat data/set.csv", "worker:has_file data/set.csv")
    never = [
        node.add("true", "worker:" + x) for x in ("has_command no", "is 127.0.0.9")
    ]
    assert "worker:tag has_gpu: on no node" in node.call("leoronic_why", tagged)
    assert node.run("true") == b""
    assert {node.state(task) for task in (tagged, filed, *never)} == {"waiting"}
    node.call("leoronic_add_tag", "has_gpu", "b")
    assert node.wait(tagged) == 0 and node.call("leoronic_get_tags") == "b\nhas_gpu\n"
    node.call("leoronic_del_tag", "has_gpu", "b")
    later = node.add("true", "worker:tag has_gpu")
    (node.directory / "data").mkdir()
    (node.directory / "data" / "set.csv").write_text("1,2\n")
    assert node.wait(filed) == 0 and node.output(filed) == b"1,2\n"
    assert {node.state(task) for task in (later, *never)} == {"waiting"}


@pytest.mark.medium
def test_a_catastrophic_regex_freezes_nothing(node):
    for i in range(5):
        node.add(GATE + " # %s%d" % ("a" * 4000, i))
    conditional = node.add("true", "queue:all_with_cmd_done (a+)+$")
    for _ in range(5):
        began = time.monotonic()
        assert node.ask("get_tags")[0] == 0
        took("an answer", time.monotonic() - began, ANSWER_S, 0)
        node.add("true # %s!" % ("a" * 4000))
    assert node.state(conditional) == "waiting"
    open_gate(node)
    assert node.wait() == 0


def test_files_are_copied_under_unique_names_and_stay_only_if_changed(node):
    elsewhere = node.top / "else where"
    elsewhere.mkdir()
    script, data = elsewhere / "my tool.sh", elsewhere / "data.csv"
    script.write_text("#!/bin/bash\necho $0 my tool.sh; cat data.csv 2>&1\n")
    script.chmod(0o755)
    data.write_text("as added")
    data.chmod(0o640)
    command = GATE + "; echo >>data.csv; cat data.csv; stat -c %a data.csv; "
    command += "echo data.csv; './my tool.sh'; rm 'my tool.sh'; ls"
    files = "data.csv;%s" % script
    ids = [node.add(command, "", files, cwd=elsewhere) for _ in "12"]
    until("the tasks run", lambda: set(node.states().values()) == {"running"})
    data.write_text("changed since")
    open_gate(node)
    assert node.wait(*ids) == 0
    names = set()
    for task in ids:  # Each has its own copies.
        lines = node.output(task).decode().splitlines()
        assert lines[:2] == ["as added", "640"]
        assert lines[2].endswith(".csv") and lines[2] != "data.csv"
        # Names inside a file are not replaced.
        assert re.match(r"\./.+\.sh my tool\.sh$", lines[3])
        assert "No such file" in lines[4] and lines[2] in lines[5:]
        assert node.row(task)["files"] == ["data.csv", str(script)]
        names.add(lines[2])
    assert len(names) == 2 and set(os.listdir(str(node.directory))) == {"go", *names}
    assert data.read_text() == "changed since"
    shutil.rmtree(str(elsewhere))


@pytest.mark.parametrize(
    "files, command",
    [
        ("./run.sh", "./run.sh"),
        ("run.sh", "./run.sh"),
        ("bin/run.sh", "true && bin/run.sh"),
        ("./bin/run.sh", "env bin/run.sh"),
        ("HERE/run.sh", "HERE/run.sh"),
        ("../NAME/run.sh", "'../NAME/run.sh'"),
    ],
)
def test_a_script_among_the_files_runs_by_its_path(node, tmp_path, files, command):
    (tmp_path / "bin").mkdir()
    for script in (tmp_path / "run.sh", tmp_path / "bin/run.sh"):
        script.write_text("#!/bin/sh\necho ran")
        script.chmod(0o755)
    files, command = (
        text.replace("HERE", str(tmp_path)).replace("NAME", tmp_path.name)
        for text in (files, command)
    )
    assert node.run(command, files=files, cwd=tmp_path) == b"ran\n"
    assert os.listdir(str(node.directory)) == []


@pytest.mark.parametrize("options", ["", "--keep-names"])
@pytest.mark.parametrize(
    "command, ending, text",
    [
        ("echo y >>a.txt", "a.txt", "x\ny\n"),
        ("sed -i s/x/y/ a.txt; false", "a.txt", "y\n"),
        ("mv a.txt a.txt.old", "a.txt.old", "x\n"),
    ],
)
def test_what_a_task_makes_of_a_file_is_collected_under_a_telling_name(
    node, tmp_path, options, command, ending, text
):
    (tmp_path / "a.txt").write_text("x\n")
    node.wait(node.add(command, files="a.txt", options=options, cwd=tmp_path))
    node.call("leoronic_get_all_files", "all", cwd=tmp_path)
    (collected,) = (tmp_path / "all").glob("*/[!.]*")
    assert collected.name.endswith(ending) and collected.read_text() == text
    assert node.run("cat a.txt", files="a.txt", options=options, cwd=tmp_path) == b"x\n"


def test_keep_names_keeps_the_names_and_never_overwrites_a_file(node, tmp_path):
    (tmp_path / "in.txt").write_text("mine")
    add = dict(files="in.txt", options="--keep-names", cwd=tmp_path)
    assert node.run("cat in.txt; ls", **add) == b"minein.txt\n"
    assert os.listdir(str(node.directory)) == []
    there = node.directory / "in.txt"
    there.write_text("mine")  # An equal file is used, and stays.
    assert node.run("cat in.txt; ls", **add) == b"minein.txt\n"
    assert there.read_text() == "mine"
    there.write_text("other")
    task = node.add("cat in.txt", **add)
    assert node.run("true") == b"" and node.state(task) == "waiting"
    printed = node.call("leoronic_why", task)
    assert "in.txt is free or has the same content" in printed
    assert there.read_text() == "other"
    there.unlink()
    assert node.wait(task) == 0


def test_a_task_that_times_out_is_stopped_with_all_its_processes(node):
    command = "trap 'exit 0' TERM; sleep 600 & echo $! >pid; setsid sleep 600 & wait"
    task = node.add(command, options="--timeout 0.5")
    pid = await_text(node, "pid")
    assert node.wait(task) == 1 and not is_alive(int(pid))
    row = node.row(task)
    assert (row["state"], row["reason"]) == ("failed", "time-out after 0.5s")
    assert row["exit"] == 143  # although it trapped the signal and exited 0


def test_a_failed_task_is_retried_up_to_its_limit(node):
    command = "echo $LEORONIC_ATTEMPT | tee -a tries; [ $LEORONIC_ATTEMPT = 3 ]"
    assert node.run(command, options="--retries 4") == b"3\n"
    assert await_text(node, "tries").split() == ["1", "2", "3"]
    task = node.add("exit 9", options="--retries 1")
    assert node.wait(task) == 1
    row = node.row(task)
    assert (row["state"], row["attempt"], row["exit"]) == ("failed", 2, 9)


def test_changes_to_the_shell_do_not_reach_the_next_task(node):
    first = "mkdir sub; cd sub; umask 0; x=1; f() { :; }; export y=1; exec 9>&1; "
    first += "trap 'echo trapped' EXIT; set -f; ulimit -n 100; echo kept >file"
    assert node.run(first) == b"trapped\n"
    second = 'pwd; umask; echo "$x$y"; type f 2>/dev/null; trap -p; echo sub/*'
    for _ in "12":  # The node has two cores.
        out = node.run(second).decode().splitlines()
        assert out == [str(node.directory), "0022", "", "sub/file"]


@pytest.mark.medium
def test_outputs_are_exact_also_while_a_task_runs_and_after_a_restart(node):
    binary = bytes(range(256)) * 3 + b"no newline at the end"
    (node.directory / "blob").write_bytes(binary)
    task = node.add("cat blob; cat blob blob >&2")
    big = node.add("head -c 10485760 /dev/zero | tr '\\0' x; echo; echo small >&2")
    assert node.wait() == 0
    assert (node.output(task), node.output(task, "--stderr")) == (binary, binary * 2)
    assert node.output(big) == b"x" * 10485760 + b"\n"
    assert node.output(big, "--stderr") == b"small\n"
    node.restart()
    assert node.output(task) == binary and len(node.output(big)) == 10485761
    task = node.add("echo so far; echo wrong >&2; " + GATE)
    until("the task runs", lambda: node.state(task) == "running")
    until("the output so far is shown", lambda: node.output(task) == b"so far\n")
    assert node.output(task, "--stderr") == b"wrong\n"


def test_deleting_ends_a_waiting_or_a_running_task(node):
    waiting = node.add("touch ran", "worker:tag never")
    running = node.add("sleep 600 & echo $! >pid; setsid sleep 600 & wait")
    pid = await_text(node, "pid")
    assert node.ask("del_task", waiting, running) == (0, b"", b"")
    until("its process is gone", lambda: not is_alive(int(pid)))
    assert [node.state(task) for task in (waiting, running)] == ["deleted"] * 2
    code, _, err = node.ask("del_task", waiting)
    assert code == 1 and b"is already deleted" in err and node.wait(waiting) == 1
