"""A run during which its disk fills up replaces nothing, whatever its exit code."""

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.faults.small_disks import shrink_working_disk
from tests.support.helpers import until
from tests.support.tiers import extra

pytestmark = pytest.mark.slow
GROW = "{ head -c 40M /dev/zero; cat f; }"
# All succeed on a full disk. Each has the size of f before it, and after a whole run.
LINES = {
    "loud": (f"{GROW} >t; mv t f", 4, (40 << 20) + 4),
    "silent": (f"{GROW} 2>&- >t; mv t f", 12 << 20, 52 << 20),
    "freed": (f"{GROW} 2>&- >t; sleep 0.3; tail -c +41943040 t >u; rm t; mv u f", 4, 5),
    "inodes": (
        "touch f{1..900} 2>&-; set f?*; sleep 0.3; rm $@; truncate -s $# f",
        4,
        900,
    ),
}


def size_of(caller, name):
    return (caller.folder / name / "f").stat().st_size


@pytest.mark.parametrize(
    "way", [Way.LOCAL, Way.PLAIN, extra(Way.FULL), extra(Way.DIRECTORY)]
)
def test_a_task_that_fills_a_disk_runs_where_it_fits_or_else_fails(caller):
    shrink_working_disk(caller, "size=32m,nr_inodes=600")
    assert caller.check("leoronic_run 'echo fits >small'; cat small") == "fits\n"
    caller.check_ways()
    for name, (line, size, _) in LINES.items():
        add = f"leoronic_add --mirror --name {name} '{line}'"
        caller.check(f"mkdir {name}; cd {name}; head -c {size} /dev/zero >f; {add}")
        why = f"leoronic_why {name}"
        until("it is void", lambda why=why: "out of room" in caller.sh(why)[1])
        assert size_of(caller, name) == size
    for name, (_, before, after) in LINES.items():
        code, _, err = caller.sh(f"leoronic_undrain; leoronic_wait {name}")
        if caller.way is Way.LOCAL:
            assert (code, size_of(caller, name)) == (1, before), err
            assert "No space left on device" in err
        else:
            assert (code, size_of(caller, name)) == (0, after), err
        assert caller.check(f"ls -A {name}") == "f\n"
    caller.expect_ways(caller.way, Way.LOCAL)


@pytest.mark.parametrize("way", [Way.LOCAL, extra(Way.FULL)])
def test_tasks_that_fit_only_one_at_a_time_all_succeed(caller):
    shrink_working_disk(caller)
    line = "head -c 20M /dev/zero >t; sleep 0.3; n=$(wc -c <t); rm t; echo $n >{}"
    out = caller.check(f"touch a b; leoronic_map '{line}' -- a b; cat *")
    assert out.split() == [str(20 << 20)] * 2


@in_ways(Way.LOCAL)
def test_among_short_tasks_only_the_one_that_does_not_fit_fails(caller):
    shrink_working_disk(caller, "size=8m")
    line = "head -c $(({} == 60 ? 9000000 : 2)) /dev/zero >t; mv t {}"
    code, _, err = caller.sh(f"touch {{1..80}}; leoronic_map '{line}' -- {{1..80}}")
    assert code == 1 and "1 of 80 tasks failed" in err, err
    sizes = {path.name: path.stat().st_size for path in caller.folder.iterdir()}
    assert sizes == {str(n): 0 if n == 60 else 2 for n in range(1, 81)}


@in_ways(Way.LOCAL)
def test_the_text_of_an_error_decides_nothing(caller):
    run = "leoronic_run --mirror 'echo >/dev/full; sed -i s/old/new/ f; rm g'"
    out = caller.check(f"echo old >f; echo x >g; {run}; cat f; ls")
    assert out.split() == ["new", "f"]
