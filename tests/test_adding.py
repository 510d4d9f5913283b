"""What a user writes to add tasks: each field, lists, sweeps, and running again."""

import random
import re
import shlex

import pytest
from desk import Desk, file, task
from helpers import cpu_s

import conditions
from taskqueue import Needs


@pytest.fixture
def desk():
    return Desk()


def refused(desk, *args, code=2, **head):
    """Check that a call is refused and changes nothing; give what is said."""
    before = desk.core.queue.root
    answer = desk.ask(*args, **head)
    assert (answer.code, answer.out, len(answer.err)) == (code, b"", 1), answer
    assert answer.err[0].startswith("leoronic: ") and answer.err[0].isprintable()
    assert desk.core.queue.root == before and len(answer.err[0]) < 1050
    return answer.err[0][len("leoronic: ") :]


def line(command="x", name="", needed=""):
    return f'1K 1 1K true "{needed}" "" "{command}" {name}\n'


def test_a_sound_task_is_read_field_by_field(desk):
    desk.here = {"/x": file("x"), "/y;z": file("y", "1")}
    options = ["--retries=3", "--timeout", "1h30m", "--priority", "-5"]
    words = ["64K", "2", "1G", "false", "worker:tag a; queue:is_first", "x; y\\;z"]
    answer = desk.ask("add_task", *options, *words, "cat x 'y;z'", "me-1")
    assert answer == (0, b"me-1\n", [], [])
    (record,) = desk.records()
    wanted = (65536, 2, 1 << 30, False, ("worker:tag a", "queue:is_first"), ())
    assert record.needs._replace(files=()) == Needs(*wanted, False, 5400.0, 3, -5)
    assert [found.name for found in record.needs.files] == ["x", "y;z"]


WRONG = {
    "MEMORY": ["-1", "", "abc", "5X", "1e9", "9999999999T", "1\n"],
    "CORES": ["0", "-1", "1.5", "", "two", "9999999"],
    "STORAGE": ["1 K", ""],
    "CONCURRENCY": ["maybe", "True", ""],
    "CONDITIONS": ["nonsense", "queue:all_with_cmd_ok *", "worker:tag", "x" * 10**6]
    + ["worker:has_file ../x", "queue:done no", "worker:tag " + "x" * 10001],
    "FILES": ["no/such.csv", "x" * 5001],
    "COMMANDS": ["", " \n\t", "x" * 120001],
    "ID": ["all", "last", "-x", "a b", "a/b", "x" * 65, "é"],
}


@pytest.mark.parametrize("name", WRONG)
def test_a_wrong_field_changes_nothing_and_is_named(desk, name):
    for text in WRONG[name]:
        assert name in refused(desk, "add_task", *task(**{name: text}))


def test_a_wrong_option_is_named(desk):
    assert "MEMORY can't be -5" in refused(desk, "add_task", *task(MEMORY="-5"))
    for text in ("--retries -1", "--timeout soon", "--priority 1.5", "--fast"):
        assert text.split()[0] in refused(desk, "add_task", *text.split(), *task())


def test_more_than_a_record_can_hold_is_refused_the_short_way_too(desk):
    for options in ("--results", "x" * 6000), ("--if", "worker:tag " + "x" * 10001):
        assert "is too large" in refused(desk, "add", *options, "true")


def test_who_gives_only_a_command_is_told_what_to_type(desk):
    said = refused(desk, "add_task", "echo", "a b")
    typed = "leoronic_add echo 'a b'"
    assert said.endswith("Type: " + typed)


def test_forgotten_quotes_are_noticed(desk, tmp_path):
    (tmp_path / "train.py").write_text("")
    args = task(COMMANDS="python3", ID="train.py")
    said = refused(desk, "add_task", *args, cwd=str(tmp_path))
    assert said.endswith("Quote all of COMMANDS: 'python3 train.py'")
    assert refused(desk, "add_task", *args, "--lr").endswith("and COMMANDS in quotes")
    assert desk.ask("add_task", *args, cwd="/").code == 0


def test_the_format_shows_examples_that_are_taken(desk):
    text = desk.ask("task_format").out.decode()
    examples = re.findall(r"^ *leoronic_add_task (.*)$", text, re.MULTILINE)
    desk.here = {"/a.csv": file("a")}
    assert [desk.ask("add_task", *shlex.split(one)).code for one in examples] == [0, 0]
    assert all(usage in text for usage in conditions.HELP)


