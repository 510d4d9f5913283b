"""Advice and help are spelled as the caller types commands, and data is not."""

import os
import subprocess

import pytest

from commands.manual.help import public_verbs
from commands.port import usage
from commands.port.respelling import Respeller, Stdout
from commands.port.wording import typed
from commands.verbs import ALIASES, NAMES
from node import advice
from node.terminal import printable
from node.version import VERSION
from tests.support.fakes.offline_comrade import OfflineComrade
from tests.support.helpers import CHECKOUT
from tests.support.shells import FakeControl, ask, bash, environment, terminal

SPELLINGS = ["leoronic_", "leoronic ", "bash ~/leoronic/leoronic "]


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_a_node_respells_advice_and_usage_but_no_command(spelling):
    comrade, caller = OfflineComrade(), " s 24 3:%s none" % spelling.replace(" ", "\t")
    comrade.add("echo See: leoronic_why")
    assert f"Usage: {spelling}why " in comrade.ask("why", caller=caller).err[0]
    assert comrade.ask("why", "-h", caller=caller).lines[0].startswith(spelling + "why")
    for options in ([], ["--json"], ["--csv"]):
        listed = comrade.ask("get_queue", *options, caller=caller)
        assert b"echo See: leoronic_why" in listed.out


@pytest.mark.parametrize(
    "line",
    [
        "bash: line 1: leoronic_run: command not found",
        "not sent: leoronic_run.sh",
        "not sent: leoronic_notes",
        "no such file: leoronic_top",
        "1 failed on old1 (exit 3): use leoronic_wait",
    ],
)
def test_what_a_message_quotes_is_kept(line):
    respeller = Respeller("leoronic ")
    respeller.begin(NAMES, Stdout.DATA, ["leoronic_top"])
    assert respeller.message(line) == [line]


@pytest.mark.parametrize("spelling", SPELLINGS)
def test_respelled_help_is_no_wider(spelling):
    for verb in public_verbs().values():
        text = usage.text_of(verb)
        lines = usage.spelled(text, spelling).splitlines()
        assert max(map(len, lines)) <= max(80, *map(len, text.splitlines()))


@pytest.mark.parametrize(
    "before, command",
    [
        ('. "$U"', "leoronic"),
        ("PATH=$PWD:$PATH", "leoronic"),
        (":", "bash leoronic"),
        (":", "./leoronic"),
    ],
)
def test_advice_repeats_the_command_as_typed(before, command, tmp_path):
    code, _, err = bash(f"{before}; {command} jobs", environment(tmp_path), CHECKOUT)
    assert code == 3 and err.decode().endswith(f"with: {command} --background\n")


@pytest.mark.medium
def test_the_other_names_work_in_both_spellings(tmp_path):
    control = FakeControl(tmp_path / "home")
    script = "for v in status cancel logs version; do leoronic $v; leoronic_$v; done"
    code, out, _ = ask(control, script)
    control.close()
    assert code == 0 and out.decode() == f"leoronic {VERSION}\n" * 2
    verbs = [request.arguments[0] for request in control.requests]
    assert verbs[::2] == verbs[1::2] == [b"jobs", b"del_task", b"get_output"]


def test_advice_has_the_names_of_the_guide():
    for verb, name in advice.EVERYDAY_NAMES.items():
        line = f"See: leoronic_{verb} job"
        assert ALIASES[name] == verb
        assert advice.in_message(line, "leoronic ") == f"See: leoronic {name} job"
        assert advice.in_message(line, "leoronic_") == line


@pytest.mark.parametrize("spelling", SPELLINGS)
@pytest.mark.parametrize(
    "command",
    [
        "leoronic_stop; bash leoronic",
        "LEORONIC_PORT=1 bash leoronic --background",
        "leoronic_map --send . 'echo a. B, or  {}' -- " + "value " * 20 + "last",
        "kill -- -123",
    ],
)
def test_a_terminal_gets_whole_words_and_whole_commands(spelling, command):
    respeller = Respeller(spelling)
    respeller.begin(NAMES, Stdout.REPORT, [])
    for count in range(40):
        line = f"leoronic: {'word ' * count}it's over. Go on: {command}"
        (piped,) = respeller.message(line)
        *rows, last = respeller.message(line, 80)
        spelled = piped.partition("Go on: ")[2]
        assert " ".join(map(str.strip, [*rows, last])) == piped
        assert all(len(row) <= 80 for row in rows) and last.endswith(spelled)
        assert len(last) <= 80 or last.strip() == spelled
        assert respeller.padded(line, 80)[80 * len(rows) :] == last


@pytest.mark.parametrize(
    "lead, command",
    [
        ("Unpack it first:", "gzip -dc 'a b' >'a b'.unpacked"),
        ("pipe it through:", "tr -d '\\r'"),
        ("write:", "set -o pipefail; ( COMMAND ) 9>&1 | cat"),
        ("Add:", "--env A --env B"),
        ("add", "--send ~/'a b' --send $'c\\x0a d'"),
        ("On Debian:", "apt install openssh-client"),
    ],
)
def test_pipelines_and_options_are_not_wrapped_either(lead, command):
    for count in range(20):
        line = f"leoronic: {'word ' * count}{lead} {command}. Then go on"
        assert command in advice.in_message(line, "leoronic ", 50)


@pytest.mark.parametrize("word", ["", "a b", "it's\\\n1", "\udcffa", "é\u202f*", "~"])
def test_a_quoted_word_survives_the_escaping_of_messages(word):
    line = "printf %s " + printable(typed(word))
    assert subprocess.check_output(["bash", "-c", line]) == os.fsencode(word)


def test_advice_beside_an_obstacle_is_respelled_in_a_pipe_too():
    respeller = Respeller("leoronic ")
    respeller.begin(NAMES, Stdout.REPORT, [])
    line = "  not yet  a failed; run it again with: leoronic_retry a"
    assert respeller.output(line, 0).endswith("leoronic retry a")


def test_a_report_wraps_its_sentences_but_not_its_tables_or_commands():
    respeller, words = Respeller("leoronic "), "word " * 20
    respeller.begin(NAMES, Stdout.REMEDIES, [])
    for start, breaks in {"": 1, "  not yet  ": 1, "a  b  ": 0, "    rm ": 0}.items():
        assert respeller.output(start + words, 80).count("\n") == breaks


@pytest.mark.medium
def test_the_functions_wrap_their_own_messages(tmp_path):
    control = FakeControl(tmp_path / "home")
    control.close()
    with terminal(control) as shell:
        shell.type(b"COLUMNS=40 LEORONIC_HOME=/none leoronic jobs\n")
        shell.expect(b"leoronic: Leoronic is not running on\r\n  this machine")
        shell.expect(b"with:\r\n  leoronic --background\r\n")
