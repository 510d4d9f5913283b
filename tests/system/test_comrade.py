"""One real node, whole: what a stranger with one old computer sees of it.

A comrade started by `bash leoronic`, asked through leoronic_utilities in a real bash.
Its parts have their own tests; these check what users are promised, from end to end.
"""

import os
import pty
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support import nodes, requires
from tests.support.figures import took
from tests.support.helpers import (
    PATIENCE_S,
    copy_program,
    free_port,
    is_alive,
    processes_of,
    until,
)
from tests.support.nodes import Member, of_user

STOP_S = 2.0  # A node exits within this time
SLACK_S = 2.0  # what a busy machine may add to that
KILLED_S = 1.0  # D13: a killed comrade's tasks are gone by then
MARKED_PLACE = "# leoronic_add_tag has_gpu\n"
GATE = "until [ -e go ]; do sleep 0.02; done"
needs_root = pytest.mark.skipif(os.getuid() != 0, reason="needs root")


@pytest.fixture
def new():
    """A node of two cores that the test starts."""
    one = Member(env={"LEORONIC_CORES": "2", "LEORONIC_MEMORY": "64M"})
    yield one
    one.ask("stop")
    one.close()


@pytest.fixture
def node(new):
    new.start()
    return new


def open_gate(node):
    (node.directory / "go").touch()


def text_in(node, name, text="\n"):
    """Wait for a file in the working directory that holds text; give it all."""
    path = node.directory / name
    until(name, lambda: path.exists() and text in path.read_text())
    return path.read_text()


def program(node, *arguments, **settings):
    """Run `bash leoronic` until it ends; give code, stdout, stderr."""
    done = subprocess.run(
        [*node.command(), *arguments],
        cwd=str(node.directory),
        env=dict(node.env, **settings),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        timeout=60,
    )
    return done.returncode, done.stdout, done.stderr


def test_the_ready_line_names_node_address_cores_memory_and_comrades(node):
    row = node.members()["127.0.0.1"]
    line = "leoronic: %s is ready at 127.0.0.1:%d, 2 cores, 64M of memory; "
    line += "no other comrade was found yet\n"
    assert line % (row["name"], node.port) in node.printed()
    free = shutil.disk_usage(str(node.directory)).free
    assert abs(row["disk_free"] - free) < free // 2 + (64 << 20) and row["memory_free"]


SLOW_DISK = """
import time
def free_bytes(directory, _free=free_bytes):
    time.sleep(1)
    return _free(directory)
"""


def test_it_is_ready_only_when_it_has_measured_a_slow_disk(new, tmp_path):
    new.program = copy_program(tmp_path / "program")
    with open(str(new.program / "node/running/disks.py"), "a") as file:
        file.write(SLOW_DISK)
    new.start()
    assert new.members()["127.0.0.1"]["disk_free"] > 0


def test_help_and_version_say_what_is_in_force_and_start_nothing(new):
    new.env.update(LEORONIC_TAGS="has_gpu fast", LEORONIC_MEMORY="512M")
    code, out, err = program(new, "--help")
    assert (code, err) == (0, b"") or b"psutil" in err
    names = "HOME ADDRESS PORT PEERS DISCOVERY COOKIE_FILE CORES MEMORY TAGS RELAY_CORE"
    found = ["LEORONIC_" + name for name in names.split()]
    found += [str(new.home), str(new.port), "has_gpu fast", "512M", "off"]
    assert [text for text in found if text not in out.decode()] == []
    code, out, _ = program(new, "--version")
    assert code == 0 and re.match(rb"leoronic \d+\.\d+\n$", out)
    assert not new.home.exists() and os.listdir(str(new.directory)) == []


CLOSED = ["<&-", ">&-", "2>&-", "<&- >&- 2>&-", ">/dev/full", "2>/dev/full"]


