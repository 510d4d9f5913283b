"""What a task sees and leaves in a view, and in a plain workspace where it can."""

import os
import signal

import pytest

from records.ways import Way
from tests.support.clusters.every_way import VIEWS, in_ways
from tests.support.faults.lan_faults import send
from tests.support.helpers import children_of, until

pytestmark = pytest.mark.slow
with_outside_paths = in_ways(Way.FULL, Way.LOCAL)


@pytest.fixture
def work(caller):
    (caller.folder / ".unsent").write_text("old\n")
    (caller.folder / "show").write_text("cat .unsent\n")
    return caller.folder


@with_outside_paths
def test_a_later_job_sees_a_change_outside_the_directory(caller, work):
    script = "for n in 1 2 2; do echo $n >../x; leoronic_run 'cat $(echo ../)x'; done"
    assert caller.sh(script, work)[:2] == (0, "1\n2\n2\n")


@in_ways(Way.FULL)
def test_new_files_outside_come_home_and_are_listed_once(caller, work):
    script = (
        "mkdir ../out; leoronic_map 'echo {} >../out/{}' -- 1 2 3 4 5; cat ../out/*"
    )
    code, out, err = caller.sh(script, work)
    assert (code, out) == (0, "1\n2\n3\n4\n5\n"), err
    assert err.count("new outside this directory") == 1 and "and 2 more" in err


@with_outside_paths
def test_a_folder_that_is_merely_called_cache_gets_its_results(caller, work):
    script = "leoronic_run 'mkdir ../cache; echo x >../cache/x'; cat ../cache/x"
    assert caller.sh(script, work)[:2] == (0, "x\n")


@with_outside_paths
def test_a_later_step_sees_what_an_earlier_one_wrote_anywhere(caller, work):
    script = (
        "leoronic_add --name first 'echo a >../mid; echo b >b; echo c >b.idx' >&2\n"
        "leoronic_run --after first 'cat ../mid b; f=$(echo xdi.b | rev); cat $f'"
    )
    assert caller.sh(script, work)[:2] == (0, "a\nb\nc\n")


def test_a_file_that_changed_after_the_add_fails_the_task(caller, work):
    script = (
        f"leoronic_drain {caller.worker.address}\n"
        "id=$(leoronic_add 'sh show | wc -l'); echo new >.unsent\n"
        f"leoronic_undrain {caller.worker.address}; leoronic_wait $id"
    )
    code, _, err = caller.sh(script, work)
    assert code == 1 and ".unsent has changed since the task was added" in err


def test_a_task_sees_the_version_that_a_sibling_has_replaced(caller, work):
    (work / "write").write_text("echo new >.unsent\n")
    line = "if [ {} = 1 ]; then sh write; else sleep 2; sh show; fi"
    code, out, err = caller.sh(f"leoronic_map '{line}' -- 1 2; cat .unsent", work)
    assert (code, out) == (0, "old\nnew\n"), err


def test_resume_notices_a_change_in_a_fetched_file(caller, work):
    resume = "leoronic_map --resume 'sh show {}' -- 1\n"
    script = resume * 2 + "echo newer >.unsent\n" + resume
    assert caller.sh(script, work)[:2] == (0, "old\nnewer\n")


def test_resume_notices_a_change_in_a_folder_that_is_named_like_a_cache(caller, work):
    script = "mkdir .cache; echo 'cat .cache/r' >show\n"
    script += (
        "for n in 1 22; do echo $n >.cache/r; leoronic_map --resume sh show -- 1\n"
    )
    assert caller.check(script + "done", work) == "1\n22\n"


def test_resume_notices_a_change_in_a_file_that_another_job_has_fetched(caller, work):
    resume = "leoronic_map --resume 'sh show {}' -- 1\n"
    script = "leoronic_run sh show\n" + resume * 2 + "echo newer >.unsent\n" + resume
    assert caller.sh(script, work)[:2] == (0, "old\nold\nnewer\n")


@pytest.mark.parametrize(
    "line, reason",
    [
        ("cat $(echo yraid/.. | rev) | wc -c", "which is private"),
        ("echo >~/$(echo .lesshst); rm ../open", "may have moved"),
    ],
)
@in_ways(Way.FULL)
def test_what_a_view_may_not_do_moves_the_job_to_the_caller(caller, work, line, reason):
    caller.expect_ways(Way.LOCAL)
    (work.parent / "open").write_text("open")
    (work.parent / "diary").write_text("dear diary")
    (work.parent / "diary").chmod(0o600)
    script = (
        f"id=$(leoronic_add '{line}')\n"
        "until leoronic_why $id | grep -q 'was void'; do sleep 0.1; done\n"
        "leoronic_undrain; leoronic_wait $id; code=$?; leoronic_drain; exit $code"
    )
    code, _, err = caller.sh(script, work)
    assert code == 0 and "the job was moved to" in err and reason in err, err
    assert (work.parent / "open").exists() == ("private" in reason)


