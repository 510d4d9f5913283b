"""The starts and ends of a node's view servers."""

import pytest

from node.view import abilities
from tests.support.helpers import copy_program, is_alive, until
from tests.support.nodes import Member

SLOW_START = """
import time
os.symlink(str(os.getpid()), {!r})
time.sleep(1)
"""


@pytest.mark.slow
def test_no_server_outlives_a_node_that_is_stopped_during_its_trial(tmp_path):
    if abilities.first_obstacle(True):
        pytest.skip("this machine cannot mount views")
    program, began = copy_program(tmp_path / "program"), tmp_path / "began"
    with open(program / "node/view/view_server.py", "a") as source:
        source.write(SLOW_START.format(str(began)))
    with Member(program=program) as node:
        until("the trial has begun", began.is_symlink)
        assert node.stop() == 0
        assert not is_alive(int(began.resolve().name))
        assert not list(node.directory.glob(".leoronic-trial-*"))
