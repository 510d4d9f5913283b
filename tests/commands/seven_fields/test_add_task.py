"""Adding tasks with the seven fields: each field, lists, sweeps and retries."""

import os
import random
import re
import shlex
import subprocess

import pytest

import conditions
from commands.adding import fields
from commands.seven_fields import task_files
from node.workspace.copy_names import renames
from records.needs import Needs
from tests.support.clusters.nodes import Member
from tests.support.fakes.offline_comrade import OfflineComrade, task
from tests.support.helpers import cpu_s


@pytest.fixture
def comrade():
    return OfflineComrade()


def refused(comrade, *args, code=2, **head):
    """Check that a call is refused and changes nothing; return the message."""
    before = comrade.core.queue.root
    answer = comrade.ask(*args, **head)
    assert (answer.code, answer.out, len(answer.err)) == (code, b"", 1), answer
    assert answer.err[0].startswith("leoronic: ") and answer.err[0].isprintable()
    assert comrade.core.queue.root == before and len(answer.err[0]) < 1050
    return answer.err[0][len("leoronic: ") :]


def write(comrade, *names):
    """Create the user's files; return the arguments for a call from their directory."""
    for name in names:
        (comrade.directory / name).parent.mkdir(exist_ok=True)
        (comrade.directory / name).write_text(name)
    return {"cwd": str(comrade.directory)}


def stored(comrade):
    return os.listdir(comrade.store.contents.folder)


def line(command="x", name="", needed=""):
    return f'1K 1 1K true "{needed}" "" "{command}" {name}\n'


def test_a_valid_task_is_read_field_by_field(comrade):
    here = write(comrade, "x", "y;z")
    options = ["--retries=3", "--timeout", "1h30m", "--priority", "-5"]
    words = ["64K", "2", "1G", "false", "worker:tag a; queue:is_first", "x; y\\;z"]
    answer = comrade.ask("add_task", *options, *words, "cat x 'y;z'", "me-1", **here)
    assert answer == (0, b"me-1\n", [], [])
    (record,) = comrade.records()
    wanted = (65536, 2, 1 << 30, False, ("worker:tag a", "queue:is_first"), ())
    assert record.needs._replace(files=()) == Needs(
        *wanted, False, 5400.0, 3, -5, programs=("program cat",)
    )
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
def test_a_wrong_field_changes_nothing_and_is_named(comrade, name):
    for text in WRONG[name]:
        assert name in refused(comrade, "add_task", *task(**{name: text}))


def test_a_wrong_option_is_named(comrade):
    assert "MEMORY can't be -5" in refused(comrade, "add_task", *task(MEMORY="-5"))
    for text in ("--retries -1", "--timeout soon", "--priority 1.5", "--fast"):
        assert text.split()[0] in refused(comrade, "add_task", *text.split(), *task())


def test_add_also_refuses_a_task_that_is_too_large_for_a_record(comrade):
    for options in ("--results", "x" * 6000), ("--if", "worker:tag " + "x" * 10001):
        assert "is too large" in refused(comrade, "add", *options, "true")


def test_add_task_with_only_a_command_suggests_add(comrade):
    message = refused(comrade, "add_task", "echo", "a b")
    typed = "leoronic_add echo 'a b'"
    assert message.endswith("Type: " + typed)


def test_forgotten_quotes_are_noticed(comrade, tmp_path):
    (tmp_path / "train.py").write_text("")
    args = task(COMMANDS="python3", ID="train.py")
    message = refused(comrade, "add_task", *args, cwd=str(tmp_path))
    assert message.endswith("Quote all of COMMANDS: 'python3 train.py'")
    assert refused(comrade, "add_task", *args, "--lr").endswith(
        "and COMMANDS in quotes"
    )
    two_words = task(COMMANDS="python3 train.py", ID="train.py")
    assert comrade.ask("add_task", *two_words, cwd=str(tmp_path)).code == 0
    assert OfflineComrade().ask("add_task", *args, cwd="/").code == 0


def test_the_examples_of_task_format_are_accepted(comrade):
    text = comrade.ask("task_format").out.decode()
    examples = re.findall(r"^ *leoronic_add_task (.*)$", text, re.MULTILINE)
    here = write(comrade, "a.csv")
    answers = [comrade.ask("add_task", *shlex.split(each), **here) for each in examples]
    assert [answer.code for answer in answers] == [0, 0]
    assert all(usage in text for usage in conditions.HELP)


