"""What the functions tell the node about stdin, and how they answer its questions."""

import os
import signal
import subprocess
import time

import pytest

from tests.support.helpers import CHECKOUT, PATIENCE_S, until
from tests.support.shells import (
    BASH,
    HOSTILE,
    MARK,
    FakeControl,
    ask,
    environment,
    terminal,
)

BINARY = bytes(range(256)) * 1000
COMPLETE, UNAVAILABLE, FAILED = 0, 1, 2

OWN = [
    "echo a | RUN x",
    "(sleep 0.2; echo a) | RUN x | cat",
    "x=$(echo a | RUN x)",
    "RUN x <list",
    "<list RUN 'x' \"(\" \\'",
    "RUN x <<<a",
    "RUN x <<END\na\nEND",
    "RUN x < <(echo a)",
    "exec 5<list; RUN x <&5",
    "f() { RUN x <list; }; f",
    "while read -r l; do echo a | RUN x; done <list",
    "cat list | while read -r l; do RUN x <list; done",
]
SHARED = [
    "while read -r l; do RUN x; done <list",
    "while read -r l; do RUN x | cat; done <list",
    "while read -r l; do RUN x & wait; done < <(cat list)",
    "cat list | while read -r l; do RUN x; done",
    "cat list | while read -r l; do x=$(RUN x); done",
    "cat list | while read -r l; do (RUN x) | cat; done",
    "while read -r l; do RUN 'a <b' \"a <b\" a\\ \\<b $((1 < 2)); done <list",
    'while read -r l; do RUN "$(cat <list)" <(cat <list) "${l/ <}" 3<list; done <list',
    "exec <list; RUN x",
]
NONE = ["RUN x", "RUN x </dev/null", "RUN x <&-", "exec <list; cat >out; RUN x"]


@pytest.fixture
def control(tmp_path):
    server = FakeControl(tmp_path / "home")
    yield server
    server.close()


def run_in(directory, control, script, **more):
    (directory / "list").write_text("1\n2\n3\n")
    script = 'cd "$T"\n%s\n:' % script  # `:` keeps bash from exec'ing the last command
    return ask(control, script, T=str(directory), P=str(CHECKOUT / "leoronic"), **more)


@pytest.mark.medium
@pytest.mark.parametrize("run", ["leoronic_run", 'bash "$P" run'])
@pytest.mark.parametrize(
    "kind, scripts", [(b"own", OWN), (b"shared", SHARED), (b"none", NONE)]
)
def test_stdin_is_offered_only_if_it_is_meant_for_this_command(
    run, kind, scripts, control, tmp_path
):
    for script in scripts:
        control.requests.clear()
        assert run_in(tmp_path, control, script.replace("RUN", run)) == (0, b"", b"")
        kinds = [request.stdin for request in control.requests]
        assert kinds[0] == kind, script
        assert len(kinds) == (3 if "while" in script else 1), script
        assert kind == b"own" or b"own" not in kinds, script


def test_stdin_is_recognized_through_timeout_and_from_other_programs(control, tmp_path):
    run_in(tmp_path, control, 'echo a | timeout 20 bash "$P" run x')
    script = 'while read -r l; do timeout 20 bash "$P" run x; break; done <list'
    run_in(tmp_path, control, script)
    with open(str(tmp_path / "list")) as file:
        command = [BASH, str(CHECKOUT / "leoronic"), "run", "x"]
        subprocess.run(command, stdin=file, env=environment(control.home), check=True)
    assert [r.stdin for r in control.requests] == [b"own", b"shared", b"own"]


def test_stdin_is_recognized_on_a_terminal_and_in_a_hostile_shell(control, tmp_path):
    lines = "leoronic_run x; echo | leoronic_run x; leoronic_run x </etc/passwd\n"
    with terminal(control) as shell:
        shell.type(lines.encode())
        shell.expect(b"PROMPT")
    assert run_in(tmp_path, control, HOSTILE + lines) == (0, b"", b"")
    assert [r.stdin for r in control.requests] == [b"none", b"own", b"own"] * 2


@pytest.mark.parametrize("options", ["", HOSTILE], ids=["plain", "hostile"])
def test_stdin_arrives_byte_for_byte(options, control):
    control.questions = [(b"I", b"")]
    assert ask(control, options + "leoronic_map x", stdin=BINARY) == (0, b"", b"")
    assert control.replies == [(BINARY, COMPLETE)]