def test_the_same_task_under_the_same_id_is_one_task_and_another_one_is_refused(desk):
    assert desk.add(ID="mine") == desk.add(ID="mine") == "mine"
    assert "mine" in refused(desk, "add_task", *task(CORES="2", ID="mine"), code=1)
    desk.end("mine", 3, cause="oh")
    answer = desk.ask("add_task", *task(ID="mine"))
    again = "To repeat it: leoronic_retry mine"
    err = [f"leoronic: mine failed on old1 (exit 3): oh. {again}"]
    assert answer == (0, b"mine\n", err, []) and desk.states() == ["failed"]


def test_an_id_that_was_cleaned_away_is_free_for_the_same_task_and_others(desk):
    for command in ("true", "true", "false", "true"):
        assert desk.add(command, ID="daily") == "daily"
        assert desk.states() == ["running"]
        after = desk.add(CONDITIONS="queue:done daily", CORES="9")
        assert (
            "queue:done daily: daily is running" in desk.ask("why", after).out.decode()
        )
        desk.end("daily")
        desk.ask("del_task", after)
        assert desk.ask("clean") == (0, b"", [], [])


def test_conditions_name_tasks_by_prefixes_and_earlier_lines(desk):
    first = desk.add()
    text = line("a", "x") + line("b", "", "queue:done x; queue:after 1-")
    assert desk.ask("add_tasks", text).code == 0
    shown = desk.ask("get_queue", "--json").out.decode()
    assert f'["queue:done x", "queue:after {first}"]' in shown
    early = line("b", "", "queue:done y") + line("a", "y")
    assert refused(desk, "add_tasks", early).startswith("line 1: CONDITIONS")


def test_files_are_read_once_from_the_callers_directory(desk):
    desk.here = {"/u/a.csv": file("a"), "/full": OSError(28, "No space left")}
    text = '1K 1 1K true "" a.csv "cat a.csv"\n' * 3
    assert desk.ask("add_tasks", text, cwd="/u").code == 0
    assert [r.needs.files[0].name for r in desk.records()] == ["a.csv"] * 3
    assert "that you are in is gone" in refused(desk, "add_tasks", text, cwd="")
    assert "No space" in refused(desk, "add_task", *task(FILES="full"), code=1)


@pytest.mark.parametrize(
    "command, warning",
    [
        ("wc -l < 'my file.txt'", ""),
        ("wc -l < my\\ file.txt", "COMMANDS doesn't say my file.txt as FILES does"),
        ("cat 'my file.txts'", "my file.txt is also replaced inside"),
    ],
)
def test_a_name_that_is_not_replaced_as_meant_is_told(desk, command, warning):
    desk.here = {"/my file.txt": file("a")}
    fields = task(FILES="my file.txt", COMMANDS=command)
    answer = desk.ask("add_task", *fields)
    assert answer.code == 0 and len(answer.err) == bool(warning)
    assert warning in "".join(answer.err)
    assert desk.ask("add_task", "--keep-names", *fields).err == []


def test_keep_names_asks_for_room_for_the_name_but_tells_no_digest(desk):
    desk.here = {"/./a": file("a", "c"), "/b/a": file("b")}
    text = desk.add("cat a", "--keep-names", FILES="./a")
    shown = desk.ask("why", text).out + desk.ask("get_queue", "--json").out
    assert b"cccc" not in shown and b"a is free or has the same content" in shown
    two = refused(desk, "add_task", "--keep-names", *task(FILES="./a;/b/a"))
    assert "two FILES have the same name" in two
    nameless = refused(desk, "add_task", "--keep-names", *task(FILES="/"))
    assert "FILES can't have /: " in nameless


def test_a_list_gives_the_tasks_that_its_lines_give_one_by_one():
    """Lines that are alike are read once; names and options are read another way."""
    dice, lines = random.Random(5), ["1K 1 1K true '' '' 'a#b # c'\r"]
    choices = ["1K", "--retries 2 '1K'", "2K"], ["1"], ["1K"], ["true", '"false"']
    choices += ["''", "'worker:tag x'"], ['""'], ["'a \"b\"'", '"a\\"b"', "it\\'s", "c"]
    for n in range(400):
        fields = [*map(dice.choice, choices), dice.choice(["", f"n{n}"])]
        lines.append(dice.choice([" ", "\t "]).join(fields))
    together, alone = Desk(), Desk()
    text = "# c\n\n\t\r\n" + "\n".join(lines)
    assert len(together.ask("add_tasks", text).lines) == len(lines)
    for one in lines:
        assert alone.ask("add_tasks", one).code == 0
    found = [
        [(r.command, r.needs, r.name) for r in d.records()] for d in (together, alone)
    ]
    assert found[0] == found[1]


