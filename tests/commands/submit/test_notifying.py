"""--notify on real nodes. The callers are drained, and a third node does the work."""

import os
import re
import signal
import subprocess

import pytest

from node.links.services import PilotAccess, Service
from tests.support.clusters.ghost_member import Ghost
from tests.support.clusters.nodes import Cluster, await_component
from tests.support.helpers import until

pytestmark = pytest.mark.medium
TELL = 'echo $LEORONIC_JOB $LEORONIC_DONE $LEORONIC_FAILED $(ls) >>"$TOLD"'
GATED = """'until [ -e "$GATE" ]; do sleep 0.05; done; touch out{}'"""


@pytest.fixture(scope="module")
def nodes():
    with Cluster(2, first=141, env={"LEORONIC_VIEW": "off"}) as cluster:
        worker, comrade = cluster.nodes
        ghost = cluster.node("127.0.0.143", Ghost)
        ghost.start()
        await_component(cluster.all)
        yield {"comrade": comrade, "ghost": ghost, "worker": worker}


class User:
    """Someone at one node. In scripts, $N is --notify, and $JOB is an unused name."""

    def __init__(self, node, top):
        self.node, self.directory, self.gate = node, top / "work", top / "gate"
        self.job, self._told = "job" + os.urandom(4).hex(), top / "told"
        self.directory.mkdir()
        self._told.touch()
        self.env = {"TOLD": str(self._told), "GATE": str(self.gate), "JOB": self.job}
        self.env["N"] = "--notify=" + TELL

    def sh(self, script):
        code, out, err = self.node.sh(script, cwd=self.directory, env=self.env)
        return code, out.decode(), err.decode()

    def start(self, script):
        utilities = str(self.node.program / "leoronic_utilities")
        return subprocess.Popen(
            ["bash", "-c", 'source "$0"; ' + script, utilities],
            cwd=str(self.directory),
            env={**self.node.env, **self.env},
            stdin=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )

    def pending(self):
        return list(self.node.home.glob("notify/*.json"))

    def told(self):
        """Return all notifications, once none is left to come."""
        until("it has run", lambda: not self.pending() and self._told.read_text())
        return self._told.read_text().replace(self.job, "JOB").splitlines()


@pytest.fixture
def user(request, nodes, tmp_path):
    for name in ("comrade", "ghost"):
        nodes[name].call("leoronic_drain")
    until("both are drained", lambda: len(nodes["worker"].ready()) == 1)
    user = User(nodes[getattr(request, "param", "comrade")], tmp_path)
    yield user
    user.gate.touch()


on_both = pytest.mark.parametrize("user", ["comrade", "ghost"], indirect=True)


@on_both
def test_it_runs_here_after_the_results_and_again_only_for_new_tasks(user):
    line = "leoronic_map --resume --name $JOB %s 'touch out{}; exit {}' -- %s"
    assert user.sh(line % ('"$N"', "0 1"))[0] == 1
    assert user.told() == ["JOB 1 1 out0 out1"]
    code, _, err = user.sh(line % ("--notify 'echo other'", "0"))
    assert code == 0 and "skipping 1 value" in err and "no new notification" in err
    user.sh(line % ('"$N"', "0 1 00"))
    assert user.told()[1:] == ["JOB 2 1 out0 out00 out1"]


@on_both
def test_it_has_the_callers_session_and_its_failure_is_only_reported(user):
    setup = "umask 027; export DISPLAY=:7 MY_TOKEN=s; say() { echo $@; }; export -f say"
    line = "leoronic_run --notify 'say $DISPLAY $MY_TOKEN $(umask); exit 5' echo hi"
    code, out, err = user.sh(f"{setup}; {line}")
    assert (code, out) == (0, "hi\n")
    assert re.fullmatch(r":7 s 0027\n.*--notify command of \S+ failed .exit 5.\n", err)
    assert "failed (exit 5)" in user.sh("leoronic_doctor")[1]


@on_both
def test_a_killed_node_runs_it_on_its_return(user, nodes):
    task = user.sh(f'leoronic_add "$N" {GATED}')[1].strip()
    (stored,) = user.pending()
    assert stored.stat().st_mode & 0o077 == 0
    user.node.kill9()
    user.gate.touch()
    assert nodes["worker"].wait(task) == 0
    user.node.start()
    assert user.told() == [task + " 1 0 out{}"]


def test_the_same_line_after_ctrl_c_is_one_notification(user):
    line = f'leoronic_map --name $JOB "$N" {GATED} -- 1 2'
    with user.start(line) as first:
        until("it runs", lambda: "running" in user.node.states().values())
        os.killpg(first.pid, signal.SIGINT)
    with user.start(line) as second:
        assert b"attaching" in second.stderr.readline()
        user.gate.touch()
        assert second.wait() == 0
    assert user.told() == ["JOB 2 0 out1 out2"]


def test_adds_of_one_name_are_counted_together_despite_clean_and_retry(user):
    script = f"""
        leoronic_add --name $JOB "$N" {GATED}; first=$LEORONIC_ID
        leoronic_add --name $JOB "$N" '[ -e "$GATE.fixed" ]'; leoronic_wait $LEORONIC_ID
        touch "$GATE.fixed"; leoronic_retry $JOB; leoronic_wait $LEORONIC_ID
        leoronic_clean; leoronic_del_task $first"""
    assert "kept 2 tasks, because a --notify" in user.sh(script)[2]
    assert user.told() == ["JOB 1 1"]


def test_a_job_that_is_blocked_for_good_has_ended(user):
    user.sh("leoronic_add false")
    user.sh('leoronic_map --no-wait --name $JOB --after last "$N" echo -- 1 2')
    assert user.told() == ["JOB 0 2"]


def test_a_run_on_every_machine_is_one_notification(user):
    user.node.call("leoronic_undrain")
    user.sh('leoronic_run --everywhere "$N" true')
    assert [line.split()[1:] for line in user.told()] == [["2", "0"]]


def test_a_call_that_adds_nothing_leaves_no_command(user):
    assert user.sh('leoronic_run --dry-run "$N" true')[0] == 0
    assert user.sh('leoronic_map "$N" echo </dev/null')[0] == 0
    code, _, err = user.sh("leoronic_add --notify '' true")
    assert code == 2 and "--notify needs a command" in err
    user.sh('leoronic_run --name $JOB "$N" true')
    assert user.told() == ["JOB 1 0"]


def test_a_borrowed_node_has_no_part_in_it():
    services = Service.NOTICE, Service.NOTIFIED, Service.JOB_END, Service.WATCHED
    assert {service.pilot for service in services} == {PilotAccess.NONE}


@pytest.mark.parametrize("line", ["map %s -- 1 2", "add %s; leoronic_wait $JOB"])
def test_a_failure_names_its_machine(user, nodes, line):
    err = user.sh("leoronic_" + line % "--name $JOB 'echo no {} >&2; exit 3'")[2]
    assert re.search(rf"failed on \S+@{nodes['worker'].address} \(exit 3\)", err)


def test_a_run_names_its_machine_only_on_a_terminal(user, nodes):
    line = "leoronic_run 'echo no >&2; exit 3'"
    assert user.sh(line) == (3, "", "no\n")
    user.env.update(SHELL="/bin/bash", LINE='source "$UTILITIES"; ' + line)
    shown = user.sh('UTILITIES=$0 script -qc "$LINE" /dev/null')[1]
    assert f"@{nodes['worker'].address} (exit 3)" in shown
