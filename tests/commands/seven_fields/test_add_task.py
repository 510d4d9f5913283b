"""What a user writes to add tasks: each field, lists, sweeps, and running again."""

import os
import random
import re
import shlex

import pytest

import conditions
from commands.adding import fields
from commands.seven_fields import task_files
from node.workspace.copy_names import renames
from records.record import Needs
from tests.support.helpers import cpu_s
from tests.support.offline_comrade import OfflineComrade, task


@pytest.fixture
def desk():
    return OfflineComrade()


def refused(desk, *args, code=2, **head):
    """Check that a call is refused and changes nothing; give what is said."""
    before = desk.core.queue.root
    answer = desk.ask(*args, **head)
    assert (answer.code, answer.out, len(answer.err)) == (code, b"", 1), answer
    assert answer.err[0].startswith("leoronic: ") and answer.err[0].isprintable()
    assert desk.core.queue.root == before and len(answer.err[0]) < 1050
    return answer.err[0][len("leoronic: ") :]


def write(desk, *names):
    """Make files for the user; return the arguments for calling from there."""
    for name in names:
        (desk.directory / name).parent.mkdir(exist_ok=True)
        (desk.directory / name).write_text(name)
    return {"cwd": str(desk.directory)}


def stored(desk):
    return os.listdir(desk.store.contents.folder)


def line(command="x", name="", needed=""):
    return f'1K 1 1K true "{needed}" "" "{command}" {name}\n'


def test_a_sound_task_is_read_field_by_field(desk):
    here = write(desk, "x", "y;z")
    options = ["--retries=3", "--timeout", "1h30m", "--priority", "-5"]
    words = ["64K", "2", "1G", "false", "worker:tag a; queue:is_first", "x; y\\;z"]
    answer = desk.ask("add_task", *options, *words, "cat x 'y;z'", "me-1", **here)
    assert answer == (0, b"me-1\n", [], [])
    (record,) = desk.records()
    wanted = (65536, 2, 1 << 30, False, ("worker:tag a", "queue:is_first"), ())
    assert record.needs._replace(files=()) == Needs(*wanted, False, 5400.0, 3, -5)
    assert [found.name for found in record.needs.files] == ["x", "y;z"]


