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
def desk():
    return OfflineComrade(cores=1)


@pytest.fixture
def mixed(desk):
    """Give a desk with a task in each state."""
    for name in ("done", "failed", "deleted", "running", "waiting"):
        desk.add("echo " + name, ID="t-" + name)
    desk.begin("t-done")
    desk.end("t-done", out=(3, "d"))
    desk.begin("t-failed")
    desk.end("t-failed", 7, cause="oh no", err=(4, "e"))
    assert desk.ask("del_task", "t-deleted").code == 0
    desk.end("t-deleted", 143)
    desk.begin("t-running")
    return desk


def rows(desk, *args):
    return json.loads(desk.ask("get_queue", "--json", *args).out.decode())


@pytest.mark.parametrize("verb", ["del_task", "get_output", "wait", "why", "retry"])
def test_ids_are_whole_or_begin_one_task_and_what_means_none_is_told(desk, verb):
    for name in ("ab", "ab1", "ab2"):
        desk.add(CONDITIONS="worker:tag x", ID=name)
    for text, code, what in (
        ("no\x1b", 1, "there is no task no\\x1b. See: leoronic_get_queue"),
        ("a", 1, "a may mean ab, ab1, ab2. Type more of the id"),
        ("-x", 2, "option -x not recognized"),
    ):
        answer = desk.ask(verb, text)
        assert answer.code == code and what in answer.err[0] and not answer.out
    assert desk.states() == ["waiting"] * 3
    assert "ab is waiting" in desk.ask("why", "ab").lines[0]
    assert "ab2 is waiting" in desk.ask("why", "last").lines[0]


def test_a_name_means_the_tasks_last_added_under_it(desk):
    for key, label in ((1, "map/1-"), (2, "map/2-"), (3, "map/2-")):
        task = {"k": f"{key}-" + "b" * 16, "o": key, "c": "x"}
        text = canonical(dict(task, label=label + "b" * 16))
        desk.core.queue.merge([text])
    assert desk.ask("del_task", "map").code == 0
    assert desk.states()[1:] == ["deleted", "deleted"] != desk.states()[:2]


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


def test_the_table_has_its_columns_and_is_harmless(mixed):
    mixed.add("echo '\x1b[2J'\nrm \udcff" + "x" * 99, ID="evil")
    head, *lines = mixed.ask("get_queue").lines
    assert head.split() == list(HEADINGS)
    assert lines[0].split() == "t-done done old1 5s 1 0 echo done".split()
    assert lines[1].split() == "t-failed failed old1 5s 1 7 echo failed oh no".split()
    assert "echo '\\x1b[2J'\\nrm \\udcff" + "x" * 99 in lines[5]
    assert len({line.index("echo") for line in lines} | {head.index("COMMAND")}) == 1


def test_a_terminal_shows_what_is_open_and_the_last_that_are_over(mixed):
    for n in range(30):
        mixed.add("x" * 99, ID=f"n{n}")
        mixed.ask("del_task", f"n{n}")
    shown = mixed.ask("get_queue", columns="60", tty="1").lines
    assert len(shown) == 1 + 2 + 1 + 20 + 2 and max(map(len, shown)) == 60
    assert "t-running" in "".join(shown) and "t-done" not in "".join(shown)
    assert shown[-2] == ".. and 13 more: leoronic_get_queue all"
    assert shown[-1] == "35 tasks: 1 waiting, 1 running, 1 done, 1 failed, 31 deleted"
    assert len(mixed.ask("get_queue", "all", tty="1").lines) == 1 + 35 + 1


def test_a_state_chooses_its_tasks(mixed):
    for state in ("waiting", "running", "done", "failed", "deleted"):
        assert [row["id"] for row in rows(mixed, state)] == ["t-" + state]
    for args in ("lost", "done failed", "--xml"):
        answer = mixed.ask("get_queue", *args.split())
        assert answer.code == 2 and "Usage: leoronic_get_queue [--json" in answer.err[0]


def test_a_wait_ends_when_all_is_over_and_on_disk(mixed):
    client = mixed.client("wait")
    mixed.end("t-running")
    mixed.begin("t-waiting")
    mixed.disk = "later"
    mixed.end("t-waiting")
    assert client.answer.code is None
    for _ in range(3):
        mixed.written()
        mixed.settle()
    told = ["leoronic: t-failed failed on old1 (exit 7): oh no"]
    assert client.answer == (1, b"", told, [])