@pytest.mark.parametrize(
    "path, script, reply",
    [
        (b"list", "CALL", (b"1\n2\n3\n", COMPLETE)),
        (b"/dev/stdin", "cat list | CALL", (b"1\n2\n3\n", COMPLETE)),
        (b"/dev/fd/9", "CALL 9<list", (b"1\n2\n3\n", COMPLETE)),
        (b"/dev/fd/63", "CALL <(echo a)", (b"a\n", COMPLETE)),
        (b"f", "mkfifo f; echo a >f & CALL", (b"a\n", COMPLETE)),
        (b"- a\\nb\\\\n ", "echo a >$'- a\\nb\\\\n '; CALL", (b"a\n", COMPLETE)),
        (b"missing", "CALL", (b"", UNAVAILABLE)),
        (b".", "CALL", (b"", UNAVAILABLE)),
        (b"/proc/self/mem", "CALL", (b"", FAILED)),
    ],
)
def test_a_file_is_opened_as_the_caller_would(path, script, reply, control, tmp_path):
    control.questions = [(b"F", path)]
    script = script.replace("CALL", "leoronic_add_tasks_from_file")
    assert run_in(tmp_path, control, script) == (0, b"", b"")
    assert control.replies == [reply]


@pytest.mark.slow
def test_a_large_input_is_not_held_in_the_shell(control):
    control.questions = [(b"I", b"")]
    script = "ulimit -v 50000; head -c 80000000 /dev/zero | leoronic_map x"
    assert ask(control, script) == (0, b"", b"")
    assert [(len(data), status) for data, status in control.replies] == [(80000000, 0)]


def test_the_node_may_refuse_an_endless_input(control):
    script = "leoronic_map x </dev/zero; echo alive $?"
    answer = b"I %s\nE too large\nX 2\n" % MARK
    assert ask(control, script, answer) == (0, b"alive 2\n", b"too large\n")


def test_variables_have_the_callers_values(control):
    names = b"plain empty unset long LC_ALL IFS".split()
    control.questions = [(b"V", name) for name in names]
    script = "set -u; plain=' a %s'; empty=; long=$(seq 5000); LC_ALL=POSIX; IFS=:\n"
    assert ask(control, script + "leoronic_add x") == (0, b"", b"")
    long = "\n".join(map(str, range(1, 5001))).encode()
    values = [(b" a %s", 0), (b"", 0), (b"", 1), (long, 0), (b"POSIX", 0), (b":", 0)]
    assert control.replies == values


def test_questions_and_keys_need_a_terminal(control):
    control.questions = [(b"Q", b"delete? [y/N]"), (b"K", b"0.01"), (b"K", b"25")]
    assert ask(control, "leoronic_top", stdin=b"y\nq") == (0, b"", b"")
    assert control.replies == [(b"", UNAVAILABLE)] * 3
    control.replies.clear()
    with terminal(control) as shell:
        shell.type(b"leoronic_top\n")
        shell.expect(b"leoronic: delete? [y/N] ")
        shell.type(b"yes\n")
        until("the first wait for a key has ended", lambda: control.replies[1:])
        shell.type(b"q")
        shell.expect(b"PROMPT")
    assert control.replies == [(b"yes", COMPLETE), (b"", COMPLETE), (b"q", COMPLETE)]


@pytest.mark.medium
def test_ctrl_c_prints_the_nodes_note_and_leaves_no_trap(control):
    control.answer, control.stays_open = b"N they continue\nE waiting\n", True
    with terminal(control) as shell:
        shell.type(b"leoronic_map x; echo not$((1+1))here\n")
        shell.expect(b"waiting")
        shell.type(b"\x03")
        shell.expect(b"they continue")
        assert b"not2here" not in shell.expect(b"PROMPT")
        shell.type(b'echo "[$(trap -p INT)]"\n')
        shell.expect(b"\n[]")
    script = subprocess.Popen(
        [BASH, "-c", '. "$U"; leoronic_map x; echo not here'],
        env=environment(control.home),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    assert script.stdout.readline() == b"waiting\n"
    os.kill(script.pid, signal.SIGINT)
    assert script.communicate(timeout=PATIENCE_S)[0] == b"they continue\n"
    assert script.returncode == -signal.SIGINT


@pytest.mark.medium
def test_ctrl_c_is_not_lost_while_an_answer_is_printed(control):
    control.answer = b"N they continue\nE waiting\n" + b"B x\n" * 5000
    control.stays_open = True
    for _ in range(100):  # The signal meets another command of the loop each time.
        with subprocess.Popen(
            [BASH, "-c", '. "$U"; leoronic_map x'],
            env=environment(control.home),
            stderr=subprocess.PIPE,
        ) as script:
            try:
                assert script.stderr.readline() == b"waiting\n"
                time.sleep(0.001)
                script.send_signal(signal.SIGINT)
                assert script.wait(PATIENCE_S) == -signal.SIGINT
            finally:
                script.kill()


def test_the_note_is_not_printed_without_ctrl_c_and_the_users_trap_stays(control):
    script = "leoronic_map x; trap -p INT; trap : INT; leoronic_map x; trap -p INT"
    assert ask(control, script, b"N note\nX 0\n") == (0, b"trap -- ':' SIGINT\n", b"")
    control.answer = b"N note\nL out\nX 7\n"
    with terminal(control) as shell:
        shell.type(b"leoronic_map x; echo code $?\n")
        assert b"note" not in shell.expect(b"out\r\ncode 7")
