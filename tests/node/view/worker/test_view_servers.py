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


def program_with(delay, tmp_path):
    """Return a program whose trial is delayed, and a link that appears meanwhile."""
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
