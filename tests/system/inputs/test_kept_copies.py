"""Copies stay within their bound, and delivered files stand for the rest (D23)."""

import os

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.large_data import (
    SMALL_LIMIT,
    Gate,
    await_bound,
    library,
    stored,
    sums,
)
from tests.support.helpers import until
from tests.support.versions.updates import on_small_disk

SETTINGS_OF_NODES = SMALL_LIMIT
CHANGED = "has changed or gone since its delivery"
# Each result exceeds the bound: as one file, or as small ones within its manifest.
RESULTS = {
    "large": "head -c 1100000 /dev/urandom >{}1",
    "small": "for n in 1 2 3 4 5 6; do head -c 200000 /dev/urandom >{}$n; done",
}
results = pytest.mark.parametrize("line", RESULTS.values(), ids=RESULTS)


def make(caller, line):
    """Run the job `first`, and wait until no node has its results; return its call."""
    line = f"echo >>{caller.shared}/ran; {line}"
    call = f"leoronic_map --resume --name first '{line}' -- a b"
    caller.check(call)
    await_bound(caller.node, caller.worker)
    return call


def runs(caller):
    return len((caller.shared / "ran").read_bytes())


@results
def test_get_after_and_resume_use_the_delivered_files(caller, line):
    call = make(caller, line)
    caller.check("leoronic_get first ../got; diff -r . ../got; leoronic_get first")
    caller.check("diff -r . ../got; mkdir ../other; cd ../other")
    for folder in caller.top / "other", caller.folder:
        out = caller.check("leoronic_map --after first md5sum -- a1 b1", folder)
        assert out == caller.check("md5sum a1 b1")
    caller.check(call)
    assert runs(caller) == 2


@results
@pytest.mark.parametrize("change", ["echo edited >a1", "rm a1"])
def test_a_delivered_file_that_has_changed_is_named(caller, line, change):
    make(caller, line)
    caller.check(change)
    code, out, err = caller.sh("leoronic_run --after first 'cat a1; :'")
    assert (code, out) == (0, "edited\n") or (code == 1 and f"a1 {CHANGED}" in err), err
    code, _, err = caller.sh("leoronic_get first ../got")
    assert code == 1 and "a1" in err and CHANGED in err, err
    assert "LEORONIC_COPY_LIMIT" in err
    caller.check("cmp b1 ../got/b1; test ! -e ../got/a1")
    assert runs(caller) == 2


@in_ways(Way.LOCAL)
def test_a_result_within_the_bound_outlasts_its_file(caller):
    make(caller, RESULTS["large"])
    caller.check(
        """leoronic_run --name small 'head -c 300000 /dev/urandom >r'
        mv r was; leoronic_get small; cmp r was"""
    )


@in_ways(Way.LOCAL)
@pytest.mark.parametrize("has_own_group", [False, True])
def test_a_result_beyond_the_bound_is_moved_unless_a_new_file_would_differ(
    caller, has_own_group
):
    gate, folder = Gate(caller), caller.common_folder() / "on the node's disk"
    group = caller.uid + has_own_group
    folder.mkdir()
    os.chown(folder, caller.uid, group)
    folder.chmod(0o2755)
    line = f"head -c 2000000 /dev/urandom >r; chmod 640 r; {gate.line}"
    caller.check(f"leoronic_add --name moved '{line}'", folder)
    gate.await_start()
    (written,) = caller.node.directory.glob(".*/upper/r")
    inode = written.stat().st_ino
    gate.open()
    caller.check("leoronic_wait moved")
    status = (folder / "r").stat()
    assert (status.st_nlink, status.st_gid, status.st_mode) == (1, group, 0o100640)
    assert (status.st_ino == inode) != has_own_group


@in_ways(Way.FULL)
def test_the_bound_spares_outputs_and_all_results_that_are_still_due(caller):
    gate, size = Gate(caller), 1_500_000
    write = f"head -c {size} /dev/urandom"
    caller.check(
        f"""leoronic_run --name printed '{write}' >../printed
        leoronic_add --name cancelled '{write} >c; {gate.line}'
        mkdir gone; cd gone; leoronic_add --name homeless '{write} >h; {gate.line}'"""
    )
    gate.await_start(2)
    caller.check("leoronic_del_task cancelled; rmdir gone")
    gate.open()
    assert caller.sh("leoronic_wait homeless")[0] == 1
    caller.check(f"leoronic_run '{write} >last'")
    last = (caller.folder / "last").read_bytes()
    until("the worker has applied the bound", lambda: last not in stored(caller.worker))
    caller.check("leoronic_get_output printed | cmp - ../printed")
    script = "leoronic_get cancelled; leoronic_get homeless; cat c h | wc -c"
    assert int(caller.check(script)) == 2 * size


