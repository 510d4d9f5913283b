"""The queue as users see it: shown, waited for, read from, cleared."""

import csv
import io
import json

import pytest

import conditions
from commands.following.printing import POLL_MAX_S
from commands.tasks.get_queue import FIELDS, HEADINGS
from records.checks import canonical
from records.record import Phase
from tests.support.helpers import cpu_s
from tests.support.offline_comrade import OfflineComrade, task


@pytest.fixture
def comrade():
    return OfflineComrade(cores=1)


@pytest.fixture
def mixed(comrade):
    """Give a comrade with a task in each state."""
    for name in ("done", "failed", "deleted", "running", "waiting"):
        comrade.add("echo " + name, ID="t-" + name)
    comrade.begin("t-done")
    comrade.end("t-done", out=(3, "d"))
    comrade.begin("t-failed")
    comrade.end("t-failed", 7, cause="oh no", err=(4, "e"))
    assert comrade.ask("del_task", "t-deleted").code == 0
    comrade.end("t-deleted", 143)
    comrade.begin("t-running")
    return comrade


def rows(comrade, *args):
    return json.loads(comrade.ask("get_queue", "--json", *args).out.decode())


@pytest.mark.parametrize("verb", ["del_task", "get_output", "wait", "why", "retry"])
def test_an_unknown_or_ambiguous_id_is_reported_and_a_whole_one_is_found(comrade, verb):
    for name in ("ab", "ab1", "ab2"):
        comrade.add(CONDITIONS="worker:tag x", ID=name)
    for text, code, what in (
        ("no\x1b", 1, "there is no task no\\x1b. See: leoronic_get_queue"),
        ("a", 1, "a may mean ab, ab1, ab2. Type more of the id"),
        ("-x", 2, "option -x not recognized"),
    ):
        answer = comrade.ask(verb, text)
        assert answer.code == code and what in answer.err[0] and not answer.out
    assert comrade.states() == ["waiting"] * 3
    assert "ab is waiting" in comrade.ask("why", "ab").lines[0]
    assert "ab2 is waiting" in comrade.ask("why", "last").lines[0]


def test_a_name_means_the_tasks_last_added_under_it(comrade):
    for key, label in ((1, "map/1-"), (2, "map/2-"), (3, "map/2-")):
        task = {"k": f"{key}-" + "b" * 16, "o": key, "c": "x"}
        text = canonical(dict(task, label=label + "b" * 16))
        comrade.core.queue.merge([text])
    assert comrade.ask("del_task", "map").code == 0
    assert comrade.states()[1:] == ["deleted", "deleted"] != comrade.states()[:2]


def test_json_and_csv_have_the_same_fields_and_the_same_content(mixed):
    command = 'x,"y"\r\n\udcffz'
    mixed.add(command, "--priority", "3", CONDITIONS="worker:tag g;worker:tag h")
    found = rows(mixed)
    assert all(list(row) == FIELDS for row in found)
    assert [row["state"] for row in found] == mixed.states()
    done, failed, _, running, _, last = found
    assert (done["exit"], done["node"], done["attempt"]) == (0, "old1", 1)
    assert done["finished"] - done["started"] == 5.0 and done["reason"] == ""
    assert (failed["exit"], failed["reason"]) == (7, "oh no")
    assert running["exit"] is running["finished"] is None and running["started"]
    assert (last["command"], last["priority"]) == (command, 3)
    text = mixed.ask("get_queue", "--csv").out.decode("utf-8", "surrogateescape")
    head, *lines = csv.reader(io.StringIO(text, newline=""))
    assert head == FIELDS and len(lines) == len(found)
    for cell, value in zip(sum(lines, []), [v for row in found for v in row.values()]):
        if isinstance(value, list):
            assert conditions.split_list(cell) == value
        else:
            value = "" if value is None else str(value)
            assert cell == (value.lower() if value in ("True", "False") else value)


def test_the_table_has_aligned_columns_and_escapes_control_characters(mixed):
    mixed.add("echo '\x1b[2J'\nrm \udcff" + "x" * 99, ID="evil")
    head, *lines = mixed.ask("get_queue").lines
    assert head.split() == list(HEADINGS)
    assert lines[0].split() == "t-done done old1 5s 1 0 echo done".split()
    assert lines[1].split() == "t-failed failed old1 5s 1 7 echo failed oh no".split()
    assert "echo '\\x1b[2J'\\nrm \\udcff" + "x" * 99 in lines[5]
    assert len({line.index("echo") for line in lines} | {head.index("COMMAND")}) == 1


def test_a_terminal_shows_the_unfinished_tasks_and_the_latest_finished_ones(mixed):
    for n in range(30):
        mixed.add("x" * 99, ID=f"n{n}")
        mixed.ask("del_task", f"n{n}")
    shown = mixed.ask("get_queue", columns="60", tty="1").lines
    assert len(shown) == 1 + 2 + 1 + 20 + 2 and max(map(len, shown)) == 60
    assert "t-running" in "".join(shown) and "t-done" not in "".join(shown)
    assert shown[-2] == ".. and 13 more: leoronic_get_queue all"
    assert shown[-1] == "35 tasks: 1 waiting, 1 running, 1 done, 1 failed, 31 deleted"
    assert len(mixed.ask("get_queue", "all", tty="1").lines) == 1 + 35 + 1


