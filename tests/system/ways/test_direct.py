"""Runs in the real directory: when a job gets them, and that none is ever repeated."""

import json
import shlex

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.nodes import Member
from tests.support.helpers import CHECKOUT, copy_program, until
from tests.support.versions.updates import newer_version

pytestmark = pytest.mark.medium

GATED = "echo half >>log; until [ -e gate ]; do sleep 0.05; done; echo whole >>log"


@pytest.fixture
def node():
    """A machine without views, on which a line with .. runs directly."""
    with Member(env={"LEORONIC_VIEW": "off", "LEORONIC_CORES": "3"}) as started:
        started.work = started.top / "project" / "work"
        started.work.mkdir(parents=True)
        yield started


def sh(node, script, **more):
    code, out, err = node.sh(script, cwd=node.work, **more)
    return code, out.decode(), err.decode()


def start_gated(node, options=""):
    task = sh(node, f"leoronic_add --direct {options} {shlex.quote(GATED)}")[1].strip()
    until("it has begun", (node.work / "log").exists)
    return task


def test_with_direct_tasks_run_side_by_side_and_see_each_others_files(node):
    line = "touch {}; until [ -e a -a -e b ]; do sleep 0.05; done; pwd; rm -f old"
    script = f"touch old; leoronic_map --direct '{line}' -- a b; ls"
    assert sh(node, script) == (0, f"{node.work}\n" * 2 + "a\nb\n", "")


def test_otherwise_direct_runs_take_turns_in_the_order_of_a_loop(node):
    line = "echo {} >../scratch; sleep 0.1; cat ../scratch >>all"
    code, out, err = sh(node, f"touch all; leoronic_map '{line}' -- 1 2 3 4 && cat all")
    assert (code, out) == (0, "1\n2\n3\n4\n"), err


def test_a_direct_run_has_the_callers_variables_mask_and_input(node):
    line = "cat; echo $A $B; umask"
    script = f"umask 027; echo in | A=1 leoronic_run --direct --env B=2 '{line}'"
    assert sh(node, script) == (0, "in\n1 2\n0027\n", "")


@pytest.mark.parametrize(
    "option", ["--results x", "--no-results", "--no-send", "--programs any", "--race"]
)
def test_an_option_that_needs_another_way_is_refused_with_direct(node, option):
    code, _, err = sh(node, f"leoronic_run --direct {option} touch ran")
    assert code == 2 and f"does not work with {option.split(' x')[0]}" in err
    assert node.rows() == []


def test_a_job_that_may_not_run_directly_fails_with_the_reason(node):
    for line, expected in ("cat ../conf", 1), ("pwd >where", 1), ("find -atime 1", 2):
        script = f"echo 1 >../conf; leoronic_run --results where '{line}'"
        code, out, err = sh(node, script)
        assert (code, out) == (expected, ""), err
        assert "cannot run directly: it has --results" in err
    assert list(node.work.iterdir()) == []


@pytest.mark.parametrize("edit", ["echo newer >in", "rm in"])
def test_it_does_not_begin_on_an_input_that_the_user_has_changed(node, edit):
    script = f"""echo old >in; leoronic_drain; leoronic_add 'cat in >../out'
        sleep 0.1; {edit}; leoronic_undrain; leoronic_wait"""
    code, _, err = sh(node, script)
    assert code == 1 and "in has changed or gone since the task was added" in err
    assert not (node.work.parent / "out").exists()


def test_a_truncation_that_another_task_has_only_begun_is_not_the_users(node):
    """The kernel sets the size first, and the times after it has freed the blocks."""
    script = """mkdir d; for i in {1..90}; do head -c 99K /dev/urandom >d/$i; done
        sync d/*; leoronic_map --direct ': >d/{}; test -d d' -- {1..90} && cat d/*"""
    code, out, err = sh(node, script)
    assert (code, out) == (0, ""), err


def test_the_changes_of_other_tasks_are_not_taken_for_the_users(node):
    script = """echo 0 >log; leoronic_drain
        leoronic_add --name a 'echo 1 >>log'
        leoronic_add --name b --after a --direct 'echo 2 >>log'
        leoronic_add --name c --after b 'echo 3 >>log'
        leoronic_undrain; leoronic_wait"""
    assert sh(node, script)[0] == 0
    assert (node.work / "log").read_text() == "0\n1\n2\n3\n"


