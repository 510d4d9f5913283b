"""What the screens say about a sealed copy."""

import json
import time

import pytest

from records.ended import OUTRUN
from records.record import Phase
from tests.commands.following.test_fetches import shown, time_left
from tests.support.fakes.offline_cluster import OfflineCluster


@pytest.fixture
def cluster():
    """old3 has finished its task in 10 s, and copies the one that is late on old2."""
    cluster = OfflineCluster("old2", "old3")
    cluster.add_job(3)
    for name in "old1", "old3":
        cluster.finish(name)
    core, ((run, task),) = cluster.core, cluster.worker("old2").runs.items()
    core.queue.advance(task.key, run, Phase.STARTED, at=time.time() - 1000)
    assert time_left(cluster) >= 990
    ballot = core.members.facts["ballot"]
    core.scheduler.grant([task], cluster.worker("old3"), core.now, ballot, original=run)
    cluster.task = task
    return cluster


def test_top_why_and_the_page_name_it(cluster):
    top = shown(cluster, "top_frame").out.decode()
    assert "a second copy for job" in top and "a second copy runs on old3" in top
    for name in "job", cluster.task.shown:
        assert b"a second copy runs on old3" in shown(cluster, "why", name).out
    nodes = json.loads(shown(cluster, "view", "nodes", tty="").out)
    assert [node["copies"] for node in nodes] == [[], [], [cluster.task.shown]]


def test_the_time_left_is_that_of_the_copy(cluster):
    assert time_left(cluster) == 10


def test_the_last_line_counts_the_copies_that_have_won(cluster):
    client = cluster.client("wait", "job", tty="2")
    cluster.finish("old2", Phase.RETURNED, why=OUTRUN)
    cluster.finish("old3")
    cluster.advance(1)
    line = "(1 by a second copy): old3 2, old1 1; old2"
    assert line in str(client.answer.err)
