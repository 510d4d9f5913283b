"""A verb's questions to the caller: replies in any slices, and real terminals."""

import os
import pty
import random
import select
import subprocess
from contextlib import contextmanager
from hashlib import md5

import pytest

from tests.support.clusters.real_ghosts import GhostCluster
from tests.support.fakes.offline_comrade import OfflineComrade
from tests.support.helpers import CHECKOUT, copy_program, until
from tests.support.slicing import slices
from tests.support.versions.updates import edit


def asking(question, **head):
    """Call a verb that asks a question; return its client, the line, the results."""
    results = []

    async def verb(call):
        results.append(await question(call.caller))

    client = OfflineComrade(verb=verb).client("verb", **head)
    return client, client.connection.outbox.take().decode().rstrip("\n"), results


def mark_in(line):
    return line.split(" ")[1].encode()


@pytest.mark.parametrize("seed", range(40))
def test_a_reply_is_the_same_in_any_slices(seed):
    rng = random.Random(seed)
    client, line, results = asking(lambda caller: caller.stdin().read_all(1 << 20))
    mark = mark_in(line)
    parts = [b"", b"\0", b"\xff\n", b"X 0\n", mark[:-1] + b"!", mark[:5], b"y" * 90]
    data = b"".join(rng.choice(parts) for _ in range(rng.randrange(6)))
    for piece in slices(data + mark + b"0", rng):
        assert not results
        client.connection.feed(piece)
    assert results == [data] and client.answer.code == 0


@pytest.mark.parametrize(
    "status, message",
    [
        (b"1", "can't read the file a\\nb\\"),
        (b"2", "can't read the file a\\nb\\ to its end"),
    ],
)
def test_a_failed_upload_never_looks_complete(status, message):
    client, line, results = asking(lambda caller: caller.file("a\nb\\").read_all(99))
    assert line.startswith("F ") and line.endswith(" a\\nb\\\\")
    client.connection.feed(b"half" + mark_in(line) + status)
    assert client.answer == (2, b"", ["leoronic: " + message], []) and not results


def test_an_upload_is_refused_as_soon_as_it_passes_the_limit():
    client, _, results = asking(lambda caller: caller.stdin().read_all(2048))
    client.connection.feed(bytes(2100))
    assert client.answer.err == ["leoronic: standard input exceeds the limit of 2K"]
    assert client.answer.code == 2 and not results


@pytest.mark.parametrize(
    "data, status, value",
    [(b"a\n\xff", b"0", "a\n\udcff"), (b"", b"0", ""), (b"", b"1", None)],
)
def test_a_variable_may_be_empty_or_unset(data, status, value):
    client, line, results = asking(lambda caller: caller.variable("NAME"))
    client.connection.feed(data + mark_in(line) + status)
    assert results == [value]


def test_a_name_that_bash_would_evaluate_is_never_sent():
    _, answer, results = asking(lambda caller: caller.variable("a[$(id)]"))
    assert answer.startswith("E ") and answer.endswith("X 2") and not results


def test_a_client_in_python_is_never_asked():
    _, answer, _ = asking(lambda c: c.stdin().read_all(9), caller=" python 24  :")
    assert "cannot send standard input" in answer and answer.endswith("X 2")


# --- real shells on terminals ---------------------------------------------------------


PROBE_VERB = '''

async def probe(call):
    """leoronic_probe FILE LIMIT: print the digests of what the caller supplies."""
    from hashlib import md5

    path, limit = call.args
    call.line(md5(await call.caller.stdin().read_all(int(limit))).hexdigest())
    call.line(md5(await call.caller.file(path).read_all(int(limit))).hexdigest())
    call.line(repr([await call.caller.variable(name) for name in ("mine", "unset")]))
'''


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """A ghost, and a comrade that has one more verb."""
    program = copy_program(tmp_path_factory.mktemp("questions") / "program")
    with open(str(program / "commands/tasks/jobs.py"), "a") as module:
        module.write(PROBE_VERB)
    entry = 'VerbEntry("probe", "commands.tasks.jobs"),'
    edit(program / "commands/verbs.py", r"^_ENTRIES = \($", r"\g<0>" + entry)
    cluster = GhostCluster(1, 1, first=161)
    cluster.nodes[0].program = program
    with cluster:
        yield cluster