def test_an_id_may_be_reused_for_the_same_task_but_not_for_another(comrade):
    assert comrade.add(ID="mine") == comrade.add(ID="mine") == "mine"
    assert "mine" in refused(comrade, "add_task", *task(CORES="2", ID="mine"))
    twice = line("a", "x") + line("a", "x") + line("b", "x")
    assert refused(comrade, "add_tasks_from_str", twice).startswith(
        "line 3: the ID x belongs"
    )
    comrade.end("mine", 3, cause="oh")
    answer = comrade.ask("add_task", *task(ID="mine"))
    again = "To repeat it: leoronic_retry mine"
    err = [f"leoronic: mine failed on old1 (exit 3): oh. {again}"]
    assert answer == (0, b"mine\n", err, []) and comrade.states() == ["failed"]


def test_an_id_is_free_for_any_task_after_clean(comrade):
    for command in ("true", "true", "false", "true"):
        assert comrade.add(command, ID="daily") == "daily"
        assert comrade.states() == ["running"]
        after = comrade.add(CONDITIONS="queue:done daily", CORES="9")
        assert (
            "queue:done daily: daily is running"
            in comrade.ask("why", after).out.decode()
        )
        comrade.end("daily")
        comrade.ask("del_task", after)
        assert comrade.ask("clean") == (0, b"", [], [])


def test_conditions_name_tasks_by_prefixes_and_earlier_lines(comrade):
    first = comrade.add()
    text = line("a", "x") + line("b", "", "queue:done x; queue:after 1-")
    assert comrade.ask("add_tasks_from_str", text).code == 0
    shown = comrade.ask("get_queue", "--json").out.decode()
    assert f'["queue:done x", "queue:after {first}"]' in shown
    early = line("b", "", "queue:done y") + line("a", "y")
    assert refused(comrade, "add_tasks_from_str", early).startswith(
        "line 1: CONDITIONS"
    )


def test_files_are_read_once_from_the_callers_directory(comrade):
    here = write(comrade, "a.csv")
    text = '1K 1 1K true "" a.csv "cat a.csv"\n' * 3
    assert comrade.ask("add_tasks_from_str", text, **here).code == 0
    assert [r.needs.files[0].name for r in comrade.records()] == ["a.csv"] * 3
    assert "no longer exists" in refused(comrade, "add_tasks_from_str", text, cwd="")


def test_a_full_disk_refuses_the_add(comrade, monkeypatch):
    monkeypatch.setattr("node.contents.content_store.free_bytes", lambda folder: 0)
    here = write(comrade, "a")
    assert "No space" in refused(comrade, "add_task", *task(FILES="a"), code=1, **here)


def test_nothing_is_copied_for_a_list_that_is_refused(comrade):
    here = write(comrade, "a")
    good = '1K 1 1K true "" a "cat a"\n'
    message = refused(
        comrade, "add_tasks_from_str", good + good.replace(" a ", " 'a;b' "), **here
    )
    assert message.startswith("line 2: FILES cannot include b: No such file")
    many = ";".join(["a", *(f"f{n}" for n in range(10_000))])
    assert "is about 6,000" in refused(comrade, "add_task", *task(FILES=many), **here)
    assert not stored(comrade)


@pytest.mark.parametrize(
    "command, warning",
    [
        ("wc -l < 'my file.txt'", ""),
        ("wc -l < my\\ file.txt", "COMMANDS does not spell my file.txt as FILES does"),
        ("cat 'my file.txts'", "my file.txt is also replaced inside"),
    ],
)
def test_a_file_name_that_is_not_replaced_as_meant_causes_a_warning(
    comrade, command, warning
):
    here = write(comrade, "my file.txt")
    words = task(FILES="my file.txt", COMMANDS=command)
    answer = comrade.ask("add_task", *words, **here)
    assert answer.code == 0 and len(answer.err) == bool(warning)
    assert warning in "".join(answer.err)
    assert comrade.ask("add_task", "--keep-names", *words, **here).err == []


def test_keep_names_needs_the_name_to_be_free_and_shows_no_digest(comrade):
    here = write(comrade, "a", "b/a")
    keep = ["add_task", "--keep-names"]
    (text,) = comrade.ask(*keep, *task(FILES="./a"), **here).lines
    shown = comrade.ask("why", text).out + comrade.ask("get_queue", "--json").out
    digest = comrade.records()[0].needs.files[0].digest.encode()
    assert digest not in shown and b"a is free or has the same content" in shown
    two = refused(comrade, *keep, *task(FILES=f"./a;{comrade.directory}/b/a"), **here)
    assert "two FILES have the same name" in two
    assert "FILES cannot include /: " in refused(comrade, *keep, *task(FILES="/"))


