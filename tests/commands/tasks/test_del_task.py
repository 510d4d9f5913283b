"""leoronic_del_task for single tasks and for the whole queue."""

import pytest

from tests.support.fakes.offline_comrade import OfflineComrade, with_each_state


@pytest.fixture
def comrade():
    return OfflineComrade(cores=1)


@pytest.fixture
def mixed():
    return with_each_state()


def test_waiting_and_running_tasks_are_deleted_and_finished_ones_reported(mixed):
    run = mixed.run_of("t-running")
    answer = mixed.ask("del_task", "nope", "t-waiting", "t-done", "t-running")
    assert answer.code == 1 and len(answer.err) == 2
    assert "t-done is already done. To remove it from the list, type" in answer.err[1]
    assert mixed.states() == ["done", "failed", "deleted", "deleted", "deleted"]
    assert mixed.kills[-1].run == run


def test_deleting_all_needs_yes_and_is_answered_once_it_is_on_disk(comrade):
    assert comrade.ask("add_tasks_from_str", "1K 1 1K true '' '' x\n" * 400).code == 0
    answer = comrade.ask("del_task", "all")
    assert answer.code == 2
    assert (
        "1 of them running, of user@old1 (400 unnamed tasks). To con" in answer.err[0]
    )
    comrade.disk = "later"
    client = comrade.client("del_task", "--yes", "all")
    comrade.settle()
    assert client.answer.code is None
    comrade.written()
    comrade.settle()
    assert client.answer.code == 0 and set(comrade.states()) == {"deleted"}
