"""One real comrade from end to end: starting, stopping, crashing and idling.

It is started by `bash leoronic` and called through leoronic_utilities in a real bash.
test_tasks_on_one_node.py covers how it runs tasks.
"""

import errno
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

from node.config.node_settings import read_settings
from node.config.workspace_folder import with_workspace_folder
from tests.support import requires
from tests.support.clusters import nodes
from tests.support.clusters.nodes import Member, await_text, of_user
from tests.support.figures import took
from tests.support.helpers import (
    PATIENCE_S,
    children_of,
    copy_program,
    free_port,
    is_alive,
    processes_of,
    until,
)
from tests.support.tiers import slow_except

pytestmark = pytest.mark.medium
STOP_S = 2.0  # a node exits within this time
SLACK_S = 2.0  # what a busy machine may add to that
KILLED_S = 1.0  # D13: a killed comrade's tasks are gone by then
MARKED_PLACE = "# leoronic_add_tag has_gpu\n"
needs_root = pytest.mark.skipif(os.getuid() != 0, reason="needs root")


@pytest.fixture
def new_node():
    """A node with two cores, which the test starts."""
    node = Member(env={"LEORONIC_CORES": "2", "LEORONIC_MEMORY": "64M"})
    yield node
    node.ask("stop")
    node.close()


@pytest.fixture
def node(new_node):
    new_node.start()
    return new_node


def launch(node, *arguments, **settings):
    """Run `bash leoronic` until it ends; return its exit code, stdout and stderr."""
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


@pytest.mark.slow
def test_it_is_ready_only_after_it_has_measured_a_slow_disk(new_node, tmp_path):
    new_node.program = copy_program(tmp_path / "program")
    with open(str(new_node.program / "node/running/disks.py"), "a") as file:
        file.write(SLOW_DISK)
    new_node.start()
    assert new_node.members()["127.0.0.1"]["disk_free"] > 0


def test_help_and_version_show_the_settings_and_start_nothing(new_node):
    new_node.env.update(LEORONIC_TAGS="has_gpu fast", LEORONIC_MEMORY="512M")
    code, out, err = launch(new_node, "--help")
    assert (code, err) == (0, b"") or b"psutil" in err
    names = "HOME ADDRESS PORT PEERS DISCOVERY COOKIE_FILE CORES MEMORY TAGS RELAY_CORE"
    found = ["LEORONIC_" + name for name in names.split()]
    found += [str(new_node.home), str(new_node.port), "has_gpu fast", "512M", "off"]
    assert [text for text in found if text not in out.decode()] == []
    code, out, _ = launch(new_node, "--version")
    assert code == 0 and re.match(rb"leoronic \d+\.\d+\n$", out)
    assert not new_node.home.exists() and os.listdir(str(new_node.directory)) == []


ALL_CLOSED = "<&- >&- 2>&-"
REDIRECTIONS = ["<&-", ">&-", "2>&-", ALL_CLOSED, ">/dev/full", "2>/dev/full"]


@pytest.mark.parametrize("redirection", slow_except(REDIRECTIONS, ALL_CLOSED))
def test_it_starts_whatever_stdin_stdout_and_stderr_are(new_node, redirection):
    start = 'bash "%s/leoronic" %%s >printed 2>&1 %s' % (new_node.program, redirection)
    for script in (start % "--background", start % "" + " &"):
        assert new_node.sh(script)[0] == 0
        until(script, lambda: new_node.ask("get_tags")[0] == 0)
        assert new_node.run("echo hi; echo ho >&2; cat") == b"hi\n"
        printed = (new_node.directory / "printed").read_text()
        assert "Traceback" not in printed and "ignored" not in printed
        assert new_node.ask("stop")[0] == 0


@pytest.mark.slow
def test_a_failed_write_to_stdout_is_reported(new_node):
    for option in ("--help", "--version"):
        start = 'bash "%s/leoronic" %s >/dev/full' % (new_node.program, option)
        code, _, err = new_node.sh(start)
        full = b"leoronic: cannot write to stdout: No space left on device"
        assert code == 111 and full in err and b"ignored" not in err


