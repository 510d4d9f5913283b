"""leoronic_wait: when it ends, its exit code and its progress line."""

import json

import pytest

from cluster.contents.due_results import Delivery
from records.checks import canonical
from records.needs import Needs, Workspace
from records.record import NewTask, Phase
from tests.support.fakes.offline_comrade import OfflineComrade, task, with_each_state
from tests.support.helpers import cpu_s


@pytest.fixture
def comrade():
    return OfflineComrade(cores=1)


@pytest.fixture
def mixed():
    return with_each_state()


def test_a_wait_ends_when_all_tasks_have_finished_and_are_on_disk(mixed):
    client = mixed.client("wait")
    mixed.end("t-running")
    mixed.begin("t-waiting")
    mixed.disk = "later"
    mixed.end("t-waiting")
    assert client.answer.code is None
    for _ in range(3):
        mixed.written()
        mixed.settle()
    message = ["leoronic: t-failed failed on old1 (exit 7): oh no"]
    assert client.answer == (1, b"", message, [])


def test_a_task_that_a_shell_added_counts_until_it_has_been_waited_for(mixed):
    """That includes a task that failed before the wait began."""
    message = ["leoronic: t-failed failed on old1 (exit 7): oh no"]
    assert mixed.ask("wait", "--timeout", "0").code == 124
    mixed.ask("del_task", "t-running", "t-waiting")
    mixed.end("t-running", 143)
    assert mixed.ask("wait", "t-done") == (0, b"", [], [])
    two = mixed.ask("wait", "t-failed", "t-deleted").err
    assert two == [*message, "leoronic: t-deleted was deleted"]
    mixed.ask("add_task", *task(ID="t-failed", COMMANDS="echo failed"))
    assert mixed.ask("wait") == (1, b"", message, [])
    assert mixed.ask("wait") == (0, b"", [], [])
    mixed.end(mixed.add(ID="a"), 1)
    mixed.ask("retry", "a")
    mixed.end("a.r1")
    assert mixed.ask("wait").code == 0


def test_another_shell_waits_for_results_that_are_being_delivered(comrade):
    core, needs = comrade.core, Needs(workspace=Workspace())
    key, run = f"1-{core.me.writer}", f"1.1.{core.me.writer}.1"
    new = NewTask("x", needs, home=core.me.node_id + ":/")
    core.queue.join(core.queue.new(key, new, "me", 0.0))
    core.queue.grant(key, run, core.me.writer)
    core.queue.advance(key, run, Phase.ENDED, exit=0, left=[9, 64 * "a"])
    client = comrade.client("wait")
    comrade.advance(1)
    assert client.answer.code is None
    core.on_delivery(key, run, Delivery.DELIVERED)
    comrade.advance(1)
    assert client.answer.code == 0


def test_a_wait_for_tasks_that_can_never_start_ends(comrade):
    comrade.end(comrade.add(ID="p"), 1)
    comrade.add(CONDITIONS="queue:after p", ID="q")
    comrade.add(CONDITIONS="queue:after q", ID="r")
    client = comrade.client("wait", "q", "r")
    comrade.advance(1)
    assert client.answer.code == 1
    assert "2 tasks can't start: p failed" in client.answer.err[0]
    comrade.ask("retry", "p")  # Now q can start again.
    other = comrade.client("wait", "q")
    comrade.advance(1)
    assert other.answer.code is None
    comrade.end("p.r1")
    comrade.end("q")
    assert other.answer.code == 0


def test_a_wait_ends_for_a_task_that_another_half_of_the_network_added_first(comrade):
    comrade.end(comrade.add())
    comrade.add(ID="mine")
    client = comrade.client("wait", "mine")
    comrade.settle()
    mine = comrade.records()[1]
    theirs = dict(
        json.loads(comrade.core.queue.records.text(mine.key)), o=mine.order - 1
    )
    comrade.core.queue.merge([canonical(theirs)])
    assert comrade.core.queue.records[mine.key] is not mine
    comrade.end("mine", 3)
    assert client.answer == (1, b"", ["leoronic: mine failed on old1 (exit 3)"], [])


def test_a_wait_times_out_after_the_timeout_and_not_before(mixed):
    client = mixed.client("wait", "--timeout=1m30s")
    mixed.advance(89.9)
    assert client.answer.code is None
    mixed.advance(0.2)
    message = "leoronic: timed out: 2 of 3 tasks not finished"
    assert client.answer == (124, b"", [message], [])
    assert "--timeout" in mixed.ask("wait", "--timeout", "soon").err[0]


def test_a_terminal_shows_the_progress_of_a_wait(mixed):
    client, quiet = (mixed.client("wait", "all", tty=tty) for tty in ("2", "01"))
    mixed.advance(60)
    mixed.end("t-running")
    mixed.advance(1)
    first, second = client.answer.progress
    assert first == "1/3 finished, 1 running, 1 failed  [######..............]"
    bar = "2/3 finished, 1 running, 1 failed, 5s left  [############"  # as the run took
    assert second.startswith(bar)
    mixed.end("t-waiting")
    mixed.settle()
    assert client.answer.progress[-1] == "" and quiet.answer.progress == []


def test_the_progress_line_says_why_no_task_is_running(comrade):
    comrade.add(ID="quick")
    comrade.add(ID="big", CORES="9")
    client = comrade.client("wait", tty="2")
    comrade.end("quick")
    comrade.advance(1)
    message = "1/2 finished; big is waiting: cores: no node has 9"
    assert client.answer.progress[-1] == message and client.answer.code is None


@pytest.mark.slow
def test_a_job_with_many_finished_tasks_does_not_block_the_event_loop(comrade):
    writer, count = "b" * 16, 4000
    run = ["c" * 16, 0, Phase.ENDED, {"exit": 0}]
    label = f"many/1-{writer}"
    for n in range(1, count + 1):
        one = {"k": f"{n}-{writer}", "o": n, "c": "x", "label": label}
        comrade.core.queue.merge(
            [canonical({**one, "runs": {f"1.1.{writer}.{n}": run}})]
        )
    client = comrade.client("wait", "many")
    while client.answer.code is None:
        assert cpu_s(comrade.tick) < 0.1
    assert (
        cpu_s(lambda: comrade.client("add", "--no-send", "--name", "many", "x")) < 0.05
    )


def test_without_a_terminal_a_wait_logs_what_changed_every_few_seconds(comrade):
    for name in "abc":
        comrade.add(ID=name)
    client = comrade.client("wait")
    comrade.advance(1)
    comrade.end("a")
    comrade.advance(3)
    assert client.answer.err == []
    comrade.advance(600)
    assert client.answer.err == ["leoronic: 1/3 finished, 1 running"]
