"""Commands on a large job keep its tasks packed, and outlast their purging."""

import gc
import tracemalloc

import pytest

from cluster.contents.due_results import Delivery
from commands.following import time_left
from commands.following.task_list import TaskList
from records import table
from records.checks import canonical
from records.record import Phase, Record, State
from tests.support.fakes.offline_comrade import OfflineComrade

WRITER = "b" * 16
BYTES_PER_TASK = 400  # An unpacked record takes over 1,000.


def with_job(count, code=0):
    """Return a comrade with a finished job, whose tasks all had this exit code."""
    comrade = OfflineComrade()
    for number in range(1, count + 1):
        detail = {"node": "old2", "exit": code, "at": 1e9, "end": 2e9, "took": 1.0}
        run = {f"1.1.{WRITER}.{number}": [WRITER, 0, Phase.ENDED, detail]}
        task = {"k": f"{number}-{WRITER}", "o": number, "c": f"echo {number}"}
        task.update(label=f"job/1-{WRITER}", val=str(number), runs=run)
        assert comrade.core.queue.merge([canonical(task)])
    comrade.settle()
    return comrade


def peak_bytes(count, code, words):
    comrade = with_job(count, code)
    tracemalloc.start()
    try:
        answer = comrade.ask(*words)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    return answer, peak - 4 * len(answer.out)  # The test's client copies the output.


@pytest.mark.parametrize(
    "line, code, expected",
    [
        ("wait job", 0, 0),
        ("wait job", 3, 1),
        ("why job", 0, 0),
        ("retry job", 0, 0),
        ("get_output job", 0, 0),
        ("get job", 0, 1),
        ("del_task job", 0, 1),
    ],
)
@pytest.mark.slow
def test_a_command_does_not_hold_the_records_of_a_job(line, code, expected):
    _, small = peak_bytes(100, code, line.split())
    answer, large = peak_bytes(600, code, line.split())
    assert answer.code == expected, answer.err
    assert large - small < 500 * BYTES_PER_TASK


def test_many_equal_failures_are_all_counted():
    (message,) = with_job(50, code=3).ask("wait", "job").err
    assert "job[1]" in message and "and 49 more failed on old2 (exit 3)" in message


def test_a_list_keeps_the_tasks_that_are_purged_meanwhile():
    queue = with_job(3, code=3).core.queue
    tasks = TaskList(queue.records).add_keys(reversed(list(queue.records))).by_age()
    queue.purge(tasks.keys)
    assert not queue.records and list(tasks.states()) == [State.FAILED] * 3
    assert [record.value for record in tasks] == ["1", "2", "3"]


def with_waiting_job(count):
    """Return a drained comrade, and the keys of a job whose results belong there."""
    comrade = OfflineComrade()
    comrade.core.executor.offer["draining"] = True
    keys = [f"{number}-{WRITER}" for number in range(1, count + 1)]
    home = f"{comrade.core.members.node_id}:/"
    for order, key in enumerate(keys):
        task = {"k": key, "o": order, "c": "x", "label": f"job/{keys[0]}", "home": home}
        assert comrade.core.queue.merge([canonical(task)])
    return comrade, keys


def end_with_result(queue, key):
    run = f"1.1.{WRITER}.{key.partition('-')[0]}"
    queue.grant(key, run, WRITER)
    queue.advance(key, run, Phase.ENDED, exit=0, left=[1024, "a" * 64])
    return run


def unpacked_records():
    gc.collect()
    return sum(type(each) is Record for each in gc.get_objects())


@pytest.mark.medium
def test_a_wait_does_not_hold_the_records_of_undelivered_tasks(monkeypatch):
    monkeypatch.setattr(table, "RECENT_MAX", 0)
    before = unpacked_records()
    comrade, keys = with_waiting_job(300)
    client = comrade.client("wait", "job")
    comrade.advance(1)
    for key in keys:
        end_with_result(comrade.core.queue, key)
    comrade.advance(1)
    assert client.answer.code is None and not comrade.logged
    assert unpacked_records() - before < time_left.SAMPLE_TASKS + 20


def test_a_wait_counts_the_results_that_have_yet_to_arrive():
    comrade, keys = with_waiting_job(3)
    client = comrade.client("wait", "job", tty="2")
    comrade.advance(1)
    runs = {key: end_with_result(comrade.core.queue, key) for key in keys}
    for left in "3 tasks: 3K", "2 tasks: 2K", "1 task: 1K":
        comrade.advance(1)
        assert client.answer.code is None
        assert client.answer.progress[-1].endswith(f"receiving the results of {left}")
        comrade.core.on_delivery(*runs.popitem(), Delivery.DELIVERED)
    comrade.advance(1)
    assert client.answer.code == 0


def test_packing_a_list_keeps_the_outcome_of_tasks_that_are_deleted_or_purged():
    comrade, keys = with_waiting_job(3)
    queue = comrade.core.queue
    tasks = TaskList(queue.records).add_keys(keys)
    for key in keys[:2]:
        end_with_result(queue, key)
    queue.change(keys[0], "deleted", True)
    tasks.pack_finished()
    end_with_result(queue, keys[2])
    queue.purge(keys)
    assert [record.state for record in tasks] == [State.DONE] * 3