@pytest.mark.parametrize("redirection", CLOSED)
def test_it_starts_whatever_stdin_stdout_and_stderr_are(new, redirection):
    start = 'bash "%s/leoronic" %%s >told 2>&1 %s' % (new.program, redirection)
    for script in (start % "--background", start % "" + " &"):
        assert new.sh(script)[0] == 0
        until(script, lambda: new.ask("get_tags")[0] == 0)
        assert new.run("echo hi; echo ho >&2; cat") == b"hi\n"
        told = (new.directory / "told").read_text()
        assert "Traceback" not in told and "ignored" not in told
        assert new.ask("stop")[0] == 0


def test_what_stdout_does_not_take_is_told(new):
    for option in ("--help", "--version"):
        start = 'bash "%s/leoronic" %s >/dev/full' % (new.program, option)
        code, _, err = new.sh(start)
        full = b"leoronic: cannot write to stdout: No space left on device"
        assert code == 111 and full in err and b"ignored" not in err


WRONG_STARTS = [
    ("LEORONIC_PORT=abc", "", 100, b"LEORONIC_PORT is abc; it must be"),
    ("LEORONIC_ADDRESS=127.0.0", "", 100, b"LEORONIC_ADDRESS is 127.0.0;"),
    ("", "--what", 100, b"--what"),
    ("", "--background x", 100, b"usage: bash leoronic"),
    ("LEORONIC_HOME=/proc/nowhere", "", 111, b"/proc/nowhere"),
    ("LEORONIC_HOME=/dev/null", "", 111, b"/dev/null"),
]


def test_a_wrong_start_says_what_is_wrong_and_exits_100_or_111(new):
    for setting, words, code, text in WRONG_STARTS:
        settings = dict([setting.split("=")] if setting else [])
        found, out, err = program(new, *words.split(), **settings)
        assert (found, out) == (code, b"") and text in err, text
        assert b"Traceback" not in err and b"Errno" not in err


@pytest.mark.parametrize("words", [[], ["--background"]])
def test_beside_a_running_one_it_names_the_process_or_the_port(node, words):
    task = node.add("sleep 600")
    until("it runs", lambda: node.state(task) == "running")
    kept = [node.home / name for name in ("lock", "control", "queue/db")]
    before = [path.read_bytes() for path in kept]
    code, out, err = program(node, *words)
    assert (code, out) == (100, b"") and b"in use by process %d;" % node.pid in err
    code, out, err = program(node, *words, LEORONIC_HOME=str(node.top / "other"))
    port = b"cannot listen on port %d" % node.port
    assert (code, out) == (111, b"") and port in err
    assert b"LEORONIC_PORT" in err and b"Errno" not in err
    assert [path.read_bytes() for path in kept] == before
    assert node.row(task)["attempt"] == 1 and node.state(task) == "running"


def test_in_the_background_it_outlives_its_terminal(new):
    script = 'bash "%s/leoronic" --background; echo code $?; read _' % new.program
    pid, terminal = pty.fork()
    if pid == 0:  # a shell in a terminal
        os.chdir(str(new.directory))
        os.execvpe("bash", ["bash", "-c", script], new.env)
    shown = b""
    while b"code " not in shown:
        shown += os.read(terminal, 4096)
    text = shown.decode().replace("\r", "")
    assert "code 0" in text and " is ready at 127.0.0.1:%d," % new.port in text
    comrade, log = re.findall(r"leoronic: pid (\d+), log (.*)", text)[0]
    assert log == str(new.home / "log")
    os.close(terminal)  # the window is closed: HUP to all in its session
    os.waitpid(pid, 0)
    assert new.run("echo alive") == b"alive\n"
    assert os.getsid(int(comrade)) == int(comrade)
    with Member("127.0.0.2", new.port, [new.address]):
        until("it is met", lambda: len(new.ready()) == 2)
    assert new.ask("stop") == (0, b"", b"")
    until("it has stopped", lambda: not is_alive(comrade))
    logged = (new.home / "log").read_text()
    assert logged.endswith(" stopped\n") and logged.count("has joined") == 1


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
def test_a_signal_hands_its_tasks_back_and_exits_0_in_time(node, number):
    stubborn = node.add("trap '' TERM INT HUP; echo $$ >pid; sleep 600; sleep 600")
    gentle = node.add("sleep 600")
    pid = text_in(node, "pid")
    until("it runs", lambda: node.state(gentle) == "running")
    began = time.monotonic()
    assert node.end(number) == 0
    took("a stop", time.monotonic() - began, STOP_S, SLACK_S)
    assert not is_alive(int(pid)) and processes_of(node.home) == []
    assert node.ask("nodes")[0] == 3
    node.start()
    until("they run", lambda: set(node.states().values()) == {"running"})
    # Handed back, not lost: the attempt doesn't count.
    assert [node.row(task)["attempt"] for task in (stubborn, gentle)] == [1, 1]


