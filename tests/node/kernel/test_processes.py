"""A task's processes: its parent, limits, priority, resource usage and pausing."""

import os
import resource
import signal
import subprocess
import sys

import pytest

from node.kernel import processes
from node.loop import clock
from node.running import slots, supervisor
from tests.support.fakes import sandbox_box
from tests.support.fakes.sandbox_box import LEAVE_A_PROCESS, MIB, Box, are_gone
from tests.support.helpers import CHECKOUT, is_alive

box = sandbox_box.box

DEADLY = "TERM INT HUP QUIT USR1 PIPE TSTP ALRM SEGV RTMIN KILL STOP".split()


@pytest.mark.medium
def test_a_task_that_signals_its_parent_fails_and_harms_no_other(box):
    other = box.start("until [ -e go ]; do sleep 0.05; done; echo fine")
    script = box.work / "script"
    script.write_text('#!/bin/bash\necho before; kill -"$1" $PPID; $2\n')
    script.chmod(0o755)
    for name in DEADLY:
        for afterwards in ("true", "'sleep 1000'"):
            end = box.run("./script %s %s" % (name, afterwards))
            assert end.exit == 128 + getattr(signal, "SIG" + name)
            assert end.cause == "its parent process received signal " + name
            assert box.small[end.out[1]] == b"before\n"
    assert (
        box.out("kill -WINCH $PPID; kill -CONT $PPID; kill -0 $PPID; echo a") == "a\n"
    )
    assert box.run("kill 0").cause == "signal TERM"
    (box.work / "go").touch()
    box.until(lambda: other in box.ends)
    assert box.ends[other].exit == 0 and not box.killed


def test_background_processes_end_even_if_the_task_kills_its_parent(box):
    box.run("(env -i setsid sleep 1000 & echo $! >pid); kill -9 $PPID; sleep 1000")
    assert not is_alive(int((box.work / "pid").read_text()))


def test_consecutive_tasks_share_a_parent_that_exits_when_idle(box, monkeypatch):
    monkeypatch.setattr(supervisor, "IDLE_S", 0.1)
    (parent,) = {int(box.out("echo $PPID")) for _ in range(5)}
    assert parent != os.getpid()
    box.until(lambda: not os.path.exists("/proc/%d" % parent))
    assert box.out("echo next") == "next\n"


def test_a_run_whose_parent_cannot_start_is_refused_with_the_cause(box, monkeypatch):
    monkeypatch.setattr(slots, "SOURCE", b"import missing_module")
    assert "Python cannot be started" in box.refused("true")
    assert any("missing_module" in line for line in box.logged)


LIMITS = ["ulimit -x 5", "prlimit --pid $$ --rttime=200000:200000"]
HIDDEN = "(env -i setsid sleep 1000 & echo $! >pid)"


@pytest.mark.parametrize("limit", LIMITS)
def test_a_task_cannot_hide_a_process_by_changing_its_limits(box, limit):
    assert box.run("%s && %s" % (limit, HIDDEN)).exit == 0
    assert not is_alive(int((box.work / "pid").read_text()))
    end = box.run("%s && %s; sleep 1000" % (limit, HIDDEN), timeout=0.5)
    assert end.cause == "time-out after 0.5s"
    assert not is_alive(int((box.work / "pid").read_text()))


NODE = """
import sys
sys.path[:0] = [%r]
from pathlib import Path
from tests.support.fakes.sandbox_box import Box
box = Box(Path(sys.argv[1]))
box.start("echo $PPID >parent; %s; sleep 1000")
print(box.wait_for("pid"), box.wait_for("parent"), flush=True)
box.until(lambda: False)
""" % (str(CHECKOUT), HIDDEN)


@pytest.mark.medium
@pytest.mark.parametrize("limit", ["--rttime=200000:200000", "--locks=5:5"])
def test_a_node_under_low_limits_takes_its_tasks_with_it(tmp_path, limit):
    argv = ["prlimit", limit, sys.executable, "-c", NODE, str(tmp_path)]
    with subprocess.Popen(argv, stdout=subprocess.PIPE) as node:
        pids = [int(pid) for pid in node.stdout.readline().split()]
        node.kill()
    assert len(pids) == 2 and are_gone(pids, 30)


