"""A seven-field task prefers the nodes that have its programs."""

import pytest

from cluster.scheduling.rules.preferring import CHECK_S, LOOKUP_S, NESTED_S
from conditions import ConditionKind
from tests.support.fakes.scheduler_bench import Bench

JQ = "program jq"
HAS, LACKS = {JQ: True}, {JQ: False}
TAG = ConditionKind.TAG.of("gpu")


@pytest.fixture
def bench():
    return Bench()


def after(bench, seconds):
    bench.scheduler.end_preferences(bench.now)
    bench.now += seconds
    bench.scheduler.end_preferences(bench.now)


def test_it_is_left_to_a_node_with_its_programs_however_busy_that_is(bench):
    lacking, having = bench.worker(1, meets=LACKS), bench.worker(2, meets=HAS, cores=1)
    first, second = bench.add(programs=(JQ,)), bench.add(programs=(JQ,))
    other = bench.add()
    assert bench.take(having) is first and bench.take(lacking) is other
    after(bench, 3600)
    assert bench.pick(lacking) is None
    bench.end(first)
    assert bench.pick(having) is second


@pytest.mark.parametrize(
    "offer",
    [
        {"draining": True},
        {"paused": "at work"},
        {"stuck": "its disk is full"},
        {"cores": 1},
        {"memory": 1},
        {"holds": []},
        {"diskless": True},
        {"meets": LACKS},
    ],
    ids=str,
)
def test_it_runs_anywhere_if_that_node_cannot_take_it(bench, offer):
    has_file = ConditionKind.HAS_FILE.of("a")
    lacking = bench.worker(1, meets=LACKS, holds=[has_file])
    bench.worker(2, meets=HAS, holds=[has_file])
    task = bench.add("jq", has_file, programs=(JQ,), cores=2, memory=2)
    after(bench, CHECK_S)
    assert bench.pick(lacking) is None
    bench.worker(2, **offer)
    assert bench.pick(lacking) is task


def test_a_node_must_have_all_programs_to_be_preferred(bench):
    lacking = bench.worker(1, meets={**LACKS, "program a": True})
    bench.worker(2, meets={**HAS, "program a": False})
    assert bench.add(programs=(JQ, "program a")) is bench.pick(lacking)


def test_a_single_node_does_not_wait_for_its_own_lookup(bench):
    assert bench.add(programs=(JQ,)) is bench.pick(bench.worker(1))


def test_answers_that_have_not_come_are_awaited_for_a_limited_time(bench):
    lacking = bench.worker(1, meets=LACKS, holds=[TAG])
    bench.worker(2)
    task = bench.add(programs=(JQ,))
    after(bench, LOOKUP_S - 1)
    assert bench.pick(lacking) is None
    after(bench, 1)
    assert bench.take(lacking) is task

    bench.worker(2, meets=HAS)
    task = bench.add("jq", TAG, programs=(JQ,))
    assert bench.pick(lacking) is None
    after(bench, CHECK_S)
    assert bench.pick(lacking) is task


@pytest.mark.parametrize("is_newcomer", [False, True])
def test_a_younger_task_does_not_overtake_during_a_lookup(bench, is_newcomer):
    bench.worker(1, meets=HAS)
    older, younger = bench.add(programs=(JQ,)), bench.add()
    after(bench, 3600 * is_newcomer)
    worker = bench.worker(2)
    assert bench.pick(worker) is None
    assert bench.pick(bench.worker(2, meets=HAS)) is older
    assert bench.pick(bench.worker(2, meets=LACKS)) is younger
    bench.worker(2, meets={})
    after(bench, LOOKUP_S)  # Its disk hangs.
    assert bench.pick(worker) is younger


def test_nested_tasks_wait_30_s_each_from_when_they_could_start(bench):
    lacking = bench.worker(1, meets=LACKS, cores=1000)
    bench.worker(2, meets=HAS)
    blocker = bench.add()
    bench.take(lacking)
    nested = {"programs": (JQ,), "is_nested": True}
    late = bench.add("jq", ConditionKind.DONE.of(blocker.key), **nested)
    early = [bench.add(**nested) for _ in range(700)]
    bench.add(programs=(JQ,))
    after(bench, NESTED_S - 1)
    bench.end(blocker)
    assert bench.pick(lacking) is None
    after(bench, 1)
    assert [bench.take(lacking) for _ in early] == early
    assert bench.pick(lacking) is None
    after(bench, NESTED_S - 1)
    assert bench.take(lacking) is late and bench.pick(lacking) is None
    assert not bench.scheduler.preferences.overdue


def test_a_failure_is_not_held_back_for_a_node_that_lacks_the_programs(bench):
    bench.worker(1, meets=LACKS)
    having = bench.worker(2, meets=HAS)
    task = bench.add(programs=(JQ,), retries=1)
    bench.end(bench.take(having), 1)
    assert bench.pick(having) is task