def test_what_a_shell_added_counts_until_it_was_waited_for(mixed):
    """The task had failed before anybody waited."""
    told = ["leoronic: t-failed failed on old1 (exit 7): oh no"]
    assert mixed.ask("wait", "--timeout", "0").code == 124
    mixed.ask("del_task", "t-running", "t-waiting")
    mixed.end("t-running", 143)
    assert mixed.ask("wait", "t-done") == (0, b"", [], [])
    two = mixed.ask("wait", "t-failed", "t-deleted").err
    assert two == [*told, "leoronic: t-deleted was deleted"]
    mixed.ask("add_task", *task(ID="t-failed", COMMANDS="echo failed"))
    assert mixed.ask("wait") == (1, b"", told, [])
    assert mixed.ask("wait") == (0, b"", [], [])
    mixed.end(mixed.add(ID="a"), 1)
    mixed.ask("retry", "a")
    mixed.end("a.r1")
    assert mixed.ask("wait").code == 0


def test_a_wait_for_what_can_never_start_ends(desk):
    desk.end(desk.add(ID="p"), 1)
    desk.add(CONDITIONS="queue:after p", ID="q")
    desk.add(CONDITIONS="queue:after q", ID="r")
    client = desk.client("wait", "q", "r")
    desk.advance(1)
    assert client.answer.code == 1
    assert "2 tasks can't start: p failed" in client.answer.err[0]
    desk.ask("retry", "p")  # mends it
    other = desk.client("wait", "q")
    desk.advance(1)
    assert other.answer.code is None
    desk.end("p.r1")
    desk.end("q")
    assert other.answer.code == 0


def test_a_wait_ends_for_a_task_that_another_half_of_the_network_added_first(desk):
    desk.end(desk.add())
    desk.add(ID="mine")
    client = desk.client("wait", "mine")
    desk.settle()
    mine = desk.records()[1]
    theirs = dict(json.loads(desk.core.queue.records.text(mine.key)), o=mine.order - 1)
    desk.core.queue.merge([canonical(theirs)])
    assert desk.core.queue.records[mine.key] is not mine
    desk.end("mine", 3)
    assert client.answer == (1, b"", ["leoronic: mine failed on old1 (exit 3)"], [])


def test_time_is_up_after_the_timeout_and_not_before(mixed):
    client = mixed.client("wait", "--timeout=1m30s")
    mixed.advance(89.9)
    assert client.answer.code is None
    mixed.advance(0.2)
    told = "leoronic: timed out: 2 of 3 tasks not finished"
    assert client.answer == (124, b"", [told], [])
    assert "--timeout" in mixed.ask("wait", "--timeout", "soon").err[0]


def test_a_terminal_shows_how_far_a_wait_is(mixed):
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


def test_the_last_line_of_a_wait_says_why_nothing_goes_on(desk):
    desk.add(ID="quick")
    desk.add(ID="big", CORES="9")
    client = desk.client("wait", tty="2")
    desk.end("quick")
    desk.advance(1)
    told = "1/2 finished; big is waiting: cores: no node has 9"
    assert client.answer.progress[-1] == told and client.answer.code is None


def test_output_comes_byte_for_byte_or_it_is_said_who_has_it(mixed):
    mixed.outputs = {"d": b"\0\xff\n", "e": b"E 1\n"}
    assert mixed.ask("get_output", "t-done") == (0, b"\0\xff\n", [], [])
    assert mixed.ask("get_output", "t-failed", "--stderr") == (0, b"E 1\n", [], [])
    assert mixed.ask("get_output", "t-failed") == (0, b"", [], [])
    assert (
        "t-waiting has not started yet" in mixed.ask("get_output", "t-waiting").err[0]
    )
    mixed.outputs = {}
    answer = mixed.ask("get_output", "t-done")
    told = "the output of t-done is gone: it was dropped to free disk space. Run it"
    assert answer.code == 1 and told in answer.err[0]


def test_what_a_task_prints_comes_as_far_as_it_is_or_followed_to_its_end(desk):
    text = desk.add("x", "--retries", "1")
    desk.begin(text)
    place = (desk.run_of(text), "out")
    desk.live[place] = b"more than a piece"
    assert desk.ask("get_output", text) == (0, b"more than a piece", [], [])
    client = desk.client("get_output", "--follow", text)
    desk.advance(60)
    assert len(desk.asked) < 60 / POLL_MAX_S + 20
    desk.outputs["a"] = desk.live.pop(place) + b", last"
    late = desk.client("get_output", text)  # its output is being moved
    desk.settle()
    assert late.answer.code is None
    desk.end(text, 3, out=(23, "a"))
    desk.begin(text)  # the second try
    desk.live[(desk.run_of(text), "out")] = b"!"
    desk.advance(POLL_MAX_S)
    assert client.answer.out == b"more than a piece, last!"
    assert "runs again" in client.answer.err[0]
    desk.outputs["b"] = b"!"
    desk.end(text, out=(1, "b"))
    assert client.answer.code == late.answer.code == 0


