"""When two runs on one node count as having met at an address or a lock."""

import pytest

from node.runs.local_runs import LackWatch
from node.view.worker.known_jobs import Neighbours

PORT = "job", "TCP port 80"


def running():
    run = LackWatch(pytest.fail, pytest.fail)
    run.parent_pid = 1
    return run


@pytest.mark.parametrize("first", [False, True])
@pytest.mark.parametrize("second", [False, True])
def test_runs_meet_unless_both_are_only_clients(first, second):
    neighbours = Neighbours()
    assert not neighbours.meet(running(), PORT, first)
    assert neighbours.meet(running(), PORT, second) == (first or second)


def test_a_run_does_not_meet_itself_another_job_or_a_finished_run():
    neighbours, run = Neighbours(), running()
    assert not neighbours.meet(run, PORT, True)
    assert not neighbours.meet(run, PORT, False)
    assert neighbours.meet(running(), PORT, False)  # It still has the port.
    assert not neighbours.meet(running(), ("other job", PORT[1]), True)
    run.parent_pid = None
    assert not neighbours.meet(running(), PORT, True)
