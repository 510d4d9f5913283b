"""A run's changes arrive whole, or the run does not count.

The differential test compares such lines with a local loop. These are the cases in
which a loop is no reference: options, failures and steps.
"""

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.fakes.round_trips import tree, write
from tests.support.tiers import extra


def test_no_remove_keeps_the_originals(caller):
    write(caller.folder, a="1", b="2")
    caller.check("leoronic_map --no-remove gzip -- a; leoronic_map gzip -- b")
    assert sorted(tree(caller.folder)) == ["a", "a.gz", "b.gz"]


def test_a_failed_task_of_a_map_only_creates_files(caller):
    write(caller.folder, log="old\n", kept="1", gone="2")
    line = "echo new >>log; echo 3 >kept; rm gone; echo 4 >{}; exit 1"
    code, _, err = caller.sh(f"leoronic_map '{line}' -- made")
    assert code == 1, err
    found = caller.check("cat log kept gone made")
    assert found == "old\n124\n", err


def test_a_step_sees_all_appends_and_removals_of_the_job_before_it(caller):
    caller.allow_home()
    write(caller.folder, **{f"{n}.in": f"{n}\n" for n in range(6)}, sums="old\n")
    out = caller.check("""
        leoronic_map --no-wait --name one 'cat {} >>sums; rm {}' -- *.in >&2
        leoronic_run --after one 'sort sums; ls'""")
    assert out.split() == [*"012345", "old", "sums"]


def test_a_step_waits_for_the_direct_runs_that_replace_void_ones(caller):
    caller.allow_home()
    write(caller.folder, count="0")
    line = "n=$(cat count); sleep 0.2; echo $((n + 1)) >count; : {}"
    out = caller.check(f"""leoronic_map --no-wait --name one '{line}' -- 1 2 3 4 >&2
        leoronic_run --after one cat count""")
    assert out == "4\n"


@pytest.mark.parametrize("way", [Way.PLAIN, Way.FULL, extra(Way.LOCAL)])
def test_a_task_that_leaves_a_writing_process_replaces_nothing(caller):
    write(caller.folder, out="old")
    line = "{ echo half; touch began; sleep 300; } >{} & until [ -e began ]; do :; done"
    code, _, err = caller.sh(f"leoronic_map '{line}' -- out")
    assert code == 1 and (caller.folder / "out").read_text() == "old", err


@in_ways(Way.FULL, Way.PLAIN)
def test_a_fifo_is_made_by_a_direct_run(caller):
    caller.allow_home()
    caller.check("leoronic_run mkfifo pipe; test -p pipe")


def test_the_output_of_a_run_that_its_delivery_voids_is_not_printed(caller):
    caller.allow_home()
    write(caller.folder, count="0")
    line = "n=$(($(cat count) + 1)); echo $n >count; echo $n; : {}"
    out = caller.check(f"leoronic_map '{line}' -- 1 2 3 4")
    assert sorted(out.split()) == ["1", "2", "3", "4"]