@pytest.mark.medium
def test_a_list_adds_the_same_tasks_as_its_lines_one_by_one():
    """Similar lines are parsed once; lines with names or options take another path."""
    rng, lines = random.Random(5), ["1K 1 1K true '' '' 'a#b # c'\r"]
    choices = ["1K", "--retries 2 '1K'", "2K"], ["1"], ["1K"], ["true", '"false"']
    choices += ["''", "'worker:tag x'"], ['""'], ["'a \"b\"'", '"a\\"b"', "it\\'s", "c"]
    for n in range(400):
        words = [*map(rng.choice, choices), rng.choice(["", f"n{n}"])]
        lines.append(rng.choice([" ", "\t "]).join(words))
    together, alone = OfflineComrade(), OfflineComrade()
    text = "# c\n\n\t\r\n" + "\n".join(lines)
    assert len(together.ask("add_tasks_from_str", text).lines) == len(lines)
    for one in lines:
        assert alone.ask("add_tasks_from_str", one).code == 0
    found = [
        [(r.command, r.needs, r.name) for r in d.records()] for d in (together, alone)
    ]
    assert found[0] == found[1]


def test_one_wrong_line_of_many_adds_nothing_and_is_named(comrade):
    text = line() * 9999 + '1K 1 1K true "" "" "echo what\n'
    message = refused(comrade, "add_tasks_from_str", text)
    assert message.startswith("line 10000: a quote is not closed")


CLEAN = '2G 1 1K true "" "" "echo a b" one\n1K 1 1K false "queue:done one" "" date\n'
ROWS = "2G|1|1K|true|||echo a b|one\n1K|1|1K|false|queue:done one||date|\n"
HEADER = "Memory|Cores|Storage|Concurrency|Conditions|Files|Commands|ID\n"
SAVED = {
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
    "curly quotes": re.sub('"(.*?)"', "\u201c\\1\u201d", CLEAN).encode(),
    "no-break spaces": CLEAN.replace("K ", "K\u00a0").encode(),
}


def tasks_of(data):
    return [fields.parse_task(words) for _, words in task_files.read_list(data, len)]


@pytest.mark.parametrize("form", SAVED)
def test_a_task_file_means_the_same_however_it_was_saved(form):
    assert tasks_of(SAVED[form]) == tasks_of(CLEAN.encode())


def test_a_spreadsheet_without_commands_is_refused(comrade):
    text = (HEADER.replace("Commands|", "") + "1K|1|1K|true|||id\n").replace("|", ",")
    assert "no column named COMMANDS" in refused(comrade, "add_tasks_from_str", text)


def test_typography_inside_quotes_is_kept_and_named(comrade):
    answer = comrade.ask("add_tasks_from_str", line("echo l\u2019\u00e9t\u00e9"))
    assert comrade.records()[0].command == "echo l\u2019\u00e9t\u00e9"
    assert "line 1 has a curly quote (U+2019)" in answer.err[0]


@pytest.mark.medium
@pytest.mark.parametrize("encoding", ["cp1252", "utf-16"])
def test_a_task_file_in_another_encoding_needs_the_option_that_is_advised(encoding):
    with Member() as node:
        (node.directory / "list").write_bytes(line("echo \u00e9").encode(encoding))
        code, _, err = node.ask("add_tasks_from_file", "list")
        assert (code, node.rows()) == (
            2,
            [],
        ) and b"--encoding " + encoding.encode() in err
        assert node.ask("add_tasks_from_file", "--encoding", "hex", "list")[0] == 2
        task = node.call("leoronic_add_tasks_from_file", "--encoding", encoding, "list")
        assert node.wait(task.strip()) == 0
        assert node.output(task.strip()) == "\u00e9\n".encode()


def test_words_are_split_as_a_shell_would():
    rng = random.Random(3)
    for _ in range(3000):
        text = "".join(rng.choices("ab \t'\"\\$", k=rng.randint(0, 12)))
        try:
            expected = shlex.split(text)
        except ValueError:
            expected = None
        assert task_files.split_words(text) == expected, text


