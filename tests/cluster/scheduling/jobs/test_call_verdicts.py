"""The verdicts on a pool's calls."""

import random

import pytest

from cluster.scheduling.jobs.verdicts import (
    ANY_VIEW,
    CALLERS_PROGRAMS,
    COPY_AT_HOME,
    ELSEWHERE,
    MONITOR,
    CallCase,
    verdict_on_call,
)
from leoronic.inputs.call_files import Workaround
from records.ended import Lack

CASE = CallCase(Lack.PATH, True, "b", False, ["a", "b", "c"], "a", [], True)
AT_HOME = {"machine": "a", "is_at_home": True}
DRAINED = {"machines": ["b"], "home": ""}
LACKS = [Lack[name] for name in "PROGRAM PATH HOME NO_VIEW SHARING RIGHTS".split()]


@pytest.mark.parametrize(
    "lack, facts, blames",
    [
        (Lack.PATH, {}, {"b"}),
        (Lack.PATH, AT_HOME, {COPY_AT_HOME}),
        (Lack.PATH, {**AT_HOME, "may_run_in_place": False}, {"a"}),
        (Lack.PATH, DRAINED, set()),
        (Lack.PROGRAM, {"avoided": ["a"]}, {"b"}),
        (Lack.PROGRAM, {"avoided": ["a", "c"]}, set()),
        (Lack.HOME, {}, {ELSEWHERE}),
        (Lack.HOME, DRAINED, set()),
        (Lack.HOME, {"avoided": ["a"]}, set()),
        (Lack.NO_VIEW, {}, {ANY_VIEW}),
        (Lack.CALLERS_PROGRAM, {}, {CALLERS_PROGRAMS}),
        (Lack.SHARING, {}, {ELSEWHERE, ANY_VIEW, COPY_AT_HOME}),
        (Lack.SHARING, {"may_run_in_place": False}, set()),
        (Lack.SHARING, DRAINED, set()),
        (Lack.RIGHTS, DRAINED, {MONITOR, ANY_VIEW, COPY_AT_HOME}),
    ],
)
@pytest.mark.parametrize("is_certain", [True, False])
def test_a_call_runs_again_or_fails_or_gets_a_warning(lack, facts, blames, is_certain):
    decision = verdict_on_call(CASE._replace(lack=lack, is_certain=is_certain, **facts))
    assert set(decision.blames) == blames
    assert decision.is_failure == (is_certain and not blames)


def test_no_series_of_lacks_repeats_a_call_for_ever_or_leaves_it_no_machine():
    for seed in range(500):
        pick, avoided = random.Random(seed).choice, set()
        machines = pick(["a", "b", "ab", "abc", "bc"])
        case = CASE._replace(machines=list(machines), home="a" * ("a" in machines))
        for _ in range(len(machines) + len(Workaround)):
            usable = set("a" if ELSEWHERE in avoided else machines) - avoided
            machine = pick(sorted(usable))
            case = case._replace(lack=pick(LACKS), avoided=sorted(avoided))
            decision = verdict_on_call(
                case._replace(machine=machine, is_at_home=machine == "a")
            )
            if not decision.blames:
                break
            avoided.update(decision.blames)
        else:
            pytest.fail(f"seed {seed} does not end")


def test_the_pool_has_a_manner_for_each_blame():
    blames = {ELSEWHERE, ANY_VIEW, COPY_AT_HOME, CALLERS_PROGRAMS, MONITOR}
    assert set(map(Workaround, blames)) == set(Workaround) - {Workaround.PLAIN_AT_HOME}
