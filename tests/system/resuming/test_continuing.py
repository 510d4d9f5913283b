"""Continuing a map converts no file twice. Each script here runs in a new shell."""

import os
import signal
import subprocess

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.large_data import SMALL_LIMIT, Gate, library
from tests.support.faults.small_disks import shrink_working_disk
from tests.support.helpers import until
from tests.support.tiers import extra

pytestmark = pytest.mark.slow
SETTINGS_OF_NODES = SMALL_LIMIT
SETUP = """echo 'for f; do echo x >>"$f"; done' >convert.sh; touch a.bin b.bin\n"""
EDIT = "echo '# edited' >>convert.sh\n"


def interrupt(caller, line, gate):
    """Press Ctrl-C once a task of a map is at a gate."""
    await_start = f"until test -e {caller.shared}/began; do sleep 0.05; done"
    caller.sh(f"set -m; {line} & {await_start}; kill -INT %1; wait")
    assert gate.starts


def let_end(caller, gate):
    gate.open()
    until("it has ended", lambda: set(caller.node.states().values()) == {"done"})


@pytest.mark.parametrize(
    "log",
    [">>night.log 2>&1", "2>&1 | tee -a night.log", "&>logs/$RANDOM", "2>>logs/errors"],
)
def test_the_log_of_a_map_is_no_input(caller, log):
    gate = Gate(caller)
    gate.open()
    (caller.folder / "s.sh").write_text(f"{gate.line}; echo $1; echo $1 >&2\n")
    resume = "leoronic_map --resume bash s.sh -- a b"
    caller.check("mkdir logs\n" + f"{resume} {log}\n" * 2 + resume)
    assert gate.starts == 2
    err = caller.sh("echo >>s.sh; " + resume)[2]
    assert gate.starts == 4 and "running 2 values again, because s.sh changed" in err


@in_ways(Way.LOCAL)
def test_a_log_that_the_line_names_is_an_input(caller):
    resume = "leoronic_map --resume 'wc -l <log; : {}' -- a >>log\n"
    assert caller.check(resume * 2 + "cat log").split() == ["0", "1"]


@pytest.mark.parametrize(
    "first, later",
    [
        ("bash convert.sh -- *.bin",) * 2,
        ("bash convert.sh -- *.bin", 'bash convert.sh -- "$PWD"/*.bin'),
        ("--max-args 2 bash convert.sh -- *.bin",) * 2,
        ("'bash convert.sh {}; : {#}' -- *.bin",) * 2,
        ("'bash convert.sh {1}; : {2}' ::: *.bin ::: 9",) * 2,
    ],
)
def test_a_result_is_not_converted_again_but_a_restored_file_is(caller, first, later):
    caller.check(f"{SETUP}leoronic_map {first}")
    resume = f"leoronic_map --resume {later}; cat *.bin"
    for change in EDIT + "touch 0.bin", ": >a.bin", EDIT:
        _, out, err = caller.sh(f"set -e; {change}\n{resume}")
        assert out == "x\n" * 3 and "already replaced" in err, err


@in_ways(Way.LOCAL)
def test_a_value_that_is_an_output_is_made_again_from_a_changed_one(caller):
    resume = "leoronic_map --resume cp ::: a :::+ b; cat b\n"
    assert caller.check(f"touch b; echo 1 >a; {resume}echo 2 >a; {resume}") == "1\n2\n"


@pytest.mark.parametrize("size", ["0", "2M"], ids=["copied", "in place"])
def test_a_failed_task_does_not_run_on_its_partial_result(caller, size):
    resume = "leoronic_map --resume bash convert.sh -- a.bin\n"
    caller.check(f"{SETUP}echo false >>convert.sh; truncate -s {size} a.bin")
    assert caller.sh(resume)[0] == 1
    out = caller.check(f"cat a.bin.1; sed -i /false/d convert.sh; {resume}cat a.bin")
    assert out.replace("\0", "") == "x\n" * 2


@pytest.mark.parametrize(
    "files, value", [("{}", "d/a"), ("{}/*", "d"), ("{}", "link"), ("{}", "SHARED/a")]
)
def test_an_interrupted_map_that_replaced_its_files_is_attached_to_once(
    caller, files, value
):
    common = caller.common_folder()
    gate, value = Gate(caller), value.replace("SHARED", str(common))
    line = f"leoronic_map '{gate.line}; bash convert.sh {files}; echo ran' -- {value}"
    show = f"; cat d/a {common}/a"
    caller.check(f"{SETUP}umask 0; mkdir d; touch d/a {common}/a; ln -s d/a link")
    interrupt(caller, line, gate)
    let_end(caller, gate)
    assert caller.check(line + show).split() == ["ran", "x"]
    assert caller.check(line + show).split() == ["ran", "x", "x"]