def test_a_line_past_the_limit_is_refused_and_not_cut(comrade):
    message = refused(
        comrade, "add_tasks_from_str", line() + line()[:-1] + " " * 10**6 + "id"
    )
    assert message == "line 2 is too long: the limit is 1,000,000 characters"


SLOW_PIECES = ["\\x", "a ", '"', "\\\n", "\t", ",", "\u201c"]


@pytest.mark.parametrize(
    "piece", ["'a'", *(pytest.param(x, marks=pytest.mark.slow) for x in SLOW_PIECES)]
)
def test_the_time_for_a_line_grows_no_faster_than_its_length(piece):
    def cost(count):
        text = "1K 1 1K true '' '' " + piece * count
        return cpu_s(lambda: OfflineComrade().ask("add_tasks_from_str", text))

    assert cost(30_000) < 30 * cost(3000)


def commands_of(comrade):
    return [record.command for record in comrade.records()]


def test_a_sweep_adds_a_task_for_each_value(comrade):
    words = task(COMMANDS='echo "{}" {.}', ID="t-{#}")
    answer = comrade.ask("add_sweep", "--retries=2", *words, "--", "$(id)", ".rc")
    assert answer.lines == ["t-1", "t-2"]
    assert commands_of(comrade) == ["echo \"\"'$(id)'\"\" '$(id)'", "echo \".rc\" ''"]
    assert {(r.needs.retries, r.needs.results) for r in comrade.records()} == {
        (2, None)
    }
    assert "every task" in refused(comrade, "add_sweep", *task(ID="x"), "--", "a", "b")
    message = refused(comrade, "add_sweep", *task(ID="x{}"), "--", "a", "b c")
    assert message.startswith("value 2: ID")


def test_a_sweep_can_send_each_value(comrade):
    here = write(comrade, "d/a b.txt", "common")
    words = [*task(FILES="common", COMMANDS="cat common {} >{/.}"), "--", "d/a b.txt"]
    assert comrade.ask("add_sweep", "--send", *words, **here).err == []
    assert comrade.ask("add_sweep", "--send", "--keep-names", *words, **here).err == []
    renamed, kept = comrade.records()
    names = [file.name for file in renamed.needs.files]
    assert renames(renamed.command, names, str)[0] == "cat 0 1 >'a b'"
    assert kept.command == "cat common 'd/a b.txt' >'a b'"
    assert [file.name for file in kept.needs.files] == ["common", "d/a b.txt"]
    missing = refused(comrade, "add_sweep", "--send", *words, "none", **here)
    assert missing.startswith("value 2: FILES cannot include none")


def test_an_add_is_answered_once_it_is_on_disk_or_refused(comrade):
    comrade.disk = "later"
    client = comrade.client("add_task", *task())
    comrade.settle()
    assert client.answer.code is None and not comrade.started
    comrade.written()
    comrade.settle()
    assert client.answer.out == b"1-aaaaaaaa\n"
    comrade.written()  # A lone node stores a run before it starts it.
    comrade.settle()
    assert comrade.started
    comrade.disk = "no space left"
    assert "nothing was added: no space" in refused(
        comrade, "add_task", *task(), code=1
    )


def test_each_placeholder_becomes_one_quoted_word(comrade):
    values = ["a b.tar.gz", "/d/it's $(id)", "x;y", "-n"]
    words = ["{} {.} {/} {//} {/.} {#}", "--", *values]
    comrade.client("map", "--no-send", *words), comrade.settle()
    expected = [
        ["a b.tar.gz", "a b.tar", "a b.tar.gz", ".", "a b.tar", "1"],
        ["/d/it's $(id)", "/d/it's $(id)", "it's $(id)", "/d", "it's $(id)", "2"],
        ["x;y", "x;y", "x;y", ".", "x;y", "3"],
        ["-n", "-n", "-n", ".", "-n", "4"],
    ]
    assert [shlex.split(record.command) for record in comrade.records()] == expected


def test_a_missing_command_and_an_internal_option_are_refused(comrade):
    assert "the command is missing" in refused(comrade, "map", "--", "--", "b")
    for verb in ("run", "add", "map"):
        words = [verb, "--id", "build", "make", "--", "x"]
        assert "--id not recognized" in refused(comrade, *words)
    assert "too many options" in refused(comrade, "add", *["--alone"] * 9000, "true")


