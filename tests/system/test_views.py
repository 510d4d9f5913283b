"""What a task sees and leaves in a view, on a node that lacks the user's files."""

import os
import signal
import tempfile
from pathlib import Path

import pytest

from tests.support.distant_worker import distant_cluster
from tests.support.helpers import children_of, until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with distant_cluster(tmp_path_factory, first=107, views=True) as started:
        yield started


@pytest.fixture
def work(cluster):
    top = Path(tempfile.mkdtemp(dir=str(cluster.top)))
    top.chmod(0o755)
    (top / "work").mkdir()
    (top / "work/.unsent").write_text("old\n")
    (top / "work/show").write_text("cat .unsent\n")
    return top / "work"


def test_a_later_job_sees_a_change_outside_the_directory(cluster, work):
    script = "for n in 1 2 2; do echo $n >../x; leoronic_run 'cat $(echo ../)x'; done"
    assert cluster.sh(script, work)[:2] == (0, "1\n2\n2\n")


def test_new_files_outside_come_home_and_are_listed_once(cluster, work):
    script = (
        "mkdir ../out; leoronic_map 'echo {} >../out/{}' -- 1 2 3 4 5; cat ../out/*"
    )
    code, out, err = cluster.sh(script, work)
    assert (code, out) == (0, "1\n2\n3\n4\n5\n"), err
    assert err.count("new outside this directory") == 1 and "and 2 more" in err


def test_a_folder_that_is_merely_called_cache_gets_its_results(cluster, work):
    script = "leoronic_run 'mkdir ../cache; echo x >../cache/x'; cat ../cache/x"
    assert cluster.sh(script, work)[:2] == (0, "x\n")


def test_a_later_step_sees_what_an_earlier_one_wrote_anywhere(cluster, work):
    script = (
        "leoronic_add --name first 'echo a >../mid; echo b >b; echo c >b.idx' >&2\n"
        "leoronic_run --after first 'cat ../mid b; f=$(echo xdi.b | rev); cat $f'"
    )
    assert cluster.sh(script, work)[:2] == (0, "a\nb\nc\n")


def test_a_file_that_changed_after_the_add_fails_the_task(cluster, work):
    script = (
        f"leoronic_drain {cluster.worker.address}\n"
        "id=$(leoronic_add 'sh show | wc -l'); echo new >.unsent\n"
        f"leoronic_undrain {cluster.worker.address}; leoronic_wait $id"
    )
    code, _, err = cluster.sh(script, work)
    assert code == 1 and ".unsent has changed since the task was added" in err


def test_a_task_sees_the_version_that_a_sibling_has_replaced(cluster, work):
    (work / "write").write_text("echo new >.unsent\n")
    line = "if [ {} = 1 ]; then sh write; else sleep 2; sh show; fi"
    code, out, err = cluster.sh(f"leoronic_map '{line}' -- 1 2; cat .unsent", work)
    assert (code, out) == (0, "old\nnew\n"), err


def test_resume_notices_a_change_in_a_fetched_file(cluster, work):
    resume = "leoronic_map --resume 'sh show {}' -- 1\n"
    script = resume * 2 + "echo newer >.unsent\n" + resume
    assert cluster.sh(script, work)[:2] == (0, "old\nnewer\n")


@pytest.mark.parametrize(
    "line, reason",
    [
        ("cat $(echo yraid/.. | rev) | wc -c", "which is private"),
        ("rm ../open", "outside"),
    ],
)
def test_what_a_view_may_not_do_moves_the_job_to_the_caller(
    cluster, work, line, reason
):
    (work.parent / "open").write_text("open")
    (work.parent / "diary").write_text("dear diary")
    (work.parent / "diary").chmod(0o600)
    script = (
        f"id=$(leoronic_add '{line}')\n"
        "until leoronic_why $id | grep -q 'was void'; do sleep 0.1; done\n"
        "leoronic_undrain; leoronic_wait $id; code=$?; leoronic_drain; exit $code"
    )
    code, _, err = cluster.sh(script, work)
    assert code == 0 and "the job was moved to" in err and reason in err, err
    assert (work.parent / "open").exists() == (reason != "outside")


def test_a_task_adds_tasks_that_use_its_view(cluster, work):
    inner = (
        "source leoronic_utilities; leoronic_run 'sh show | wc -l >count'; cat count"
    )
    code, out, err = cluster.sh('leoronic_run "$1"'.replace("$1", inner), work)
    assert (code, out, (work / "count").read_text()) == (0, "1\n", "1\n"), err


def test_output_and_errors_keep_their_order_in_one_pipe(cluster, work):
    script = "leoronic_run 'echo a; echo b >&2; echo c' 2>&1"
    assert cluster.sh(script, work)[:2] == (0, "a\nb\nc\n")


def test_a_run_whose_server_is_killed_does_not_count(cluster, work, tmp_path):
    began, gate = tmp_path / "began", tmp_path / "gate"
    (tmp_path / "something").touch()
    (work / "slow").write_text(
        f"echo >>{began}; until [ -e {gate} ]; do sleep 0.05; done; sh show | wc -l\n"
    )
    task = cluster.sh("leoronic_add sh slow", work)[1].strip()
    until("it runs", began.exists)
    (server,) = children_of(cluster.worker.pid, b"view_server")
    os.kill(server, signal.SIGKILL)
    gate.touch()
    script = f"leoronic_wait {task} && leoronic_get_output {task}"
    assert cluster.sh(script, work)[:2] == (0, "1\n")
    assert began.read_text() == "\n\n"


def test_each_run_has_a_root_of_its_own_that_ends_with_it(cluster, work):
    """It belongs to a thread of the parent, which forks no copy of itself."""
    line = (
        ": {}; thread=${LEORONIC_VIEW_ROOT#/proc/}; thread=${thread%/root}; "
        "[ -d /proc/$PPID/task/$thread ] && echo $LEORONIC_VIEW_ROOT"
    )
    code, out, err = cluster.sh(f"leoronic_map '{line}' -- {{1..8}}", work)
    assert (code, len(set(out.split()))) == (0, 8), err
    assert not any(map(os.path.exists, out.split()))