def test_one_wrong_line_of_many_adds_nothing_and_is_named(desk):
    text = line() * 9999 + '1K 1 1K true "" "" "echo what\n'
    said = refused(desk, "add_tasks", text)
    assert said.startswith("line 10000: a quote is not closed")


def test_long_words_hold_up_nobody(desk):
    script = "\\x\n" * 30000
    assert cpu_s(lambda: desk.add(f": '{script}'")) < 1
    long = "1K 1 1K true '' '' '" + "\\x" * 55000
    assert cpu_s(lambda: desk.ask("add_tasks", long + "'")) < 0.2
    assert cpu_s(lambda: refused(desk, "add_tasks", long * 50)) < 5


def test_an_add_is_answered_once_it_is_on_disk_or_refused(desk):
    desk.disk = "later"
    client = desk.client("add_task", *task())
    desk.settle()
    assert client.answer.code is None and not desk.started
    desk.written()
    desk.settle()
    assert client.answer.out == b"1-aaaaaaaa\n"
    desk.written()  # A lone node knows on disk what it starts first.
    desk.settle()
    assert desk.started
    desk.disk = "no space left"
    assert "nothing was added: no space" in refused(desk, "add_task", *task(), code=1)


def test_each_placeholder_becomes_one_quoted_word(desk):
    values = ["a b.tar.gz", "/d/it's $(id)", "x;y", "-n"]
    words = ["{} {.} {/} {//} {/.} {#}", "--", *values]
    desk.client("map", "--no-send", *words), desk.settle()
    expected = [
        ["a b.tar.gz", "a b.tar", "a b.tar.gz", ".", "a b.tar", "1"],
        ["/d/it's $(id)", "/d/it's $(id)", "it's $(id)", "/d", "it's $(id)", "2"],
        ["x;y", "x;y", "x;y", ".", "x;y", "3"],
        ["-n", "-n", "-n", ".", "-n", "4"],
    ]
    assert [shlex.split(record.command) for record in desk.records()] == expected


def test_what_is_missing_or_none_of_a_users_options_is_told(desk):
    assert "there are no values" in refused(desk, "map", "--", "a", "b")
    for verb in ("run", "add", "map"):
        words = [verb, "--id", "build", "make", "--", "x"]
        assert "--id not recognized" in refused(desk, *words)
    assert "too many options" in refused(desk, "add", *["--alone"] * 9000, "true")


def test_what_is_being_added_when_its_caller_goes_is_stopped(desk):
    pool = desk.client("results", "pool-1")
    desk.settle()
    desk.disk = "later"
    words = ["--name", "pool-1", "--no-send", "--ids", "f {}", "--", "pool-1-a-1"]
    clients = [desk.client("submit", *words), desk.client("run", "--no-send", "x")]
    desk.tick()
    for client in [*clients, pool]:
        client.call.close()
    desk.disk = "at once"
    desk.written()
    desk.settle()
    assert desk.states() == ["deleted"] * 2


def test_a_retry_is_another_task_and_what_waits_waits_for_it(desk):
    desk.end(desk.add("p", ID="p"), 3)
    second = desk.add("q", CONDITIONS="queue:done p")
    desk.end(second, 4)
    assert desk.ask("retry", "all").lines == ["p.r1", "2-aaaaaaaa"]
    assert desk.states() == ["failed", "failed", "running", "waiting"]
    desk.end("p.r1", 5)
    assert desk.states()[2:] == ["failed", "running"]
    assert desk.ask("retry", "p").lines == ["p.r2"]  # its newest try counts
    assert "p.r2 is running already" in refused(desk, "retry", "p", code=1)
    assert desk.ask("why", "p").lines[-1] == "  run again as p.r2, which is running"


def test_of_several_those_that_failed_are_run_again_once(desk):
    for name, code in (("bad", 1), ("good", 0), ("gone", 1)):
        desk.end(desk.add(ID=name), code)
    assert desk.ask("retry", "good", "bad").lines == ["bad.r1"]
    assert desk.ask("retry", "good").lines == ["good.r1"]
    assert desk.ask("retry", "all").lines == ["gone.r1"]
    nothing = (0, b"", ["leoronic: there is nothing to add"], [])
    assert desk.ask("retry", "all") == nothing
    assert "there is no task no" in refused(desk, "retry", "bad", "no", code=1)

    desk.here = {"/a": file("a", "c")}
    desk.end(desk.add("cat a", FILES="a", ID="f"), 1)
    desk.core.executor.files.clear()
    assert "a, which f needs, isn't kept" in refused(desk, "retry", "f", code=1)
