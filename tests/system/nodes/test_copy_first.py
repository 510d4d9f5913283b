"""Copy the folder everywhere, then start everywhere, on real terminals."""

import re
import shlex
import stat
from contextlib import ExitStack, closing

import pytest

from node.config.cookie import COOKIE_NAME
from node.config.cookie_code import code_of, new_cookie
from tests.support.clusters.nodes import Member, await_component, await_equal
from tests.support.faults.disk_kinds import disk_of_kind
from tests.support.helpers import COOKIE, PATIENCE_S, copy_program, until
from tests.support.machines.netlab import NEVER, lab
from tests.support.machines.terminals import PROMPT, Shell

__all__ = ["lab"]

QUESTION = "code: $"
OTHER_CODE = code_of(new_cookie())


@pytest.fixture
def terminal():
    """Return a function that opens a terminal in a machine's copy of the folder."""

    def open_at(machine):
        shell = stack.enter_context(closing(Shell(machine, machine.program)))
        shell.expect(PROMPT)
        return shell

    with ExitStack() as stack:
        yield open_at


def answer(shell, line, pattern):
    """Type a line; return what is shown up to a pattern, without line breaks."""
    start = len(shell.shown)
    shell.type(line)
    shell.expect(pattern)
    return " ".join(shell.shown[start:].split())


def mistyped(code):
    return code[:7] + ("3" if code[7] == "2" else "2") + code[8:]


def cookies_of(machine):
    return list(machine.top.glob(f"**/{COOKIE_NAME}*"))


def refuse_all_but_the_code(machine, shell, start, code):
    """Start a machine in every way that fails, and then with the code."""
    machine.launch()  # without a terminal
    assert machine.process.wait(PATIENCE_S) == 100
    assert "start in a terminal" in machine.printed()
    for line in f"{start} </dev/null", f"set -m; {start} & wait $!":
        assert answer(shell, line, PROMPT).endswith("[100]$")
    for key, exit_code in ("C", "0"), ("D", "100"):
        assert "bash leoronic cookie" in answer(shell, start, QUESTION)
        shell.press(key)
        assert shell.expect(PROMPT)[1] == exit_code
    answer(shell, start, QUESTION)
    assert "typing error" in answer(shell, mistyped(code), QUESTION)
    assert "another cluster" in answer(shell, OTHER_CODE, QUESTION)
    assert "leoronic" not in answer(shell, "", QUESTION)[: -len("leoronic: code:")]
    assert not cookies_of(machine) and "Traceback" not in shell.shown
    assert "saved" in answer(shell, code.lower().replace("-", ""), "is ready")


@pytest.mark.slow
def test_three_copies_become_a_cluster_by_the_code(lab, terminal):
    lan = lab(2, is_up=False)
    first, second = lan.nodes
    ghost = lan.ghost("2")
    with disk_of_kind("exFAT", second.top / "stick") as stick:
        second.program = copy_program(stick.folder / "leoronic")
        for machine in lan.all:
            for path in cookies_of(machine):
                path.unlink()
        shells = [terminal(machine) for machine in lan.all]
        assert "leoronic cookie" in answer(shells[0], "bash leoronic", "is ready")
        code = first.call("leoronic_cookie").strip()
        assert len(code.replace("-", "")) == 30
        refuse_all_but_the_code(second, shells[1], "bash leoronic", code)
        start = shlex.quote(ghost.env["LEORONIC_PYTHON"]) + " ghost.py 2"
        refuse_all_but_the_code(ghost, shells[2], start, code)

        await_component(lan.all)
        assert cookies_of(second) == [second.top / COOKIE_NAME]  # FAT hides nothing.
        files = [path for machine in lan.all for path in cookies_of(machine)]
        assert len({path.read_bytes() for path in files}) == 1
        assert {stat.S_IMODE(path.stat().st_mode) for path in files} == {0o600}
        assert {machine.call("leoronic_cookie") for machine in lan.all} == {code + "\n"}
        for machine in lan.all:
            name = first.run("hostname", "worker:is " + machine.name)
            assert name.decode().strip() == machine.name
        logs = "".join(p.read_text() for m in lan.all for p in m.home.glob("log"))
        assert (
            "joined" in logs
            and code[:11] not in logs + shells[0].shown
            and "another cookie" not in logs
        )

        for shell in reversed(shells):
            shell.press("C")
            assert shell.expect(PROMPT)[1] == "0"
        assert "code" not in answer(shells[1], "bash leoronic", "is ready")
        shells[1].press("C")
        shells[1].expect(PROMPT)