WRONG = {
    "MEMORY": ["-1", "", "abc", "5X", "1e9", "9999999999T"],
    "CORES": ["0", "-1", "1.5", "", "two", "9999999"],
    "STORAGE": ["1 X", ""],
    "CONCURRENCY": ["maybe", "2", ""],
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
    two_words = task(COMMANDS="python3 train.py", ID="train.py")
    assert desk.ask("add_task", *two_words, cwd=str(tmp_path)).code == 0
    assert OfflineComrade().ask("add_task", *args, cwd="/").code == 0


def test_the_format_shows_examples_that_are_taken(desk):
    text = desk.ask("task_format").out.decode()
    examples = re.findall(r"^ *leoronic_add_task (.*)$", text, re.MULTILINE)
    here = write(desk, "a.csv")
    answers = [desk.ask("add_task", *shlex.split(each), **here) for each in examples]
    assert [answer.code for answer in answers] == [0, 0]
    assert all(usage in text for usage in conditions.HELP)


def test_the_same_task_under_the_same_id_is_one_task_and_another_one_is_refused(desk):
    assert desk.add(ID="mine") == desk.add(ID="mine") == "mine"
    assert "mine" in refused(desk, "add_task", *task(CORES="2", ID="mine"))
    twice = line("a", "x") + line("a", "x") + line("b", "x")
    assert refused(desk, "add_tasks", twice).startswith("line 3: the ID x belongs")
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
    here = write(desk, "a.csv")
    text = '1K 1 1K true "" a.csv "cat a.csv"\n' * 3
    assert desk.ask("add_tasks", text, **here).code == 0
    assert [r.needs.files[0].name for r in desk.records()] == ["a.csv"] * 3
    assert "no longer exists" in refused(desk, "add_tasks", text, cwd="")


def test_a_full_disk_refuses_the_add(desk, monkeypatch):
    monkeypatch.setattr("node.contents.content_store.free_bytes", lambda folder: 0)
    here = write(desk, "a")
    assert "No space" in refused(desk, "add_task", *task(FILES="a"), code=1, **here)


def test_nothing_is_copied_for_a_list_that_is_refused(desk):
    here = write(desk, "a")
    good = '1K 1 1K true "" a "cat a"\n'
    said = refused(desk, "add_tasks", good + good.replace(" a ", " 'a;b' "), **here)
    assert said.startswith("line 2: FILES cannot include b: No such file")
    many = ";".join(["a", *(f"f{n}" for n in range(10_000))])
    assert "is about 6,000" in refused(desk, "add_task", *task(FILES=many), **here)
    assert not stored(desk)


@pytest.mark.parametrize(
    "command, warning",
    [
        ("wc -l < 'my file.txt'", ""),
        ("wc -l < my\\ file.txt", "COMMANDS does not spell my file.txt as FILES does"),
        ("cat 'my file.txts'", "my file.txt is also replaced inside"),
    ],
)
def test_a_name_that_is_not_replaced_as_meant_is_told(desk, command, warning):
    here = write(desk, "my file.txt")
    words = task(FILES="my file.txt", COMMANDS=command)
    answer = desk.ask("add_task", *words, **here)
    assert answer.code == 0 and len(answer.err) == bool(warning)
    assert warning in "".join(answer.err)
    assert desk.ask("add_task", "--keep-names", *words, **here).err == []


def test_keep_names_asks_for_room_for_the_name_but_tells_no_digest(desk):
    here = write(desk, "a", "b/a")
    keep = ["add_task", "--keep-names"]
    (text,) = desk.ask(*keep, *task(FILES="./a"), **here).lines
    shown = desk.ask("why", text).out + desk.ask("get_queue", "--json").out
    digest = desk.records()[0].needs.files[0].digest.encode()
    assert digest not in shown and b"a is free or has the same content" in shown
    two = refused(desk, *keep, *task(FILES=f"./a;{desk.directory}/b/a"), **here)
    assert "two FILES have the same name" in two
    assert "FILES cannot include /: " in refused(desk, *keep, *task(FILES="/"))


def test_a_list_gives_the_tasks_that_its_lines_give_one_by_one():
    """Lines that are alike are read once; names and options are read another way."""
    dice, lines = random.Random(5), ["1K 1 1K true '' '' 'a#b # c'\r"]
    choices = ["1K", "--retries 2 '1K'", "2K"], ["1"], ["1K"], ["true", '"false"']
    choices += ["''", "'worker:tag x'"], ['""'], ["'a \"b\"'", '"a\\"b"', "it\\'s", "c"]
    for n in range(400):
        words = [*map(dice.choice, choices), dice.choice(["", f"n{n}"])]
        lines.append(dice.choice([" ", "\t "]).join(words))
    together, alone = OfflineComrade(), OfflineComrade()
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


CLEAN = '2G 1 1K true "" "" "echo a b" one\n1K 1 1K false "queue:done one" "" date\n'
ROWS = "2G|1|1K|true|||echo a b|one\n1K|1|1K|false|queue:done one||date|\n"
HEADER = "Memory|Cores|Storage|Concurrency|Conditions|Files|Commands|ID\n"
SAVED = {
    "UTF-16": CLEAN.replace("\n", "\r\n").encode("utf-16"),
    "UTF-16 without a mark": CLEAN.encode("utf-16-le"),
    "UTF-8 with a mark": CLEAN.encode("utf-8-sig"),
    "CR alone": ("# tasks\n" + CLEAN).replace("\n", "\r").encode(),
    "a header": (HEADER.replace("|", " ").upper() + CLEAN).encode(),
    "a title": ("My tasks\n\n" + HEADER + ROWS).replace("|", "\t").encode(),
    "tabs": (ROWS + "|||||||\n").replace("|", "\t").encode(),
    "tabs between words": CLEAN.replace(" 1", "\t\t1").encode(),
    "commas": (HEADER + ROWS).replace("|", ",").encode(),
    "other columns": b"ID,Note,Command,Memory,Cores,Storage,Concurrency,Conditions\n"
    b"one,x,echo a b,2G,1,1K,true,\n,y,date,1K,1,1K,false,queue:done one\n",
    "semicolons": ROWS.replace("|", ";").replace("2G", "2,0G").encode(),
    "comments": CLEAN.replace("\n", "  # it's so \\\n").encode(),
    "continued lines": CLEAN.replace(' "" ', ' \\\n\t"" ').encode(),
    "other spellings": CLEAN.replace("true", "TRUE")
    .replace("false", "no")
    .replace("2G", "2GiB")
    .replace("1K", "1kb")
    .encode(),
    "curly quotes": re.sub('"(.*?)"', "\u201c\\1\u201d", CLEAN).encode("cp1252"),
    "no-break spaces": CLEAN.replace("K ", "K\u00a0").encode(),
}


def tasks_of(data):
    return [fields.parse_task(words) for _, words in task_files.read_list(data, len)]


@pytest.mark.parametrize("form", SAVED)
def test_a_task_file_means_the_same_however_it_was_saved(form):
    assert tasks_of(SAVED[form]) == tasks_of(CLEAN.encode())


def test_a_spreadsheet_without_commands_is_refused(desk):
    text = (HEADER.replace("Commands|", "") + "1K|1|1K|true|||id\n").replace("|", ",")
    assert "no column named COMMANDS" in refused(desk, "add_tasks", text)


def test_typography_inside_quotes_is_kept_and_named(desk):
    answer = desk.ask("add_tasks", line("echo l\u2019\u00e9t\u00e9"))
    assert desk.records()[0].command == "echo l\u2019\u00e9t\u00e9"
    assert "line 1 has a curly quote (U+2019)" in answer.err[0]
    assert tasks_of(line("echo \u00e9").encode("latin-1"))[0].command == "echo \u00e9"


def test_words_are_split_as_a_shell_would():
    random_ = random.Random(3)
    for _ in range(3000):
        text = "".join(random_.choices("ab \t'\"\\$", k=random_.randint(0, 12)))
        try:
            expected = shlex.split(text)
        except ValueError:
            expected = None
        assert task_files.split_words(text) == expected, text


def test_a_line_past_the_limit_is_refused_and_not_cut(desk):
    said = refused(desk, "add_tasks", line() + line()[:-1] + " " * 10**6 + "id")
    assert said == "line 2 is too long: the limit is 1,000,000 characters"


@pytest.mark.parametrize(
    "piece", ["\\x", "'a'", "a ", '"', "\\\n", "\t", ",", "\u201c"]
)
def test_the_time_for_a_line_grows_no_faster_than_its_length(piece):
    def cost(count):
        text = "1K 1 1K true '' '' " + piece * count
        return cpu_s(lambda: OfflineComrade().ask("add_tasks", text))

    assert cost(30_000) < 30 * cost(3000)


def commands_of(desk):
    return [record.command for record in desk.records()]


def test_a_sweep_adds_a_task_for_each_value(desk):
    words = task(COMMANDS='echo "{}" {.}', ID="t-{#}")
    answer = desk.ask("add_sweep", "--retries=2", *words, "--", "$(id)", ".rc")
    assert answer.lines == ["t-1", "t-2"]
    assert commands_of(desk) == ["echo \"\"'$(id)'\"\" '$(id)'", "echo \".rc\" ''"]
    assert {(r.needs.retries, r.needs.results) for r in desk.records()} == {(2, None)}
    assert "every task" in refused(desk, "add_sweep", *task(ID="x"), "--", "a", "b")
    said = refused(desk, "add_sweep", *task(ID="x{}"), "--", "a", "b c")
    assert said.startswith("value 2: ID")


def test_a_sweep_can_send_each_value(desk):
    here = write(desk, "d/a b.txt", "common")
    words = [*task(FILES="common", COMMANDS="cat common {} >{/.}"), "--", "d/a b.txt"]
    assert desk.ask("add_sweep", "--send", *words, **here).err == []
    assert desk.ask("add_sweep", "--send", "--keep-names", *words, **here).err == []
    renamed, kept = desk.records()
    names = [file.name for file in renamed.needs.files]
    assert renames(renamed.command, names, str)[0] == "cat 0 1 >'a b'"
    assert kept.command == "cat common 'd/a b.txt' >'a b'"
    assert [file.name for file in kept.needs.files] == ["common", "d/a b.txt"]
    missing = refused(desk, "add_sweep", "--send", *words, "none", **here)
    assert missing.startswith("value 2: FILES cannot include none")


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
    assert "the command is missing" in refused(desk, "map", "--", "--", "b")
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
    desk.settle()
    for client in [*clients, pool]:
        client.close()
    desk.disk = "at once"
    desk.written()
    desk.settle()
    assert desk.states() == ["deleted"] * 2


@pytest.mark.parametrize("error", ["", "No space left on device"])
def test_two_pools_that_add_the_same_id_at_once_share_its_task(desk, error):
    desk.disk = "later"
    words = ["submit", "--name", "p", "--no-send", "--ids"]
    first = desk.client(*words, "f {}", "--", "a", "b")
    desk.settle()
    second = desk.client(*words, "g {}", "--", "b", "c")
    desk.settle()
    desk.disk = "at once"
    desk.written(error)
    desk.advance(1)
    assert (first.answer.code, second.answer.code) == (1 if error else 0, 0)
    expected = ["g b", "g c"] if error else ["f a", "f b", "g c"]
    assert sorted(record.command for record in desk.records()) == expected


def test_a_pool_may_not_give_two_tasks_the_same_id(desk):
    words = ["pool_add", "--no-send", "f", "{}", "--", "a:1", "a:2"]
    assert "belongs to another task" in refused(desk, *words)
    assert not desk.records()


def test_a_retry_is_another_task_and_what_waits_waits_for_it(desk):
    desk.end(desk.add("p", ID="p"), 3)
    second = desk.add("q", CONDITIONS="queue:done p")
    desk.end(second, 4)
    assert desk.ask("retry", "all").lines == ["p.r1", second + ".r1"]
    assert desk.states() == ["failed", "failed", "running", "waiting"]
    desk.end("p.r1", 5)
    assert desk.states()[2:] == ["failed", "running"]
    assert desk.ask("retry", "p").lines == ["p.r2"]  # its newest try counts
    assert "p.r2 is running already" in refused(desk, "retry", "p", code=1)
    assert desk.ask("why", "p").lines[-1] == "  retried as p.r2, which is running"


def test_ids_are_all_run_again_and_of_a_job_or_of_all_those_that_failed(desk):
    for name, code in (("bad", 1), ("good", 0), ("gone", 1)):
        desk.end(desk.add(ID=name), code)
    assert desk.ask("retry", "good", "bad", "good").lines == ["good.r1", "bad.r1"]
    desk.end("bad.r1", 1)
    assert desk.ask("retry", "all").lines == ["gone.r1", "bad.r2"]
    nothing = (0, b"", ["leoronic: there is nothing to add"], [])
    assert desk.ask("retry", "all") == nothing
    assert "there is no task" in refused(desk, "retry", "bad", "no", code=1)

    desk = OfflineComrade()
    desk.ask("map", "--no-wait", "--no-send", "--name", "job", "x", "--", "a", "b")
    desk.end("1-"), desk.end("2-", 1)
    assert desk.ask("retry", "job").lines == ["2-aaaaaaaa.r1"]
    assert [record.value for record in desk.records()] == ["a", "b", "b"]


def test_a_task_whose_files_are_gone_is_not_run_again(desk):
    write(desk, "a")
    desk.end(desk.add("cat a", FILES=f"{desk.directory}/a", ID="f"), 1)
    desk.core.executor.files.clear()
    assert "a, which f needs, is no longer" in refused(desk, "retry", "f", code=1)
