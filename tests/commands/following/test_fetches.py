"""What the screens say while a machine fetches, and how the time left treats that."""

import json

import pytest

from cluster.departure import Departure, PowerOffAnswer
from tests.support.fakes.offline_cluster import OfflineCluster

SIZE = 48 << 20
SENTENCE = "old2 is fetching files (48M so far)"


@pytest.fixture
def cluster():
    cluster = OfflineCluster("old2")
    cluster.add_job(24)
    cluster.fetch("old2", SIZE)
    return cluster


def shown(cluster, *words, tty="12"):
    client = cluster.client(*words, tty=tty)
    cluster.advance(1)
    return client.answer


def data(cluster, *words):
    return json.loads(shown(cluster, *words, tty="").out)


def time_left(cluster):
    return data(cluster, "jobs", "--json")[0]["time_left"]


@pytest.mark.parametrize(
    "line", ["jobs", "top_frame", "why job", "why --all job", "view job job"]
)
def test_a_screen_names_the_machine_and_the_amount_until_it_is_over(cluster, line):
    assert SENTENCE in shown(cluster, *line.split()).out.decode()
    cluster.report("old2", fetching=[], fetched=0)
    assert b"fetching" not in shown(cluster, *line.split()).out


def test_a_fetching_task_is_still_running_for_scripts(cluster):
    rows = data(cluster, "get_queue", "--json")
    fetching = [(row["state"], row["node"]) for row in rows if row["fetching"]]
    assert fetching == [("running", "old2")]
    assert [node["fetched"] for node in data(cluster, "view", "nodes")] == [None, SIZE]


def test_fetching_ahead_is_shown_only_for_jobs_that_the_machine_could_run(cluster):
    cluster.add_job(2, "large", memory=2 << 30)
    cluster.report("old2", fetching=[])
    assert SENTENCE in shown(cluster, "why", "job").out.decode()
    assert b"fetching" not in shown(cluster, "why", "large").out


@pytest.mark.parametrize("leave", PowerOffAnswer)
def test_the_progress_line_has_room_for_it_beside_any_advice(
    cluster, monkeypatch, leave
):
    monkeypatch.setattr(Departure, "decide", lambda self, *tasks: leave)
    (task,) = cluster.worker("old2").runs.values()
    clients = [cluster.client("wait", word, tty="2") for word in ("job", task.shown)]
    cluster.advance(1)
    cluster.finish("old1")
    cluster.fetch("old2", 2 * SIZE)
    cluster.advance(1)
    for client in clients:
        line = client.answer.progress[-1]
        assert "fetching" in line and "96M" in line and ">" not in line


def test_the_time_left_does_not_rise_while_a_machine_fetches(cluster):
    client = cluster.client("wait", "job", tty="2")
    cluster.advance(1)
    cluster.finish("old1")
    for size in range(1, 4):
        cluster.fetch("old2", size * SIZE)
        assert time_left(cluster) == 230
        assert "3m50s left" in client.answer.progress[-1]


def test_a_wait_for_two_jobs_does_not_judge_one_by_the_other(cluster):
    cluster.add_job(5, name="other")
    client = cluster.client("wait", tty="2")
    cluster.advance(1)
    cluster.finish("old1")
    cluster.advance(1)
    assert "1/29" in client.answer.progress[-1]
    assert " left" not in client.answer.progress[-1]


def test_a_cold_start_is_not_expected_of_later_tasks(cluster):
    cluster.finish("old1")
    cluster.finish("old2", took=310.0, waited=300.0)
    assert time_left(cluster) == 110
    assert b"up to 5m00s of it fetching" in shown(cluster, "why", "job").out


def test_a_wait_that_every_task_has_is_expected_of_later_ones():
    cluster = OfflineCluster()
    cluster.add_job(14)
    for number in range(4):
        cluster.finish("old1", waited=9.0, end=1e9 + 10 * number)
    assert time_left(cluster) == 100


def test_speeds_are_relative_to_this_machine(cluster):
    speeds = {"old1": 6.0, "old2": 2.0}
    cluster.core.scheduler.speed_of = lambda worker, now: speeds[worker.name]
    rows = data(cluster, "nodes", "--json")
    assert [row.popitem() for row in rows] == [("speed", 1), ("speed", 0.333)]
