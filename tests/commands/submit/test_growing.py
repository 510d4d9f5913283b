"""A map with large inputs starts its first tasks while the rest is still being read.

The nodes run a copy of the program that waits before it reads a file NAME as long as
NAME.hold exists.
"""

import json
import os
import signal
import subprocess

import pytest

from node.workspace.snapshot import BATCH_BYTES_MIN
from tests.support.clusters.ghost_member import Ghost
from tests.support.clusters.nodes import Cluster
from tests.support.helpers import copy_program, until

pytestmark = pytest.mark.medium
HOLD = """
def store_file(contents, path, name, store_file=store_file):
    while os.path.exists(path + ".hold"):
        __import__("time").sleep(0.02)
    return store_file(contents, path, name)
"""
NAMES = "a", "b", "c"  # each is a batch
MAP = """leoronic_map --name %s --env LOG 'echo {} >>"$LOG"; %s' -- a b c"""


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    program = copy_program(tmp_path_factory.mktemp("growing") / "program")
    with (program / "node/workspace/snapshot.py").open("a") as file:
        file.write(HOLD)
    copying = {"LEORONIC_COPY_LIMIT": "1G"}  # By default, these files stay in place.
    with Cluster(1, first=131, env=copying) as cluster:
        (comrade,) = cluster.nodes
        comrade.program = program
        comrade.restart()
        ghost = cluster.node("127.0.0.132", Ghost, program=program)
        ghost.start()
        yield {"comrade": comrade, "ghost": ghost}


class Job:
    """A map of three large files, of which the last cannot be read yet."""

    def __init__(self, node, directory, name, gates):
        self.node, self.directory, self.name = node, directory, name
        self.log, self.process = gates / (name + ".log"), None
        self.log.touch()
        for file_name in NAMES:
            with (directory / file_name).open("w") as file:
                file.write(file_name + "\n")
                file.truncate(BATCH_BYTES_MIN)
        (directory / "c.hold").touch()

    def start(self, command="head -1 {} | tee {}.out", options=""):
        line = MAP % (f"{self.name} {options}", command)
        self.process = subprocess.Popen(
            ["bash", "-c", 'source "$0"; ' + line]
            + [str(self.node.program / "leoronic_utilities")],
            cwd=str(self.directory),
            env=dict(self.node.env, LOG=str(self.log)),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )

    def count(self, state):
        jobs = json.loads(self.node.call("leoronic_jobs", "--json"))
        return sum(job[state] for job in jobs if job["name"] == self.name)

    def ran(self):
        return "".join(sorted(self.log.read_text().split()))

    def await_first(self):
        until("two tasks are done", lambda: self.count("done") == 2)

    def release(self):
        (self.directory / "c.hold").unlink()

    def end(self):
        out, err = self.process.communicate()
        return self.process.returncode, out.decode(), err.decode()

    def results(self):
        return "".join(sorted(path.stem for path in self.directory.glob("*.out")))


@pytest.fixture
def job(request, nodes, tmp_path, gates):
    name = "job" + os.urandom(4).hex()
    job = Job(nodes[getattr(request, "param", "comrade")], tmp_path, name, gates)
    yield job
    if (tmp_path / "c.hold").exists():
        job.release()
    if job.process.poll() is None:
        os.killpg(job.process.pid, signal.SIGKILL)
        job.end()


on_both = pytest.mark.parametrize("job", ["comrade", "ghost"], indirect=True)


@on_both
@pytest.mark.slow
def test_the_first_tasks_run_during_the_adding_and_their_results_wait(job):
    job.start()
    job.await_first()
    code, _, err = job.node.ask("add", "--after", job.name, "true")
    assert code == 1 and b"still being added" in err
    assert job.node.ask("wait", "--timeout", "0.2", job.name)[0] == 124
    assert (job.ran(), job.results()) == ("ab", "")
    job.release()
    assert job.end()[:2] == (0, "a\nb\nc\n")
    assert (job.ran(), job.results(), job.count("done")) == ("abc", "abc", 3)


@on_both
def test_the_notification_waits_for_the_last_task(job):
    job.start("head -1 {}", "--notify 'echo notified of $LEORONIC_DONE'")
    job.await_first()
    job.release()
    assert job.end()[2].endswith("notified of 3\n")


@on_both
def test_after_ctrl_c_the_same_line_adds_the_rest(job):
    wait = 'until [ -e "$LOG.go" ]; do sleep 0.1; done'
    command = "head -1 {} | tee {}.out; [ {#} != 2 ] || " + wait
    job.start(command)
    until("two tasks have started", lambda: job.ran() == "ab")
    os.killpg(job.process.pid, signal.SIGINT)
    assert "only the first tasks of %s were added" % job.name in job.end()[2]
    until("the result is released", lambda: job.results() == "a")
    job.release()
    job.start(command)
    until("the third has run", lambda: job.ran() == "abc")
    job.log.with_suffix(".log.go").touch()
    assert job.end()[:2] == (0, "a\nb\nc\n")
    assert (job.ran(), job.results()) == ("abc", "abc")


@on_both
def test_a_file_that_vanishes_is_an_error_that_counts_the_added_tasks(job):
    job.start()
    job.await_first()
    (job.directory / "c").unlink()
    job.release()
    code, out, err = job.end()
    assert (code, out) == (1, "")
    assert "No such file or directory. Only the first 2 of 3 tasks were added" in err
    assert job.node.ask("wait", job.name)[0] == 0 and job.results() == "ab"


def test_deleting_the_job_stops_the_adding(job):
    job.start("sleep 600")
    until("two tasks have started", lambda: job.ran() == "ab")
    job.node.call("leoronic_del_task", job.name)
    job.release()
    code, _, err = job.end()
    assert code == 1 and "was deleted while its tasks were being added" in err
    assert (job.count("waiting"), job.count("running"), job.ran()) == (0, 0, "ab")
