"""Real comrades under crashes at named points, failing disks and power cuts.

tests/node/store/ covers failures of single calls of the store. For a thousand trials
of acknowledged tasks, run: bash tests/run --crash --rounds 1000 -k acknowledged
"""

import os
import random
import shutil
import signal
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support import figures
from tests.support.clusters.nodes import Cluster, await_component, await_equal
from tests.support.faults.crashes import NEVER, Plan, ask, damage, kill_and_wait, run
from tests.support.faults.durability_trials import destroyed_disks, knows, power_cuts
from tests.support.faults.killpoints import CALLS
from tests.support.helpers import PATIENCE_S, until
from tests.support.tiers import slow_except

ROUNDS = int(os.environ.get("LEORONIC_LAB_ROUNDS") or 10)  # of each trial
SEED = int(os.environ.get("TEST_SEED") or random.randrange(1 << 32))
ACK_S = 2.0  # D10, and an fsync
SLACK_S = 0.5  # allowed for a busy machine with two cores
DEAD_S = 6.0  # longer than a silent node needs to count as lost
# These are chains of restarts, which take five times as long on a busy machine.
pytestmark = pytest.mark.timeout(180 + 5 * ROUNDS)
INJECT = ["strace", "-f", "-qq", "-o", os.devnull, "-e"]
needs_strace = pytest.mark.skipif(
    not shutil.which("strace")
    or bool(subprocess.run([*INJECT, "inject=fsync:error=EIO", "true"]).returncode),
    reason="strace isn't installed, or can't trace here",
)

# --- kill points --------------------------------------------------------------------

ALONE = [  # The tasks finish after every third plan.
    *(Plan("before commit"), Plan("after commit", 3), Plan("before answer")),
    *(Plan("after answer", 2), Plan("before start"), Plan("after start")),
    *(Plan("before end"), Plan("after end"), Plan("after commit", 5)),
    # A repair: the new database is made beside the damaged one, ...
    Plan("before rename", damage="header"),
    Plan("after rename", damage="header"),
    Plan("after rename"),  # ... that one is set aside, ...
    Plan("after rename", 3, "header"),  # ... and the new one put in its place.
    Plan("before rename"),  # of a file's content
]


TOGETHER = [
    *(
        Plan("%s send: %s" % (when, what))
        for what in ("a new task", "a grant", "a start", "an end", "GOT", "MARKED")
        for when in ("before", "after")
    ),
    Plan("before commit", 2),
    Plan("after commit", 2),
    Plan("before answer"),
    Plan("after answer"),
    Plan("after end", damage="all"),  # The other node restores everything.
]


@pytest.mark.slow
def test_a_lone_comrade_killed_at_any_point_loses_nothing_it_acknowledged():
    assert not run(Cluster(1, first=71), ALONE), "points that were never reached"


@pytest.mark.slow
def test_one_of_two_comrades_killed_at_any_point_loses_and_repeats_nothing():
    assert not run(Cluster(2, first=72), TOGETHER), "points that were never reached"


# --- lost disks and power cuts ------------------------------------------------------


@pytest.mark.slow
def test_an_acknowledged_task_survives_its_comrade_and_its_disk():
    assert not destroyed_disks(ROUNDS)


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("cc"), reason="there is no C compiler")
def test_a_task_that_a_lone_comrade_acknowledged_survives_a_power_cut():
    assert not power_cuts(ROUNDS, SEED), "TEST_SEED=%d" % SEED


# --- one faulty disk or peer ----------------------------------------------------------


@pytest.fixture(scope="module")
def three():
    """Three comrades. Each test leaves them healthy."""
    with Cluster(3, first=76) as cluster:
        yield cluster


FAULTS = {  # what strace injects; '' stands for SIGSTOP
    "is stopped": "",
    "hangs": "fsync,fdatasync:delay_enter=%d" % (60 * 10**6),
    "is full": "pwrite64,ftruncate,ftruncate64:error=ENOSPC",
    "fails": "fsync,fdatasync:error=EIO",
}