WRONG_STARTS = [
    ("LEORONIC_PORT=abc", "", 100, b"LEORONIC_PORT is abc; it must be"),
    ("LEORONIC_ADDRESS=127.0.0", "", 100, b"LEORONIC_ADDRESS is 127.0.0;"),
    ("", "--what", 100, b"--what"),
    ("", "--background x", 100, b"leoronic [--background"),
    ("LEORONIC_HOME=/proc/nowhere", "", 111, b"/proc/nowhere"),
    ("LEORONIC_HOME=/dev/null", "", 111, b"/dev/null"),
]


@pytest.mark.slow
def test_a_failed_start_exits_100_or_111_and_names_the_cause(new_node):
    for setting, words, code, text in WRONG_STARTS:
        settings = dict([setting.split("=")] if setting else [])
        found, out, err = launch(new_node, *words.split(), **settings)
        assert (found, out) == (code, b"") and text in err, text
        assert b"Traceback" not in err and b"Errno" not in err


def test_stop_returns_only_when_the_node_has_ended():
    with nodes.Member() as node:
        node.add("trap '' TERM; touch began; sleep 600")
        until("the task runs", (node.directory / "began").exists)
        assert node.sh(f"leoronic_stop; cat /proc/{node.pid}/cmdline")[1] == b""


@pytest.mark.parametrize("words", slow_except([[], ["--background"]], []))
def test_a_second_start_names_the_running_process_or_the_busy_port(node, words):
    task = node.add("sleep 600")
    until("the task runs", lambda: node.state(task) == "running")
    kept = [node.home / name for name in ("lock", "control", "queue/db")]
    before = [path.read_bytes() for path in kept]
    code, out, err = launch(node, *words)
    assert (code, out) == (100, b"") and b"as process %d\n" % node.pid in err
    code, out, err = launch(node, *words, LEORONIC_HOME=str(node.top / "other"))
    port = b"cannot listen on port %d" % node.port
    assert (code, out) == (111, b"") and port in err
    assert b"LEORONIC_PORT" in err and b"Errno" not in err
    assert [path.read_bytes() for path in kept] == before
    assert node.row(task)["attempt"] == 1 and node.state(task) == "running"


def test_in_the_background_it_outlives_its_terminal(new_node):
    script = 'bash "%s/leoronic" --background; echo code $?; read _' % new_node.program
    pid, terminal = pty.fork()
    if pid == 0:  # a shell in a terminal
        os.chdir(str(new_node.directory))
        os.execvpe("bash", ["bash", "-c", script], new_node.env)
    shown = b""
    while b"code " not in shown:
        shown += os.read(terminal, 4096)
    text = shown.decode().replace("\r", "")
    assert "code 0" in text and " is ready at 127.0.0.1:%d," % new_node.port in text
    comrade, log = re.findall(r"leoronic: pid (\d+), log (.*)", text)[0]
    assert log == str(new_node.home / "log")
    os.close(terminal)  # Closing the window sends SIGHUP to its session.
    os.waitpid(pid, 0)
    assert new_node.run("echo alive") == b"alive\n"
    assert os.getsid(int(comrade)) == int(comrade)
    with Member("127.0.0.2", new_node.port, [new_node.address]):
        until("another comrade has joined", lambda: len(new_node.ready()) == 2)
    assert new_node.ask("stop") == (0, b"", b"")
    until("it has stopped", lambda: not is_alive(comrade))
    logged = (new_node.home / "log").read_text()
    assert logged.endswith(" stopped\n") and logged.count("has joined") == 1


