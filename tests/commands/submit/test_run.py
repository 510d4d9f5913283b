"""run, add and map: files are sent and results are delivered, despite crashes."""

import os
import signal
import subprocess

import pytest

from tests.support.clusters.nodes import Cluster, await_component, until
from tests.support.clusters.real_ghosts import GhostCluster
from tests.support.helpers import PATIENCE_S, copy_program


@pytest.fixture(scope="module")
def cluster():
    with Cluster(3, first=61) as cluster:
        yield cluster


@pytest.fixture
def user(cluster, tmp_path):
    """Return a function that runs a script and returns its code, stdout and stderr."""

    def call(script, node=0, **more):
        code, out, err = cluster.nodes[node].sh(script, cwd=tmp_path, **more)
        return code, out.decode(), err.decode()

    yield call
    cluster.reset()


def names(folder):
    return sorted(str(path.relative_to(folder)) for path in folder.rglob("*"))


def test_a_command_runs_as_if_it_ran_here(user):
    assert user("leoronic_run 'echo out; echo err >&2; exit 3'") == (
        3,
        "out\n",
        "err\n",
    )
    assert user("leoronic_run echo 'a  b' '$HOME' \"it's\"")[1] == "a  b $HOME it's\n"
    assert user("leoronic_run 'printf \"\\0\\377\" | wc -c; kill -9 $$'")[:2] == (
        137,
        "2\n",
    )
    code, _, err = user("leoronic_run --timeout 1 sleep 9")
    assert code and "time-out after 1s" in err


def test_files_are_sent_and_new_or_changed_ones_are_delivered(cluster, user, tmp_path):
    (tmp_path / "in").mkdir()
    (tmp_path / "in" / "a b.txt").write_text("pear\napple\n")
    (tmp_path / "run.sh").write_text('sort "$1" > sorted; mkdir new; date > new/when')
    far = cluster.addresses[1]
    line = (
        "leoronic_run --on %s 'bash ./run.sh \"in/a b.txt\"; sed -i s/e/E/ run.sh; ls'"
    )
    code, out, err = user(line % far)
    assert (code, out) == (0, "in\nnew\nrun.sh\nsorted\n")
    assert err == "leoronic: sends run.sh, in/a b.txt, ./ (57 bytes)\n"
    assert names(tmp_path) == [
        *("in", "in/a b.txt", "new", "new/when", "run.sh", "sorted")
    ]
    assert (tmp_path / "sorted").read_text() == "apple\npear\n"
    assert (tmp_path / "run.sh").read_text().startswith('sort "$1" > sortEd')
    until(
        "no workspace is left",
        lambda: not any(names(n.directory) for n in cluster.nodes),
    )


def test_no_file_of_the_users_is_overwritten(user, tmp_path):
    (tmp_path / "x").write_text("first")
    script = """
        leoronic_add --if 'worker:tag edited' 'echo task > x'
        printf user > x
        leoronic_add_tag edited; leoronic_wait && exit 1; leoronic_del_tag edited
    """
    assert "the result is in x.1" in user(script)[2]
    assert (tmp_path / "x").read_text() == "user"
    assert (tmp_path / "x.1").read_text() == "task\n"
    user("leoronic_map --no-send 'echo {} > y' -- 1 2 3")
    found = {(tmp_path / name).read_text() for name in ("y", "y.1", "y.2")}
    assert found == {"1\n", "2\n", "3\n"}


def test_inputs_and_results_can_be_chosen(user, tmp_path):
    (tmp_path / "lib" / "empty").mkdir(parents=True)
    (tmp_path / "lib" / "m.py").write_text("print('found')")
    (tmp_path / "lib" / "link.py").symlink_to("m.py")
    script = (
        "leoronic_run --send lib 'ls lib; python3 lib/link.py; touch a.o b.png lib/c.o'"
    )
    assert user(script)[1] == "empty\nlink.py\nm.py\nfound\n"
    assert names(tmp_path)[:3] == ["a.o", "b.png", "lib"]
    user("leoronic_run --results '*.z' --results 'q/*' 'mkdir q; touch 1.z 2.y q/3'")
    user("leoronic_run --no-results 'touch 4.z'")
    assert {"1.z", "q/3"} == set(names(tmp_path)) & {"1.z", "2.y", "q/3", "4.z"}
    assert user("leoronic_run --no-send cat lib/m.py")[0] == 1


def test_a_map_prints_in_the_order_of_its_values(user, tmp_path):
    for n in range(8):
        (tmp_path / ("p %d.in" % n)).write_text("%d\n" % n)
    script = (
        "leoronic_map 'sleep 0.$((9 - {#})); tee {.}.out <{}; test {#} != 3' -- *.in"
    )
    code, out, err = user(script)
    assert (code, out) == (1, "".join("%d\n" % n for n in range(8)))
    assert "(exit 1)" in err
    assert len(list(tmp_path.glob("*.out"))) == 8
    lines = b"x y\r\nz;z\r\n"
    assert user("leoronic_map --name m echo", stdin=lines)[:2] == (0, "x y\nz;z\n")
    assert user("leoronic_wait m && leoronic_get_queue --csv | grep -c echo")[0] == 0


