"""Help, the man page, commands.md and Tab completion, all from the docstrings."""

import re
import shutil
import subprocess

import pytest

from commands.manual import help as manual
from commands.port import usage
from commands.verbs import VERBS
from node import command
from node.advice import COMMAND, in_help
from tests.support.fakes.offline_comrade import OfflineComrade
from tests.support.helpers import CHECKOUT


def offline(*args):
    """Run the help program, which needs no node."""
    done = subprocess.run(
        [*command("commands.manual.help"), *args], capture_output=True
    )
    return done.returncode, done.stdout.decode(), done.stderr.decode()


def test_the_overview_lists_every_function_and_fits_a_terminal():
    code, overview, _ = offline()
    assert code == 0 and max(map(len, overview.splitlines())) < 80
    listed = set(re.findall(r"(?m)^  (\w+) ", overview))
    source = (CHECKOUT / "leoronic_utilities").read_text()
    assert listed == set(re.findall(r"(?m)^leoronic_([a-z]\w*)\(\)", source))


@pytest.mark.medium
def test_help_is_the_same_with_and_without_a_node():
    expected = (0, OfflineComrade().ask("wait", "--help").out.decode(), "")
    assert offline("wait") == offline("leoronic_wait") == expected


def test_every_verb_has_a_usage_and_a_summary():
    for name, verb in manual.public_verbs().items():
        parts = usage.parse(verb)
        assert parts.usage.split()[0] == "leoronic_" + name
        assert parts.summary.endswith("."), name


def test_every_function_with_help_has_a_row_in_the_table_of_verbs():
    sources = [path.read_text() for path in (CHECKOUT / "commands").rglob("*.py")]
    documented = set(re.findall(r'(?m)^    """leoronic_(\w+)[ :]', "".join(sources)))
    assert documented == set(VERBS)


@pytest.mark.parametrize(
    "word, guess",
    [("mpa", "map"), ("wiat", "wait"), ("stopp", "stop"), ("stpo", ""), ("zz", "")],
)
def test_a_mistyped_verb_gets_a_guess_but_never_a_careless_stop(word, guess):
    found = manual.nearest(word, list(manual.public_verbs()))
    assert found == guess if guess or word == "zz" else found != "stop"


@pytest.mark.slow
def test_an_unknown_verb_is_a_usage_error():
    message = "leoronic: there is no command kill; did you mean: leoronic_cancel\n"
    assert offline("kill") == (2, "", message)
    assert offline("submit")[0] == offline("run", "map")[0] == 2


def test_the_manual_is_up_to_date():
    page = (CHECKOUT / "docs/reference/commands.md").read_text()
    assert page == offline("--markdown")[1], (
        "bash leoronic help --markdown >docs/reference/commands.md"
    )


@pytest.mark.skipif(not shutil.which("groff"), reason="groff is not installed")
def test_the_man_page_renders_without_warnings_and_loses_no_word():
    done = subprocess.run(
        ["groff", "-man", "-ww", "-Tutf8", "-P-cbou", "-rHY=0", "-rLL=200n"],
        input=offline("--man")[1].encode(),
        capture_output=True,
    )
    assert (done.returncode, done.stderr) == (0, b"")
    rendered = set(done.stdout.decode().split())
    for verb in manual.public_verbs().values():
        assert set(in_help(usage.parse(verb).details, COMMAND).split()) <= rendered


@pytest.fixture(scope="module")
def comrade():
    comrade = OfflineComrade(cores=1)
    comrade.end(comrade.add(ID="finished"))
    comrade.add(ID="busy")
    comrade.ask("add", "--no-send", "--name", "bulk", "true")
    comrade.ask("add_tag", "gpu", "$(id)")
    return comrade


@pytest.mark.parametrize(
    "line, candidates",
    [
        ("leoronic get_q", "get_queue"),
        ("./leoronic su", ""),
        ("leoronic help wh", "why"),
        ("leoronic_get_queue --", "--csv --help --json --last"),
        ("leoronic_get_queue --json d", "deleted done"),
        ("leoronic_get_queue --last ", ""),
        ("leoronic_map --ti", "--timeout"),
        ("leoronic_run --on ", "127.0.0.2 gpu old1"),
        ("leoronic_run --after b", "bulk busy"),
        ("leoronic_run b", ""),
        ("leoronic_add_task 1K b", ""),
        ("leoronic_del_task ", "1-aaaaaaaa all bulk busy last"),
        ("leoronic retry ", "all finished last"),
        ("leoronic_why fi", "finished"),
        ("leoronic_stop ", "127.0.0.2 all old1"),
        ("leoronic_del_tag ", "gpu"),
        ("leoronic_nonsense ", ""),
    ],
)
def test_tab_offers_what_fits(comrade, line, candidates):
    words = line.split(" ")
    answer = comrade.ask("complete", str(len(words) - 1), *words)
    assert (answer.code, answer.lines) == (0, candidates.split())


@pytest.mark.parametrize("args", [[], ["x"], ["1"], ["0", "a"], ["9", "leoronic_why"]])
def test_completion_never_complains(comrade, args):
    answer = comrade.ask("complete", *args)
    assert (answer.code, answer.err) == (0, [])


@pytest.mark.medium
def test_verbs_and_options_complete_without_a_node():
    assert offline("--complete", "1", "leoronic", "jo")[1].split()[0] == "jobs"
    assert offline("--complete", "1", "leoronic_wait", "--t")[1] == "--timeout\n"
