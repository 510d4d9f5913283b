"""--race on real nodes. Each map has one task for each core, and one node is slow."""

import shlex

import pytest

from tests.support.clusters.real_ghosts import GhostCluster
from tests.support.fakes.round_trips import tree

pytestmark = pytest.mark.slow

VALUES = "1 2 3 4 5 6"


@pytest.fixture(scope="module")
def cluster():
    with GhostCluster(2, 1, env={"LEORONIC_CORES": "2"}) as started:
        yield started


@pytest.fixture
def home(tmp_path):
    (tmp_path / "home").mkdir()
    return tmp_path / "home"


def shell(cluster, home, script):
    code, out, err = cluster.nodes[0].sh(script, cwd=home)
    return code, out.decode(), err.decode()


def racing_map(name, slow_node, slowly, rest):
    """Return a map whose tasks take 1 s, except that one node does `slowly`."""
    is_slow = f"[[ $LEORONIC_NODE == *@{slow_node.address} ]]"
    command = f"if {is_slow}; then {slowly}; else sleep 1; fi; {rest}"
    return f"leoronic_map --race --name {name} {shlex.quote(command)} -- {VALUES}"


@pytest.mark.parametrize("slow", ["home", "ghost"])
def test_the_output_the_files_and_the_next_step_come_from_the_copy(cluster, home, slow):
    node = cluster.nodes[0] if slow == "home" else cluster.ghosts[0]
    slowly = "echo half | tee {}.out; echo half >{}.part; sleep 987"
    first = racing_map(slow, node, slowly, "echo $LEORONIC_RUN | tee {}.out")
    code, out, err = shell(cluster, home, first)
    assert code == 0, err
    names = [value + ".out" for value in VALUES.split()]
    assert tree(home) == dict(zip(names, out.splitlines(True)))
    for name in names:
        (home / name).unlink()
    second = f"leoronic_run --after {slow} 'cat {' '.join(names)}'"
    assert shell(cluster, home, second)[:2] == (0, out)
    rows = [row for row in cluster.nodes[0].rows() if row["name"] == slow]
    assert [row["attempt"] for row in rows] == [1] * 6
    assert not [row for row in rows if row["node"].endswith("@" + node.address)]
    ids = " ".join(row["id"] for row in rows)
    _, told, _ = shell(cluster, home, f"for id in {ids}; do leoronic_why $id; done")
    assert f"@{node.address} does not count: a second copy has finished first" in told


def test_a_task_that_hangs_everywhere_fails_once_by_its_timeout(cluster, home):
    line = "leoronic_map --race --name late --timeout 5 'sleep {}; echo {}'"
    code, out, err = shell(cluster, home, line + " -- 0.3 0.4 0.5 987")
    assert (code, out.split()) == (1, ["0.3", "0.4", "0.5"]) and "time-out" in err
    row = [row for row in cluster.nodes[0].rows() if row["name"] == "late"][-1]
    assert (row["state"], row["attempt"]) == ("failed", 1)
    assert "while another copy ran" in cluster.nodes[0].call("leoronic_why", row["id"])


def test_race_contradicts_retries_0(cluster, home):
    code, _, err = shell(cluster, home, "leoronic_run --race --retries 0 true")
    assert code == 2 and "--retries 0 forbids" in err