@in_ways(Way.FULL)
def test_a_step_after_a_direct_job_sees_what_that_has_done(caller):
    script = """echo old >gone; leoronic_add --name a --direct 'rm gone; seq 1 >new' >&2
        leoronic_add --name b --after a 'cat * 2>&-' >&2
        leoronic_undrain >&2; leoronic_wait b; leoronic_get_output b"""
    assert caller.check(script) == "1\n"
    caller.expect_ways(Way.DIRECT)


@in_ways(Way.FULL)
def test_a_step_or_a_retry_after_the_end_of_a_direct_job_runs_elsewhere(caller):
    script = """leoronic_add --name a --direct 'seq 1 >new' >&2
        leoronic_add --name b --after a 'cat new ok' >&2
        leoronic_undrain >&2; leoronic_wait b; touch ok; leoronic_drain >&2
        leoronic_wait $(leoronic_retry b); leoronic_run --after a cat new"""
    assert caller.sh(script)[:2] == (0, "1\n")
    caller.expect_ways(Way.DIRECT, Way.FULL)


@pytest.mark.parametrize("end", ["stop", "kill9"])
def test_it_fails_if_its_node_stops_and_does_not_run_again(node, end):
    task = start_gated(node)
    getattr(node, end)()
    (node.work / "gate").touch()
    node.start()
    code, _, err = sh(node, "leoronic_wait " + task)
    assert code == 1 and "its node stopped; it ran directly, so files may be" in err
    assert (node.work / "log").read_text().count("half") == 1


def test_a_machine_that_is_too_small_fails_it_with_the_reason(node):
    code, _, err = sh(node, "leoronic_run --direct -c 4 true")
    assert code == 1 and "(cores: needs 4, 3 there): it has --direct" in err


@pytest.mark.slow
def test_an_update_waits_for_it(tmp_path):
    node = Member()
    node.program = copy_program(node.top / "program", CHECKOUT)
    new = newer_version(tmp_path / "new")
    with node:
        node.work = node.directory
        task = start_gated(node)
        script = f"""leoronic_update {shlex.quote(str(new))} >told 2>&1 &
            until grep -q "waiting for {task}" told; do sleep 0.1; done
            touch gate; wait $! && leoronic_wait {task} && cat log"""
        assert sh(node, script, timeout=200)[:2] == (0, "half\nwhole\n")


def test_an_update_does_not_wait_for_a_node_that_need_not_restart(node):
    start_gated(node)
    statuses = json.loads(node.ask("_ask", "update_status")[1])
    assert statuses == [{"ticket": "", "problem": ""}]


# --- continuing a direct job ----------------------------------------------------------


@pytest.mark.parametrize(
    "line, result",
    [
        ("--direct 'cp {} {}.out'", "a.out"),
        ("--direct 'cp {} small'", "small/a"),
        ("'cat ../empty {} >small/{}.txt'", "small/a.txt"),
    ],
)
def test_an_edited_result_stays_and_gets_a_backup_once_the_input_changes(
    node, line, result
):
    resume = f"leoronic_map --resume {line} -- a b"
    script = f"""mkdir small; touch ../empty b; echo first >a; {resume}
        echo edit >{result}; {resume}; cat {result}
        echo second >a; {resume}; echo third >a; {resume}; cat {result}*"""
    code, out, err = sh(node, script)
    assert (code, out.split()) == (0, ["edit", "third", "edit"]), err
    assert f"leoronic: {result} was replaced; the previous version is in" in err
    assert "skipping 2 values" in err and err.count("skipping 1 value") == 2


@pytest.mark.parametrize(
    "line, value",
    [
        ("echo x >>{}", "d/a"),
        ("sed -i \\$ax {}", "d/a"),
        ("echo x >>{}", "link"),
        ("for f in {}/*; do echo x >>$f; done", "d"),
        ("echo x >>d/a; : {}", "1"),
    ],
)
def test_no_value_runs_again_on_what_it_has_changed(node, line, value):
    resume = f"leoronic_map --resume --direct '{line}' -- {value}"
    script = f"mkdir d; echo 0 >d/a; ln -s d/a link; {resume}; {resume}; cat d/a"
    assert sh(node, script)[:2] == (0, "0\nx\n")


