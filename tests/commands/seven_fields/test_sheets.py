"""Task files from a spreadsheet: each cell is used, or the user is told."""

import pytest

from tests.support.fakes.offline_comrade import OfflineComrade

FIELDS = "Memory|Cores|Storage|Concurrency|Conditions|Files|Commands"
ROW = "1K|1|0|true|||date"


@pytest.fixture(params=",;\t|")
def add(request):
    """Add a sheet; return the exit code, the messages and the tasks."""

    def add(*lines):
        comrade = OfflineComrade()
        answer = comrade.ask(
            "add_tasks_from_str", "\n".join(lines).replace("|", request.param)
        )
        return answer.code, "\n".join(answer.err), comrade.records()

    return add


@pytest.mark.parametrize("header", [FIELDS, FIELDS.replace("Memory|Cores", "mem|cpus")])
def test_the_options_of_a_task_may_be_columns(add, header):
    options = "|timeout|Retries|PRIORITY|keep_names"
    code, messages, tasks = add(
        header + options, ROW + "|1m|2|-3|yes", ROW + "||||no", ROW
    )
    needs = [task.needs for task in tasks]
    found = [(n.timeout, n.retries, n.priority, n.keep_names) for n in needs]
    assert found == [(60, 2, -3, True), (0, 0, 0, False), (0, 0, 0, False)]
    assert (code, messages) == (0, "")


@pytest.mark.parametrize(
    "row", ['"1K"|"1"|"0"|"true"|""|""|"date"|"9"', "0|1|0|1|queue:is_first||date|9"]
)
def test_an_eighth_column_is_an_id_only_if_the_header_says_so(add, row):
    (task,) = add(FIELDS + "|timeout", row)[2]
    assert (task.name, task.needs.timeout) == ("", 9)
    assert add(FIELDS + "|id", row)[2][0].name == "9"


def test_a_header_with_blanks_between_its_names_may_have_options_too():
    comrade = OfflineComrade()
    comrade.ask(
        "add_tasks_from_str",
        FIELDS.replace("|", " ") + " timeout\n0 1 0 true '' '' ls 9",
    )
    assert [(task.name, task.needs.timeout) for task in comrade.records()] == [("", 9)]


@pytest.mark.parametrize(
    "header, meant",
    [
        (FIELDS.replace("Conditions", "conditons"), "CONDITIONS"),
        (FIELDS.replace("Files", "fiels"), "FILES"),
        (FIELDS.replace("Commands", "comand"), "COMMANDS"),
    ],
)
def test_a_misspelt_column_is_refused_with_the_name_that_was_meant(add, header, meant):
    code, messages, tasks = add(header, ROW)
    assert (code, tasks) == (2, [])
    assert "line 1: " in messages and f"Name the column {meant}" in messages


@pytest.mark.parametrize("name", ["timout", "Timeout (min)"])
def test_a_misspelt_option_is_named_and_is_not_taken_for_an_id(add, name):
    code, messages, (task,) = add(f"{FIELDS}|{name}", '1K|1|0|true|""|""|date|9')
    assert (code, task.name) == (0, "") and "name it TIMEOUT" in messages


def test_a_column_without_a_use_is_named_unless_it_is_a_comment(add):
    code, messages, tasks = add(f"#|{FIELDS}|Disk|#timout|", f"1|{ROW}|ann|5|x")
    assert (code, len(tasks)) == (0, 1)
    assert [line.partition(" was ignored")[0] for line in messages.splitlines()] == [
        "leoronic: the column Disk",
        "leoronic: column 11",
    ]


def test_two_columns_for_one_field_are_refused(add):
    code, messages, _ = add(FIELDS + "|command", ROW + "|ls")
    assert code == 2 and "two columns stand for COMMANDS" in messages


@pytest.mark.parametrize("value", ["#N/A", "#REF!", "#DIV/0!", "#NV", "#####"])
def test_a_cell_that_the_spreadsheet_could_not_compute_is_refused(add, value):
    for row in (ROW.replace("1K", value), ROW.replace("date", value)):
        code, messages, tasks = add(FIELDS, ROW, row)
        assert (code, tasks) == (2, []) and "line 3: " in messages and value in messages
    assert len(add("Note|" + FIELDS, f"{value}|{ROW}")[2]) == 1


@pytest.mark.parametrize("separator", ",;\t")
def test_an_error_value_is_refused_without_a_header_too(separator):
    rows = f"{ROW.replace('1K', '#N/A')}\n{ROW}".replace("|", separator)
    answer = OfflineComrade().ask("add_tasks_from_str", rows)
    assert answer.code == 2 and "line 1: MEMORY is the error value" in answer.err[0]


def test_a_row_that_begins_like_a_comment_is_named_but_a_comment_is_not(add):
    code, messages, tasks = add(FIELDS, "# a|b|c|d|e|f|g", "#old|||", "#" + ROW, ROW)
    assert (code, len(tasks)) == (0, 1)
    assert messages == "leoronic: line 4 begins with #, so it was skipped"


@pytest.mark.parametrize("row", ["#N/A 1 0 true '' '' ls", "#N/A|#N/A|#N/A"])
def test_any_other_line_that_begins_with_an_error_value_is_named(add, row):
    assert "line 1 begins with #" in add(row, "0 1 0 true '' '' ls")[1]


def test_a_whole_number_may_be_written_with_a_point(add):
    (task,) = add(FIELDS, "1024.0|2.0|0.0|true|||date")[2]
    assert (task.needs.memory, task.needs.cores, task.needs.storage) == (1024, 2, 0)


def test_a_repeated_header_is_skipped(add):
    code, messages, tasks = add(FIELDS, ROW, FIELDS, ROW)
    assert (code, len(tasks)) == (0, 2) and "line 3 repeats the header" in messages


@pytest.mark.parametrize(
    "row, command",
    [
        ('"1K"|"1"|"0"|"true"|""|""|"echo ""a  b"""', 'echo "a  b"'),
        ('1K|1|0|true|||"""my program"" a"', '"my program" a'),
        ('1K|1|0|true|||echo "a  b"', 'echo "a  b"'),
        ('1K| 1| 0| true| | | "echo a" ', "echo a"),
    ],
)
def test_a_command_keeps_its_own_quotes(add, row, command):
    assert [task.command for task in add(FIELDS, row)[2]] == [command]


def test_a_command_that_begins_with_a_quote_is_refused_unless_it_is_enclosed(add):
    code, messages, tasks = add(FIELDS, '1K|1|0|true|||"my program" a')
    assert (code, tasks) == (2, []) and "line 2: a quote is unbalanced" in messages


def test_the_second_word_of_a_command_between_tabs_is_not_an_id():
    comrade = OfflineComrade()
    (comrade.directory / "a").write_text("")
    row = "1K\t1\t0\ttrue\tqueue:is_first\ta\techo hello"
    quoted = "1K\t1\t0\ttrue\t''\t''\tdate today"
    comrade.ask("add_tasks_from_str", f"{row}\n{quoted}", cwd=str(comrade.directory))
    found = [(task.command, task.name) for task in comrade.records()]
    assert found == [("echo hello", ""), ("date", "today")]
