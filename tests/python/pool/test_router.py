"""Tests of where calls run: with a name, a timeout, retries or borrowed nodes."""

import signal
import subprocess
import sys

import pytest

from tests.support.clusters.nodes import Cluster, until
from tests.support.helpers import CHECKOUT, COOKIE
from tests.support.pools.pool_scripts import AS_TASKS, begin, run

PILOT = "import sys; from roles import pilot; sys.exit(pilot.main(sys.argv[1:]))"


@pytest.fixture(scope="module")
def two():
    with Cluster(2, first=115, env={"LEORONIC_CORES": "1"}) as cluster:
        yield cluster


@pytest.fixture
def folder(tmp_path):
    """The script's folder. All nodes share the files beside it."""
    (tmp_path / "script").mkdir()
    return tmp_path / "script"


@pytest.mark.slow
def test_a_timeout_applies_to_each_call_and_not_to_the_worker(two, folder):
    text = """
import os, re, time
from leoronic import Cluster

def nap(seconds):
    if seconds is None:
        re.match("(a*)*b", "a" * 99)  # It never releases the GIL.
    time.sleep(seconds)
    return os.getpid()

with Cluster(timeout="3s", on=NODE) as pool:
    print(len({pool.submit(nap, 0.2).result() for _ in range(17)}))
with Cluster(timeout="3s") as pool:
    calls = [pool.submit(nap, seconds) for seconds in (999, None, 0, 0)]
    for call in calls:
        print(call.exception())
"""
    count, *errors = run(two.nodes[0], folder, text, NODE=two.addresses[0]).splitlines()
    assert count == "1"
    assert all(error.endswith(": timeout after 3 s") for error in errors[:2])
    assert errors[2:] == ["None", "None"]
    until("no task is running", lambda: "running" not in two.nodes[0].states().values())


@pytest.mark.slow
def test_a_failed_call_is_retried_on_another_node(two, folder, tmp_path):
    text = """
import os
from leoronic import Cluster

def attempt(name, failures, crashes):
    with open(os.path.join(SHARED, name), "a+") as ledger:
        print(os.environ["LEORONIC_NODE"], file=ledger)
        ledger.seek(0)
        nodes = ledger.read().split()
    if len(nodes) > failures:
        return len(nodes), len(set(nodes))
    if crashes:
        os._exit(9)
    raise KeyError(len(nodes))

with Cluster(retries=2) as pool:
    print(len({pool.submit(os.getpid).result() for _ in range(5)}))
    print(pool.submit(attempt, "raises", 1, False).result())
    print(pool.submit(attempt, "crashes", 2, True).result())
    print(repr(pool.submit(attempt, "hopeless", 9, False).exception()))
"""
    lines = run(two.nodes[0], folder, text, SHARED=str(tmp_path)).splitlines()
    assert lines == ["1", "(2, 2)", "(3, 2)", "KeyError(3)"]


