"""A long map that waits runs its first tasks while it chooses the others' files.

Here "long" begins at five values, and a later portion waits while ../hold exists.
"""

import json

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.helpers import copy_program, until
from tests.support.tiers import extra

PORTIONS = """
WHOLE_ROWS_MAX, FIRST_ROWS, PORTION_ROWS = 4, 2, 4
"""
HOLD = """
def _choose(plan, portion, choose=FilePlan.choose):
    while portion.start and os.path.exists(plan._tree.top + "/../hold"):
        __import__("time").sleep(0.02)
    choose(plan, portion)
FilePlan.choose = _choose
"""
FILES = "mkdir in; for n in {1..9}; do echo $n >in/$n; done\n"
TWO_ARE_DONE = (
    """until leoronic_jobs --json | grep -q '"done": 2'; do sleep 0.1; done"""
)
NUMBERS = [str(number) for number in range(1, 10)]
UNKNOWN = "running 1 value with no earlier run on record"
plain = in_ways(Way.PLAIN)


@pytest.fixture(scope="module")
def program_of_users(tmp_path_factory):
    program = copy_program(tmp_path_factory.mktemp("long") / "program")
    for name, text in ("portions", PORTIONS), ("file_plan", HOLD):
        with (program / f"commands/inputs/{name}.py").open("a") as file:
            file.write(text)
    return program


@pytest.mark.parametrize(
    "way, from_ghost",
    [
        pytest.param(Way.PLAIN, False, marks=pytest.mark.medium),
        pytest.param(Way.PLAIN, True, marks=pytest.mark.slow),
        pytest.param(Way.FULL, False, marks=pytest.mark.slow),
        extra(Way.DIRECTORY, False),
        extra(Way.LOCAL, False),
    ],
)
def test_the_first_tasks_run_early_and_all_see_the_same_files(caller, from_ghost):
    script = f"""{FILES} echo old >shared; touch ../hold
        leoronic_map 'echo {{#}} $(cat {{}} shared in/1.out 2>/dev/null) >{{}}.out' \\
            -- in/* &
        {TWO_ARE_DONE}; leoronic_jobs --json; test ! -e in/1.out
        rm ../hold; wait $!"""
    (job,) = json.loads(caller.check(script, from_ghost=from_ghost))
    assert job["tasks"] == 2
    results = caller.check("cat in/*.out").splitlines()
    assert results == [f"{number} {number} old" for number in NUMBERS]


@plain
def test_a_script_that_is_edited_meanwhile_is_the_same_for_all(caller):
    script = f"""{FILES} echo 'echo old' >s.sh; touch ../hold
        leoronic_map 'sh s.sh {{}}' -- in/* &
        {TWO_ARE_DONE}; echo 'echo newer' >s.sh; rm ../hold; wait $!"""
    assert caller.check(script).split() == ["old"] * 9


@plain
@pytest.mark.parametrize("option", ["--resume", ""])
def test_a_caller_that_dies_while_adding_converts_each_file_once(caller, option):
    line = f"leoronic_map {option} 'sed -i s/$/x/ {{}}' -- in/*"
    caller.check(f"{FILES} touch ../hold; {line} &>/dev/null & {TWO_ARE_DONE}")
    caller.node.kill9()
    (caller.top / "hold").unlink()
    caller.node.start()
    caller.node.call("leoronic_drain")
    until("the worker is back", lambda: caller.node.ready() == [caller.worker.address])
    caller.check(line)
    assert caller.check("cat in/*").split() == [f"{number}x" for number in NUMBERS]


@plain
def test_a_bad_last_value_is_refused_before_any_task_is_added(caller):
    caller.expect_ways()
    line = "leoronic_map 'echo {} {}' -- {1..9} $(printf %070000d 0)"
    code, out, err = caller.sh(line)
    assert (code, out) == (2, "") and "too long" in err, err
    assert not caller.node.rows()


@plain
@pytest.mark.parametrize("option", ["--no-wait", "--dry-run"])
def test_a_map_that_does_not_wait_takes_all_values_at_once(caller, option):
    script = f"{FILES} touch ../hold; leoronic_map --name job {option} cat -- in/*"
    out = caller.check(script)
    if option == "--dry-run":
        caller.expect_ways()
        assert all(f"cat in/{number}" in out for number in NUMBERS)
    else:
        assert (
            caller.check("leoronic_wait job; leoronic_get_output job").split()
            == NUMBERS
        )


@plain
def test_resume_skips_the_values_of_all_portions_and_sees_a_change(caller):
    line = "leoronic_map --resume 'tee {}.out <{}' -- in/?\n"
    assert caller.check(FILES + line).split() == NUMBERS
    assert caller.check("echo 0 >in/0; echo new >in/7\n" + line).split() == ["0", "new"]
    assert caller.check(line) == ""


@in_ways(Way.LOCAL)
def test_resume_sees_a_change_outside_the_directory_in_any_portion(caller):
    line = "leoronic_map --resume cat -- ../in/?\n"
    assert caller.check(f"(cd ..; {FILES})\n" + line).split() == NUMBERS
    change = "echo one >../in/1; echo eight >../in/8\n"
    assert caller.check(change + line).split() == ["one", "eight"]


@plain
def test_resume_says_first_which_values_have_no_receipt(caller):
    line = "leoronic_map --name job --resume 'echo {} >&2' -- a b c"
    none = "there is no earlier job of this line to resume, so all values run"
    assert caller.sh(line)[2].startswith(f"leoronic: {none}")
    assert "on record" not in caller.sh(line)[2]
    assert UNKNOWN in caller.sh(line + " d")[2]
    caller.node.call("leoronic_clean", caller.node.rows()[1]["id"])
    (told,) = caller.sh(line)[2].splitlines()
    assert "skipping 3 values" in told
