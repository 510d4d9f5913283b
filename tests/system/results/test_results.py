"""Results on real nodes: chains, homes that fail or hang, and leoronic_get."""

import os
import subprocess
from functools import partial

import pytest

from commands.submit.earlier_steps import PASSED_ON_MAX
from records.ways import Way
from tests.support import requires
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.nodes import Cluster, Member
from tests.support.clusters.real_ghosts import GhostCluster
from tests.support.fakes.round_trips import tree, write
from tests.support.helpers import copy_program, until

GATE = 'until test -e "%s"; do sleep 0.05; done'


@pytest.fixture(scope="module")
def cluster():
    with GhostCluster(2, 1) as started:
        yield started


@pytest.fixture
def home(tmp_path):
    (tmp_path / "home").mkdir()
    return tmp_path / "home"


def shell_of(node, directory, **env):
    def call(script, cwd=directory):
        code, out, err = node.sh(script, cwd=cwd, env=env)
        return code, out.decode(), err.decode()

    return call


@pytest.fixture(params=["comrade", "ghost"])
def user(request, cluster, home):
    """A shell in `home`, on a comrade's machine or on a ghost's."""
    node = cluster.ghosts[0] if request.param == "ghost" else cluster.nodes[0]
    return shell_of(cluster.nodes[0], home, LEORONIC_HOME=str(node.home))


@pytest.fixture(params=[False, True], ids=["comrade", "ghost"])
def shell(request, caller):
    """The shell of `caller`, at its comrade or at its ghost."""
    return partial(caller.sh, from_ghost=request.param)


@pytest.mark.medium
def test_a_chain_passes_small_and_large_results_to_any_node(cluster, user, home):
    write(home, mid="yesterday\n")
    far, ghost = cluster.nodes[1].address, cluster.ghosts[0].address
    script = f"""
        leoronic_add --name one --on {far} 'sleep 0.3; seq 7 >mid; seq 99999 >large'
        leoronic_add --name two --after one --on {ghost} 'echo 8 >>mid'
        leoronic_run --after two --on {ghost} 'cat mid large | wc -l; echo 9 >>mid'
    """
    code, out, err = user(script)
    assert (code, out.split()[-1]) == (0, "100007"), err
    found = tree(home)
    assert found["mid"].split() == list("123456789") and "mid.1" not in found


@pytest.mark.parametrize(
    "first, written, second, read, expected",
    [
        ("sub", "x", ".", "sub/x x", "new top"),
        (".", "sub/x", "sub", "x", "new"),
        (".", "x", "sub", "x", "below"),
        (".", "y", "sub", "y x", "new below"),
        ("other", "y", "sub", "y", "new"),
    ],
)
@pytest.mark.slow
def test_a_chain_across_directories_reads_what_a_local_one_would(
    caller, shell, first, written, second, read, expected
):
    home, gate = caller.folder, caller.shared / "gate"
    for name in ("sub", "other"):
        (home / name).mkdir()
    (home / "x").write_text("top\n")
    (home / "sub/x").write_text("below\n")
    make = f"{GATE % gate}; yes new | head -c 3M >{written}"
    script = f"""
        top=$PWD; cd {first} && leoronic_add --name one$$ '{make}' >/dev/null
        cd "$top/{second}" && leoronic_add --after one$$ 'head -qn1 {read}' >/dev/null
        touch {gate}; leoronic_wait && leoronic_get_output last
    """
    code, out, err = shell(script)
    assert (code, out.split()) == (0, expected.split()), err


@pytest.mark.slow
def test_an_output_that_lost_its_middle_is_never_a_success(tmp_path, home, small_disk):
    node = Member(env={"LEORONIC_HOME": str(tmp_path / "state")})
    node.home = tmp_path / "state"
    small_disk(node.home, "150M")
    loud, user = "head -c 120M /dev/zero", shell_of(node, home)
    with node:
        for line in (f"leoronic_run '{loud}'", f"leoronic_map '{loud}; : {{}}' -- a"):
            code, _, err = user(line + " >/dev/null")
            assert code == 1 and "run out of room" in err, err
        task = node.add(loud)
        assert node.wait(task) == 0
        for flags in ("", "--follow"):
            code, _, err = user(f"leoronic_get_output {flags} {task} >/dev/null")
            assert code == 1 and "are missing from its middle" in err, err
        assert user(f"leoronic_get_output --stderr {task}") == (0, "", "")


