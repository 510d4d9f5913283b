"""A replaced file is kept exactly as long as an unfinished task can see it."""

from pathlib import Path

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.helpers import until

REWRITE = 'for n in %s; do leoronic_run "echo $n >.f"; done\n'


def count_in(state):
    try:
        return len(list(Path(state).glob("views/kept/*/*")))
    except FileNotFoundError:  # A sweep is under way.
        return -1


@in_ways(Way.LOCAL)
@pytest.mark.parametrize(
    "from_ghost", [False, pytest.param(True, marks=pytest.mark.extra)]
)
def test_only_the_versions_of_waiting_tasks_stay(caller, from_ghost):
    def check(script):
        return caller.check(script, from_ghost=from_ghost)

    state = caller.at_ghost["LEORONIC_HOME"] if from_ghost else caller.node.home
    gate = caller.worker.directory / caller.top.name
    check(
        "echo 0 >.f; echo 'cat .f' >s.sh\n"
        f"leoronic_add --name a --if 'worker:has_file {gate.name}' sh s.sh\n"
        + REWRITE % "1 2 3"
        + "sleep 0.02; leoronic_add --name b --after a sh s.sh\n"
        + REWRITE % "4 5 6"
    )
    until("two versions are left", lambda: count_in(state) == 2)
    gate.touch()
    check("leoronic_wait a b")
    assert check("leoronic_get_output a; leoronic_get_output b") == "0\n3\n"
    until("none is left", lambda: count_in(state) == 0)


@pytest.mark.extra
@in_ways(Way.LOCAL)
def test_clean_and_cancel_free_them(caller):
    script = "echo 0 >.f; leoronic_add --name later --at +1h ls\n" + REWRITE % "1 2 3"
    caller.check(script + "leoronic_clean")
    assert count_in(caller.node.home) == 1
    caller.expect_ways()  # The tasks that ran are cleaned.
    caller.check("leoronic_cancel --yes later")
    until("none is left", lambda: count_in(caller.node.home) == 0)
