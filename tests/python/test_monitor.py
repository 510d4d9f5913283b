"""Tests that a monitored process behaves like any other, and that no path is missed."""

import subprocess
import sys

from tests.support import requires
from tests.support.helpers import CHECKOUT

START = """
import os, signal, subprocess, sys, threading, time
from leoronic.on_node import monitor

log = os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
note = lambda _, act, path: os.write(log, os.fsencode(f"{act.name} {path}\\n"))
monitor.start(note, log)
"""


def monitored(folder, text, **more):
    """Return the exit code, the output, and the acts in the folder."""
    env = {"PYTHONPATH": str(CHECKOUT / "python"), "PATH": "/usr/bin:/bin", **more}
    words = [sys.executable, "-Bc", START + text]
    done = subprocess.run(
        words, cwd=folder, env=env, stdout=subprocess.PIPE, timeout=50
    )
    log = (folder / "log").read_text(errors="replace").replace(f"{folder}/", "")
    return done.returncode, done.stdout.decode(), set(log.splitlines())


def test_threads_children_and_descriptors_of_directories_are_followed(tmp_path):
    text = """
os.mkdir("d")
thread = threading.Thread(target=os.path.exists, args=["x/" * 1000])
thread.start(), thread.join()
os.open("new", os.O_CREAT | os.O_EXCL, dir_fd=os.open("d", os.O_RDONLY))
os.path.exists(b"\\xff")
subprocess.run("cd d; ls >>list; cat new >copy", shell=True)
os.rename("d/copy", "moved")
"""
    code, _, acts = monitored(tmp_path, text)
    assert code == 0 and "HIDE " not in acts
    assert acts >= {
        *("CLAIM d", "STAT " + "x/" * 1000, "CLAIM d/new", "STAT \ufffd", "LIST d"),
        *("APPEND d/list", "READ d/new", "REPLACE d/copy", "UPDATE d/copy"),
    }


def test_signals_interrupt_no_stat(tmp_path):
    text = """
ticks = []
signal.signal(signal.SIGALRM, lambda *_: ticks.append(1))
signal.setitimer(signal.ITIMER_REAL, 0.001, 0.001)
while len(ticks) < 200:
    os.stat("log")
signal.setitimer(signal.ITIMER_REAL, 0)
"""
    assert monitored(tmp_path, text)[0] == 0


def test_children_stop_continue_and_die_as_usual(tmp_path):
    text = """
child = subprocess.Popen("kill -STOP $$; echo >woken; kill -TERM $$", shell=True)
print(os.WIFSTOPPED(os.waitpid(child.pid, os.WUNTRACED)[1]))
time.sleep(0.2)
print(os.path.exists("woken"))
child.send_signal(signal.SIGCONT)
print(child.wait(), os.path.exists("woken"), flush=True)
try:
    os.wait()
except ChildProcessError:
    os.kill(os.getpid(), signal.SIGUSR1)
"""
    assert monitored(tmp_path, text)[:2] == (-10, "True\nFalse\n-15 True\n")


def test_a_second_monitor_is_refused_and_does_no_harm(tmp_path):
    text = """
try:
    monitor.start(print, 1)
except OSError as problem:
    print(problem, os.path.exists("log"))
"""
    assert monitored(tmp_path, text)[:2] == (0, "ptrace is not allowed True\n")


def test_a_sanitizer_is_noticed(tmp_path):
    requires.programs("cc")
    build = ["cc", "-fsanitize=address", "-xc", "-"]
    subprocess.run(build, input=b"int main() {}", cwd=tmp_path, check=True)
    assert "PTRACE " in monitored(tmp_path, "subprocess.run('./a.out')")[2]


def test_on_an_older_processor_a_childs_sigill_ends_the_worker(tmp_path):
    text = """
import resource, subprocess
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
subprocess.call("sh -c 'kill -ILL $$' | cat", shell=True)
"""
    assert monitored(tmp_path, text)[0] == 0
    assert monitored(tmp_path, text, LEORONIC_OLDER_PROCESSOR="1")[0] == -4