@pytest.mark.slow
def test_a_named_pool_pays_a_slow_import_once_and_outlives_its_script(
    two, folder, tmp_path, gates
):
    (folder / "slow.py").write_text("import time\ntime.sleep(1.5)\n")
    text = """
import os, time
from leoronic import Cluster

def step(x):
    import slow
    time.sleep(0.25 if x >= 10 else 0)
    # The monitor ignores /proc. A call that is seen to poll would move.
    while x >= 100 and not os.path.exists(f"/proc/self/root{GATES}/gate"):
        time.sleep(0.02)
    with open(SHARED + "/ledger", "a") as ledger:
        print(x, file=ledger)
    return os.getpid()

with Cluster("heavy", on=NODE) as pool:
    pool.submit(step, -1).result()
    rounds = range(8), range(10, 13)
    print(len({pid for xs in rounds for pid in pool.map(step, xs)}), flush=True)
    print(len(list(pool.map(step, range(100, 104)))))
"""
    node, ledger = two.nodes[0], tmp_path / "ledger"
    names = {"SHARED": str(tmp_path), "GATES": str(gates), "NODE": node.address}

    def late():
        return sorted(x for x in map(int, ledger.read_text().split()) if x >= 100)

    def has_worker():
        running = (name for name, state in node.states().items() if state == "running")
        return any(name.startswith("pool-") for name in running)

    def has_standby():
        rows = [row for row in node.rows() if "-standby" in row["id"]]
        sizes = [len(row["command"].rpartition(":")[2]) // 8 for row in rows]
        is_saved = any("heavy-saved-" in name for name in node.states())
        return is_saved and sizes[-1:] == [4] and rows[-1]["state"] == "waiting"

    script = begin(node, folder, text, **names)
    try:
        assert script.stdout.readline() == "1\n"
        until("the running call and the pending ones have a standby", has_standby)
    finally:
        script.kill()
        script.communicate()
    until("the worker has ended", lambda: not has_worker())
    (gates / "gate").touch()
    until("the standby has run the open calls", lambda: late() == [100, 101, 102, 103])
    assert run(node, folder, text, **names).split()[1] == "4"
    assert late() == [100, 101, 102, 103]
    assert node.ask("wait", "heavy")[0] == 0


@pytest.mark.slow
def test_own_nodes_have_workers_while_a_borrowed_one_gets_tasks(
    two, folder, tmp_path, gates
):
    text = """
import os, time
from leoronic import Cluster

def where(x):
    is_borrowed = "LEORONIC_BORROWED" in os.environ
    open(f"/proc/self/root{GATES}/seen {is_borrowed}", "w").close()
    while not os.path.exists(f"/proc/self/root{GATES}/seen {not is_borrowed}"):
        time.sleep(0.02)
    time.sleep(0.3)
    return x, is_borrowed, os.getpid()

with Cluster() as pool:
    found = list(pool.map(where, range(12)))
print([x for x, _, _ in found] == list(range(12)))
print(len({pid for _, is_borrowed, pid in found if not is_borrowed}) <= 2)
print(Cluster(on="borrowed").submit(where, 5).result()[:2])
"""
    node = two.nodes[0]
    (tmp_path / "address").write_text("%s %d" % (node.address, node.port))
    (tmp_path / "credential").write_text(COOKIE)
    (tmp_path / "credential").chmod(0o600)
    env = {"PATH": node.env["PATH"], "HOME": str(tmp_path), "SLURM_JOB_ID": "7"}
    command = [sys.executable, "-Bc", PILOT, str(tmp_path), "0" * 8, "3600", "300"]
    with subprocess.Popen(command, cwd=str(CHECKOUT), env=env) as pilot:
        try:
            until(
                "the pilot has joined",
                lambda: "borrowed" in node.call("leoronic_nodes"),
            )
            out = run(node, folder, text, GATES=str(gates))
        finally:
            pilot.send_signal(signal.SIGTERM)
    assert out.splitlines() == ["True", "True", "(5, True)"]


@pytest.mark.slow
def test_exceptions_of_calls_do_not_count_against_their_node(two, folder):
    """This test comes last, because it leaves a node throttled."""
    text = """
from leoronic import Cluster

with Cluster("raising", on=NODE) as pool:
    print({type(pool.submit(int, "x" * n).exception()) for n in range(6)})
"""
    first, second = two.nodes
    second.run("true", "worker:is " + second.address)
    printed = run(first, folder, AS_TASKS + text, NODE=first.address)
    assert printed == "{<class 'ValueError'>}\n"
    raised = [s for name, s in first.states().items() if name.startswith("raising-")]
    assert raised == ["failed"] * 6
    assert b"recent runs failed" not in first.ask("doctor")[1]
    assert first.wait(*first.add_all(["false"] * 5, "worker:is " + first.address))
    assert b"recent runs failed" in first.ask("doctor")[1]
