"""Nothing passes over all of a job's tasks on a timer or at each end (D24)."""

import random
import time
from collections import Counter
from functools import lru_cache
from hashlib import sha256

import pytest

from records.needs import File, LargeData, Needs
from records.record import UNFINISHED, NewTask, Phase, State
from records.table import UNFOLDED
from tests.support.fakes.offline_cluster import OfflineCluster
from tests.support.fakes.offline_comrade import OfflineComrade
from tests.support.helpers import calls_of

WRITER = "b" * 16
SMALL, LARGE = 2 * UNFOLDED, 6 * UNFOLDED


def task_with_photo(number, label="job"):
    digest = sha256(b"%d" % number).hexdigest()
    photo = File(f"{number}.jpg", digest, 2_000_000 + number, 0o644)
    needs = Needs(files=(photo,), data=LargeData(is_large=True))
    return NewTask(f"convert {photo.name}", needs, label=label, value=photo.name)


def end_elsewhere(queue, key, code=0):
    run = f"1.1.{WRITER}.{key.partition('-')[0]}"
    queue.grant(key, run, WRITER)
    queue.advance(key, run, Phase.ENDED, exit=code, took=1.0, end=time.time())


@lru_cache(maxsize=None)
def with_library(count):
    """Return a cluster in which a third of a job is done, and a terminal follows it."""
    cluster = OfflineCluster("old2", "old3")
    tasks = list(map(task_with_photo, range(count)))
    cluster.core.add(lambda acked: None, tasks, time.time(), wait_for_files=False)
    cluster.settle()
    for key in list(cluster.core.queue.records)[-count // 3 :]:
        end_elsewhere(cluster.core.queue, key)
    cluster.follower = cluster.client("wait", "job", tty="2")
    cluster.advance(30)  # It looks once at each finished task.
    work_for_a_while(cluster)
    return cluster


def work_for_a_while(cluster):
    for _ in range(10):
        cluster.finish("old1")
        cluster.advance(1)


def assert_same_steps(work):
    small, large = (
        calls_of(lambda each=each: work(each))
        for each in [with_library(SMALL), with_library(LARGE)]
    )
    assert large < 1.2 * small


@pytest.mark.slow
def test_ends_and_timers_take_as_many_steps_in_a_larger_job():
    assert_same_steps(work_for_a_while)
    assert f"/{LARGE} finished" in with_library(LARGE).follower.answer.progress[-1]


@pytest.mark.slow
def test_screens_and_the_page_take_as_many_steps_for_a_larger_job():
    for line in "jobs", "top_frame", "view overview", "view now", "nodes":

        def ask(cluster, line=line):
            cluster.finish("old1")  # So no earlier answer will do.
            client = cluster.client(*line.split())
            cluster.advance(1.5)
            assert client.answer.code == 0, client.answer

        for count in SMALL, LARGE:  # The first answer may fill caches.
            ask(with_library(count))
        assert_same_steps(ask)


def change_at_random(comrade, rng, number):
    queue = comrade.core.queue
    record = queue.records.get(rng.choice([*queue.records, ""]))
    if record is None or rng.random() < 0.3:
        label = rng.choice([*queue.labels, "new"])
        task = task_with_photo(rng.randrange(number + 1), label)
        comrade.core.add(lambda acked: None, [task], 1.0)
    elif record.state is State.WAITING and rng.random() < 0.8:
        end_elsewhere(queue, record.key, rng.randrange(2))
    elif record.state is State.WAITING:
        comrade.core.delete([record.key])
    elif rng.random() < 0.5:
        retry = task_with_photo(number, record.label)._replace(origin=record.root)
        comrade.core.add(lambda acked: None, [retry], 1.0)
    else:
        queue.purge([record.key])
    comrade.settle()


@pytest.mark.parametrize("seed", range(5))
def test_the_indexes_agree_with_a_look_at_every_task(seed):
    rng = random.Random(seed)
    comrade = OfflineComrade()
    comrade.core.executor.offer["draining"] = True
    queue, scheduler = comrade.core.queue, comrade.core.scheduler
    for number in range(150):
        change_at_random(comrade, rng, number)
        assert scheduler.jobs.counts.keys() == queue.labels.keys()
        for label, job in scheduler.jobs.counts.items():
            states = Counter(record.state for record in queue.job_of(label))
            assert {s: job.count(s) for s in State if job.count(s)} == states
            records = map(queue.records.get, queue.labels[label])
            waiting = sorted(each for each in records if each.state in UNFINISHED)
            tasks = scheduler.jobs.open_of(label)
            assert (tasks.samples() if tasks else []) == waiting
            if waiting:
                files = {each.needs.files[0] for each in waiting}
                sizes = scheduler.inputs.of_job(waiting[0]).sizes
                assert sum(sizes.values()) == sum(file.size for file in files)


def test_clean_unpacks_no_task(monkeypatch):
    comrade = OfflineComrade()
    comrade.core.executor.offer["draining"] = True
    queue = comrade.core.queue
    comrade.core.add(lambda acked: None, list(map(task_with_photo, range(250))), 1.0)
    comrade.settle()
    for key in list(queue.records):
        end_elsewhere(queue, key)
    monkeypatch.setattr("records.table.decode", None)
    client = comrade.client("clean")
    comrade.advance(1)
    assert client.answer.code == 0 and not queue.records, client.answer
    assert not comrade.core.scheduler.jobs.counts
