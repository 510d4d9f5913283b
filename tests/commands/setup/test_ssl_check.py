"""An update from 1.2 changes nothing while the Python of some node cannot encrypt."""

from shlex import quote

import pytest

from tests.support.clusters.nodes import Cluster
from tests.support.helpers import CHECKOUT, until
from tests.support.interpreters import python_without_ssl
from tests.support.tiers import extra
from tests.support.versions.releases import V1_2
from tests.support.versions.updates import Ghost, append, files_of, give_release

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]
NEW = quote(str(CHECKOUT))
BY_OLD_COMMAND, BY_NEW_COMMAND = f"leoronic_update {NEW}", f"bash {NEW}/leoronic update"

# For a node of 1.2: once it is drained, it kills this test's update command.
KILL_AT_DRAIN = """
import functools, os, pathlib
@functools.wraps(drain)
async def drain(call, drain=drain):
    code = await drain(call)
    pathlib.Path.home().joinpath("drained").touch()
    os.kill(int(pathlib.Path.home().joinpath("command").read_text()), 9)
    return code
"""


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    """Yield a comrade of 1.2 with a running task, and its ghost, which lacks ssl."""
    cluster = Cluster(1, env={"LEORONIC_CORES": "1"})
    python = python_without_ssl(tmp_path_factory.mktemp("python"))
    ghost = cluster.node("127.0.0.31", kind=Ghost, env={"LEORONIC_PYTHON": python})
    for node in cluster.all:
        give_release(node, V1_2)
    with cluster:
        cluster.nodes[0].add(cluster.ledger.task("t", gated=True))
        until("it runs", cluster.ledger.running)
        ghost.start()
        yield cluster


def refusal(cluster, script):
    comrade, ghost = cluster.all
    before = [files_of(node.program) for node in cluster.all]
    code, out, err = comrade.sh(script, timeout=200)
    assert (code, out) == (1, b"") and b"nothing was changed" in err, err
    name = comrade.members()[ghost.address]["name"]
    assert f"on {name}, {ghost.env['LEORONIC_PYTHON']} has no usable" in err.decode()
    assert err.count(b"has no usable") == 1 and b"apt install python3" in err
    assert [row["version"] for row in comrade.members().values()] == ["1.2"] * 2
    assert [files_of(node.program) for node in cluster.all] == before
    assert len(comrade.rows()) == 1  # The check has removed its tasks.
    return err


@pytest.mark.parametrize("script", [BY_OLD_COMMAND, BY_NEW_COMMAND], ids=["old", "new"])
def test_a_node_without_ssl_is_named_and_no_task_is_disturbed(old, script):
    starts = len(old.ledger.lines("start"))
    assert b"restarted" not in refusal(old, script)
    assert len(old.ledger.lines("start")) == starts


def test_a_node_that_takes_no_task_is_checked_too(old):
    comrade, ghost = old.all
    ghost.call("leoronic_drain")
    until("it drains", lambda: comrade.members()[ghost.address]["state"] == "draining")
    assert b"The nodes were restarted" in refusal(old, BY_OLD_COMMAND)
    old.ledger.open_gate()
    assert comrade.wait() == 0


@pytest.mark.parametrize("folder", ["~/program", extra(NEW)], ids=["old", "new"])
def test_an_update_that_is_killed_after_the_check_leaves_the_nodes_working(folder):
    cluster = Cluster(1, env={"LEORONIC_CORES": "1"})
    (comrade,) = cluster.nodes
    give_release(comrade, V1_2)
    append(comrade.program / "commands/nodes.py", KILL_AT_DRAIN)
    with cluster:
        comrade.add(cluster.ledger.task("t", gated=True))
        until("it runs", cluster.ledger.running)
        update = f"TMPDIR=$PWD bash {folder}/leoronic update {NEW}"
        comrade.sh(update + " & echo $! >~/command; wait", timeout=200)
        assert (comrade.top / "drained").exists()
        cluster.ledger.open_gate()
        until("only the task is left", lambda: len(comrade.rows()) == 1)
        assert comrade.wait() == 0
        (row,) = comrade.members().values()
        assert (row["version"], row["state"]) == ("1.2", "ready")


def test_a_new_ghost_among_comrades_of_1_2_explains_why_it_has_none():
    cluster = Cluster(1)
    (comrade,), ghost = cluster.nodes, cluster.node("127.0.0.31", kind=Ghost)
    give_release(comrade, V1_2)
    with cluster:
        ghost.launch()
        until("it reports its dial", lambda: "does not encrypt" in ghost.printed())
        for verb in ("nodes", "doctor"):
            code, _, err = ghost.ask(verb)
            assert code == 3
            assert f"(tried {comrade.address}: it speaks version 10" in err.decode()