def test_a_large_workspace_is_removed_too(caller):
    (caller.folder / "big").write_bytes(bytes(40 << 20))
    code, out, err = caller.sh("leoronic_run 'wc -c <big'")
    assert (code, int(out)) == (0, 40 << 20), err
    until("it is removed", lambda: not any(caller.worker.directory.glob("*leoronic-*")))


def test_a_moved_home_is_reported_and_the_results_can_be_fetched(caller, shell):
    home = caller.folder
    gate, moved = caller.shared / "gate", home.with_name("moved")
    line = f"touch {gate}.reached; {GATE % gate}; echo $LEORONIC_ATTEMPT >r"
    task = shell(f"leoronic_add '{line}'")[1].strip()
    until("the task runs", gate.with_suffix(".reached").exists)
    home.rename(moved)
    gate.write_text("")
    code, _, err = shell("leoronic_wait " + task, cwd=moved)
    assert code == 1 and "moved or removed" in err and "leoronic_get" in err
    shell("leoronic_clean", cwd=moved)
    assert shell("leoronic_get " + task, cwd=moved)[0] == 0
    assert tree(moved) == {"r": "1\n"} and not home.exists()
    assert shell("leoronic_wait " + task, cwd=moved)[0] == 0


@in_ways(Way.LOCAL)
def test_a_task_whose_home_was_moved_before_its_start_runs_in_a_workspace(caller):
    caller.expect_ways(Way.PLAIN)
    script = """leoronic_drain; id=$(leoronic_add 'echo 1 >r'); cd ..; mv work moved
        leoronic_undrain; ! leoronic_wait $id && leoronic_get $id moved"""
    caller.check(script)
    assert tree(caller.top) == {"moved/r": "1\n"}


def test_the_files_of_a_deleted_task_are_delivered_only_on_request(caller, shell):
    started = caller.shared / "started"
    line = f'echo half >o; touch "{started}"; sleep 99'
    task = shell(f"leoronic_add '{line}'")[1].strip()
    until("the task runs", started.exists)
    shell("leoronic_del_task " + task)
    assert shell(f"leoronic_get {task} saved")[0] == 0
    assert tree(caller.folder) == {"saved/o": "half\n"}


def test_a_job_shares_workspaces_and_no_task_sees_anothers_writes(caller):
    (caller.folder / "scene").write_bytes(bytes(1 << 20))
    node = caller.worker
    line = "echo $PWD $(ls) $(wc -c <scene); test {} != 5 || echo x >>scene; touch o{}"
    script = f"leoronic_map --no-results '{line}' -- {{1..40}}"
    code, out, _ = caller.sh(script)
    directories, seen = zip(*(line.rsplit(" ", 2)[::2] for line in out.splitlines()))
    assert (
        code == 0 and out.count(" scene 1048576\n") == 40 and len(set(directories)) < 20
    )
    until("they are removed", lambda: not os.listdir(str(node.directory)))


HANG = """
def _destination(request, _usual=_destination):
    while os.path.exists(request.directory + "/hang"):
        time.sleep(0.05)
    return _usual(request)
"""


@pytest.mark.slow
def test_a_home_that_hangs_delays_no_other_delivery(tmp_path):
    program = copy_program(tmp_path / "program")
    with open(str(program / "node/delivery/delivery.py"), "a") as file:
        file.write(HANG)
    write(tmp_path, slow__hang="", quick__other="")
    with Member(program=program) as node:
        slow = shell_of(node, tmp_path / "slow")
        slow('for n in {1..40}; do leoronic_add "echo >$n"; done')
        until("all have run", lambda: set(node.states().values()) == {"done"})
        assert shell_of(node, tmp_path / "quick")("leoronic_run 'echo >r'")[0] == 0
        assert "r" in tree(tmp_path / "quick") and len(tree(tmp_path / "slow")) == 1
        (tmp_path / "slow/hang").unlink()
        # Temporary files come and go meanwhile, so none is read or counted.
        until("they arrive", lambda: len(list(tmp_path.glob("slow/[0-9]*"))) == 40)