@pytest.mark.parametrize(
    "number",
    slow_except([signal.SIGTERM, signal.SIGINT, signal.SIGHUP], signal.SIGTERM),
)
@pytest.mark.timed
def test_a_signal_requeues_its_tasks_and_it_exits_0_in_time(node, number):
    stubborn = node.add("trap '' TERM INT HUP; echo $$ >pid; sleep 600; sleep 600")
    gentle = node.add("sleep 600")
    pid = await_text(node, "pid")
    until("the task runs", lambda: node.state(gentle) == "running")
    began = time.monotonic()
    assert node.end(number) == 0
    took("a stop", time.monotonic() - began, STOP_S, SLACK_S)
    assert not is_alive(int(pid)) and processes_of(node.home) == []
    assert node.ask("nodes")[0] == 3
    node.start()
    until("the tasks run", lambda: set(node.states().values()) == {"running"})
    # A requeued run does not count as an attempt.
    assert [node.row(task)["attempt"] for task in (stubborn, gentle)] == [1, 1]


def test_leoronic_stop_stops_it_as_a_signal_does(node):
    task = node.add("sleep 600")
    until("the task runs", lambda: node.state(task) == "running")
    began = time.monotonic()
    assert node.ask("stop") == (0, b"", b"") and node.process.wait(PATIENCE_S) == 0
    took("a stop, with a task that obeys TERM", time.monotonic() - began, STOP_S, 0)
    assert not (node.home / "control").exists()
    code, out, err = node.ask("get_queue")
    assert (code, out) == (3, b"") and b"leoronic --background" in err


