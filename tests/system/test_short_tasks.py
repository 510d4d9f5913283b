"""Short tasks share a view, and yet each is on its own.

Only the tasks in the middle of a map are sure to be in a range, so the unusual one is
number 40 of 80. A task's LEORONIC_VIEW_ROOT tells which mount it has had.
"""

import os
from collections import Counter

import pytest

from records.ways import Way
from tests.support.distant_worker import distant_cluster
from tests.support.every_way import in_ways

pytestmark = pytest.mark.slow
in_batches = in_ways(Way.FULL, Way.LOCAL)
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


@in_batches
def test_tasks_share_a_mount_and_see_no_trace_of_each_other(caller):
    caller.check("mkdir out; echo old >out/in; touch -d @5 out")
    line = "echo $LEORONIC_VIEW_ROOT $(ls -A . out) $(stat -c %Y out); "
    line += "touch {} out/{}; mkdir d{}"
    code, lines, err = run_map(caller, line, line)
    roots, seen = zip(*(each.split(" ", 1) for each in lines))
    assert (code, set(seen)) == (0, {".: out out: in 5"}), err
    assert max(Counter(roots).values()) >= 4


@in_batches
@pytest.mark.parametrize(
    "change",
    [
        "echo new >>a; echo new >>d/b",
        "rm a; mv d e",
        "chmod 700 d .",
        "rm -r d; mkdir d; ln -s a l",
    ],
)
def test_no_task_sees_what_a_sibling_has_done_to_the_inputs(caller, change):
    caller.check("mkdir d; echo a >a; echo b >d/b; cp -a . ../local")
    line = "echo $(cat a d/b; stat -c %a . d; ls)"
    code, lines, err = run_map(caller, line, change, "--mirror")
    assert (code, lines) == (0, ["a b 755 755 a d"] * (COUNT - 1)), err
    caller.check(f"(cd ../local; {change}); diff -r . ../local >&2")


@in_batches
def test_code_can_rename_a_folder_that_was_sent_whole(caller):
    caller.check("mkdir d; seq 300 | split -l 1 - d/")
    odd = """perl -e 'rename "d", "e"'"""  # It would ignore a failure.
    assert run_map(caller, ":", odd, "--send d")[0] == 0
    assert len(os.listdir(caller.folder / "e")) == 300


@in_batches
def test_only_the_task_that_lacked_something_is_void(caller):
    log = caller.shared / "log"
    caller.check("echo old >.unsent")
    worker = caller.worker.address
    line = f"echo {{}} >>{log}; [ {{}} != {ODD} ] || cat $(echo tnesnu. | rev)"
    code, _, err = caller.sh(
        f"leoronic_drain {worker}; leoronic_map --no-wait --name j '{line}' -- "
        f"{{1..{COUNT}}}; echo new >.unsent; leoronic_undrain {worker}; leoronic_wait j"
    )
    assert code == 1 and ".unsent has changed since the task was added" in err
    assert list(caller.node.states().values()).count("failed") == 1
    assert sorted(log.read_text().split(), key=int) == NUMBERS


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