def test_a_state_selects_its_tasks(mixed):
    for state in ("waiting", "running", "done", "failed", "deleted"):
        assert [row["id"] for row in rows(mixed, state)] == ["t-" + state]
    for args in ("lost", "done failed", "--xml"):
        answer = mixed.ask("get_queue", *args.split())
        assert answer.code == 2 and "Usage: leoronic_get_queue [--json" in answer.err[0]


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
    bar = "2/3 finished, 1 running, 1 failed, 1m00s left  [############"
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


def test_output_is_printed_byte_for_byte_or_its_absence_is_explained(mixed):
    mixed.outputs = {"d": b"\0\xff\n", "e": b"E 1\n"}
    assert mixed.ask("get_output", "t-done") == (0, b"\0\xff\n", [], [])
    assert mixed.ask("get_output", "t-failed", "--stderr") == (0, b"E 1\n", [], [])
    assert mixed.ask("get_output", "t-failed") == (0, b"", [], [])
    assert (
        "t-waiting has not started yet" in mixed.ask("get_output", "t-waiting").err[0]
    )
    mixed.outputs = {}
    answer = mixed.ask("get_output", "t-done")
    message = "the output of t-done is gone: it was dropped to free disk space. Run it"
    assert answer.code == 1 and message in answer.err[0]


def test_the_output_of_a_running_task_is_printed_so_far_or_followed(comrade):
    text = comrade.add("x", "--retries", "1")
    comrade.begin(text)
    place = (comrade.run_of(text), "out")
    comrade.live[place] = b"more than a piece"
    assert comrade.ask("get_output", text) == (0, b"more than a piece", [], [])
    client = comrade.client("get_output", "--follow", text)
    comrade.advance(60)
    assert len(comrade.asked) < 60 / POLL_MAX_S + 20
    comrade.outputs["a"] = comrade.live.pop(place) + b", last"
    late = comrade.client("get_output", text)  # its output is being moved
    comrade.settle()
    assert late.answer.code is None
    comrade.end(text, 3, out=(23, "a"))
    comrade.begin(text)  # the second attempt
    comrade.live[(comrade.run_of(text), "out")] = b"!"
    comrade.advance(POLL_MAX_S)
    assert client.answer.out == b"more than a piece, last!"
    assert "runs again" in client.answer.err[0]
    comrade.outputs["b"] = b"!"
    comrade.end(text, out=(1, "b"))
    assert client.answer.code == late.answer.code == 0


def test_the_output_of_a_task_that_never_stops_printing_has_an_end(comrade):
    text = comrade.add("yes")
    comrade.begin(text)
    place = (comrade.run_of(text), "out")
    comrade.live[place] = b"y\n"
    client = comrade.client("get_output", text)
    for _ in range(20):
        comrade.live[place] += b"y\n"
        comrade.tick()
    assert client.answer.code == 0


def test_an_output_that_was_lost_with_its_node_is_reported(comrade):
    run = ["c" * 16, 0, Phase.LOST, {"node": "old9"}]
    lost = {"k": "1-" + "b" * 16, "o": 1, "c": "x", "gu": "lost its node"}
    comrade.core.queue.merge([canonical({**lost, "runs": {f"1.1.{'c' * 16}.1": run}})])
    client = comrade.client("get_output", "1-b")
    comrade.advance(10)
    assert client.answer.code == 1 and "Try again later" in client.answer.err[0]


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


def test_waiting_and_running_tasks_are_deleted_and_finished_ones_reported(mixed):
    run = mixed.run_of("t-running")
    answer = mixed.ask("del_task", "nope", "t-waiting", "t-done", "t-running")
    assert answer.code == 1 and len(answer.err) == 2
    assert "t-done is already done. To remove it from the list, type" in answer.err[1]
    assert mixed.states() == ["done", "failed", "deleted", "deleted", "deleted"]
    assert mixed.kills[-1].run == run


def test_deleting_all_needs_yes_and_is_answered_once_it_is_on_disk(comrade):
    assert comrade.ask("add_tasks", "1K 1 1K true '' '' x\n" * 400).code == 0
    answer = comrade.ask("del_task", "all")
    assert answer.code == 2 and "400 tasks, 1 of them running. To con" in answer.err[0]
    comrade.disk = "later"
    client = comrade.client("del_task", "--yes", "all")
    comrade.settle()
    assert client.answer.code is None
    comrade.written()
    comrade.settle()
    assert client.answer.code == 0 and set(comrade.states()) == {"deleted"}


def test_finished_tasks_are_removed_unless_another_task_waits_for_them(mixed):
    mixed.add(CONDITIONS="queue:after t-failed", ID="next")
    answer = mixed.ask("clean")
    assert answer.code == 1 and "t-failed was kept" in answer.err[0]
    assert mixed.states() == ["failed", "running", "waiting", "waiting"]
    assert "t-running has not finished" in mixed.ask("clean", "t-running").err[0]
    assert "t-done has finished and was removed" in mixed.ask("why", "t-done").err[0]
    mixed.ask("del_task", "next")
    assert mixed.ask("clean") == (0, b"", [], [])
    assert mixed.states() == ["running", "waiting"]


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


def test_last_selects_the_newest_tasks_of_a_state(mixed):
    ids = lambda *args: [row["id"] for row in rows(mixed, *args)]  # noqa: E731
    assert ids("--last", "2") == ["t-running", "t-waiting"]
    assert ids("done", "--last=9") == ["t-done"] and ids("--last", "0") == []
    for count in ("-1", "", "1.5", "٣"):
        assert mixed.ask("get_queue", "--last", count).code == 2