@pytest.mark.medium
@pytest.mark.parametrize("through_ghost", [False, True])
def test_a_shell_supplies_stdin_files_and_variables(cluster, through_ghost):
    node = cluster.nodes[0]
    env = cluster.ghosts[0].env if through_ghost else None
    data = os.urandom(12 << 20)  # several times every buffer on the way
    script = "mine='a b'; leoronic__ask probe <(printf 'x\\0y') 20000000"
    code, out, err = node.sh(script, stdin=data, env=env)
    digests = [md5(each).hexdigest() for each in (data, b"x\0y")]
    assert (code, err) == (0, b"")
    assert out.decode().splitlines() == [*digests, "['a b', None]"]

    script = "leoronic__ask probe none 3000000 </dev/zero; echo $?; "
    script += "leoronic__ask probe none 9 </dev/null >/dev/null; echo $?"
    _, out, err = node.sh(script, env=env)
    assert out == b"2\n2\n"
    assert err.decode().splitlines() == [
        "leoronic: standard input exceeds the limit of 3,000,000 bytes",
        "leoronic: can't read the file none",
    ]


class Terminal:
    """The user's side of a pseudo-terminal."""

    def __init__(self, descriptor):
        self.descriptor, self.screen = descriptor, ""

    def shows(self, text):
        while select.select([self.descriptor], [], [], 0)[0]:
            self.screen += os.read(self.descriptor, 65536).decode(errors="replace")
        return text in self.screen

    def expect(self, text):
        until(f"{text!r} on the terminal", lambda: self.shows(text))

    def type(self, text):
        os.write(self.descriptor, text.encode())


@contextmanager
def on_terminal(env, functions, command):
    ours, theirs = pty.openpty()
    script = f'source "$0/leoronic_utilities"; {command}; echo "code $?"'
    shell = subprocess.Popen(
        ["bash", "-c", script, str(functions)],
        stdin=theirs,
        stdout=theirs,
        stderr=theirs,
        env=env,
    )
    try:
        yield Terminal(ours)
    finally:
        shell.kill()
        shell.wait()
        os.close(ours)
        os.close(theirs)


@pytest.fixture(params=["comrade", "ghost"])
def user(request, cluster):
    """Return the environment and the functions of a user's shell."""
    node = cluster.ghosts[0] if request.param == "ghost" else cluster.nodes[0]
    return node.env, CHECKOUT


@pytest.mark.medium
def test_deleting_everything_asks_first(cluster, user):
    node = cluster.nodes[0]
    task = node.add("true", "worker:tag nobody")
    for typed, code, state in (("\n", 1, "waiting"), ("y\n", 0, "deleted")):
        with on_terminal(*user, "leoronic_del_task all") as terminal:
            terminal.expect("delete 1 task, 0 of them running, of ")
            terminal.expect("(1 unnamed task)? [y/N]")
            terminal.type(typed)
            terminal.expect(f"code {code}")
        assert node.state(task) == state


@pytest.mark.medium
def test_q_quits_top_and_other_keys_do_not(user):
    with on_terminal(*user, "leoronic_top") as terminal:
        terminal.expect("MACHINE")
        terminal.type("x")
        terminal.type("q")
        terminal.expect("code 0")


@pytest.mark.medium
def test_a_ghost_answers_for_its_own_settings_and_drains_itself(cluster):
    node, ghost = cluster.nodes[0], cluster.ghosts[0]
    assert "ghost1 spooky (environment)" in node.call("leoronic_config", env=ghost.env)
    node.call("leoronic_drain", "--timeout", "0.1", env=ghost.env)
    states = lambda: [row["state"] for row in node.members().values()]  # noqa: E731
    until("it drains", lambda: sorted(states()) == ["draining", "ready"])
    assert node.members()[ghost.address]["state"] == "draining"
    node.call("leoronic_undrain", env=ghost.env)
