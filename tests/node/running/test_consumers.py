"""A process that reads a task's pipe may outlive its bash, for a bounded time."""

import re
import shlex
import subprocess

import pytest

from node.kernel.processes import read_process
from node.running.consumers import BUSY_CPU_S, IDLE_S, TOTAL_S_MIN, Consumers
from tests.support.clusters.nodes import Member, at_once
from tests.support.helpers import copy_program, processes_of, until

SLOW = "{ sleep 3; cat; }"  # longer than any other process may continue


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """Yield a comrade that stops idle consumers after 5 s."""
    program = copy_program(tmp_path_factory.mktemp("consumers") / "leoronic")
    with open(str(program / "node/running/consumers.py"), "a") as source:
        source.write("IDLE_S = 5.0\n")
    with Member(program=program, env={"LEORONIC_CORES": "8"}) as node:
        yield node


def run(node, folder, line, *options):
    folder.mkdir(exist_ok=True)
    code, out, err = node.ask("run", *options, line, cwd=folder)
    file = folder / "f"
    return code, out, err.decode(), file.read_text() if file.exists() else None


@pytest.mark.medium
def test_a_slow_process_substitution_writes_its_file(node, tmp_path):
    answers = {
        f"echo x | tee >({SLOW} >f); wait": (0, b"x\n"),
        f"echo x | tee >({SLOW} >f)": (0, b"x\n"),
        f"echo x | tee >({SLOW} >f) & wait": (0, b"x\n"),
        f"echo x > >({SLOW} | sort >f); exit 3": (3, b""),
        f"exec > >({SLOW} | tee f); echo x": (0, b"x\n"),
        "echo x > >(read -r x; sleep 1; exec <&-; sleep 2; echo $x >f)": (0, b""),
    }
    calls = [
        lambda n=n, line=line: run(node, tmp_path / str(n), line)
        for n, line in enumerate(answers)
    ]
    for (code, out, err, file), expected in zip(at_once(calls), answers.values()):
        assert (code, out, file) == (*expected, "x\n") and "stopped" not in err


@pytest.mark.slow
def test_a_task_with_seven_fields_waits_for_a_process_substitution(node):
    assert node.run(f"echo x | tee >({SLOW} >late)") == b"x\n"
    assert (node.directory / "late").read_text() == "x\n"


@pytest.mark.medium
def test_a_daemon_is_stopped_and_the_log_that_it_held_open_is_written(node, tmp_path):
    line = "exec > >(sort >f); echo x; sleep 600 & echo | setsid -f sleep 600"
    code, _, err, file = run(node, tmp_path, line)
    assert (code, file) == (0, "x\n") and "background processes were stopped" in err


@pytest.mark.slow
def test_stopped_processes_are_reported_with_advice_that_works(node, tmp_path):
    lines = [
        ["echo x | tee >(sleep 7; cat >f); wait"],
        ["(sleep 4; echo x >f) &"],
        ["( (sleep 4; echo x >f) & ); wait"],
        ["(sleep 4; echo x >f) &", "--no-results"],
    ]

    def follow_advice(folder, line, *options):
        code, _, err, file = run(node, folder, line, *options)
        advice = re.search("were stopped.* write: (.*)", err)
        assert (code, file) == (0, None) and advice, err
        return run(node, folder, advice[1].replace("COMMAND", line))

    calls = [
        lambda n=n, words=words: follow_advice(tmp_path / str(n), *words)
        for n, words in enumerate(lines)
    ]
    for code, _, err, file in at_once(calls):
        assert (code, err, file) == (0, "", "x\n")


@pytest.mark.slow
def test_a_task_whose_node_stops_before_the_file_is_written_runs_again(node, tmp_path):
    started, gate = (shlex.quote(str(tmp_path / name)) for name in ("started", "gate"))
    wait = f"until [ -e {gate} ]; do sleep .1; echo >>{started}; done"
    task = node.add(f"echo x > >({wait}; cat >again)")
    marks = tmp_path / "started"
    until("bash has exited", lambda: marks.exists() and marks.stat().st_size > 10)
    node.stop()
    until("no process remains", lambda: not processes_of(node.home))
    (tmp_path / "gate").touch()
    node.start()
    assert node.wait(task) == 0 and (node.directory / "again").read_text() == "x\n"


def test_consumers_continue_while_they_work_but_not_beyond_the_bounds():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as cat:
        process = read_process(cat.pid)

        def lasts_until(running_s, timeout_s, cpu_s_each):
            consumers = Consumers(process.session, running_s, timeout_s)
            for second in range(10_000):
                used = [process._replace(cpu_s=second * cpu_s_each)]
                if not consumers.may_go_on(used, second):
                    return second
            return None

        assert Consumers(process.session, 0, 0).among([process], set()) == [process]
        assert lasts_until(1, 0, 0) == IDLE_S
        assert lasts_until(1, 0, BUSY_CPU_S) == TOTAL_S_MIN
        assert lasts_until(3000, 0, BUSY_CPU_S) == 3000
        assert lasts_until(10, 60, BUSY_CPU_S) == 50