@contextmanager
def faulty(fault, node):
    """Give a running comrade, or its disk, a fault during the block."""
    if not FAULTS[fault]:
        os.kill(node.pid, signal.SIGSTOP)
        yield
        os.kill(node.pid, signal.SIGCONT)
        return
    tracer = subprocess.Popen([*INJECT, "inject=" + FAULTS[fault], "-p", str(node.pid)])
    try:
        until("it is traced", lambda: tracers(node.pid) == {tracer.pid})
        yield
    finally:
        tracer.kill()  # The kernel then resumes the delayed calls.
        tracer.wait(PATIENCE_S)


def tracers(pid):
    """Return the pids that trace the threads of a process; 0 stands for none."""
    texts = [path.read_text() for path in Path("/proc", str(pid)).glob("task/*/status")]
    return {int(text.partition("TracerPid:")[2].split()[0]) for text in texts}


def add_in_time(node, case, expected, code=0):
    """Add a task and time the answer; return the task's id and stderr."""
    began = time.monotonic()
    answer = ask(node, "add_task", "1K", "1", "1K", "true", NEVER, "", "true")
    took = time.monotonic() - began
    figures.took(f"{case}: add answered ({expected})", took, ACK_S, SLACK_S)
    assert answer[0] == code, answer
    return answer[1].decode().strip(), answer[2]


@needs_strace
@pytest.mark.parametrize("fault", slow_except(FAULTS, "is full"))
@pytest.mark.timed
def test_an_add_is_acknowledged_in_time_whatever_one_peer_does(three, fault):
    adder, healthy, peer = three.nodes
    with faulty(fault, peer):
        task, err = add_in_time(
            adder, "one of two peers (its disk) " + fault, "at once"
        )
        assert err == b"" and knows(healthy, task)
    until("the faulty peer has the task", lambda: knows(peer, task))
    await_component(three.nodes)
    healthy.stop()
    until(
        "the healthy peer has left",
        lambda: len(adder.ready()) == len(peer.ready()) == 2,
    )
    with faulty(fault, peer):  # the only peer
        task, err = add_in_time(adder, "the only peer (its disk) " + fault, "2 s")
        assert b"kept on this node only so far" in err
    until("the faulty peer has the task", lambda: knows(peer, task))
    healthy.start()
    await_component(three.nodes)


@pytest.mark.slow
@needs_strace
def test_a_comrade_whose_disk_hangs_stays_up_and_refuses_adds_with_a_reason(three):
    adder = three.nodes[0]
    with faulty("hangs", adder):
        _, err = add_in_time(adder, "its own disk hangs", "2 s", code=1)
        assert b"nothing was added: this node's disk doesn't answer" in err
        time.sleep(DEAD_S)
        for node in three.nodes:
            assert sorted(node.ready()) == three.addresses
        os.kill(adder.pid, signal.SIGKILL)  # It dies once strace has detached.
    kill_and_wait(adder)
    adder.start()
    await_component(three.nodes)


@pytest.mark.medium
def test_an_unreadable_store_is_set_aside_and_restored_from_the_peers(three):
    node, other = three.nodes[:2]
    tasks = [node.add("echo %d" % i) for i in range(20)]
    assert other.wait(*tasks) == 0
    before = await_equal(three.nodes)
    assert node.stop() == 0
    damage(node.home / "queue", "all")
    lost = (node.home / "queue" / "db").read_bytes()
    began = time.monotonic()
    node.start()
    assert await_equal(three.nodes) == before
    took = time.monotonic() - began
    (kept,) = node.home.glob("damaged-*")
    assert (kept / "db").read_bytes() == lost
    assert "was damaged" in node.printed() and str(kept) in node.printed()
    figures.took("an unreadable database is restored", took, 10, 0)
    assert [node.output(task) for task in tasks[:3]] == [b"0\n", b"1\n", b"2\n"]


def test_the_plans_cover_both_sides_of_every_call():
    places = {plan.place.partition(":")[0] for plan in ALONE + TOGETHER}
    assert places == {when + call for when in ("before ", "after ") for call in CALLS}