@in_ways(Way.FULL)
def test_an_interrupted_map_is_attached_to_while_its_results_arrive(caller):
    gate = Gate(caller)
    work = "bash convert.sh {}; mkdir -p many; seq -f many/%g 4000 | xargs touch"
    line = f"leoronic_map '{gate.line}; {work}' -- a.bin"
    caller.check(SETUP)
    interrupt(caller, line, gate)
    let_end(caller, gate)
    assert caller.check(line + "; cat a.bin; ls many | wc -l").split() == ["x", "4000"]
    assert gate.starts == 1


@in_ways(Way.FULL)
def test_an_interrupted_map_is_attached_to_if_its_result_is_lost(caller):
    gate = Gate(caller)
    work = "bash convert.sh {}; head -c 200M /dev/urandom >large"
    line = f"leoronic_map '{gate.line}; {work}' -- a.bin"
    caller.check(SETUP)
    interrupt(caller, line, gate)
    let_end(caller, gate)
    os.kill(caller.worker.pid, signal.SIGSTOP)
    try:
        caller.allow_home()
        code, out, err = caller.sh(line + " && cat a.bin")
        assert (code, out, len(caller.node.states())) == (0, "x\n", 1), err
    finally:
        os.kill(caller.worker.pid, signal.SIGCONT)
        caller.worker.stop()
        caller.start_worker()


@in_ways(Way.LOCAL)
@pytest.mark.parametrize("is_awaited", [False, True])
def test_a_restart_does_not_collect_a_job_but_a_wait_does(caller, is_awaited):
    gate = Gate(caller)
    line = f"leoronic_map --name job '{gate.line}; bash convert.sh {{}}' -- a.bin"
    caller.check(SETUP)
    interrupt(caller, line, gate)
    let_end(caller, gate)
    if is_awaited:
        caller.check("leoronic_wait job")
    caller.worker.stop()
    caller.start_worker()
    assert caller.check(line + "; cat a.bin") == "x\n" * (1 + is_awaited)


@in_ways(Way.PLAIN)
def test_any_other_interrupted_map_runs_again_once_it_has_ended(caller):
    gate = Gate(caller)
    line = f"leoronic_map '{gate.line}; date >{{}}.out' -- a"
    caller.check("echo yesterday >a.out")
    interrupt(caller, line, gate)
    let_end(caller, gate)
    assert "For the earlier output" in caller.sh(line)[2]
    assert "For the earlier output" not in caller.sh(line)[2]
    assert gate.starts == 3


@pytest.mark.parametrize("way", [Way.FULL, extra(Way.DIRECTORY), extra(Way.PLAIN)])
@pytest.mark.parametrize("is_in_place", [False, True], ids=["copied", "in place"])
def test_a_library_is_converted_as_by_a_local_loop_despite_everything(
    caller, is_in_place
):
    """The worker's disk fills, the map is interrupted, and a new shell continues it."""
    shrink_working_disk(caller, "size=16m")
    gate, local = Gate(caller), caller.top / "local"
    size = 400_000 if is_in_place else 1000
    library(caller.folder, [f"{name}.bin" for name in "abcdef"], size)
    (caller.folder / "convert.sh").write_text(
        f"""case $1 in [bd].bin) n=20M ;; f.bin) n=1; {gate.line} ;; *) n=1 ;; esac
        {{ head -c $n /dev/zero; cat "$1"; }} >"$1.tmp"; mv "$1.tmp" "$1"; echo "$1"
        """
    )
    subprocess.check_call(["cp", "-r", caller.folder, local])
    line = "leoronic_map %s bash convert.sh -- *.bin >>night.log 2>&1"
    interrupt(caller, line % "", gate)
    gate.open()
    states = caller.node.states
    until("all that fit are done", lambda: [*states().values()].count("done") == 4)
    why = "leoronic_why " + next(task for task, s in states().items() if s != "done")
    until("a disk has filled", lambda: "out of room" in caller.check(why))
    caller.check("leoronic_undrain")
    let_end(caller, gate)
    caller.check("for f in *.bin; do bash convert.sh $f; done", local)
    for script in line % "", line % "--resume", EDIT + line % "--resume":
        caller.check(script + "; diff -r -x night.log -x convert.sh . ../local")
    assert ("their input files alone" in caller.check("cat night.log")) == is_in_place
    caller.expect_ways(caller.way, Way.LOCAL)
