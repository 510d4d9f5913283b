"""leoronic_get_queue: the table, JSON and CSV, and the choice of tasks."""

import csv
import io
import json

import pytest

import conditions
from commands.tasks.task_rows import FIELDS
from commands.tasks.task_table import HEADINGS
from tests.support.fakes.offline_comrade import with_each_state


@pytest.fixture
def mixed():
    return with_each_state()


def rows(comrade, *args):
    return json.loads(comrade.ask("get_queue", "--json", *args).out.decode())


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


def test_last_selects_the_newest_tasks_of_a_state(mixed):
    ids = lambda *args: [row["id"] for row in rows(mixed, *args)]  # noqa: E731
    assert ids("--last", "2") == ["t-running", "t-waiting"]
    assert ids("done", "--last=9") == ["t-done"] and ids("--last", "0") == []
    for count in ("-1", "", "1.5", "٣"):
        assert mixed.ask("get_queue", "--last", count).code == 2
