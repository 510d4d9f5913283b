"""Short tasks share a range, and yet each ends on its own.

Only the tasks in the middle of a map are sure to be in a range, so the unusual one is
number 40 of 80. A task's LEORONIC_VIEW_ROOT tells which mount it has had.
"""

import os

import pytest

from records.ways import Way
from tests.support.clusters.distant_worker import distant_cluster
from tests.support.clusters.every_way import in_ways
from tests.support.helpers import until

pytestmark = pytest.mark.slow
at_home = in_ways(Way.LOCAL)
COUNT, ODD = 80, 40
NUMBERS = [str(n) for n in range(1, COUNT + 1)]


def run_map(caller, usual, odd=":", options=""):
    """Return the exit code, the lines and stderr of a map with one odd task."""
    line = f"if [ {{}} = {ODD} ]; then {odd}; else {usual}; fi"
    script = f'leoronic_map {options} "$LINE" -- {{1..{COUNT}}}'
    code, out, err = caller.sh(script, env={"LINE": line})
    return code, out.splitlines(), err


def others():
    return [each for each in NUMBERS if each != str(ODD)]


def test_each_task_has_its_own_id_output_exit_code_and_results(caller):
    (caller.folder / "out").mkdir()
    line = "echo {} $LEORONIC_TASK_ID $LEORONIC_ATTEMPT; echo e{} >&2; "
    line += "echo {} >out/{}; mkdir -p d{}/e; echo {} >d{}/e/f; (({} % 10))"
    code, lines, err = run_map(caller, line, line)
    numbers, ids, attempts = zip(*map(str.split, lines))
    assert (code, list(numbers), set(attempts)) == (1, NUMBERS, {"1"}), err
    rows = {row["id"]: row for row in caller.node.rows()}
    for number, name in zip(numbers, ids):
        assert rows[name]["exit"] == number.endswith("0")
        assert f"e{number}\n" in err
        for path in f"out/{number}", f"d{number}/e/f":
            assert (caller.folder / path).read_text() == number + "\n"
    assert len(set(ids)) == COUNT


@at_home
@pytest.mark.parametrize(
    "odd, options, cause",
    [
        ("sleep 60", "--timeout 1", "time-out after 1s"),
        ("kill -SEGV $$", "", "signal SEGV"),
        ("kill $PPID; sleep 60", "", "its parent process received signal TERM"),
        ("kill -KILL $PPID; sleep 60", "", "its parent process received signal KILL"),
    ],
)
def test_a_task_that_is_stopped_fails_alone(caller, odd, options, cause):
    code, lines, err = run_map(caller, "echo {}", odd, options)
    assert (code, lines) == (1, others()) and cause in err, err
    assert f"1 of {COUNT} tasks failed" in err


@at_home
def test_much_output_and_a_process_that_is_left_stay_with_their_task(caller):
    odd = "seq 100000; { sleep 0.2; echo late; } & :"
    code, lines, err = run_map(caller, "echo {}", odd)
    own = [*map(str, range(1, 100001)), "late"]
    assert (code, lines) == (0, [*NUMBERS[: ODD - 1], *own, *NUMBERS[ODD:]]), err


@at_home
def test_nothing_waits_behind_a_long_task_and_each_starts_once(caller):
    log = caller.shared / "log"
    odd = f"until (($(wc -l <{log}) == {COUNT - 1})); do sleep 0.05; done"
    assert run_map(caller, f"echo {{}} >>{log}", odd, "--timeout 60")[0] == 0
    assert sorted(log.read_text().split(), key=int) == others()


@at_home
def test_a_task_that_adds_a_task_has_no_successor_in_its_view(caller):
    usual = "echo $LEORONIC_VIEW_ROOT"
    odd = f". leoronic_utilities; leoronic_get_tags >/dev/null; {usual}"
    code, roots, err = run_map(caller, usual, odd)
    assert code == 0 and roots[ODD - 1] not in roots[ODD:], err


@at_home
def test_a_tool_that_starts_without_bash_gives_the_same_result(caller):
    script = """for n in {1..80}; do echo $n >$n; done; echo x >'a b'
        values=({1..39} 'a b' absent {40..80})
        leoronic_map 'wc -c {}' -- "${values[@]}" >../ours 2>../errors
        for each in "${values[@]}"; do wc -c "$each"; done 2>/dev/null | cmp - ../ours
        grep -c 'wc: absent: No such file' ../errors"""
    code, out, err = caller.sh(script)
    assert code == 0 and int(out) >= 1, err
    assert not err


def test_a_mount_by_a_task_of_root_ends_with_that_task(tmp_path_factory):
    if os.geteuid():
        pytest.skip("needs root")
    with distant_cluster(tmp_path_factory, first=105, views=True) as cluster:
        folder = cluster.top / "work"
        (folder / "d").mkdir(parents=True)
        (folder / "d/a").write_text("a\n")
        line = f"set $(echo d); if [ {{}} = {ODD} ]; then mount -t tmpfs x $1; "
        line += "else ls $1; fi"
        script = f"leoronic_map '{line}' -- {{1..{COUNT}}}"
        code, out, err = cluster.home.sh(script, cwd=folder)
        assert (code, out) == (0, b"a\n" * (COUNT - 1)), err


def test_cancelling_keeps_the_tasks_that_have_finished_in_a_range(caller):
    """The odd task has the job cancelled, while its range holds the earlier ends."""
    log, alarm = caller.shared / "log", caller.shared / "alarm"
    os.mkfifo(str(alarm))
    alarm.chmod(0o666)
    line = f"if [ {{}} = {ODD} ]; then echo $PPID odd >>{log}; echo $PPID >{alarm}; "
    line += f"sleep 60; else echo {{}} >r{{}}; echo $PPID {{}} >>{log}; fi"
    parent = caller.check(
        f"leoronic_map --no-wait --name cut '{line}' -- {{1..300}} >/dev/null\n"
        f"cat {alarm}; leoronic_cancel cut; ! leoronic_wait cut >/dev/null"
    ).strip()
    ran = map(str.split, log.read_text().split(f"{parent} odd")[0].splitlines())
    before = {f"r{number}" for pid, number in ran if pid == parent}
    results = set(os.listdir(str(caller.folder)))
    assert before <= results and f"r{ODD}" not in results
    assert set(caller.node.states().values()) == {"done", "deleted"}

    def is_delivered():  # The end of a task on another core may cross the cancellation.
        done = {f"r{r['value']}" for r in caller.node.rows() if r["state"] == "done"}
        return done == set(os.listdir(str(caller.folder)))

    until("exactly the tasks that are done have results", is_delivered)


def test_find_and_map_pass_over_the_workspaces_of_a_running_job(caller):
    (caller.folder / "a.jpg").write_text("a")
    started = caller.shared / "started"
    caller.check(f"leoronic_add 'cp a.jpg b.jpg; touch {started}; sleep 60'")
    until("the task runs", started.exists)
    assert caller.worker.sh("ls") == (0, b"", b"")
    code, found, err = caller.worker.sh("find \"$PWD\" -name '*.jpg'")
    assert (code, err) == (0, b"") and b"b.jpg" in found
    code, out, err = caller.sh("leoronic_map cat", stdin=found + b"a.jpg\n")
    assert (code, out) == (0, "a") and "skipping" in err
