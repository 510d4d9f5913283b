"""A mount that hangs on the caller's machine stops no task that leaves it alone."""

import pytest

from records.ways import Way
from tests.support.clusters.every_way import VIEWS, in_ways
from tests.support.faults.hanging_mounts import as_root_on, hanging_mount


@in_ways(Way.FULL)
def test_a_task_runs_beside_it_and_sees_its_name(caller):
    script = """
        export HOME=${PWD%/*}; echo a >../a
        leoronic_run --retries 0 'cat ../a; ls ..'
        cd; echo 'cat a' >s.sh; leoronic_run --retries 0 sh s.sh
    """
    with hanging_mount(caller.node, caller.top / "nas"):
        assert caller.check(script).split() == "a a nas work a".split()


@pytest.mark.extra
@in_ways(*VIEWS)
def test_a_script_runs_in_a_directory_with_it_and_with_a_link_to_it(caller):
    script = """
        ln -s "$PWD/sub/nas/x" data; echo a >.a; echo 'cat .a; ls -d sub # nas' >s.sh
        leoronic_run --retries 0 sh s.sh
    """
    caller.check("mkdir sub")
    with hanging_mount(caller.node, caller.folder / "sub/nas"):
        out = caller.check(script)
    assert out.split() == ["a", "sub"]


@pytest.mark.extra
@in_ways(Way.FULL, Way.DIRECTORY)
def test_a_task_that_uses_such_a_link_later_runs_at_home(caller):
    caller.check("ln -s ../nas data; echo 'cat d*/x || echo default' >s.sh")
    caller.check(f"leoronic_drain {caller.worker.address}")
    with hanging_mount(caller.node, caller.top / "nas"):
        caller.check("leoronic_add --name job sh s.sh")
    script = f"""
        mkdir ../nas; echo real >../nas/x; leoronic_undrain {caller.worker.address} >&2
        until leoronic_why job | grep -q 'data did not answer'; do sleep 0.1; done
        leoronic_undrain >&2; leoronic_wait job >&2; leoronic_get_output job
    """
    assert caller.check(script, timeout=20) == "real\n"
    caller.expect_ways(Way.LOCAL)


@pytest.mark.extra
@in_ways(*VIEWS)
def test_a_mount_that_the_add_has_left_alone_can_be_used(caller):
    worker = caller.worker.address
    caller.check(f"echo 'cat n*/x' >s.sh; leoronic_drain {worker}")
    caller.check("mkdir ../real; echo real >../real/x")
    with hanging_mount(caller.node, caller.folder / "nas"):
        caller.check("leoronic_add --name job sh s.sh", timeout=20)
    caller.check("mkdir nas")
    point = caller.folder / "nas"
    as_root_on(caller.node, 'mount --bind "$1" "$2"', caller.top / "real", point)
    try:  # It is another disk than the one that the add has noted; a retry accepts it.
        caller.check(
            f"leoronic_retry job; leoronic_undrain {worker}; leoronic_wait job"
        )
        assert caller.check("leoronic_get_output job") == "real\n"
    finally:
        as_root_on(caller.node, 'umount -l "$1"', point)