def test_leoronic_stop_stops_it_as_a_signal_does(node):
    task = node.add("sleep 600")
    until("it runs", lambda: node.state(task) == "running")
    began = time.monotonic()
    assert node.ask("stop") == (0, b"", b"") and node.process.wait(PATIENCE_S) == 0
    took("a stop, with a task that obeys TERM", time.monotonic() - began, STOP_S, 0)
    assert not (node.home / "control").exists()
    code, out, err = node.ask("get_queue")
    assert (code, out) == (3, b"") and b"bash leoronic" in err


def test_a_signal_before_it_is_ready_ends_it_without_a_traceback(new):
    python = [new.env["LEORONIC_PYTHON"], "-E", "-X", "utf8"]
    for delay_s in (0.1, 0.2, 0.3):  # wherever in its start that is
        process = subprocess.Popen(
            [*python, str(new.program / "comrade.py")],
            cwd=str(new.directory),
            env=new.env,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        time.sleep(delay_s)
        process.send_signal(signal.SIGTERM)
        _, err = process.communicate(timeout=PATIENCE_S)
        assert process.returncode in (0, -signal.SIGTERM) and b"Traceback" not in err


def test_lines_at_the_marked_place_run_in_a_plain_bash_once_it_is_up(new, tmp_path):
    new.program = copy_program(tmp_path / "a copy of leoronic")
    launcher = new.program / "leoronic"
    lines = "leoronic_add_tag has_gpu\nfalse\necho $unset said $-; pwd >where\n"
    lines += "umask >mask\nsleep 600 # is ended with the comrade\n"
    assert MARKED_PLACE in launcher.read_text()
    text = launcher.read_text().replace(MARKED_PLACE, MARKED_PLACE + lines)
    launcher.write_text(text)
    new.start()
    assert text_in(new, "mask").strip().endswith("022")
    assert new.call("leoronic_get_tags") == "has_gpu\n"
    assert text_in(new, "where") == "%s\n" % new.directory
    assert "said hB\n" in new.printed()


@needs_root
def test_it_runs_as_any_user_from_a_folder_that_is_read_only():
    prefix = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
    node = of_user(65534, prefix)
    try:
        del node.env["LEORONIC_COOKIE_FILE"]
        (node.top / "cookie").rename(node.program / ".leoronic_cookie")
        for path in [node.program, *node.program.rglob("*")]:
            path.chmod(0o500 if path.is_dir() else 0o400)
        listed = sorted(os.listdir(str(node.program)))
        node.start()
        assert node.run("id -u") == b"65534\n"
        (node.directory / "a file").write_text("kept")
        assert node.run("cat 'a file'", "", "a file") == b"kept"
        assert node.stop() == 0
        assert sorted(os.listdir(str(node.program))) == listed
    finally:
        node.close()


def test_it_starts_with_an_empty_environment_and_no_home(new):
    for name in ("PATH", "HOME", "LC_ALL", "LEORONIC_PEERS"):
        del new.env[name]
    new.prefix = [shutil.which("env") or "/usr/bin/env", "PATH=/usr/bin:/bin"]
    new.start()
    path = b"/usr/bin:/bin:" + bytes(new.program)  # for leoronic_utilities
    assert new.run('echo "$HOME-$PATH"') == b"-%s\n" % path


@needs_root
def test_a_renamed_host_finds_its_queue_and_the_utilities_find_it(new):
    new.env["LEORONIC_HOME"] = ""
    new.start()
    new.add("true", name="kept")
    new.stop()
    rename = 'hostname another && exec "$@"'
    new.prefix = ["unshare", "--uts", "sh", "-c", rename, "sh"]
    new.start()
    assert "another is ready" in new.printed()
    assert new.sh("leoronic_wait kept; leoronic_get_output kept") == (0, b"", b"")


@needs_root
def test_no_network_is_needed(new):
    requires.programs("ip")
    if subprocess.call(["unshare", "-n", "ip", "link", "set", "lo", "up"]):
        pytest.skip("no network namespaces here")
    del new.env["LEORONIC_ADDRESS"]
    new.prefix = ["unshare", "-n"]
    script = 'ip link set lo up; bash "%s/leoronic" --background || exit\n'
    script += "leoronic_add_task 1K 1 1K true '' '' 'echo alone' && leoronic_wait &&"
    script += "leoronic_get_output last; leoronic_stop"
    code, out, err = new.sh(script % new.program)
    assert code == 0 and out.endswith(b"\nalone\n"), (out, err)


def test_the_three_tasks_of_the_seed_end_as_they_do_in_a_shell(node):
    seed = ["echo hello", "ls nofile", "echo what's up"]
    ids = [node.add(c, memory="1024", storage="1024") for c in seed]
    assert node.wait(*ids) == 1  # some failed
    states = [(row["state"], row["exit"]) for row in node.rows()]
    assert states == [("done", 0), ("failed", 2), ("failed", 2)]
    said = [(node.output(i), node.output(i, "--stderr")) for i in ids]
    bash = subprocess.run(["bash", "-c", seed[2]], stderr=subprocess.PIPE).stderr
    assert said[0] == (b"hello\n", b"") and said[2] == (b"", bash) and bash
    assert said[1][0] == b"" and b"nofile" in said[1][1]


def test_tasks_run_in_the_order_of_priority_and_then_of_their_adding(node):
    node.add(GATE, cores="2")
    for priority in (-5, 0, 7):
        for n in range(4):
            command = "echo %d.%d >>order" % (priority, n)
            node.add(command, options="--priority %d" % priority, cores="2")
    open_gate(node)
    assert node.wait() == 0
    order = ["%d.%d" % (priority, n) for priority in (7, 0, -5) for n in range(4)]
    assert text_in(node, "order").split() == order


def test_no_more_runs_at_once_than_the_node_has(node):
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
        words = text_in(node, "log").split()
        running = [words[:n].count("begin") - words[:n].count("end") for n in range(9)]
        assert max(running) == most, needs
        node.sh("rm go log")


def test_conditions_of_the_queue_hold_a_task_back_until_they_are_true(node):
    gated = node.add(GATE + "; exit 3 # prepare-1", name="prepare-data")
    wants = {  # whether it runs though that one failed
        "queue:is_first": True,
        "queue:all_with_cmd_done prepare-[0-9]+$": True,
        "queue:done prepare-d": True,
        "queue:all_with_cmd_ok prepare-[0-9]+$": False,
    }
    ids = [node.add("true", condition) for condition in wants]
    assert node.run("echo young") == b"young\n"
    assert [node.state(task) for task in ids] == ["waiting"] * 4
    assert "prepare-data is running" in node.call("leoronic_why", ids[0])
    open_gate(node)
    assert node.wait(gated, *ids[:3]) == 1  # as gated failed
    assert [node.state(task) == "done" for task in ids] == list(wants.values())
    assert "all_with_cmd_ok" in node.call("leoronic_why", ids[3])


def test_conditions_of_the_node_take_effect_when_they_come_true(node):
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


def test_a_catastrophic_regex_freezes_nothing(node):
    for i in range(5):
        node.add(GATE + " # %s%d" % ("a" * 4000, i))
    evil = node.add("true", "queue:all_with_cmd_done (a+)+$")
    for _ in range(5):
        began = time.monotonic()
        assert node.ask("get_tags")[0] == 0
        took("an answer", time.monotonic() - began, SLACK_S, 0)
        node.add("true # %s!" % ("a" * 4000))
    assert node.state(evil) == "waiting"
    open_gate(node)
    assert node.wait() == 0


def test_files_are_copied_under_new_names_and_cleared_away(node):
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
    until("they run", lambda: set(node.states().values()) == {"running"})
    data.write_text("changed since")
    open_gate(node)
    assert node.wait(*ids) == 0
    names = set()
    for task in ids:  # each has copies of its own
        lines = node.output(task).decode().splitlines()
        assert lines[:2] == ["as added", "640"]
        assert lines[2].endswith(".csv") and lines[2] != "data.csv"
        assert re.match(
            r"\./.+\.sh my tool\.sh$", lines[3]
        )  # inside nothing is changed
        assert "No such file" in lines[4] and lines[2] in lines[5:]
        assert node.row(task)["files"] == ["data.csv", str(script)]
        names.add(lines[2])
    assert len(names) == 2 and os.listdir(str(node.directory)) == ["go"]
    assert data.read_text() == "changed since"
    shutil.rmtree(str(elsewhere))


def test_keep_names_keeps_them_and_never_overwrites(node, tmp_path):
    (tmp_path / "in.txt").write_text("mine")
    add = dict(files="in.txt", options="--keep-names", cwd=tmp_path)
    assert node.run("cat in.txt; ls", **add) == b"minein.txt\n"
    assert os.listdir(str(node.directory)) == []
    there = node.directory / "in.txt"
    there.write_text("mine")  # of the same content: used and left
    assert node.run("cat in.txt; ls", **add) == b"minein.txt\n"
    assert there.read_text() == "mine"
    there.write_text("other")
    task = node.add("cat in.txt", **add)
    assert node.run("true") == b"" and node.state(task) == "waiting"
    told = node.call("leoronic_why", task)
    assert "in.txt is free or has the same content" in told
    assert there.read_text() == "other"
    there.unlink()
    assert node.wait(task) == 0


def test_a_task_over_its_time_is_stopped_with_all_that_it_started(node):
    command = "trap 'exit 0' TERM; sleep 600 & echo $! >pid; setsid sleep 600 & wait"
    task = node.add(command, options="--timeout 0.5")
    pid = text_in(node, "pid")
    assert node.wait(task) == 1 and not is_alive(int(pid))
    row = node.row(task)
    assert (row["state"], row["reason"]) == ("failed", "time-out after 0.5s")
    assert row["exit"] == 143  # it never reports success


def test_a_task_is_tried_again_as_often_as_it_may(node):
    command = "echo $LEORONIC_ATTEMPT | tee -a tries; [ $LEORONIC_ATTEMPT = 3 ]"
    assert node.run(command, options="--retries 4") == b"3\n"
    assert text_in(node, "tries").split() == ["1", "2", "3"]
    task = node.add("exit 9", options="--retries 1")
    assert node.wait(task) == 1
    row = node.row(task)
    assert (row["state"], row["attempt"], row["exit"]) == ("failed", 2, 9)


def test_a_task_has_its_nodes_environment_and_umask_and_can_add_tasks(new):
    new.env["OF_THE_NODE"] = "a b\nc"
    mask = os.umask(0o027)
    try:
        new.start()
    finally:
        os.umask(mask)
    assert new.run('umask; echo "$OF_THE_NODE"; touch x') == b"0027\na b\nc\n"
    assert (new.directory / "x").stat().st_mode & 0o777 == 0o640
    assert new.run("cat -; read; echo $?") == b"1\n"  # stdin is empty
    names = "TASK_ID ATTEMPT NODE CORES MEMORY STORAGE HOME".split()
    command = "printf '%s\\n' " + " ".join('"$LEORONIC_%s"' % n for n in names)
    command += ' "$OMP_NUM_THREADS"; pwd'
    out = new.run(command, name="t", memory="2K", cores="2", storage="3K")
    name, home = new.members()[new.address]["name"], str(new.home)
    wanted = ["t", "1", name, "2", "2048", "3072", home, "2", str(new.directory)]
    assert out.decode().splitlines() == wanted
    add = (
        "source leoronic_utilities; leoronic_add_task 1K 1 1K true '' '' 'echo within'"
    )
    child = new.run(add).decode().strip()
    assert new.wait(child) == 0 and new.output(child) == b"within\n"


def test_what_a_task_changes_is_gone_for_the_next(node):
    first = "mkdir sub; cd sub; umask 0; x=1; f() { :; }; export y=1; exec 9>&1; "
    first += "trap 'echo trapped' EXIT; set -f; ulimit -n 100; echo kept >file"
    assert [node.run(first) for _ in "1"] == [b"trapped\n"]
    second = 'pwd; umask; echo "$x$y"; type f 2>/dev/null; trap -p; echo sub/*'
    for _ in "12":  # wherever the first was
        out = node.run(second).decode().splitlines()
        assert out == [str(node.directory), "0022", "", "sub/file"]


def test_outputs_come_back_byte_for_byte_also_while_it_runs(node):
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
    until("it runs", lambda: node.state(task) == "running")
    until("its output", lambda: node.output(task) == b"so far\n")
    assert node.output(task, "--stderr") == b"wrong\n"


def test_deleting_ends_a_task_wherever_it_is(node):
    waiting = node.add("touch ran", "worker:tag never")
    running = node.add("sleep 600 & echo $! >pid; setsid sleep 600 & wait")
    pid = text_in(node, "pid")
    assert node.ask("del_task", waiting, running) == (0, b"", b"")
    until("its process is gone", lambda: not is_alive(int(pid)))
    assert [node.state(task) for task in (waiting, running)] == ["deleted"] * 2
    code, _, err = node.ask("del_task", waiting)
    assert code == 1 and b"is already deleted" in err and node.wait(waiting) == 1


def test_a_killed_comrade_takes_its_tasks_with_it_and_keeps_what_was_added(node):
    command = "sleep 600 & echo $! >a; setsid sleep 600 & echo $! >b; wait"
    task = node.add(command)
    pids = [int(text_in(node, name)) for name in "ab"]
    until("it runs", lambda: node.state(task) == "running")
    ids = node.add_all(["echo %d" % n for n in range(2000)], "worker:tag later")
    node.kill9()
    began = time.monotonic()
    until("its tasks are gone", lambda: not any(map(is_alive, pids)))
    took(
        "the end of a task that ignores TERM",
        time.monotonic() - began,
        KILLED_S,
        SLACK_S,
    )
    until("all that it started is gone", lambda: processes_of(node.home) == [])
    assert node.ask("nodes")[0] == 3
    node.start()
    until("it runs again", lambda: node.row(task)["attempt"] == 2)
    assert list(node.states()) == [task, *ids] and len(set(ids)) == 2000


def test_after_five_losses_a_task_is_given_up_with_the_reason(node):
    task = node.add("echo $LEORONIC_ATTEMPT >>tries; sleep 600")
    for attempt in range(1, 6):
        text_in(node, "tries", "%d\n" % attempt)
        until("it is known", lambda n=attempt: node.row(task)["attempt"] == n)
        until("it runs", lambda: node.state(task) == "running")
        node.kill9()
        node.start()
    until("it is given up", lambda: node.state(task) == "failed")
    assert node.row(task)["reason"] == "lost its node 5 times"
    assert node.run("echo others go on") == b"others go on\n"
    assert text_in(node, "tries").split() == list("12345")


def test_it_leaves_nothing_behind_and_its_state_is_private(node):
    (node.directory / "in.txt").write_text("x")
    node.run("cat in.txt; head -c 100000 /dev/zero", "", "in.txt")
    node.call("leoronic_drain")
    for path in [node.home, *node.home.rglob("*")]:
        mode = path.stat().st_mode & 0o777
        assert mode == (0o700 if path.is_dir() else 0o600), (path, oct(mode))
    node.call("leoronic_undrain")
    control = int((node.home / "control").read_text().split()[0])
    assert node.stop() == 0
    assert processes_of(node.home) == []
    assert os.listdir(str(node.directory)) == ["in.txt"]
    assert not (node.home / "control").exists()
    assert set(os.listdir(str(node.home / "runs"))) <= {"environ"}
    for port in (node.port, control):
        with socket.socket() as probe:
            assert probe.connect_ex(("127.0.0.1", port)) != 0


def test_an_idle_node_writes_nothing_and_does_not_wake(node):
    node.add("true", "queue:done " + node.add("sleep 600"))
    assert node.run("true") == b""

    def seen():
        """Give what a node has done so far: ticks of all, its own writes and wakes."""
        ticks = {pid: Path("/proc/%d/stat" % pid) for pid in processes_of(node.home)}
        found = [(pid, p.read_text().split()[13:15]) for pid, p in ticks.items()]
        text = Path("/proc/%d/io" % node.pid).read_text()
        text += Path("/proc/%d/status" % node.pid).read_text()
        wakes = r"^(?:write_bytes|voluntary_ctxt_switches):\s+(\d+)"
        return found, re.findall(wakes, text, re.M)

    def is_still():
        before = seen()
        time.sleep(1.5)
        return seen() == before

    until("it comes to rest", is_still)


def test_the_ports_it_listens_on_are_the_clusters_and_a_loopback_one():
    address = "127.0.0.9"
    with Member(address, free_port([address])) as node:
        inodes = []
        for fd in range(40):
            with suppress(FileNotFoundError):  # Its threads open and close files.
                inodes.append(os.readlink("/proc/%d/fd/%d" % (node.pid, fd)))
        listening = set()
        for line in Path("/proc/net/tcp").read_text().splitlines()[1:]:
            fields = line.split()
            if fields[3] == "0A" and "socket:[%s]" % fields[9] in inodes:
                host, port = fields[1].split(":")
                number = int(host, 16).to_bytes(4, sys.byteorder)
                listening.add((socket.inet_ntoa(number), int(port, 16)))
        control = int((node.home / "control").read_text().split()[0])
        assert listening == {(address, node.port), ("127.0.0.1", control)}


def test_a_process_that_is_left_behind_fails_its_test_and_is_killed(monkeypatch):
    with pytest.raises(AssertionError, match="left behind: .*sleep.*60"):
        with Member() as node:
            left = subprocess.Popen(["sleep", "60"], env=node.env)
            node.stop()
            monkeypatch.setattr(nodes, "PATIENCE_S", 0.2)
    assert left.wait(PATIENCE_S) == -signal.SIGKILL
    assert processes_of(node.home) == [] and not node.top.exists()


@pytest.fixture()
def small_machine():
    """Give what puts a process into a cgroup with 150 MiB of memory."""
    top = Path("/sys/fs/cgroup/memory")
    limit = "memory.limit_in_bytes" if top.exists() else "memory.max"
    folder = (top if top.exists() else top.parent) / ("leoronic-test-%d" % os.getpid())
    try:
        folder.mkdir()
        (folder / limit).write_text(str(150 << 20))
    except OSError as problem:
        pytest.skip("no cgroup can be made here: %s" % problem)
    yield ["bash", "-c", 'echo $$ >"$0/cgroup.procs"; exec "$@"', str(folder)]
    folder.rmdir()


def test_a_task_that_fills_the_memory_goes_and_its_node_stays_d15(small_machine):
    with Member(
        "127.0.0.61", prefix=small_machine, env={"LEORONIC_MEMORY": ""}
    ) as node:
        assert node.members()[node.address]["memory_free"] <= 150 << 20
        many = "for n in {1..20}; do tail /dev/zero & done; wait %1"  # none is large
        task, pid = node.add(many), node.pid
        node.wait(task)
        row = node.row(task)
        assert (row["state"], row["reason"]) == ("failed", "out of memory")
        assert node.run("echo next") == b"next\n" and node.pid == pid and node.is_up()