def test_tasks_being_added_are_deleted_when_their_caller_disconnects(comrade):
    pool = comrade.client("results", "pool-1")
    comrade.settle()
    comrade.disk = "later"
    words = ["--name", "pool-1", "--no-send", "--ids", "f {}", "--", "pool-1-a-1"]
    clients = [
        comrade.client("submit", *words),
        comrade.client("run", "--no-send", "x"),
    ]
    comrade.settle()
    for client in [*clients, pool]:
        client.close()
    comrade.disk = "at once"
    comrade.written()
    comrade.settle()
    assert comrade.states() == ["deleted"] * 2


@pytest.mark.parametrize("error", ["", "No space left on device"])
def test_two_pools_that_add_the_same_id_at_once_share_its_task(comrade, error):
    comrade.disk = "later"
    words = ["submit", "--name", "p", "--no-send", "--ids"]
    first = comrade.client(*words, "f {}", "--", "a", "b")
    comrade.settle()
    second = comrade.client(*words, "g {}", "--", "b", "c")
    comrade.settle()
    comrade.disk = "at once"
    comrade.written(error)
    comrade.advance(1)
    assert (first.answer.code, second.answer.code) == (1 if error else 0, 0)
    expected = ["g b", "g c"] if error else ["f a", "f b", "g c"]
    assert sorted(record.command for record in comrade.records()) == expected


def test_a_pool_may_not_give_two_tasks_the_same_id(comrade):
    words = ["pool_add", "--no-send", "f", "{}", "--", "a:1", "a:2"]
    assert "belongs to another task" in refused(comrade, *words)
    assert not comrade.records()


def test_a_retry_is_a_new_task_and_dependent_tasks_wait_for_it(comrade):
    comrade.end(comrade.add("p", ID="p"), 3)
    second = comrade.add("q", CONDITIONS="queue:done p")
    comrade.end(second, 4)
    assert comrade.ask("retry", "all").lines == ["p.r1", second + ".r1"]
    assert comrade.states() == ["failed", "failed", "running", "waiting"]
    comrade.end("p.r1", 5)
    assert comrade.states()[2:] == ["failed", "running"]
    assert comrade.ask("retry", "p").lines == ["p.r2"]  # Its newest attempt counts.
    assert "p.r2 is running already" in refused(comrade, "retry", "p", code=1)
    assert comrade.ask("why", "p").lines[-1] == "  retried as p.r2, which is running"


def test_retry_repeats_each_named_task_but_only_the_failures_of_a_job_or_all(comrade):
    for name, code in (("bad", 1), ("good", 0), ("gone", 1)):
        comrade.end(comrade.add(ID=name), code)
    assert comrade.ask("retry", "good", "bad", "good").lines == ["good.r1", "bad.r1"]
    comrade.end("bad.r1", 1)
    assert comrade.ask("retry", "all").lines == ["gone.r1", "bad.r2"]
    nothing = (0, b"", ["leoronic: there is nothing to add"], [])
    assert comrade.ask("retry", "all") == nothing
    assert "there is no task" in refused(comrade, "retry", "bad", "no", code=1)

    comrade = OfflineComrade()
    comrade.ask("map", "--no-wait", "--no-send", "--name", "job", "x", "--", "a", "b")
    comrade.end("1-"), comrade.end("2-", 1)
    assert comrade.ask("retry", "job").lines == ["2-aaaaaaaa.r1"]
    assert [record.value for record in comrade.records()] == ["a", "b", "b"]


def test_a_task_whose_files_are_gone_is_not_retried(comrade):
    write(comrade, "a")
    comrade.end(comrade.add("cat a", FILES=f"{comrade.directory}/a", ID="f"), 1)
    comrade.core.executor.files.clear()
    assert "a, which f needs, is no longer" in refused(comrade, "retry", "f", code=1)


def test_the_original_conditions_need_no_prefix(comrade):
    short = "is_first; all_with_cmd_done a b;tag\thas_gpu; has_file in/x"
    full = (
        "queue:is_first; queue:all_with_cmd_done a b; worker:tag has_gpu; "
        "worker:has_file in/x"
    )
    assert conditions.parse(short) == conditions.parse(full + "; is_first")
    assert comrade.add(CONDITIONS=short, ID="a") == comrade.add(CONDITIONS=full, ID="a")
    assert "worker:tag TAG" in refused(comrade, "add_task", *task(CONDITIONS="tag"))
    assert "one of" in refused(comrade, "add_task", *task(CONDITIONS="has_gpu"))