def test_a_value_runs_again_if_another_job_has_changed_its_input(node):
    resume = "leoronic_map --resume --direct 'cp {} {}.out' -- a"
    script = f"""echo 1 >a; {resume}; leoronic_run --direct 'echo 2 >a'; {resume}
        cat a.out; rm a.out; {resume.replace("resume", "remake")}; cat a.out*"""
    assert sh(node, script)[:2] == (0, "2\n2\n")


def test_a_value_does_not_run_on_the_partial_result_of_its_failed_task(node):
    resume = "leoronic_map --resume --direct 'echo x >>{}; false' -- a"
    code, out, err = sh(node, f"echo 0 >a; {resume}; {resume} || cat a")
    assert out == "0\nx\n" and "Restore it from your own backup" in err


# --- what a copy at home would get wrong ----------------------------------------------


def test_a_copy_that_may_write_outside_runs_directly_and_only_once(node):
    log = shlex.quote(str(node.top / "log"))
    code, _, err = sh(node, f'leoronic_run "echo once >>{log}; pwd"')
    assert code == 0, err
    assert (node.top / "log").read_text() == "once\n"


@pytest.mark.parametrize(
    "script",
    [
        'echo "echo 1 >${PWD@Q}/n; cat n" >s.sh; leoronic_run sh s.sh',
        "echo \"$PWD/n\" >list; leoronic_run 'xargs -I% touch % <list; ls n | wc -l'",
        "leoronic_run 'ln -s \"$(pwd)\"/n link; echo 1 >n'; cat link",
    ],
)
def test_the_real_path_leads_to_the_tasks_own_files(node, script):
    assert sh(node, script)[:2] == (0, "1\n")


UP = "$(echo :: | tr : .)"  # The add cannot see where this leads.


@pytest.mark.parametrize("options", ["", "--programs any"])
@pytest.mark.parametrize(
    "line",
    [
        f"cat {UP}/conf",
        f"cat {UP}/{UP}/project/data/rate",
        f"test -d {UP}/data && echo 9",
        f"cp -a {UP}/conf c; cat c",
        f"tar cC {UP} conf | tar xO",
        f"echo 9 >n; mv n {UP}/new; cat {UP}/new",
        f"rm {UP}/conf; echo 9",
    ],
)
def test_a_computed_path_above_leads_to_the_real_files(node, options, line):
    prepare = "mkdir ../data; echo 9 | tee ../conf >../data/rate"
    code, out, err = sh(node, f"{prepare}; leoronic_run {options} '({line}) 2>&-; :'")
    assert (code, out) == (0, "9\n") and "directly" in err, err
    assert (node.work.parent / "conf").exists() != line.startswith("rm")


@pytest.mark.parametrize("size", [1, 100_000], ids=["short", "long"])
def test_what_a_copy_prints_after_it_has_looked_above_is_not_passed_on(node, size):
    line = f"cat {UP}/conf 2>&- || {{ seq {size}; sleep 20; }}"
    code, out, err = sh(node, f"echo 9 >../conf; leoronic_run '{line}'")
    assert (code, out) == (0, "9\n"), err


def test_a_name_that_is_not_above_leaves_a_job_in_its_copies(node):
    line = f"test -e {UP}/absent || echo ${{PWD##*/}} {{}}"
    code, out, err = sh(node, f"leoronic_map '{line}' -- 1 2")
    assert (code, out, err) == (0, "work 1\nwork 2\n", "")


def test_with_any_programs_a_task_at_home_still_prints_the_real_path(node):
    assert sh(node, "leoronic_run --programs any pwd")[:2] == (0, f"{node.work}\n")


# --- a standard input that is not sent ------------------------------------------------


@pytest.mark.parametrize(
    "call",
    [
        "run wc -l",
        "run 'read -r line; echo \"[$line]\" >out'",
        "run --direct 'cat /dev/stdin | wc -l'",
        "map 'head -1; : {}' -- 1",
    ],
)
def test_a_task_that_reads_an_input_which_was_not_sent_fails(node, call):
    code, out, err = sh(node, f"seq 3 >three; {{ true; leoronic_{call}; }} <three")
    assert (code, out) == (1, "") and "To send it, add -i; to give the task" in err
    assert not (node.work / "out").exists()


def test_a_task_that_does_not_read_it_leaves_it_to_the_script(node):
    script = "seq 2 >two; { leoronic_run echo 0; leoronic_run -n wc -l; cat; } <two"
    assert sh(node, script) == (0, "0\n0\n1\n2\n", "")