@pytest.mark.slow
def test_a_signal_before_it_is_ready_ends_it_without_a_traceback(new_node):
    python = [new_node.env["LEORONIC_PYTHON"], "-E", "-X", "utf8"]
    for delay_s in (0.1, 0.2, 0.3):  # at different points of its start
        process = subprocess.Popen(
            [*python, str(new_node.program / "comrade.py")],
            cwd=str(new_node.directory),
            env=new_node.env,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        time.sleep(delay_s)
        process.send_signal(signal.SIGTERM)
        _, err = process.communicate(timeout=PATIENCE_S)
        assert process.returncode in (0, -signal.SIGTERM) and b"Traceback" not in err


def test_the_users_lines_in_the_launcher_run_in_a_plain_bash_once_it_is_up(
    new_node, tmp_path
):
    new_node.program = copy_program(tmp_path / "a copy of leoronic")
    launcher = new_node.program / "leoronic"
    lines = "leoronic_add_tag has_gpu\nfalse\necho $unset said $-; pwd >where\n"
    lines += "umask >mask\nsleep 600 # is ended with the comrade\n"
    assert MARKED_PLACE in launcher.read_text()
    text = launcher.read_text().replace(MARKED_PLACE, MARKED_PLACE + lines)
    launcher.write_text(text)
    new_node.start()
    assert await_text(new_node, "mask").strip().endswith("022")
    assert new_node.call("leoronic_get_tags") == "has_gpu\n"
    assert await_text(new_node, "where") == "%s\n" % new_node.directory
    assert "said hB\n" in new_node.printed()


@pytest.mark.slow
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


@pytest.mark.slow
@needs_root
def test_a_map_runs_on_a_node_that_was_started_where_it_cannot_write():
    prefix = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
    node = of_user(65534, prefix)
    try:
        (node.directory / "a").write_text("text")
        node.directory.chmod(0o555)
        node.start()
        assert "/leoronic-work" in node.printed()
        assert node.run("pwd") == bytes(node.directory) + b"\n"
        code, out, err = node.sh("leoronic_map 'wc -c <{}' -- a", cwd=node.directory)
        assert (code, out) == (0, b"4\n"), err
        code, _, err = node.sh("leoronic_map 'cp {} b' -- a", cwd=node.directory)
        assert code == 1 and b"b: Permission denied" in err, err
    finally:
        node.close()


def test_a_server_that_refuses_writes_counts_as_not_writable(tmp_path, monkeypatch):
    """The modes of an SMB share say that the user may write."""

    def mkdir(path, *mode, real=os.mkdir):
        if path.startswith("/dev/shm/"):
            raise PermissionError(errno.EACCES, "Permission denied")
        real(path, *mode)

    monkeypatch.chdir("/dev/shm")
    config = read_settings({"HOME": str(tmp_path)}, "")
    assert with_workspace_folder(config).workspaces == "/dev/shm"
    monkeypatch.setattr(os, "mkdir", mkdir)
    assert with_workspace_folder(config).workspaces == f"{tmp_path}/leoronic-work"


@pytest.mark.slow
def test_it_starts_with_an_empty_environment_and_no_home(new_node):
    for name in ("PATH", "HOME", "LC_ALL", "LEORONIC_PEERS"):
        del new_node.env[name]
    new_node.prefix = [shutil.which("env") or "/usr/bin/env", "PATH=/usr/bin:/bin"]
    new_node.start()
    path = b"/usr/bin:/bin:" + bytes(new_node.program)  # for leoronic_utilities
    assert new_node.run('echo "$HOME-$PATH"') == b"-%s\n" % path


@pytest.mark.slow
@needs_root
def test_a_renamed_host_finds_its_queue_and_the_utilities_find_the_node(new_node):
    new_node.env["LEORONIC_HOME"] = ""
    new_node.start()
    new_node.add("true", name="kept")
    new_node.stop()
    rename = 'hostname another && exec "$@"'
    new_node.prefix = ["unshare", "--uts", "sh", "-c", rename, "sh"]
    new_node.start()
    assert "another is ready" in new_node.printed()
    assert new_node.sh("leoronic_wait kept; leoronic_get_output kept") == (0, b"", b"")


@needs_root
def test_no_network_is_needed(new_node):
    requires.programs("ip")
    if subprocess.call(["unshare", "-n", "ip", "link", "set", "lo", "up"]):
        pytest.skip("no network namespaces here")
    del new_node.env["LEORONIC_ADDRESS"]
    new_node.prefix = ["unshare", "-n"]
    script = 'ip link set lo up; bash "%s/leoronic" --background || exit\n'
    script += "leoronic_add_task 1K 1 1K true '' '' 'echo alone' && leoronic_wait &&"
    script += "leoronic_get_output last; leoronic_stop"
    code, out, err = new_node.sh(script % new_node.program)
    assert code == 0 and out.endswith(b"\nalone\n"), (out, err)


def test_a_task_has_its_nodes_environment_and_umask_and_can_add_tasks(new_node):
    new_node.env["OF_THE_NODE"] = "a b\nc"
    mask = os.umask(0o027)
    try:
        new_node.start()
    finally:
        os.umask(mask)
    assert new_node.run('umask; echo "$OF_THE_NODE"; touch x') == b"0027\na b\nc\n"
    assert (new_node.directory / "x").stat().st_mode & 0o777 == 0o640
    assert new_node.run("cat -; read; echo $?") == b"1\n"  # stdin is empty
    names = "TASK_ID ATTEMPT NODE CORES MEMORY STORAGE HOME".split()
    command = "printf '%s\\n' " + " ".join('"$LEORONIC_%s"' % n for n in names)
    command += ' "$OMP_NUM_THREADS"; pwd'
    out = new_node.run(command, name="t", memory="2K", cores="2", storage="3K")
    name, home = new_node.members()[new_node.address]["name"], str(new_node.home)
    wanted = ["t", "1", name, "2", "2048", "3072", home, "2", str(new_node.directory)]
    assert out.decode().splitlines() == wanted
    add = (
        "source leoronic_utilities; leoronic_add_task 1K 1 1K true '' '' 'echo within'"
    )
    child = new_node.run(add).decode().strip()
    assert new_node.wait(child) == 0 and new_node.output(child) == b"within\n"


@pytest.mark.slow
@pytest.mark.timed
def test_a_killed_comrade_ends_its_tasks_and_keeps_its_queue(node):
    command = "sleep 600 & echo $! >a; setsid sleep 600 & echo $! >b; wait"
    task = node.add(command)
    pids = [int(await_text(node, name)) for name in "ab"]
    until("the task runs", lambda: node.state(task) == "running")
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
    until("all its processes are gone", lambda: processes_of(node.home) == [])
    assert node.ask("nodes")[0] == 3
    node.start()
    until("the task runs again", lambda: node.row(task)["attempt"] == 2)
    assert list(node.states()) == [task, *ids] and len(set(ids)) == 2000


@pytest.mark.slow
def test_a_task_that_loses_its_node_five_times_fails_with_that_reason(node):
    task = node.add("echo $LEORONIC_ATTEMPT >>tries; sleep 600")
    for attempt in range(1, 6):
        await_text(node, "tries", "%d\n" % attempt)
        until(
            "the attempt is recorded", lambda n=attempt: node.row(task)["attempt"] == n
        )
        until("the task runs", lambda: node.state(task) == "running")
        node.kill9()
        node.start()
    until("the task has failed", lambda: node.state(task) == "failed")
    assert node.row(task)["reason"] == "lost its node 5 times"
    assert node.run("echo others go on") == b"others go on\n"
    assert await_text(node, "tries").split() == list("12345")


def test_it_leaves_nothing_behind_and_its_state_is_private(node):
    (node.directory / "in.txt").write_text("x")
    node.run("cat in.txt; head -c 100000 /dev/zero", "", "in.txt")
    node.call("leoronic_drain")
    until("its trial mount is over", lambda: not children_of(node.pid, b"view_server"))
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


@pytest.mark.slow
def test_an_idle_node_writes_nothing_and_does_not_wake(node):
    node.add("true", "queue:done " + node.add("sleep 600"))
    assert node.run("true") == b""

    def activity():
        """Return its processes' processor time, and its writes and wakeups."""
        stat_files = {
            pid: Path("/proc/%d/stat" % pid) for pid in processes_of(node.home)
        }
        found = [(pid, p.read_text().split()[13:15]) for pid, p in stat_files.items()]
        text = Path("/proc/%d/io" % node.pid).read_text()
        text += Path("/proc/%d/status" % node.pid).read_text()
        wakes = r"^(?:write_bytes|voluntary_ctxt_switches):\s+(\d+)"
        return found, re.findall(wakes, text, re.M)

    def is_idle():
        before = activity()
        time.sleep(1.5)
        return activity() == before

    until("the node is idle", is_idle)


def test_it_listens_only_on_the_cluster_port_and_a_loopback_port():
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
    """Return a command prefix that enters a cgroup with 150 MiB of memory."""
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


@pytest.mark.slow
def test_a_task_that_fills_the_memory_fails_and_its_node_survives_d15(small_machine):
    with Member(
        "127.0.0.61", prefix=small_machine, env={"LEORONIC_MEMORY": ""}
    ) as node:
        assert node.members()[node.address]["memory_free"] <= 150 << 20
        many = (
            "for n in {1..20}; do tail /dev/zero & done; wait %1"  # Each one is small.
        )
        task, pid = node.add(many), node.pid
        node.wait(task)
        row = node.row(task)
        assert (row["state"], row["reason"]) == ("failed", "out of memory")
        assert node.run("echo next") == b"next\n" and node.pid == pid and node.is_up()


@pytest.mark.slow
def test_a_task_of_a_map_that_fills_the_memory_is_repeated(small_machine, gates):
    env = {"LEORONIC_MEMORY": "", "LEORONIC_CORES": "2", "LEORONIC_VIEW": "off"}
    # The first run of task 1 grows until the kernel kills it.
    line = 'echo start {}; mkdir "$MARK{}" && tail /dev/zero || [ $? = 1 ] || exit 137'
    with Member("127.0.0.61", prefix=small_machine, env=env) as node:
        options = "--name", "big", "--env", f"MARK={gates}/mark"
        out = node.call("leoronic_map", *options, line + "; echo end {}", "--", "1")
        assert out == "start 1\nend 1\n"
        assert "it ran out of memory" in node.call("leoronic_why", "big")