def test_a_command_waits_for_all_tasks_of_a_job(user):
    script = """
        leoronic_map --no-wait --name a --no-send 'sleep 0.5; test {} != 2' -- 1 2
        leoronic_add --after a true; leoronic_wait $LEORONIC_ID; echo $?
    """
    code, out, err = user(script)
    assert out.endswith("\n1\n") and "can't start" in err


def test_files_can_be_fetched_again_from_any_node(cluster, user, tmp_path):
    (id_,) = user("leoronic_add --name mine 'seq 100000 > numbers'")[1].split()
    assert user("leoronic_wait mine; ls")[1] == "numbers\n"
    until("known", lambda: cluster.nodes[2].state(id_) == "done")
    assert user("leoronic_get mine new/folder", node=2)[0] == 0
    assert (tmp_path / "new/folder/numbers").read_text().endswith("\n100000\n")
    assert "has left no files" in user("leoronic_run true; leoronic_get last")[2]


def test_the_output_of_each_attempt_is_printed(user):
    code, out, err = user("leoronic_run --retries 2 'echo $LEORONIC_ATTEMPT; exit 4'")
    assert (code, out) == (4, "1\n2\n3\n") and err.count("runs again") == 2


def test_globs_and_whole_directories_are_sent(user, tmp_path):
    for name in ("a.txt", "b.txt", "d/c.txt"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(name + "\n")
    assert user("leoronic_run 'cat *.txt'")[1] == "a.txt\nb.txt\n"
    assert user("leoronic_run --send . 'cat */*.txt'")[1] == "d/c.txt\n"
    assert user("leoronic_run ls d")[1] == "c.txt\n"


def test_a_program_that_refuses_hard_links_works_on_kept_names(user, tmp_path):
    (tmp_path / "x.txt").write_text("a\n")
    script = "gzip x.txt; leoronic_add_task --keep-names 1K 1 1K true '' x.txt.gz "
    script += "'gunzip x.txt.gz; cat x.txt; rm x.txt' >/dev/null; leoronic_wait last"
    assert user(script + "; leoronic_get_output last")[1] == "a\n"


def test_a_script_that_calls_the_launcher_learns_of_a_failure(cluster, user):
    program = "bash '%s/leoronic' " % cluster.nodes[0].program
    script = program + "add 'exit 1'; sleep 1; " + program + "wait && echo deploy"
    code, out, err = user(script)
    assert (code, out.count("\n")) == (1, 1) and "(exit 1)" in err


def test_cleaning_a_failed_task_releases_the_tasks_that_wait_for_it(user):
    script = "T() { leoronic_add_task 1K 1 1K true \"$@\"; }; T '' '' 'eco prep' bad;"
    script += "leoronic_wait bad; T 'queue:all_with_cmd_ok ^e.*prep' '' true behind;"
    code, _, err = user(script + "leoronic_wait behind")
    assert code == 1 and "can't start: bad failed" in err
    assert user("leoronic_clean bad; leoronic_wait --timeout 20 behind")[0] == 0


def test_a_node_without_its_directory_says_so_and_works_again_once_it_is_back():
    with Cluster(1, first=66) as cluster:
        (node,) = cluster.nodes
        away = node.directory.with_name("away")
        node.directory.rename(away)
        task = node.sh("leoronic_add 'echo here'", cwd=away)[1].decode().strip()
        doctor = lambda: node.sh("leoronic_doctor", cwd=away)[1].decode()  # noqa: E731
        until("it is reported", lambda: "it takes no task: No such file" in doctor())
        assert "No such file" in node.sh("leoronic_why " + task, cwd=away)[1].decode()
        away.rename(node.directory)
        assert node.wait(task) == 0


HANG = """
import os, time
def free_bytes(directory, _free=free_bytes):
    while os.path.exists(%r):
        time.sleep(0.1)
    return _free(directory)
"""


@pytest.mark.slow
def test_doctor_reports_a_directory_that_hangs_and_other_nodes_take_the_tasks(tmp_path):
    program, hang = copy_program(tmp_path / "program"), tmp_path / "hang"
    with open(str(program / "node/running/disks.py"), "a") as file:
        file.write(HANG % str(hang))
    with Cluster(2, first=68) as cluster:
        first, second = cluster.nodes
        second.stop()
        second.program = program
        second.start()
        await_component(cluster.nodes)
        hang.write_text("")
        doctor = lambda: first.sh("leoronic_doctor", timeout=PATIENCE_S)[1]  # noqa: E731
        until("it is reported", lambda: b"no task: a disk doesn't answer" in doctor())
        assert len(first.ready()) == len(second.ready()) == 2
        task = first.add("echo elsewhere")
        assert first.wait(task) == 0
        hang.unlink()
        until("it works again", lambda: b"all is well" in doctor())


def test_ctrl_c_deletes_the_task_of_run(cluster, user):
    process = subprocess.Popen(
        ["bash", str(cluster.nodes[0].program / "leoronic"), "run", "sleep 77"],
        env=cluster.nodes[0].env,
        start_new_session=True,
    )
    until("running", lambda: "running" in user("leoronic_get_queue running")[1])
    os.killpg(process.pid, signal.SIGINT)
    process.wait(PATIENCE_S)
    until("deleted", lambda: "sleep 77" in user("leoronic_get_queue deleted")[1])


WRONG = {
    "leoronic_run": "the command is missing",
    "leoronic_run -c many true": "CORES can't be many",
    "leoronic_run --color true": "--color",
    "leoronic_run --name 'a b' true": "--name can't be",
    "leoronic_run --send ../x true": "--send can't be",
    "leoronic_run --send none true": "cannot --send none: No such file",
    "leoronic_run --after nobody true": "there is no task nobody",
    "leoronic_run --if queue:maybe true": "CONDITIONS can't have",
    "leoronic_map echo --": "there is nothing to add",
}


def test_invalid_arguments_are_named_and_change_nothing(user):
    before = user("leoronic_get_queue all | wc -l")[1]
    for script, named in WRONG.items():
        code, out, err = user(script)
        assert (named in err, out) == (True, ""), (script, err)
        assert code == (
            2 if "nothing" not in named and "no task" not in named else code
        )
    assert user("leoronic_get_queue all | wc -l")[1] == before


@pytest.mark.slow
def test_all_results_are_delivered_although_a_node_dies_during_a_map(tmp_path):
    with Cluster(3, first=71) as cluster:
        first, _, third = cluster.nodes
        for n in range(40):
            (tmp_path / ("%d.jpg" % n)).write_text(str(n))
        script = "leoronic_map 'sleep 0.3; tr 0-9 a-j < {} > {.}.png' -- *.jpg"
        words = [
            "bash",
            "-c",
            'source "$0"; ' + script,
            third.program / "leoronic_utilities",
        ]
        process = subprocess.Popen(words, cwd=str(tmp_path), env=first.env)
        until(
            "some results are delivered", lambda: len(list(tmp_path.glob("*.png"))) > 5
        )
        third.kill9()
        assert process.wait(60) == 0
        found = {path.stem: path.read_text() for path in tmp_path.glob("*.png")}
        letters = str.maketrans("0123456789", "abcdefghij")
        assert found == {str(n): str(n).translate(letters) for n in range(40)}


@pytest.mark.slow
def test_results_wait_for_a_submitter_that_is_off_and_lost_ones_are_remade(tmp_path):
    with Cluster(3, first=81) as cluster:
        first, second, third = cluster.nodes
        # The result is too large to be replicated, so only the third node has it.
        line = "leoronic_add --on %s 'until test -e \"%s\"; do sleep 0.1; done; %s'"
        words = line % (third.address, cluster.ledger.gate, "seq 300000 > n")
        id_ = first.sh(words, cwd=tmp_path)[1].decode().strip()
        until("running", lambda: second.state(id_) == "running")
        first.stop()
        cluster.ledger.open_gate()
        until("done", lambda: second.state(id_) == "done")
        assert not (tmp_path / "n").exists()
        assert b"still on their way" in second.sh("leoronic_clean")[2]
        assert second.sh("leoronic_drain " + first.address)[0] == 1  # It is off.
        first.start()
        until("it is delivered", (tmp_path / "n").exists)
        assert len((tmp_path / "n").read_bytes()) > 1 << 20

        (tmp_path / "n").unlink()
        cluster.ledger.gate.unlink()
        # Other content, because the first node still has the previous one.
        words = line % (third.address, cluster.ledger.gate, "seq 2 300000 > n")
        id_ = first.sh(words)[1].decode().strip()
        until("running", lambda: second.state(id_) == "running")
        first.kill9()
        cluster.ledger.open_gate()
        until("done", lambda: second.state(id_) == "done")
        third.kill9()
        (third.home / "files").rename(third.top / "lost")
        first.start()
        until("it is requeued", lambda: first.state(id_) == "waiting")
        third.start()
        until("it is delivered", lambda: list(first.directory.glob("n")))
        assert first.rows()[-1]["attempt"] == 2


@pytest.mark.slow
def test_results_are_delivered_to_a_ghosts_machine_too(tmp_path):
    with GhostCluster(2, 1) as cluster:
        (ghost,), (first, _) = cluster.ghosts, cluster.nodes
        (tmp_path / "in").write_text("a\nb\n")
        there = {"LEORONIC_HOME": str(ghost.home)}
        for node in (first, ghost):
            script = "leoronic_run --on %s 'wc -l < in > %s'" % (
                node.address,
                node.address,
            )
            code, _, err = first.sh(script, cwd=tmp_path, env=there)
            assert (code, err) == (0, b"leoronic: sends in (4 bytes)\n")
            assert (tmp_path / node.address).read_text() == "2\n"
        # Small files reach a comrade other than the ghost's clairvoyant in two ways.
        for n in range(5):
            script = "leoronic_run --on %s 'echo > %d'" % (ghost.address, n)
            assert cluster.nodes[1].sh(script, cwd=tmp_path)[0] == 0
            assert (tmp_path / str(n)).exists()
        assert {row["attempt"] for row in first.rows()} == {1}
