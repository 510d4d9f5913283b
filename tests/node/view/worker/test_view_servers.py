"""The starts and ends of a node's view servers."""

import tempfile

import pytest

from node.view import abilities
from tests.support.clusters.nodes import Member
from tests.support.helpers import copy_program, is_alive, until

SLOW_START = """
import time
os.symlink(str(os.getpid()), {!r})
time.sleep(1)
"""
SLOW_END = """
import time
def remove_tree(path, remove=remove_tree):
    os.symlink(path, {!r})
    time.sleep(2)
    remove(path)
"""
KILLED_ONCE = """
if not os.path.islink({0!r}):
    os.symlink("once", {0!r})
    os.kill(os.getpid(), 9)
"""
# A killed process loses its mounts some time before its socket is closed.
DIES_SLOWLY = """
def answer_and_die(self, job, request_id, answer=ViewServer._answer_begin):
    answer(self, job, request_id)
    if not os.path.islink({0!r}):
        os.symlink("once", {0!r})
        if os.fork():
            os._exit(0)
        time.sleep(0.5)
        self._node.sendall(self._unsent)
        time.sleep(2)
        os._exit(0)
import time
ViewServer._answer_begin = answer_and_die
"""


def program_with(delay, tmp_path):
    """Return a program whose server is changed, and a link that it then makes."""
    if abilities.first_obstacle(True):
        pytest.skip("this machine cannot mount views")
    program, began = copy_program(tmp_path / "program"), tmp_path / "began"
    with open(program / "node/view/server/view_server.py", "a") as source:
        source.write(delay.format(str(began)))
    return program, began


@pytest.mark.slow
def test_no_server_outlives_a_node_that_is_stopped_during_its_trial(tmp_path):
    program, began = program_with(SLOW_START, tmp_path)
    with Member(program=program) as node:
        until("the trial has begun", began.is_symlink)
        assert node.stop() == 0
        assert not is_alive(int(began.resolve().name))
        assert not list(node.top.rglob(".leoronic-trial-*"))


@pytest.mark.slow
def test_the_trial_leaves_the_working_directory_alone(tmp_path):
    program, began = program_with(SLOW_END, tmp_path)
    with Member(program=program) as node:
        until("the trial has begun", began.is_symlink)
        assert not list(node.directory.iterdir())


@pytest.mark.slow
def test_no_task_sees_a_trial_that_needs_the_working_directory(tmp_path):
    program, began = program_with(SLOW_END, tmp_path)
    with tempfile.TemporaryDirectory(dir="/dev/shm") as other_disk:
        with Member(program=program, env={"LEORONIC_HOME": other_disk}) as node:
            until("the trial has begun", began.is_symlink)
            assert began.resolve().parent == node.directory
            assert node.run("ls -A; echo end") == b"end\n"


@pytest.mark.slow
@pytest.mark.parametrize("fault", [KILLED_ONCE, DIES_SLOWLY], ids=["trial", "run"])
def test_a_server_that_dies_is_no_reason_to_do_without_views(tmp_path, fault):
    program, died = program_with(fault, tmp_path)
    with Member(program=program) as node:
        work = node.top / "work"
        work.mkdir()
        code, out, err = node.sh("leoronic_run 'echo $LEORONIC_VIEW_ROOT'", cwd=work)
        assert died.is_symlink()
        assert code == 0 and out.startswith(b"/proc/"), err
