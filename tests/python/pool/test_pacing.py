"""Tests of when a pool uses a slow machine (D22)."""

import json
import time
from types import SimpleNamespace

import pytest

from leoronic.messages import Hello, Result
from leoronic.pool.forks import Forks
from leoronic.pool.open_calls import OpenCalls
from leoronic.pool.pacing import Pacing
from leoronic.pool.pool_options import PoolOptions
from leoronic.pool.status import PoolStatus
from leoronic.pool.worker_record import WorkerRecord


def call(size=0):
    blobs = {"argument": SimpleNamespace(data=bytes(size))}
    return SimpleNamespace(name="f", is_open=True, blobs=blobs, submitted_at=0.0)


def worker(node, is_busy=False):
    record = WorkerRecord(node, None, "")
    record.hello, record.writer = Hello("", node), object()
    record.calls, record.busy_at = {"1": call()} if is_busy else {}, time.monotonic()
    return record


def scene(waiting, seconds, pace=5, size=0, **news):
    """Return the pacing and the calls of a laptop and an old machine."""
    status = PoolStatus(PoolOptions("", None, (), "", (), {}, {}, 0))
    rest = {"address": "", "cores": 1, "tags": [], "is_borrowed": False}
    nodes = [{"name": name, **rest} for name in ("laptop", "old")]
    news = {"home": "laptop", "paces": {"laptop": 1, "old": pace}, **news}
    status.update(json.dumps({"nodes": nodes, "tasks": [], **news}))
    backlog = OpenCalls(None, Forks(int, {}))
    backlog.pending.extend(call(size) for _ in range(waiting))
    backlog.finished_at = time.monotonic()
    backlog.learn("f", [Result("", b"", "", seconds)], 1)
    return Pacing(status, backlog), backlog


@pytest.mark.parametrize(
    "waiting, imports_s, news, count",
    [(2, 0, {}, 1), (20, 0, {}, 2), (20, 3, {}, 1), (2, 0, {"home": ""}, 2)],
)
def test_others_start_if_the_work_outlasts_their_start(waiting, imports_s, news, count):
    pacing, backlog = scene(waiting, 0.5, **news)
    backlog.learn_setup(imports_s)
    assert pacing.most_workers([worker("laptop", True)]) == count
    assert pacing.most_workers([worker("old")]) == 2  # The laptop had no room.


@pytest.mark.parametrize(
    "waiting, how, is_held",
    [
        (3, {}, True),
        (6, {}, False),
        (1, {"pace": 1}, False),
        (1, {"pace": 1, "size": 20_000_000, "seconds": 0.5}, True),
    ],
)
def test_a_worker_gets_no_call_that_the_laptop_would_end_sooner(waiting, how, is_held):
    pacing, backlog = scene(waiting, **{"seconds": 100, **how})
    rivals = [worker("laptop", True)]
    assert pacing.is_outpaced(worker("old"), backlog.head(), rivals) == is_held
    assert not pacing.is_outpaced(worker("old"), backlog.head(), [])


@pytest.mark.parametrize("pace, is_held", [(1, False), (5, True)])
def test_a_first_call_is_expected_to_need_its_age_again(pace, is_held):
    pacing, backlog = scene(1, 0, pace)
    backlog._seconds.clear()
    laptop = worker("laptop", True)
    laptop.busy_at -= 100
    assert pacing.is_outpaced(worker("old"), backlog.head(), [laptop]) == is_held


@pytest.mark.parametrize("idle_s, is_held", [(0, False), (1000, True)])
def test_calls_that_sleep_are_no_slower_on_a_slow_machine(idle_s, is_held):
    pacing, backlog = scene(1, 100, resting=["laptop"])
    laptop = worker("laptop", True)
    laptop.worked_s, laptop.connected_at = 100, time.monotonic() - 100 - idle_s
    pacing.note_time([laptop])
    assert pacing.is_outpaced(worker("old"), backlog.head(), [laptop]) == is_held


def test_a_short_queue_that_is_always_refilled_counts_as_a_long_one():
    pacing, backlog = scene(3, 100)
    pacing._waiting_since -= 1000
    arguments = worker("old"), backlog.head(), [worker("laptop", True)]
    assert pacing.is_outpaced(*arguments)
    backlog.pending[-1].submitted_at = time.monotonic()
    assert not pacing.is_outpaced(*arguments)