def test_the_add_says_that_a_condition_matches_no_other_task(comrade):
    def said(*words):
        answer = comrade.ask(*words)
        assert answer.code == 0
        return [text.rpartition(" ")[2] for text in answer.err if "at once" in text]

    def add(condition, command="true"):
        return said("add_task", "0", "1", "0", "true", condition, "", command)

    comrade.end(comrade.add("sleep 1"))
    assert add("all_with_cmd_done sleep") == []
    assert add("all_with_cmd_done slepe; queue:all_with_cmd_ok ^x") == ["slepe", "^x"]
    assert add("all_with_cmd_done itself", "echo itself") == ["itself"]
    assert said("add", "--no-send", "--if", "all_with_cmd_done no", "true") == ["no"]
    lines = "0 1 0 true 'all_with_cmd_done later' '' true\n0 1 0 true '' '' later"
    assert said("add_tasks_from_str", lines) == []
    comrade.settle()
    assert any(record.state.value == "running" for record in comrade.records()[2:3])


def test_a_terminal_is_told_how_to_see_the_output(comrade):
    for verb, words in [
        ("add_task", task()),
        ("add_sweep", [*task()[:7], "--", "a", "b"]),
    ]:
        answer = comrade.ask(verb, *words, tty="012")
        assert answer.err[-1].endswith(f"_get_output --follow {answer.lines[-1]}")
        assert not comrade.ask(verb, *words, tty="02").err  # as in id=$(...)


@pytest.mark.parametrize(
    "command, quote",
    [
        ("echo what's up", "'"),
        ("echo \"a $(echo 'b')", '"'),
        ("echo `date", "`"),
        ("true\necho $'a\\'", "'"),
        (r"echo what\'s up", ""),
        ("echo \"what's up\" # it's fine", ""),
        ("cat <<END\nwhat's up\nEND", ""),
        ('echo "${a:-it\'s}" "it\'s"', '"'),
        ("case a in a) echo 'it is';; esac", ""),
    ],
)
def test_an_open_quote_is_accepted_with_a_warning(comrade, command, quote):
    answer = comrade.ask("add_task", *task(COMMANDS=command))
    assert answer.code == 0 and comrade.records()[0].command == command
    assert [f"open quote ({quote})" in text for text in answer.err] == [True] * len(
        quote
    )
    checked = subprocess.run(["bash", "-nc", command], capture_output=True)
    assert bool(checked.returncode) == bool(quote)


def test_an_open_quote_in_a_list_has_its_line(comrade):
    lines = ['1 1 1 true "" "" "echo 1"', '1 1 1 true "" "" "echo 2\'s"']
    (warning,) = comrade.ask("add_tasks_from_str", "\n".join(lines)).err
    assert "line 2: COMMANDS has an open quote" in warning


@pytest.mark.parametrize("files", ["s.py d.txt", "s.py,d.txt", "s.py, d.txt"])
def test_files_that_are_separated_in_another_way_are_told_the_semicolon(comrade, files):
    here = write(comrade, "s.py", "d.txt")
    message = refused(comrade, "add_task", *task(FILES=files), **here)
    assert message.endswith("separated by ';', as in 's.py;d.txt'")
    assert ";" not in refused(comrade, "add_task", *task(FILES="none"), **here)
    assert (
        comrade.ask("add_task", *task(FILES=files), **write(comrade, files)).code == 0
    )


def test_a_terminal_is_told_that_an_unquoted_argument_has_become_the_id(comrade):
    answer = comrade.ask("add_task", *task(COMMANDS="echo", ID="hello"), tty="012")
    assert answer.code == 0 and answer.err[-1].endswith("write 'echo hello'")
    assert not comrade.ask("add_task", *task(COMMANDS="echo", ID="quiet")).err
    assert "one quoted word" in refused(comrade, "add_task", *task(ID="-s"))
    joined = refused(comrade, "add_task", "1024 1 1024 false", "", "", "date")
    assert "7 fields" in joined and "leoronic_add " not in joined


def test_a_terminal_that_follows_a_task_is_told_of_its_failure(comrade):
    text = comrade.add("exit 3")
    comrade.begin(text)
    comrade.end(text, 3)
    answer = comrade.ask("get_output", "--follow", text, tty="012")
    assert answer.code == 0 and "failed on old1 (exit 3)" in answer.err[-1]
    assert not comrade.ask("get_output", "--follow", text).err