@in_ways(Way.PLAIN)
def test_the_bound_holds_for_the_output_of_a_run_that_does_not_count(caller):
    """No record names it. The same is true if a pool drops a task as it ends."""
    (caller.folder / "key").touch(0o600)
    line = "head -c 2000000 /dev/urandom; cat $(echo yek | rev)"
    caller.check(f"leoronic_add --name void '{line}'")
    until("its run is void", lambda: "private" in caller.sh("leoronic_why void")[1])
    await_bound(caller.worker)
    caller.check("leoronic_cancel void")
    caller.expect_ways()


@in_ways(Way.PLAIN)
def test_a_waiting_step_keeps_the_results_that_it_needs(caller):
    gate = Gate(caller)
    caller.check(
        f"""leoronic_add --name first '{gate.line}; head -c 2000000 /dev/urandom >r'
        leoronic_add --name next --after first --if 'worker:has_file go' md5sum r"""
    )
    gate.open()
    expected = caller.check("leoronic_wait first; md5sum r; rm r")
    (caller.worker.directory / "go").touch()
    assert caller.check("leoronic_wait next; leoronic_get_output next") == expected
    await_bound(caller.node, caller.worker)


@in_ways(Way.LOCAL)
def test_what_was_stored_before_an_upgrade_stays(caller):
    caller.node.stop()
    caller.node.env["LEORONIC_COPY_LIMIT"] = "1G"
    caller.node.start()
    caller.check("leoronic_run --name old 'head -c 2000000 /dev/urandom >r'; mv r was")
    caller.node.stop()
    caller.node.env.update(SMALL_LIMIT)
    (caller.node.home / "format").write_text("5\n")
    caller.node.start()
    caller.check("tac was >new; leoronic_run wc new")
    await_bound(caller.node, besides=2_000_000)
    caller.check("leoronic_get old; cmp r was")


@in_ways(Way.PLAIN, Way.LOCAL)
def test_the_inputs_of_failed_tasks_stay_for_a_retry(caller):
    files = library(caller.folder, ["a.in", "b", "c"], 1_500_000)
    test = f"test -e {caller.shared}/fixed && md5sum"
    caller.check(
        f"""leoronic_add_task 1K 1 1K true '' a.in '{test} <a.in' seven
        leoronic_add --name short '{test} <b'
        leoronic_wait || rm a.in b; leoronic_run wc c"""
    )
    await_bound(caller.node, caller.worker, besides=3_000_000)
    until("the bound is applied", lambda: files["c"] not in stored(caller.node))
    (caller.shared / "fixed").touch()
    script = """for id in $(leoronic_retry --same-files seven short); do
        leoronic_wait $id; leoronic_logs $id; done"""
    assert caller.check(script) == sums(files["a.in"], files["b"])


@pytest.mark.slow
def test_a_limit_that_the_user_sets_holds_beyond_a_twentieth_of_the_disk():
    script = """leoronic_run --name job 'head -c 6M /dev/urandom >r'
        mv r was; sleep 1; leoronic_get job && cmp r was"""
    with on_small_disk("home") as (node, _):
        node.stop()
        node.env["LEORONIC_COPY_LIMIT"] = "1G"
        node.start()
        code, _, err = node.sh(script)
        assert code == 0, err


@pytest.mark.slow
def test_a_map_that_copies_a_file_ends_on_a_disk_with_room_for_only_that():
    """The input, the result and all outputs would take 108 of 96 MiB."""
    script = """mkdir ../disk/work; cd ../disk/work; seq 9999999 | head -c 36M >big
        leoronic_map --name job --pipepart big --block 2M cat >out && cmp big out"""
    with on_small_disk("home") as (node, _):
        node.stop()
        node.env.update(LEORONIC_COPY_LIMIT="1G", LEORONIC_CORES="1")
        node.start()
        code, _, err = node.sh(script)
        assert code == 0, err
        code, _, err = node.sh("leoronic_get_output job >/dev/null")
        assert code == 1 and b"dropped to free disk space" in err, err