@pytest.mark.slow
def test_machines_that_were_started_apart_are_joined_as_the_message_says(lab, terminal):
    lan = lab(2, is_up=False)
    stays, moves = lan.nodes
    lan.part([moves])
    for machine in lan.nodes:
        (machine.program / COOKIE_NAME).unlink()
        machine.start()
    done = [machine.add("hostname") for machine in lan.nodes]
    assert [machine.wait() for machine in lan.nodes] == [0, 0]
    waiting = [machine.add("echo later", NEVER) for machine in lan.nodes]
    lan.heal()
    steps = f"stop one, remove its file {COOKIE_NAME} .* start it again in a terminal"
    for machine in lan.nodes:
        until("it says how", lambda m=machine: re.search(steps, m.printed()))
        assert re.search(steps, machine.ask("doctor")[1].decode())

    shell = terminal(moves)
    line = f"bash leoronic stop; rm {COOKIE_NAME}; bash leoronic --background"
    answer(shell, line, QUESTION)
    shell.press("C")
    assert shell.expect(PROMPT)[1] == "100"
    answer(shell, "bash leoronic --background", QUESTION)
    assert answer(shell, stays.call("leoronic_cookie").strip(), PROMPT).endswith("[0]$")
    await_component(lan.nodes)
    assert len(await_equal(lan.nodes)) == 4
    moves.call("leoronic_add_tag", "never")
    assert stays.wait(*done, *waiting) == 0
    outputs = [stays.output(task) for task in (*done, *waiting)]
    assert outputs == [b"old1\n", b"old2\n", b"later\n", b"later\n"]
    moves.call("leoronic_stop")


@pytest.fixture
def newcomer():
    """Yield a comrade on loopback, and a machine for a ghost that has no cookie."""
    with Member() as comrade, closing(Member("127.0.0.2", comrade.port)) as machine:
        (machine.top / "cookie").unlink()
        yield comrade, machine


@pytest.mark.medium
def test_without_broadcasts_a_code_is_checked_at_the_named_comrade(newcomer, terminal):
    comrade, machine = newcomer
    former = comrade.call("leoronic_cookie").strip()
    assert former == code_of(COOKIE.strip().encode())
    comrade.call("leoronic_new_cookie")
    code = comrade.call("leoronic_cookie").strip()
    assert len(code) < len(former)
    shell = terminal(machine)
    answer(shell, "bash leoronic --ghost " + comrade.address, QUESTION)
    assert "another cluster" in answer(shell, OTHER_CODE, QUESTION)
    answer(shell, code, "is ready")
    assert (machine.top / "cookie").read_text() == (comrade.top / "cookie").read_text()
    shell.press("C")
    assert shell.expect(PROMPT)[1] == "0"


@pytest.mark.medium
def test_the_question_ends_by_itself_or_when_the_file_arrives(newcomer, terminal):
    comrade, machine = newcomer
    start = "bash leoronic --ghost " + comrade.address
    machine.program = copy_program(machine.top / "copy")
    shell = terminal(machine)
    answer(shell, start, QUESTION)
    (machine.top / "new").write_text(COOKIE)
    (machine.top / "new").rename(machine.top / "cookie")
    shell.expect("is ready")
    shell.press("C")
    shell.expect(PROMPT)
    (machine.top / "cookie").unlink()
    with (machine.program / "roles/getting_cookie.py").open("a") as file:
        file.write("PATIENCE_S = LOOK_S = 0.1\n")
    assert re.search(r"no code was typed in .* \[100\]", answer(shell, start, PROMPT))


@pytest.mark.medium
def test_the_code_is_the_running_nodes_or_else_the_next_starts():
    with closing(Member()) as node:
        path = node.top / "cookie"
        assert node.call("leoronic_cookie") == code_of(COOKIE.strip().encode()) + "\n"
        node.start()
        node.call("leoronic_new_cookie")
        code = node.call("leoronic_cookie")
        elsewhere = {"LEORONIC_COOKIE_FILE": str(node.top / "none")}
        assert node.call("leoronic_cookie", env=elsewhere) == code
        node.stop()
        path.write_text(COOKIE)  # as if it had been read-only
        assert node.call("leoronic_cookie") == code
        failure, out, err = node.ask("cookie", env=elsewhere)
        assert (failure, out) == (1, b"") and b"there is no cookie" in err
        assert node.ask("cookie", "x")[0] == 2 and not (node.top / "none").exists()
