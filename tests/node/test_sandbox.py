"""Tasks run in a real bash, and end together with every process they started (D13).

A Box holds a Sandbox on a real event loop. It stands in for the executor and the node,
and records their calls. After each test, no process may remain in its folders.
"""

import errno
import os
import signal
import subprocess
import sys
import threading

import pytest

import sandbox
from node.kernel import resources
from node.running import disks, output_capture, slots
from records.needs import COMMAND_BYTES_MAX, File
from tests.support.fakes import sandbox_box
from tests.support.fakes.sandbox_box import (
    LEAVE_A_PROCESS,
    MIB,
    Box,
    are_gone,
    processes_in,
)
from tests.support.helpers import CHECKOUT, is_alive

box = sandbox_box.box


def test_a_task_inherits_the_environment_but_no_shell_option_or_descriptor(
    tmp_path, monkeypatch
):
    read, write = os.pipe()
    os.set_inheritable(write, True)
    monkeypatch.setenv("SHELLOPTS", "noglob")
    monkeypatch.setenv("BASHOPTS", "extglob")
    monkeypatch.setenv("ODD", "a\nb'c\udcff")
    before = signal.signal(signal.SIGUSR2, signal.SIG_IGN)
    box = Box(tmp_path)
    try:
        assert box.out("exec ls -m /proc/self/fd; trap") == "0, 1, 2, 3\n"
        out = box.out('echo $-; shopt extglob; printf %q "$ODD"; trap').split()
        assert out == ["hBc", "extglob", "off", "$'a\\nb\\'c\\377'"]
    finally:
        box.close()
        signal.signal(signal.SIGUSR2, before)
        os.close(read)
        os.close(write)


@pytest.mark.medium
def test_a_command_that_the_system_cannot_pass_to_bash_is_refused(box):
    assert box.run(": " + "x" * COMMAND_BYTES_MAX).exit == 0
    assert box.out(": " + "x" * (128 << 10) + "; echo $#") == "0\n"  # in parts
    assert "too long" in box.refused(": " + "x" * (16 << 20))
    assert "null" in box.refused("echo \0")
    assert box.refused("echo \ud800")
    assert box.out("echo fine") == "fine\n"


def test_tasks_have_a_lower_priority_than_their_node(tmp_path, monkeypatch):
    box = Box(tmp_path, nice=15)
    own = os.getpriority(os.PRIO_PROCESS, 0)
    try:
        monkeypatch.setenv(
            "PATH", "/gone"
        )  # A folder may hang, so PATH is searched once.
        script = "cat /proc/self/oom_score_adj; nice; setsid nice; true"
        assert box.out(script).split() == ["500", "15", "15"]
        assert os.getpriority(os.PRIO_PROCESS, 0) == own
    finally:
        box.close()


def test_an_endless_output_leaves_room_on_the_disk(box, monkeypatch):
    monkeypatch.setattr(output_capture, "KEPT_BYTES", 1000)
    monkeypatch.setattr(output_capture, "free_bytes", lambda _: 5000)
    end = box.run("echo first; head -c 20000000 /dev/zero; echo last; exit 3")
    out = box.small[end.out[1]]
    assert end.exit == 3 and len(out) == end.out[0] < 2 * MIB
    assert out.startswith(b"first\n") and out.endswith(b"last\n")
    dropped = int(out.split(b"[leoronic: ")[1].split()[0])
    assert dropped + out.count(b"\0") == 20000000


@pytest.mark.parametrize("size", [0, 65532, 65533, 5 * MIB])
def test_an_output_is_complete_even_if_the_task_reopens_it_by_name(box, size):
    script = "echo a; head -c %d /dev/zero >/dev/stdout; sleep 0.1; echo z >/dev/fd/1"
    assert box.out(script % size) == "a\n" + "\0" * size + "z\n"


def test_printing_line_by_line_or_closing_outputs_seldom_wakes_the_loop(box):
    turns = []
    box.loop.on_wake = lambda: turns.append(1)
    lines = "for i in {1..2000}; do echo $i; for j in {1..100}; do :; done; done"
    end = box.run(lines + "; exec >&- 2>&-; sleep 0.3")
    assert len(box.small[end.out[1]].split()) == 2000
    assert len(turns) < 10 + 3 * end.took / sandbox.GATHER_S


