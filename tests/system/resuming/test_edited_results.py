"""Continuing a job never loses what the user has done to one of its results."""

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.tiers import extra

pytestmark = in_ways(Way.LOCAL, Way.FULL)


@pytest.mark.parametrize(
    "line, result",
    [
        ("cp {} {}.out", "a.out"),
        ("cp {} small", "small/a"),
        extra("sh copy.sh {}", "a.copy"),
        extra("cat {} >small/{}.txt", "small/a.txt"),
    ],
)
def test_an_edit_stays_and_gets_a_backup_once_the_input_changes(caller, line, result):
    resume = f"leoronic_map --resume '{line}' -- a"
    script = f"""mkdir small; echo 'cp $1 $1.copy' >copy.sh
        echo first >a; {resume}
        echo edit >{result}; {resume}; cat {result}
        echo second >a; {resume}; cat {result} {result}.~1~
        echo retouch >{result}; {resume}; cat {result}"""
    assert caller.check(script).split() == ["edit", "second", "edit", "retouch"]


def test_an_edited_result_outside_the_directory_stays(caller):
    resume = "leoronic_map --resume 'cp {} ../out/{}' -- a"
    script = f"""mkdir ../out; echo first >a; {resume}
        echo edit >../out/a; {resume}; cat ../out/a"""
    assert caller.check(script) == "edit\n"


def test_so_does_one_that_has_been_made_twice(caller):
    resume = "leoronic_map --resume 'cp {} ../out/{}' -- a"
    script = f"""mkdir ../out; echo first >a; {resume}; echo second >a; {resume}
        echo edit >../out/a; {resume}; cat ../out/a"""
    assert caller.check(script) == "edit\n"


def test_a_retry_makes_a_backup_of_an_edited_result(caller):
    script = """echo first >a; leoronic_run --name copy cp a b
        echo edit >b; leoronic_wait $(leoronic_retry copy); cat b b.~1~"""
    assert caller.check(script).split() == ["first", "edit"]


@pytest.mark.parametrize("first", ["2", "1"], ids=["changed", "rewritten"])
def test_a_file_that_a_task_converts_is_still_its_input(caller, first):
    resume = "leoronic_map --resume 'sed -i s/^2/x2/ {}.txt' -- a"
    script = f"echo {first} >a.txt; {resume}; echo 22 >a.txt; {resume}; cat a.txt"
    assert caller.check(script) == "x22\n"


@pytest.mark.parametrize("line", ["cp {} ../out/{}", "cp {} ../out"])
def test_an_edit_outside_gets_a_backup_once_the_input_changes(caller, line):
    resume = f"leoronic_map --resume '{line}' -- a"
    script = f"""leoronic_undrain; leoronic_drain {caller.worker.address}
        leoronic_undrain; mkdir ../out; echo first >a; {resume}
        echo edit >../out/a; echo second >a; {resume}; echo third >a; {resume}
        cd ../out; ls; cat *"""
    code, out, err = caller.sh(script)
    assert (code, out.split()) == (0, ["a", "a.~1~", "third", "edit"]), err
    assert err.count("out/a.~1~") == 1
    caller.expect_ways(Way.LOCAL)
