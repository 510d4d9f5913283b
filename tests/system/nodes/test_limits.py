"""The limits that are quick to reach, under caps. The others are in the laboratory."""

import pytest

from commands.adding import fields
from commands.bash import syntax
from commands.port.errors import UsageError
from commands.seven_fields import task_files
from tests.support.clusters.limits import (
    LARGE,
    SMALL,
    check_beyond,
    check_growth,
    documented,
)
from tests.support.clusters.nodes import Member
from tests.support.fakes.offline_comrade import OfflineComrade, task
from tests.support.tiers import extra


@pytest.mark.medium
@pytest.mark.parametrize(
    "name", [name if name == "placeholders" else extra(name) for name in SMALL]
)
def test_a_limit_is_reached_at_linear_cost_and_more_is_refused(name):
    check_growth(SMALL[name])
    check_beyond(SMALL[name])


def test_every_documented_limit_of_input_has_a_case():
    rows = documented("What you can add")
    rows += documented("What is sent without being asked for")
    starts = {case.row for case in [*SMALL.values(), *LARGE.values()]}
    assert len(rows) > 10
    assert [row for row in rows if not row.startswith(tuple(starts))] == []


def test_too_many_tasks_are_refused_before_the_first_is_parsed(monkeypatch):
    monkeypatch.setattr(fields, "TASKS_MAX", 2)
    two = b"# two tasks\n\n0 1 0 true '' '' \\\na\n0 1 0 true '' '' b\n"
    assert len(list(task_files.read_list(two, print))) == 2
    with pytest.raises(UsageError, match="more than 2 tasks"):
        next(task_files.read_list(two + b"0 1 0 true '' '' c", print))


@pytest.mark.parametrize(
    "words",
    [
        ["add", "%s"],
        ["map", "--no-wait", "%s {}", "--", "a"],
        ["map", "--no-wait", "%s {1}", ":::", "a"],
        ["add_sweep", *task(COMMANDS="%s {}"), "--", "a"],
    ],
)
def test_a_long_command_is_never_parsed_on_the_event_loop(words, monkeypatch):
    threads, parsed, in_thread, parse = [], [], OfflineComrade.in_thread, syntax.parse

    def noting_thread(comrade, job, *args):
        def noted():
            threads.append(job)
            try:
                return job(*args)
            finally:
                threads.pop()

        return in_thread(comrade, noted)

    def noting_parse(text, *args):
        parsed.append((len(text) > 1000, bool(threads)))
        return parse(text, *args)

    monkeypatch.setattr(OfflineComrade, "in_thread", noting_thread)
    monkeypatch.setattr(syntax, "parse", noting_parse)
    comrade, command = OfflineComrade(), "echo " + "\\;" * 1000
    words = [word.replace("%s", command) for word in words]
    assert comrade.ask(*words, cwd=str(comrade.directory)).code == 0
    assert (True, True) in parsed and (True, False) not in parsed


@pytest.mark.slow
def test_a_command_that_unique_names_make_too_long_for_linux_still_runs():
    with Member() as node:
        (node.directory / "q").write_text("\N{EURO SIGN}")
        command = "echo $0 $#; cat" + " q" * 20_000 + " | wc -c"
        assert node.run(command, "", "q") == b"bash 0\n60000\n"