def test_the_output_of_a_task_that_never_stops_printing_has_an_end(desk):
    text = desk.add("yes")
    desk.begin(text)
    place = (desk.run_of(text), "out")
    desk.live[place] = b"y\n"
    client = desk.client("get_output", text)
    for _ in range(20):
        desk.live[place] += b"y\n"
        desk.tick()
    assert client.answer.code == 0


def test_an_output_that_was_lost_with_its_node_is_told(desk):
    run = ["c" * 16, 0, Phase.LOST, {"node": "old9"}]
    lost = {"k": "1-" + "b" * 16, "o": 1, "c": "x", "gu": "lost its node"}
    desk.core.queue.merge([canonical({**lost, "runs": {f"1.1.{'c' * 16}.1": run}})])
    client = desk.client("get_output", "1-b")
    desk.advance(10)
    assert client.answer.code == 1 and "Try again later" in client.answer.err[0]


def test_many_finished_tasks_of_a_name_hold_up_nobody(desk):
    writer, count = "b" * 16, 4000
    run = ["c" * 16, 0, Phase.ENDED, {"exit": 0}]
    label = f"many/1-{writer}"
    for n in range(1, count + 1):
        one = {"k": f"{n}-{writer}", "o": n, "c": "x", "label": label}
        desk.core.queue.merge([canonical({**one, "runs": {f"1.1.{writer}.{n}": run}})])
    client = desk.client("wait", "many")
    while client.answer.code is None:
        assert cpu_s(desk.tick) < 0.1
    assert cpu_s(lambda: desk.client("add", "--no-send", "--name", "many", "x")) < 0.05


def test_tasks_are_deleted_wherever_they_are_and_finished_ones_are_told(mixed):
    run = mixed.run_of("t-running")
    answer = mixed.ask("del_task", "nope", "t-waiting", "t-done", "t-running")
    assert answer.code == 1 and len(answer.err) == 2
    assert "t-done is already done. To remove it from the list, type" in answer.err[1]
    assert mixed.states() == ["done", "failed", "deleted", "deleted", "deleted"]
    assert mixed.kills[-1].run == run


def test_deleting_all_wants_yes_and_is_answered_once_durable(desk):
    assert desk.ask("add_tasks", "1K 1 1K true '' '' x\n" * 400).code == 0
    answer = desk.ask("del_task", "all")
    assert answer.code == 2 and "400 tasks, 1 of them running. To con" in answer.err[0]
    desk.disk = "later"
    client = desk.client("del_task", "--yes", "all")
    desk.settle()
    assert client.answer.code is None
    desk.written()
    desk.settle()
    assert client.answer.code == 0 and set(desk.states()) == {"deleted"}


def test_what_is_finished_is_forgotten_but_for_what_is_waited_for(mixed):
    mixed.add(CONDITIONS="queue:after t-failed", ID="next")
    answer = mixed.ask("clean")
    assert answer.code == 1 and "t-failed was kept" in answer.err[0]
    assert mixed.states() == ["failed", "running", "waiting", "waiting"]
    assert "t-running has not finished" in mixed.ask("clean", "t-running").err[0]
    assert "t-done has finished and was removed" in mixed.ask("why", "t-done").err[0]
    mixed.ask("del_task", "next")
    assert mixed.ask("clean") == (0, b"", [], [])
    assert mixed.states() == ["running", "waiting"]


def test_without_a_terminal_a_wait_logs_what_changed_every_few_seconds(desk):
    for name in "abc":
        desk.add(ID=name)
    client = desk.client("wait")
    desk.advance(1)
    desk.end("a")
    desk.advance(3)
    assert client.answer.err == []
    desk.advance(600)
    assert client.answer.err == ["leoronic: 1/3 finished, 1 running"]


def test_last_selects_the_youngest_of_a_state(mixed):
    ids = lambda *args: [row["id"] for row in rows(mixed, *args)]  # noqa: E731
    assert ids("--last", "2") == ["t-running", "t-waiting"]
    assert ids("done", "--last=9") == ["t-done"] and ids("--last", "0") == []
    for count in ("-1", "", "1.5", "٣"):
        assert mixed.ask("get_queue", "--last", count).code == 2
