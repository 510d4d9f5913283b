"""`bash leoronic run` and `map` on a machine that has never had a node."""

import gzip
import os
import shlex
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest

from node.config.node_settings import read_settings
from tests.support.faults.removable_disks import files_in, filled, removable_disk
from tests.support.helpers import CHECKOUT, PATIENCE_S, free_port, processes_of, until

pytestmark = pytest.mark.medium


class Newcomer:
    """A user with an empty home directory."""

    def __init__(self, top):
        self.home, self.tmp, self.work = top / "home", top / "t m p", top / "work"
        for folder in (self.home, self.tmp, self.work):
            folder.mkdir()
        self.env = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.home),
            "TMPDIR": str(self.tmp),
            "LEORONIC_PYTHON": sys.executable,
            "LEORONIC_DISCOVERY": "off",
        }

    def start(self, *words):
        return subprocess.Popen(
            ["bash", str(CHECKOUT / "leoronic"), *words],
            cwd=str(self.work),
            env=self.env,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )

    def run(self, *words):
        process = self.start(*words)
        out, err = process.communicate(timeout=PATIENCE_S)
        return process.returncode, out, err

    def has_left_nothing(self):
        """Return whether only receipts are left."""
        files = {*self.home.glob("*"), *self.home.glob("*/*"), *self.tmp.iterdir()}
        for receipts in self.home.glob(".leoronic/*-receipts"):
            files -= {receipts, receipts.parent}
        return not files and not processes_of(self.home, b"HOME")


@pytest.fixture
def user(tmp_path):
    newcomer = Newcomer(tmp_path)
    yield newcomer
    until("no file or process is left", newcomer.has_left_nothing)


def test_a_map_works_at_once_and_says_how_to_add_machines(user):
    for name in ("a.txt", "b c.txt"):
        (user.work / name).write_text(name)
    code, out, err = user.run("map", "gzip -k {}", "--", "a.txt", "b c.txt")
    assert (code, out) == (0, "") and "temporary node" in err and "add machines" in err
    assert gzip.decompress((user.work / "b c.txt.gz").read_bytes()) == b"b c.txt"
    assert os.listdir(str(user.tmp)) == []


def test_the_receipts_outlast_a_temporary_node(user):
    (user.work / "a").write_text("x")
    for _ in range(2):
        code, _, err = user.run("map", "--resume", "sed -i s/x/xx/ {}", "--", "a")
        assert code == 0 and "temporary node" in err, err
    assert (user.work / "a").read_text() == "xx"
    printed = [user.run("map", "--resume", "echo", "--", "a")[1] for _ in range(2)]
    assert printed == ["a\n", ""]


def test_run_returns_the_tasks_code_from_a_node_on_loopback(user):
    nodes = "bash %s nodes --json; exit 7" % (CHECKOUT / "leoronic")
    code, out, _ = user.run("run", nodes)
    assert code == 7 and '"address": "127.0.0.1"' in out


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_the_node_and_its_task_end_with_the_command(number, user):
    process = user.start("run", "echo started; sleep 600")
    assert process.stdout.readline() == "started\n"
    send = os.killpg if number == signal.SIGINT else os.kill  # Ctrl-C hits the group
    send(process.pid, number)
    process.communicate(timeout=PATIENCE_S)
    assert process.returncode in (128 + number, -number)


def test_no_node_is_started_where_tasks_or_a_cluster_would_be_missed(user):
    assert user.run("add", "true")[0] == 3
    assert user.run("map", "--no-wait", "echo", "--", "a")[0] == 3
    user.env["LEORONIC_HOME"] = str(user.home / "state")
    assert user.run("run", "true")[0] == 3


def test_no_node_is_started_where_one_has_run_before(tmp_path):
    user = Newcomer(tmp_path)
    state = read_settings({"HOME": str(user.home)}, "").home
    os.makedirs(state)
    code, _, err = user.run("run", "true")
    assert code == 3 and "not running" in err


def test_a_wrong_setting_is_reported(user):
    user.env["LEORONIC_CORES"] = "many"
    code, _, err = user.run("run", "true")
    assert code == 100 and "LEORONIC_CORES" in err


def test_a_misspelt_setting_is_reported_and_the_command_runs(user):
    user.env["LEORONIC_CORE"] = "1"
    code, _, err = user.run("run", "true")
    assert code == 0 and "Did you mean LEORONIC_CORES?" in err and "cookie" not in err


@pytest.mark.slow
@pytest.mark.timeout(180)
def test_the_advice_of_a_temporary_node_lets_the_next_job_wait_for_its_disk(tmp_path):
    user = Newcomer(tmp_path)
    user.env.update(LEORONIC_ADDRESS="127.0.0.1", LEORONIC_PORT=str(free_port()))
    user.env["LEORONIC_COOKIE_FILE"] = str(tmp_path / "cookie")
    line = "head -c 1M /dev/zero >{}", "--", "a"
    with removable_disk(user.work, os.geteuid()), ExitStack() as stack:
        with filled(user.work):
            code, _, err = user.run("map", *line)
            assert code == 1 and "ends with this temporary node" in err, err
            advice = shlex.split(err.rpartition("first type: ")[2])
            stack.callback(user.run, "stop")
            subprocess.check_call(advice, cwd=str(user.home), env=user.env)
            assert user.run("map", "--no-wait", "--name", "job", *line)[0] == 0
            until("it waits", lambda: "No space" in "".join(user.run("why", "job")[1:]))
        assert user.run("wait", "job")[0] == 0
        assert files_in(user.work) == {"a": bytes(1 << 20)}


@pytest.mark.slow
def test_only_a_start_that_succeeds_turns_the_temporary_node_off(tmp_path):
    user, port = Newcomer(tmp_path), free_port()
    user.env.update(LEORONIC_ADDRESS="127.0.0.1", LEORONIC_PORT=str(port))
    user.env["LEORONIC_COOKIE_FILE"] = str(tmp_path / "cookie")
    assert user.run("--ghost")[0] == 100  # It has no cookie.
    with socket.socket() as other_program:
        other_program.bind(("127.0.0.1", port))
        other_program.listen()
        assert user.run()[0] == user.run("--background")[0] == 111
        code, out, err = user.run("map", "echo", "--", "a")
        assert (code, out) == (0, "a\n") and "temporary node" in err
    assert user.run("--background")[0] == user.run("stop")[0] == 0
    until("it has ended", lambda: not processes_of(user.home, b"HOME"))
    with socket.socket() as other_program:
        other_program.bind(("127.0.0.1", port))
        other_program.listen()
        assert user.run()[0] == 111
    assert user.run("run", "true")[0] == 3


def test_the_temporary_node_stays_for_the_notification(user):
    command = "sleep 0.2; echo $LEORONIC_DONE $LEORONIC_FAILED >told"
    assert user.run("map", "--notify", command, "exit {}", "--", "0", "0", "1")[0] == 1
    assert (user.work / "told").read_text() == "2 1\n"
