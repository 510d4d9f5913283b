"""The line with which a map or a wait for a job ends on a terminal."""

import re
import time

import pytest

from commands.following import idleness
from commands.following.summary import IDLE_NAMED, SHARES_NAMED, account_of
from commands.port.bookmark import VERB, SavedBookmark, WaitPosition
from records.record import Phase
from records.submitter import Submitter
from tests.support.fakes.offline_cluster import OfflineCluster


@pytest.fixture
def cluster():
    return OfflineCluster("old2")


def start(cluster, line="wait job", tty="2"):
    client = cluster.client(*line.split(), tty=tty, cwd=str(cluster.directory))
    cluster.advance(1)
    return client


def last_message(client):
    messages = re.split("\n(?! )", "\n".join(client.answer.err))
    return " ".join(messages[-1].split())


def finish(cluster, client, *names):
    """End a run on each of some nodes; return the last message without its time."""
    for name in names:
        cluster.finish(name)
    cluster.advance(3)
    assert client.answer.code is not None and not cluster.logged
    return re.sub(r"^leoronic: | in [\d.]+s", "", last_message(client))


def test_a_map_ends_with_it_also_after_a_failure(cluster):
    client = start(cluster, "map --no-send echo -- 1 2 3")
    cluster.advance(3)
    cluster.finish("old2", exit=1)
    assert finish(cluster, client, "old1", "old2") == "2 done, 1 failed: old2 2, old1 1"


@pytest.mark.parametrize("line, tty", [("wait job", "1"), ("wait last", "2")])
def test_a_script_and_a_wait_for_one_task_get_none(cluster, line, tty):
    cluster.add_job(1)
    assert finish(cluster, start(cluster, line, tty), "old1") == ""


def test_a_task_that_is_retried_meanwhile_counts_once(cluster):
    cluster.add_job(2)
    client = start(cluster)
    cluster.finish("old1", exit=1)
    start(cluster, "retry job")
    assert finish(cluster, client, "old2", "old2") == (
        "2 done: old2 2; old1 had only failed attempts"
    )


def test_the_time_leaves_out_a_night_with_the_lid_closed(cluster, monkeypatch):
    cluster.add_job(1)
    client, added = start(cluster), cluster.records()[0].added
    monkeypatch.setattr(time, "time", lambda: added + 30000)
    cluster.finish("old1", end=added + 20)
    cluster.advance(3)
    assert client.answer.err == ["leoronic: 1 done in 20s: old1 1; old2 was not needed"]


def test_after_an_update_it_includes_the_earlier_tasks(cluster):
    cluster.add_job(2)
    cluster.finish("old1")
    (task,) = cluster.core.scheduler.unfinished
    place = WaitPosition([task.key], jobs=[task.label])
    bookmark = SavedBookmark("map", {"name": "job", "count": 2}, place, []).encode()
    client = start(cluster, f"{VERB} {bookmark}")
    assert finish(cluster, client, "old2") == "2 done: old1 1, old2 1"


@pytest.mark.parametrize(
    "news, idle_reason",
    [
        ({"paused": "on battery"}, "was paused"),
        ({"draining": True}, "was drained"),
        ({"memory": 1}, "lacks the memory"),
        ({"free_memory": 1}, "was busy with other work"),
    ],
)
def test_an_obstacle_is_named_although_it_has_gone(cluster, news, idle_reason):
    cluster.report("old2", **news)
    cluster.add_job(2, memory=1024)
    client = start(cluster)
    cluster.finish("old1")
    cluster.report("old2", paused="", draining=False, memory=4096, free_memory=None)
    assert finish(cluster, client, "old1") == "2 done: old1 2; old2 " + idle_reason


def test_a_missing_program_is_certain_only_while_the_job_lasts(cluster):
    own = cluster.worker("old1").lasting_id
    cluster.add_job(1, submitter=Submitter(own, required=("program convert",)))
    client = cluster.client("wait", "job", tty="2")
    cluster.settle()
    cluster.report("old2", meets={"program convert": False})
    cluster.report("old2", meets={})
    assert finish(cluster, client, "old1") == "1 done: old1 1; old2 lacks convert"
    assert finish(cluster, start(cluster)) == "1 done: old1 1; old2 may lack convert"


@pytest.mark.parametrize(
    "count, fetched, idle_reason",
    [
        (1, 0, "was not needed"),
        (2, 0, "would have finished later"),
        (2, 1000, "was still fetching"),
    ],
)
def test_a_suitable_machine_is_explained_too(cluster, count, fetched, idle_reason):
    cluster.core.scheduler.is_outpaced = lambda p, **_: p.worker.name == "old2"
    cluster.report("old2", fetched=fetched)
    cluster.add_job(count)
    assert finish(cluster, start(cluster), *["old1"] * count).endswith(
        "old2 " + idle_reason
    )


def test_only_an_option_rules_a_machine_out(cluster):
    own = cluster.worker("old1").lasting_id
    cluster.add_job(1, submitter=Submitter(own, home_only="it uses port 80"))
    (idle_reason,) = idleness.idle_reasons_now(cluster.core).values()
    assert (
        idle_reason.in_present
        == "idle: it cannot run it (only old1 may run it: it uses port 80)"
    )
    assert "old2 could not run it" in finish(cluster, start(cluster), "old1")


def test_a_returned_run_gives_its_own_reason(cluster):
    cluster.add_job(2)
    client = start(cluster)
    cluster.finish("old2", Phase.RETURNED, why="disk full")
    assert finish(cluster, client, "old1", "old1").endswith("a task (disk full)")


def test_the_line_is_wrapped_and_loses_nothing(cluster):
    own = cluster.worker("old1").lasting_id
    why = "it uses the port 5432 of this machine, on which a database is listening"
    cluster.add_job(1, submitter=Submitter(own, home_only=why))
    client = start(cluster)
    finish(cluster, client, "old1")
    assert why in " ".join(" ".join(client.answer.err).split())


@pytest.mark.parametrize("working", [1, 2, 20, 29, 30])
@pytest.mark.parametrize("kinds", [1, 2, 4])
def test_thirty_machines_are_accounted_for_with_few_names(working, kinds):
    names = [f"old{number}" for number in range(30)]
    idle_reasons = idleness.LATER, idleness.PAUSED, idleness.SPARE, idleness.FETCHING
    idle = {}
    for number, name in enumerate(names[working:]):
        idle.setdefault(idle_reasons[number % kinds], []).append(name)
    line = account_of(dict.fromkeys(names[:working], 100), idle)
    counted = re.findall(r"[;,] (\d+) ", line)
    assert line.count("old") <= SHARES_NAMED + kinds * IDLE_NAMED
    assert line.count("old") + sum(map(int, counted)) == 30
