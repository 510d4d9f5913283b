"""The advice at the end of a wait must hold for the way in which the task ran."""

from types import SimpleNamespace

import pytest

from cluster.scheduling.jobs.verdicts import ELSEWHERE, INDIRECT, SUSPECT, runs_on
from commands.following import causes
from commands.pool.pool_terms import POOL_TERMS
from commands.port.terms import SHELL_TERMS
from node.contents.delivery_notes import LEFT_RUNNING, make_report
from records.ended import NO_MACHINE, TIMED_OUT
from records.needs import Needs
from records.record import Phase, Record, Run, State
from records.submitter import Submitter
from tests.support.fakes.scheduler_bench import Bench

RUN = "1.1.%s.1" % ("b" * 16)


def ending(state, phase, given_up="", terms=SHELL_TERMS, cores=1, **detail):
    """Return the advice and the messages for a task that had one run on old1."""
    record = Record("1-" + "a" * 16)
    needs = Needs(cores=cores, results="*", submitter=Submitter(node="home"))
    record.adder, record.needs, record.value = "laptop", needs, "a value"
    record.runs = {RUN: Run("b", 0, phase, {"node": "old1", **detail})}
    record.state, record.given_up, record.upheld = state, given_up, "sign" in detail
    bench, said = Bench(), []
    bench.worker(lasting_id="home")
    bench.scheduler.verdicts.on_change(record, None, state)
    core = SimpleNamespace(scheduler=bench.scheduler, now=0.0)
    avoidances = causes.Avoidances(
        SimpleNamespace(core=core, err=said.append, terms=terms)
    )
    avoidances.note(record)
    avoidances.report()
    return causes.next_step(core, [record]), said


@pytest.mark.parametrize(
    "void, remedy",
    [
        ("it reads ~/my diary, which is private", "add: --send ~/'my diary'"),
        ("it reads diary, which is private", "add: --send diary"),
        ("it reads ~/.cache/hub/m/w, which is private", "add: --send ~/.cache/hub"),
        ("it reads ~/.config/GIMP/2/rc, which is private", "--send ~/.config/GIMP"),
        ("it reads ~/.config/app/rc, which is private", "--send ~/.config/app/rc"),
        ("it changes ~/.local/bin/a, which is outside the directory", "the directory"),
    ],
)
def test_a_job_that_was_moved_home_is_offered_only_what_would_help(void, remedy):
    _, said = ending(State.WAITING, Phase.RETURNED, void=void, blame=ELSEWHERE)
    moved = f"the job was moved to laptop: {void}"
    (message,) = said
    assert message.startswith(moved) and message.endswith(remedy)


@pytest.mark.parametrize(
    "evidence, advice",
    [
        (
            {"void": "it reads ~/diary, which is private", "blame": ELSEWHERE},
            "Drop the options that rule out laptop. "
            "To let other machines read it, add: --send ~/diary",
        ),
        (
            {"lack": "/data/a", "blame": "old1's id"},
            "Install what is missing, or allow more machines",
        ),
    ],
)
def test_a_job_that_no_machine_may_run_is_not_said_to_have_moved(evidence, advice):
    assert ending(State.FAILED, Phase.RETURNED, NO_MACHINE, cores=9, **evidence) == (
        advice,
        [],
    )


def test_a_job_that_was_made_direct_is_told_how_to_run_side_by_side():
    evidence = {"void": "it makes a hard link", "blame": INDIRECT}
    _, (message,) = ending(State.WAITING, Phase.RETURNED, **evidence)
    assert message.startswith("the job ran directly on laptop: it makes a hard link")
    assert message.endswith("add: --direct")


UNCHECKED = "It was not checked on laptop, since "


@pytest.mark.parametrize(
    "detail, advice",
    [
        ({"sign": SUSPECT, "blame": runs_on("b")}, UNCHECKED + "it could not go there"),
        ({"connected": True}, UNCHECKED + "it had connected to a server"),
        ({"cause": TIMED_OUT, "node": "laptop"}, "Allow more with --timeout"),
        ({"node": "laptop"}, ""),
    ],
)
def test_a_failure_that_was_not_checked_at_home_says_why(detail, advice):
    assert ending(State.FAILED, Phase.ENDED, exit=1, **detail) == (advice, [])


def test_a_void_run_that_has_connected_says_what_to_type_and_not_that_it_has_moved():
    void = {"void": "it reads diary, which is private", "blame": ELSEWHERE}
    advice, said = ending(State.FAILED, Phase.ENDED, exit=1, connected=True, **void)
    assert "add: --direct" in advice and advice.endswith("--send diary") and not said


def test_tasks_that_have_met_are_not_advised_to_run_side_by_side():
    void = {"void": "several tasks use TCP port 80", "blame": INDIRECT}
    assert "--direct" not in ending(State.WAITING, Phase.RETURNED, **void)[1][0]
    advice, _ = ending(State.FAILED, Phase.ENDED, exit=1, connected=True, **void)
    assert advice.endswith("add: --direct --at-most 1")


@pytest.mark.parametrize(
    "void, end",
    [
        ("it reads diary, which is private", "add: send= diary"),
        ("it runs the set-id program sudo", 'add: programs="node"'),
    ],
)
def test_a_pool_gets_advice_in_its_own_terms(void, end):
    evidence = {"void": void, "blame": ELSEWHERE}
    _, (message,) = ending(State.WAITING, Phase.RETURNED, terms=POOL_TERMS, **evidence)
    assert message.endswith(end)


def test_a_pool_gets_stored_notes_without_advice_for_a_shell():
    stored = make_report([LEFT_RUNNING], ["old"])
    assert SHELL_TERMS.of_stored(stored) == stored
    assert POOL_TERMS.of_stored(stored) == (
        "background processes were stopped, so their results may be incomplete; the "
        "task removed old. Files that tasks remove stay here with these options, "
        "unless you add "
        "mirror=True"
    )