def test_a_task_whose_output_cannot_be_written_is_stopped_with_the_cause(
    box, monkeypatch
):
    def full(_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    for command in ("yes", "head -c 70000 /dev/zero"):
        run = box.start("echo a | tee up; while [ -e up ]; do :; done; " + command)
        box.wait_for("up")
        monkeypatch.setattr(output_capture, "free_bytes", full)
        (box.work / "up").unlink()
        box.until(lambda run=run: run in box.ends)
        assert box.ends[run].exit and "No space left" in box.ends[run].cause
        assert box.small[box.ends[run].out[1]].startswith(b"a\n")
        monkeypatch.undo()
        box.sandbox.disks.expire()
    assert not box.killed and not os.listdir(str(box.home / "runs"))


def test_a_large_output_is_kept_even_if_no_thread_can_be_started(box, monkeypatch):
    box.run("true")
    monkeypatch.setattr(threading.Thread, "start", None)
    assert len(box.out("head -c 100000 /dev/zero")) == 100000


def test_the_cause_of_a_tasks_end_is_described_in_words(box, monkeypatch):
    causes = {
        "exit 137": (137, ""),
        "sh -c 'kill -9 $$'; exit": (137, "Killed                  sh -c 'kill -9 $$'"),
        "kill -9 $$": (137, "signal KILL"),
        "kill -SEGV $$": (139, "signal SEGV"),
        "kill -40 $$": (168, "signal 40"),
    }
    ends = {command: box.run(command) for command in causes}
    assert {c: (end.exit, end.cause) for c, end in ends.items()} == causes
    monkeypatch.setattr(resources, "VMSTAT", str(box.base / "vmstat"))
    (box.base / "vmstat").write_text("oom_kill 1\n")
    box.sandbox.disks.expire()
    command = "echo oom_kill 2 >../vmstat; sh -c 'kill -9 $$'; exit $?"
    assert box.run(command).cause == "out of memory"


@pytest.mark.medium
@pytest.mark.parametrize("command", LEAVE_A_PROCESS)
def test_background_processes_are_gone_when_their_task_finishes(box, command):
    other = box.start("sleep 1000")
    end = box.run(command)
    assert not is_alive(int((box.work / "pid").read_text()))
    assert (end.exit, end.cause) == (3, "") and other not in box.ends


HARD_TO_KILL = [
    "trap '' TERM; echo $$ >pid; sleep 1000; sleep 1000",
    "trap '' TERM; env -i setsid sh -c 'trap \"\" TERM; echo $$ >pid; sleep 999; :'; :",
    "echo $$ >pid; kill -STOP $$",
    "(for i in {1..50}; do sleep 1000 & done; wait) & echo $! >pid; wait",
]


@pytest.mark.medium
@pytest.mark.parametrize("command", HARD_TO_KILL)
def test_a_killed_run_is_gone_with_all_that_it_started(box, command):
    run = box.start(command)
    pid = int(box.wait_for("pid"))
    box.sandbox.kill(run, "deleted", 0.3)
    box.until(lambda: run in box.ends)
    assert box.ends[run].cause == "deleted" and box.ends[run].exit > 128
    assert not is_alive(pid)


@pytest.mark.medium
def test_killing_an_unknown_finished_or_unstarted_run_is_harmless(box):
    run = box.run("true").run
    box.sandbox.kill(run, "deleted", 0)
    box.sandbox.kill("unknown", "deleted", 0)
    for keep_names in (False, True):
        files = (box.file("large", b"\0" * 50 * MIB),)
        run = box.start("touch started", files=files, keep_names=keep_names)
        box.sandbox.kill(run, "deleted", 5)
        assert box.refusal(run) == "deleted"
    box.run("true", files=(box.file("next", b""),))
    assert box.files() == []


NODE = """
import os, sys
sys.path[:0] = [%r]
from pathlib import Path
from tests.support.fakes.sandbox_box import Box
box = Box(Path(sys.argv[1]))
box.start("cat in.txt; echo $$ >pid0; sleep 1000; :", files=(box.file("in.txt", b"x"),))
box.start("env -i setsid sh -c 'trap \\"\\" TERM HUP; echo $$ >pid1; sleep 1000; :'; :")
kept = tuple(box.file(name, b"y") for name in ("made/b.txt", "changed"))
box.start("echo >changed; echo $$ >pid2; sleep 1000; :", files=kept, keep_names=True)
for i in range(3):
    box.wait_for("pid%%d" %% i)
(Path(sys.argv[1]) / "home" / "control").write_text("1 2 %%d" %% os.getpid())
print(box.sandbox.supervisor.orphan_killer, flush=True)
box.until(lambda: False)
""" % str(CHECKOUT)


@pytest.mark.medium
@pytest.mark.parametrize("has_orphan_killer", [True, False])
def test_a_killed_node_takes_its_tasks_with_it_and_the_next_start_cleans_up(
    tmp_path, has_orphan_killer
):
    words = [sys.executable, "-c", NODE, str(tmp_path)]
    process = subprocess.Popen(words, stdout=subprocess.PIPE)
    orphan_killer = int(process.stdout.readline())
    pids = [pid for pid in processes_in(tmp_path) if pid != process.pid]
    assert len(pids) >= 3
    if not has_orphan_killer:
        os.kill(process.pid, signal.SIGSTOP)  # Otherwise it starts another.
        os.kill(orphan_killer, signal.SIGKILL)
    process.kill()
    process.communicate()
    assert not has_orphan_killer or are_gone(
        pids, 5.0
    )  # 1 s in D13, on an idle machine
    (tmp_path / "work" / "changed").unlink()
    (tmp_path / "work" / "changed").write_text("the user's")
    box = Box(tmp_path)
    box.run("true", files=(box.file("x", b""),))  # It starts after the cleanup.
    assert are_gone(pids, 5.0)
    assert box.files() == ["changed", "pid0", "pid1", "pid2"]
    box.close()


def test_an_orphan_killer_that_a_task_kills_is_replaced(box):
    former = box.sandbox.supervisor.orphan_killer
    box.run("kill -9 %d" % former)
    box.until(lambda: box.sandbox.supervisor.orphan_killer != former)
    assert is_alive(box.sandbox.supervisor.orphan_killer)


def test_kept_names_get_their_folders_which_are_removed_afterwards(box):
    (box.work / "there").mkdir()
    names = ("there/a", "new/deep/b", "new/c", "/absolute/d", "../up/e", "./f")
    files = tuple(box.file(name, name.encode()) for name in names)
    script = "cat there/a new/deep/b new/c d e f"
    assert box.out(script, files=files, keep_names=True) == "".join(names)
    assert box.files() == ["there"] and os.listdir(str(box.work / "there")) == []
    box.run("touch new/deep/mine", files=files, keep_names=True)
    assert os.listdir(str(box.work / "new")) == ["deep"]


def test_each_run_has_its_own_unchanged_file_under_a_kept_name(box):
    file = box.file("data/in", b"content")
    may = "worker:may_place %s data/in" % file.digest
    assert box.holds(may) == [may]
    script = "echo more >>data/in; echo >up; while [ ! -e go ]; do sleep 0.01; done"
    first = box.start(script, files=(file,), keep_names=True)
    box.wait_for("up")
    assert box.holds(may) == []
    assert "data/in" in box.refused("true", files=(file,), keep_names=True)
    (box.work / "go").touch()
    box.until(lambda: first in box.ends)
    for _ in range(2):
        assert box.out("cat data/in", files=(file,), keep_names=True) == "content"
        box.run("sed -i s/o/x/ data/in", files=(file,), keep_names=True)
    edits = sorted(path.read_text() for path in box.work.glob("data/*"))
    assert edits == ["contentmore\n", "cxntent", "cxntent"]
    assert box.files() == ["data", "go", "up"] and not (box.work / "data/in").exists()


def test_no_name_leads_out_of_the_working_directory(box):
    outside = box.base / "outside"
    outside.mkdir()
    (outside / "f").write_bytes(b"x")
    (box.work / "link").symlink_to(outside)
    (box.work / "file").symlink_to(outside / "f")
    for name in ("link/new", "link/f", "file"):
        assert box.refused("true", files=(box.file(name, b"x"),), keep_names=True)
        assert box.holds("worker:has_file " + name) == []
    assert os.listdir(str(outside)) == ["f"]
    for name in ("..", "/", "", "a/..", "a\0b", "x" * 300):
        assert box.refused("true", files=(box.file(name, b"x"),), keep_names=True)
    for name in ("-rf", "$(id)", "a\nb", "\udcff.bin", "a;b", "~", "*", "'", "a..."):
        file = box.file(name, b"content")
        assert box.out("cat -- [!fl]*", files=(file,), keep_names=True) == "content"
        assert box.run("true", files=(file,)).exit == 0
    assert box.files() == ["file", "link"]


def test_a_run_with_a_missing_or_truncated_file_is_refused(box):
    good, short = box.file("good", b"x"), box.file("short", b"x")
    for file in (File("gone", "0" * 64, 1, 0o644), short._replace(size=2)):
        assert box.refused("true", files=(good, file))
    box.until(lambda: box.files() == [])


def test_results_that_cannot_be_stored_leave_no_trace(box, monkeypatch):
    def full(*_):
        yield b"x" * MIB
        raise OSError(28, "No space left on device")

    assert box.run("touch made", results="*").left[0] > 0
    monkeypatch.setattr("node.workspace.result_capture.pieces_of", full)
    before = len(os.listdir("/proc/self/fd"))
    end = box.run("echo >made", results="*")
    assert (end.exit, end.cause[-23:]) == (1, "No space left on device")
    assert end.run in box.killed and box.files() == []
    box.sandbox.disks.expire()
    box.run("true")
    assert len(os.listdir("/proc/self/fd")) <= before
    assert sum(path.stat().st_size for path in (box.home / "runs").iterdir()) < 5000


def test_late_output_of_another_users_process_reaches_no_other_task(box, monkeypatch):
    def kill(pid, number):
        raise PermissionError

    monkeypatch.setattr(os, "kill", kill)
    monkeypatch.setattr(slots, "SOURCE", slots.SOURCE.replace(b"os.kill(", b"max("))
    late = (
        "(trap : PIPE; until [ -e go ]; do sleep 0.01; done; echo late; echo >gone) &"
    )
    assert box.out(late) == ""
    monkeypatch.undo()
    box.sandbox.disks.expire()
    assert box.out("touch go; until [ -e gone ]; do sleep 0.01; done") == ""


def test_a_check_reports_the_conditions_that_hold_and_the_free_resources(box):
    (box.work / "d").mkdir()
    (box.work / "d" / "f").touch()
    true = ["worker:has_command bash", "worker:has_file d", "worker:has_file d/f"]
    true += ["worker:is me", "worker:tag gpu"]
    false = ["worker:has_command nosuch", "worker:has_file d/g", "worker:tag x"]
    assert box.holds(*true, *false) == true
    ((_, memory, disk, _),) = box.of("on_found")
    assert 0 < memory <= resources.measure().memory and disk > 0
    assert "no longer holds" in box.refused("true", conditions=("worker:has_file x",))
    assert "free memory" in box.refused("true", memory=1 << 60)
    assert "free disk" in box.refused("true", storage=1 << 60)


def test_a_file_may_take_more_than_half_of_the_free_disk(box, monkeypatch):
    taken = lambda: sum(path.stat().st_size for path in box.work.iterdir())  # noqa: E731
    monkeypatch.setattr(disks, "free_bytes", lambda _: 1500 - taken())
    assert box.out("wc -c <big", files=(box.file("big", bytes(1000)),)) == "1000\n"


def test_stored_files_count_as_free_and_are_evicted_for_a_task(box, monkeypatch):
    stored = [900 * MIB]
    monkeypatch.setattr(disks, "free_bytes", lambda _: 1000 * MIB - sum(stored))
    box.contents.eviction.reclaimable_bytes = lambda _: sum(stored)
    box.contents.eviction.make_room = lambda size, age_s: (
        size > 100 * MIB and stored.clear()
    )
    assert box.run("true", storage=1000).exit == 0 and stored
    assert box.run("true", storage=500 * MIB).exit == 0 and not stored


def test_a_hanging_disk_does_not_block_the_loop_and_its_runs_are_refused(
    box, monkeypatch
):
    monkeypatch.setattr(disks, "ANSWER_S", 0.3)
    box.run("true")
    release, chdir, stat = threading.Event(), os.chdir, os.stat

    def hanging(path, **more):
        return (path == "." and release.wait()) or stat(path, **more)

    monkeypatch.setattr(os, "stat", hanging)
    monkeypatch.setattr(os, "chdir", lambda path: release.wait() and chdir(path))
    box.sandbox.disks.expire()
    assert "doesn't answer" in box.refused("touch started")
    assert box.holds("worker:tag gpu") == ["worker:tag gpu"]
    assert box.of("on_found")[0][2] == 0  # Without free disk, nothing is granted.
    assert "doesn't answer" in box.logged[0]
    monkeypatch.undo()
    release.set()
    box.until(lambda: not box.sandbox.disks.trouble)
    assert box.out("echo next; ls") == "next\n"


def test_a_hanging_folder_in_path_delays_no_other_task(box, monkeypatch):
    monkeypatch.setattr(sandbox, "ANSWER_S", 0.3)
    release = threading.Event()
    monkeypatch.setattr(sandbox, "which", lambda *_: release.wait())
    both = ("worker:has_command x", "worker:tag gpu")
    assert box.holds(*both) == ["worker:tag gpu"]
    assert box.out("echo fine") == "fine\n"
    release.set()


def test_storing_a_large_output_delays_no_other_task(box, monkeypatch):
    monkeypatch.setattr(sandbox, "ANSWER_S", 0.3)
    release = threading.Event()
    box.contents.adopt = lambda _: release.wait() and "digest"
    large = box.start("head -c 100000 /dev/zero")
    box.until(lambda: large not in box.sandbox.runs)
    for command in ("echo fine", "sleep 1.1; echo fine"):
        box.sandbox.disks.expire()
        assert box.out(command) == "fine\n"
    release.set()
    box.until(lambda: large in box.ends)
    assert box.ends[large].out == (100000, "digest")


@pytest.mark.slow
def test_many_tasks_can_start_at_once(box):
    runs = {box.start("true") for _ in range(64)}
    box.until(lambda: set(box.ends) == runs)


def test_a_task_that_fills_its_users_quota_fails_and_is_not_requeued(box, monkeypatch):
    def over_quota(*_):
        raise OSError(errno.EDQUOT, os.strerror(errno.EDQUOT))

    run = box.start("sleep 0.2; exit 1")
    box.until(lambda: box.of("on_started"))
    monkeypatch.setattr(box.sandbox.disks, "_inspect", over_quota)
    box.until(lambda: run in box.ends)
    assert not box.killed


def test_a_broken_state_directory_requeues_tasks_and_reports_the_cause(box):
    box.run("true")
    runs, away = box.home / "runs", box.home / "away"
    runs.rename(away)
    box.sandbox.disks.expire()
    for _ in range(2):
        assert "No such file or directory" in box.refused("true")
    assert len(box.logged) == 1 and str(runs) in box.logged[0]
    away.rename(runs)
    box.sandbox.disks.expire()
    assert box.run("true").exit == 0
    end = box.run("mv %s %s; exit 1" % (runs, away))  # The task is not at fault.
    assert "No such file or directory" in box.killed[end.run]


def test_tasks_start_in_the_new_working_directory_after_it_is_replaced(box):
    box.run("true")
    box.work.rmdir()
    assert "No such file" in box.refused("true")  # The task is not lost.
    box.work.mkdir()
    box.sandbox.disks.expire()
    box.run("true")
    box.work.rename(box.base / "old")
    box.sandbox.disks.expire()
    assert str(box.work) in box.refused("true")
    box.work.mkdir()
    (box.work / "new").touch()
    box.sandbox.disks.expire()
    assert box.out("ls") == "new\n"