def test_tasks_end_when_their_node_and_their_parent_are_killed_together(tmp_path):
    argv = [sys.executable, "-c", NODE, str(tmp_path)]
    with subprocess.Popen(argv, stdout=subprocess.PIPE) as node:
        task, parent = map(int, node.stdout.readline().split())
        node.send_signal(signal.SIGSTOP)
        os.kill(parent, signal.SIGKILL)
        node.kill()
    assert are_gone([task], 30)


@pytest.mark.medium
def test_without_ctypes_leftovers_are_found_by_their_marks(box, monkeypatch):
    source = slots.SOURCE.replace(b"import ctypes", b"import missing_module")
    assert source != slots.SOURCE
    monkeypatch.setattr(slots, "SOURCE", source)
    for command in LEAVE_A_PROCESS:
        assert box.run(command).exit == 3
        assert not is_alive(int((box.work / "pid").read_text()))


def test_a_python_whose_posix_spawn_lacks_setsid_runs_tasks(tmp_path, monkeypatch):
    def spawn(*arguments, **options):
        raise NotImplementedError("setsid unavailable on this platform")

    monkeypatch.setattr(os, "posix_spawnp", spawn, raising=False)
    node = Box(tmp_path)
    try:
        assert int(node.out("cut -d' ' -f6 /proc/self/stat")) != os.getsid(0)
    finally:
        node.close()


@pytest.mark.parametrize("level", ["0", "", "x"])
def test_tasks_of_a_node_started_over_ssh_read_no_bashrc(tmp_path, monkeypatch, level):
    (tmp_path / ".bashrc").write_text("echo bashrc\n")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("SSH_CLIENT", "127.0.0.1 1 22")
    monkeypatch.setenv("SHLVL", level)
    node = Box(tmp_path)
    try:
        assert node.out("echo a") == node.out("bash -c 'echo a'") == "a\n"
    finally:
        node.close()


def test_exported_functions_and_long_requests_reach_a_task(tmp_path, monkeypatch):
    monkeypatch.setenv("BASH_FUNC_greet%%", "() { echo hello; }")
    node = Box(tmp_path)
    try:
        assert node.out("greet") == "hello\n"
        node.shown_name = lambda: "n" * 120000  # The request exceeds a socket buffer.
        assert node.out(": %s; echo ${#LEORONIC_NODE}" % ("x" * 120000)) == "120000\n"
    finally:
        node.close()


@pytest.mark.slow
def test_every_task_is_niced_for_processor_and_disk_without_privileges(tmp_path):
    script = """
import sys
sys.path[:0] = [%r]
from pathlib import Path
from tests.support.fakes.sandbox_box import Box
box = Box(Path(sys.argv[1]), nice=19)
command = "nice; ionice; cut -d' ' -f3 /proc/self/autogroup || echo 19"
runs = [box.start(command) for _ in range(4)]
box.until(lambda: len(box.ends) == 4)
print(*(box.small[box.ends[run].out[1]].decode() for run in runs))
box.close()
""" % str(CHECKOUT)
    # The kernel limits the rate of autogroup changes without this capability.
    unprivileged = ["setpriv", "--bounding-set=-sys_admin"] * (os.geteuid() == 0)
    argv = [*unprivileged, sys.executable, "-c", script, str(tmp_path)]
    assert subprocess.check_output(argv).split() == [b"19", b"idle", b"19"] * 4


def test_the_node_keeps_its_own_limits(box):
    kinds = (resource.RLIMIT_NPROC, processes.RLIMIT_LOCKS)
    before = [resource.getrlimit(kind) for kind in kinds]
    box.run("true")
    box.sandbox.supervisor.run_marked_lines(os.devnull)
    assert [resource.getrlimit(kind) for kind in kinds] == before


# --- CPU time and peak memory ---------------------------------------------------------