@pytest.fixture
def small_disk():
    """Return a function that mounts a small disk on a directory."""
    mounted = []

    def mount(directory, size):
        directory.mkdir(exist_ok=True)
        options = f"size={size},mode=700"
        words = ["mount", "-t", "tmpfs", "-o", options, "small", directory]
        code = subprocess.call(words, stderr=subprocess.DEVNULL)
        requires.as_root(code == 0, "cannot mount a disk")
        mounted.append(directory)

    yield mount
    for directory in mounted:
        subprocess.run(["umount", "--lazy", directory], check=True)


@pytest.mark.extra  # The run waits for 30 s.
def test_a_full_home_fails_the_call_and_keeps_the_result(caller, small_disk):
    home, user = caller.folder, caller.sh
    small_disk(home, "1M")
    (home / "ballast").write_bytes(bytes(900_000))
    code, _, err = user("leoronic_run --name full 'head -c 500000 /dev/zero >r'")
    assert code == 1 and "r: No space left on device" in err
    assert user("leoronic_clean; leoronic_get full")[0] == 1
    assert list(tree(home)) == ["ballast"]
    assert user("leoronic_get full ../elsewhere && ! leoronic_wait full")[0] == 0
    (home / "ballast").unlink()
    assert user("leoronic_get full && leoronic_wait full")[0] == 0
    assert (home / "r").stat().st_size == 500000


@pytest.mark.slow
def test_a_result_larger_than_both_state_disks_is_delivered_after_one_run(
    tmp_path, home, small_disk
):
    cluster = Cluster(2, first=91)
    for number, node in enumerate(cluster.nodes):
        node.home = tmp_path / f"state {number}"
        node.env["LEORONIC_HOME"] = str(node.home)
        small_disk(node.home, "40M")
    with cluster:
        first, second = cluster.nodes
        user = shell_of(first, home)
        line = (
            "head -c 45M /dev/zero >one; head -c 45M /dev/urandom | split -b 200K - p"
        )
        code, _, err = user(
            f"leoronic_run --on {second.address} 'mkdir d; cd d; {line}'"
        )
        assert code == 0, err
        assert sum(path.stat().st_size for path in home.rglob("d/*")) == 90 << 20
        assert os.listdir(str(home)) == ["d"]
        assert [row["attempt"] for row in first.rows()] == [1]
        user("leoronic_clean")
        until("the workspace is removed", lambda: not os.listdir(str(second.directory)))


@pytest.mark.parametrize("wait", ["leoronic_wait first", ":"], ids=["after", "during"])
def test_a_step_after_a_long_job_sees_all_its_results(caller, wait):
    count = PASSED_ON_MAX + 1
    out = caller.check(f"""
        seq {count} | leoronic_map --no-wait --name first 'echo {{}} >{{}}.a' >/dev/null
        {wait}
        leoronic_add --name second --after first 'cat *.a | wc -l >count' >/dev/null
        leoronic_run --after second 'cat count 7.a'
    """)
    assert out == f"{count}\n7\n"


def test_a_step_after_a_long_delivered_job_takes_only_the_files_at_home(caller):
    out = caller.check(f"""
        seq {PASSED_ON_MAX + 1} | leoronic_map --name first 'echo {{}} >{{}}.a'
        rm 7.a
        leoronic_run --after first 'ls *.a | wc -l'
        mkdir ../other; cd ../other
        leoronic_run --after first 'cat 7.a'
    """)
    assert out == f"{PASSED_ON_MAX}\n7\n"


@in_ways(Way.PLAIN, Way.LOCAL)
def test_get_and_logs_have_all_of_a_long_job_in_order(caller):
    out = caller.check("""
        seq 250 | leoronic_map --name long 'echo {} | tee {}.a' >/dev/null
        leoronic_get long ../again; diff -r . ../again
        leoronic_get_output long; leoronic_get_output --csv long | sed 1d | wc -l
    """)
    assert out.split() == [*map(str, range(1, 251)), "250"]
