"""What a view cannot do is noticed by the system call, whatever the program prints."""

import shlex

import pytest

from records.ways import Way
from tests.support.clusters.every_way import VIEWS, in_ways

pytestmark = pytest.mark.slow
REPOSITORY = """git init -q ../origin
git -C ../origin -c user.name=a -c user.email=a@b commit -qm1 --allow-empty"""


def run(caller, line):
    caller.check("echo 1 >../conf; echo 2 >own")
    return caller.sh("leoronic_run " + shlex.quote("exec 2>&-; " + line))


@in_ways(Way.LOCAL)
@pytest.mark.parametrize(
    "line",
    [
        "ln ../conf linked",
        "mkdir a; cp -l ../conf a && mv a/conf linked",
        """perl -e 'link "../conf", "linked" or exit 1'""",
    ],
    ids=["ln", "cp", "perl"],
)
def test_a_hard_link_across_the_border_makes_the_job_direct(caller, line):
    caller.expect_ways(Way.DIRECT)
    assert run(caller, line)[0] == 0
    assert (caller.folder / "linked").samefile(caller.top / "conf")


@in_ways(Way.LOCAL)
@pytest.mark.parametrize(
    "line",
    [
        "chgrp 4242 own",
        "chown -h :4242 own",
        """python3 -c 'import os; os.fchown(os.open("own", 0), -1, 4242)'""",
    ],
    ids=["chgrp", "chown", "python"],
)
def test_a_change_to_another_group_is_left_to_a_direct_run(caller, line):
    caller.expect_ways(Way.DIRECT)
    code, _, err = run(caller, line)
    assert code == 1 and "it met a change of group" in err, err


@in_ways(Way.LOCAL)
def test_what_the_void_run_has_written_outside_does_not_count(caller):
    code, _, err = run(caller, "echo once >>~/log; ln ../conf linked")
    assert (code, (caller.home / "log").read_text()) == (0, "once\n"), err
    caller.expect_ways(Way.DIRECT)


@in_ways(Way.FULL, Way.LOCAL)
@pytest.mark.parametrize("code", [0, 3])
@pytest.mark.parametrize(
    "line",
    [
        "cp -a /etc/passwd own ../conf $(mktemp -dp .)",
        "git clone -q ../origin clone",
        "ln ../conf b || cp ../conf b",
        "ln own second; chgrp $(id -g) own; rm second",
    ],
    ids=["cp", "git", "fallback", "inside"],
)
def test_a_harmless_attempt_moves_nothing(caller, line, code):
    caller.check(REPOSITORY)
    assert run(caller, f"{line} && exit {code}")[0] == code


@in_ways(*VIEWS)
def test_the_text_of_an_error_decides_nothing(caller):
    text = "sudo: effective uid; Invalid cross-device link; chown: Invalid argument"
    assert caller.sh(f"""leoronic_run 'echo "{text}" >&2; exit 3'""")[0] == 3


@in_ways(Way.LOCAL)
def test_among_short_tasks_the_one_that_links_is_void(caller):
    line = "'[ {} != 37 ] || ln ../conf linked 2>&-'"
    caller.check(f"touch ../conf; seq 60 | leoronic_map {line}")
    assert (caller.folder / "linked").samefile(caller.top / "conf")
    caller.expect_ways(*caller.ways_used())