def test_a_task_adds_tasks_that_use_its_view(caller, work):
    if caller.way is not Way.FULL:
        caller.expect_ways(caller.way, Way.PLAIN)  # the inner task's
    inner = (
        "source leoronic_utilities; leoronic_run 'sh show | wc -l >count'; cat count"
    )
    code, out, err = caller.sh('leoronic_run "$1"'.replace("$1", inner), work)
    assert (code, out, (work / "count").read_text()) == (0, "1\n", "1\n"), err


def test_output_and_errors_keep_their_order_in_one_pipe(caller, work):
    script = "leoronic_run 'echo a; echo b >&2; echo c' 2>&1"
    assert caller.sh(script, work)[:2] == (0, "a\nb\nc\n")


@in_ways(*VIEWS)
def test_a_run_whose_server_is_killed_does_not_count(caller, work):
    began, gate = caller.shared / "began", caller.shared / "gate"
    (work / "slow").write_text(
        f"echo >>{began}; until [ -e {gate} ]; do sleep 0.05; done; sh show | wc -l\n"
    )
    task = caller.sh("leoronic_add sh slow", work)[1].strip()
    until("it runs", began.exists)
    send(children_of(caller.worker.pid, b"view_server"), signal.SIGKILL)
    gate.touch()
    script = f"leoronic_wait {task} && leoronic_get_output {task}"
    assert caller.sh(script, work)[:2] == (0, "1\n")
    assert began.read_text() == "\n\n"


@in_ways(*VIEWS)
def test_each_run_has_a_root_of_its_own_that_ends_with_it(caller, work):
    """It belongs to a thread of the parent, which forks no copy of itself."""
    line = (
        ": {}; thread=${LEORONIC_VIEW_ROOT#/proc/}; thread=${thread%/root}; "
        "[ -d /proc/$PPID/task/$thread ] && echo $LEORONIC_VIEW_ROOT"
    )
    code, out, err = caller.sh(f"leoronic_map '{line}' -- {{1..8}}", work)
    assert (code, len(set(out.split()))) == (0, 8), err
    assert not any(map(os.path.exists, out.split()))


@with_outside_paths
def test_a_name_that_a_closed_folder_lacks_is_absent(caller, work):
    (work / "look").write_text(
        "for path in .config/sound/client.conf .config/sound/sub/a/b .aws/config \\\n"
        "    .config/sound/link unlisted/x .config/sound/sub\n"
        "do cat ~/$path 2>&1 | sed 's/.*: //'; done\n"
    )
    local = caller.check(
        "mkdir -p ~/.config/sound/sub; ln -s nowhere ~/.config/sound/link\n"
        "chmod 700 ~/.config/sound; mkdir ~/.aws; mkdir -m 311 ~/unlisted; sh look"
    )
    assert caller.check("leoronic_run --retries 0 sh look\n" * 2) == local * 2
    (work / "look").write_text("ln -sf /tmp/socket ~/.config/sound/link")
    code, _, err = caller.sh("leoronic_run --retries 0 sh look")
    assert code == 0 and "dropped" not in err, err


def test_a_line_that_uses_access_times_has_the_real_ones(caller):
    caller.check("mkdir d; echo a | tee d/a d/new >.b; touch -d @5 d/a .b")
    caller.check("leoronic_undrain; leoronic_run 'find d -atime +30 -delete'")
    (caller.folder / "s").write_text("unlink grep { -A $_ > 30 } qw(d/new .b)")
    script = "MY_TOKEN=x leoronic_run perl s .b; find -type f | sort"
    assert caller.check(script) == "./d/new\n./s\n"
    caller.expect_ways(Way.DIRECT)


def test_the_directory_is_one_file_system(caller):
    folders = "d .e ../f" if caller.way.has_callers_programs else "d .e"
    (caller.folder / "s").write_text(f"""
        echo new >d/new; du -sxbm {folders}; cp -ax {folders} d2; find d2 | sort
        tar -c --one-file-system {folders} | tar -t | sort
        for d in {folders}; do find $d -printf '%D\\n' | uniq | wc -l; done
    """)
    caller.check(f"for d in {folders}; do mkdir -p $d/s; seq 200000 >$d/s/a; done")
    local = caller.check("seq 900000 >d/b; mkdir d2; sh s; rm -r d/new d2/* d2/.e")
    assert caller.check("leoronic_run sh s d") == local


def test_the_results_of_an_earlier_task_are_distinct_files(caller):
    script = """id=$(leoronic_add 'mkdir -p a/b/c; echo 1 >a/b/x; echo 2 >a/b/y; : >z')
    leoronic_run --after $id 'cat z; find $(echo A | tr A a) -printf "%i\\n"'"""
    assert len(set(caller.check(script).split())) == 5