PYTHON = "%s -ISc " % sys.executable
BURN = PYTHON + "'import time\nwhile time.process_time() < 0.3: pass'"
HOLD = PYTHON + (
    '\'import os, time\ndata = b"x" * (%d << 20); print(flush=True)\n'
    'while not os.path.exists("go"): time.sleep(0.02)\''
)


@pytest.mark.medium
def test_cpu_time_counts_children_and_orphans_but_not_other_tasks(box):
    assert 0.6 <= box.run("%s; (%s &) | cat" % (BURN, BURN)).cpu < 0.9
    assert box.run("sleep 0.2").cpu < 0.1
    assert box.run("kill -9 $PPID").peak != 0  # unknown, which is not zero


@pytest.mark.medium
def test_peak_memory_is_the_tasks_own(box):
    ballast = b"x" * (200 * MIB)  # The node's memory must not count.
    (box.work / "go").touch()
    assert 100 * MIB < box.run(HOLD % 100).peak < 130 * MIB
    assert 0 < box.run("true").peak < 30 * MIB < len(ballast)


def test_peak_memory_adds_up_processes_that_run_together(box):
    run = box.start("%s & %s & %s & wait" % ((HOLD % 50,) * 3))
    box.until(lambda: box.of("on_started"))
    execution = box.sandbox.runs[run].execution
    box.until(lambda: execution.memory_bytes > 150 * MIB)
    (box.work / "go").touch()
    box.until(lambda: run in box.ends)
    assert 150 * MIB < box.ends[run].peak < 220 * MIB


# --- pausing --------------------------------------------------------------------------


def is_stopped(pid):
    return processes.read_process(pid).is_stopped


def test_a_pause_freezes_every_process_and_does_not_count_toward_a_timeout(box):
    command = "(setsid sleep 1000 & echo $! $$ >pids); until [ -e go ]; do :; done"
    run = box.start(command, timeout=60)
    pids = [int(pid) for pid in box.wait_for("pids").split()]
    box.until(lambda: box.of("on_started"))
    box.sandbox.pause("the owner needs it")
    box.until(lambda: all(map(is_stopped, pids)))
    execution = box.sandbox.runs[run].execution
    before_s, paused_at = execution.running_s, clock()
    box.sandbox.supervisor.limit(execution, before_s + 1)
    assert box.refused("true") == "the owner needs it"
    (box.work / "go").touch()
    box.until(lambda: clock() > paused_at + 1.2)
    assert run not in box.ends and not execution.cause
    box.sandbox.supervisor.limit(execution, 60)
    paused_s = clock() - paused_at
    box.sandbox.pause("")
    box.until(lambda: run in box.ends)
    end = box.ends[run]
    assert end.exit == 0 and end.took <= end.end - end.at - paused_s + 0.01


def test_a_timeout_still_applies_after_a_pause(box):
    run = box.start("sleep 1000", timeout=0.5)
    box.until(lambda: box.of("on_started"))
    box.sandbox.pause("paused")
    box.sandbox.pause("")
    box.until(lambda: run in box.ends)
    assert box.ends[run].cause == "time-out after 0.5s"


def test_a_frozen_task_can_be_stopped_and_runs_its_trap(box):
    run = box.start("trap 'echo >cleaned; exit' TERM; echo $$ >pid; sleep 1000 & wait")
    pid = int(box.wait_for("pid"))
    box.sandbox.pause("paused")
    box.until(lambda: is_stopped(pid))
    box.sandbox.kill(run, "deleted", 30)
    box.until(lambda: run in box.ends)
    assert "cleaned" in box.files() and box.ends[run].cause == "deleted"


def test_resuming_does_not_continue_a_process_that_the_task_had_stopped(box):
    box.start("sleep 1000 & kill -STOP $!; echo $! $$ >pids; sleep 1000; :")
    own, shell = map(int, box.wait_for("pids").split())
    box.until(lambda: is_stopped(own))
    box.sandbox.pause("paused")
    box.until(lambda: is_stopped(shell))
    box.sandbox.pause("")
    assert is_stopped(own) and not is_stopped(shell)
