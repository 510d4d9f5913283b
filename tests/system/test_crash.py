"""Crashes of real comrades at named points, failing disks, power cuts.

What single calls of the store do when they fail: test_store.py. A thousand trials of
what is acknowledged: bash tests/run --rounds 1000 tests/system/test_crash.py -k
acknowledged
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
from tests.support.crashes import NEVER, Plan, ask, damage, gone, run
from tests.support.durability_trials import destroyed, knows, power_cuts
from tests.support.helpers import PATIENCE_S, until
from tests.support.killpoints import CALLS
from tests.support.nodes import Cluster, await_component, await_equal

ROUNDS = int(os.environ.get("LEORONIC_LAB_ROUNDS") or 10)  # of what must never fail
SEED = int(os.environ.get("TEST_SEED") or random.randrange(1 << 32))
ACK_S = 2.0  # D10, and an fsync
SLACK_S = 0.5  # a busy machine with two cores; what was measured is noted
DEAD_S = 6.0  # more than after which a silent one counts as dead
# Chains of restarts; a machine with other work takes five times as long.
pytestmark = pytest.mark.timeout(180 + 5 * ROUNDS)
INJECT = ["strace", "-f", "-qq", "-o", os.devnull, "-e"]
needs_strace = pytest.mark.skipif(
    not shutil.which("strace")
    or bool(subprocess.run([*INJECT, "inject=fsync:error=EIO", "true"]).returncode),
    reason="strace isn't installed, or can't trace here",
)

# --- kill points --------------------------------------------------------------------

ALONE = [  # all ends well after each third one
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
    Plan("after end", damage="all"),  # all of it comes back from the other
]


def test_a_lone_comrade_killed_at_any_point_loses_nothing_it_acknowledged():
    assert not run(Cluster(1, first=71), ALONE), "points that were never reached"


def test_one_of_two_killed_at_any_point_loses_nothing_and_runs_nothing_twice_4():
    assert not run(Cluster(2, first=72), TOGETHER), "points that were never reached"


# --- the disk is lost, or the power -------------------------------------------------


def test_what_one_acknowledged_survives_it_and_its_disk():
    assert not destroyed(ROUNDS)


@pytest.mark.skipif(not shutil.which("cc"), reason="there is no C compiler")
def test_what_a_lone_comrade_acknowledged_survives_a_power_cut():
    assert not power_cuts(ROUNDS, SEED), "TEST_SEED=%d" % SEED


# --- one disk or one peer is bad ------------------------------------------------------


@pytest.fixture(scope="module")
def three():
    """Three comrades; each test leaves them sound."""
    with Cluster(3, first=76) as cluster:
        yield cluster


WAYS = {  # what strace injects; '': it is stopped as a debugger does
    "is stopped": "",
    "hangs": "fsync,fdatasync:delay_enter=%d" % (60 * 10**6),
    "is full": "pwrite64,ftruncate,ftruncate64:error=ENOSPC",
    "fails": "fsync,fdatasync:error=EIO",
}


@contextmanager
def bad(way, node):
    """Let a running comrade, or its disk, be bad for a while."""
    if not WAYS[way]:
        os.kill(node.pid, signal.SIGSTOP)
        yield
        os.kill(node.pid, signal.SIGCONT)
        return
    tracer = subprocess.Popen([*INJECT, "inject=" + WAYS[way], "-p", str(node.pid)])
    try:
        until("it is traced", lambda: tracers(node.pid) == {tracer.pid})
        yield
    finally:
        tracer.kill()  # The kernel lets go of what it held up.
        tracer.wait(PATIENCE_S)


def tracers(pid):
    """Give who traces the threads of a process; 0: nobody."""
    texts = [path.read_text() for path in Path("/proc", str(pid)).glob("task/*/status")]
    return {int(text.partition("TracerPid:")[2].split()[0]) for text in texts}


def add_in_time(node, case, expected, code=0):
    """Add a task; it is answered within ACK_S. Give its id and the message."""
    began = time.monotonic()
    answer = ask(node, "add_task", "1K", "1", "1K", "true", NEVER, "", "true")
    took = time.monotonic() - began
    figures.took(f"{case}: add answered ({expected})", took, ACK_S, SLACK_S)
    assert answer[0] == code, answer
    return answer[1].decode().strip(), answer[2]


@needs_strace
@pytest.mark.parametrize("way", WAYS)
def test_an_add_is_acknowledged_in_time_whatever_one_peer_does(three, way):
    adder, sound, peer = three.nodes
    with bad(way, peer):
        task, err = add_in_time(adder, "one of two peers (its disk) " + way, "at once")
        assert err == b"" and knows(sound, task)
    until("the third gets it too", lambda: knows(peer, task))
    await_component(three.nodes)
    sound.stop()
    until("it is away", lambda: len(adder.ready()) == len(peer.ready()) == 2)
    with bad(way, peer):  # the only peer
        task, err = add_in_time(adder, "the only peer (its disk) " + way, "2 s")
        assert b"kept on this node only so far" in err
    until("the peer gets it too", lambda: knows(peer, task))
    sound.start()
    await_component(three.nodes)


@needs_strace
def test_while_a_disk_hangs_its_comrade_lives_and_refuses_adds_in_words_46(three):
    adder = three.nodes[0]
    with bad("hangs", adder):
        _, err = add_in_time(adder, "the own disk hangs", "2 s", code=1)
        assert b"nothing was added: this node's disk doesn't answer" in err
        time.sleep(DEAD_S)
        for node in three.nodes:
            assert sorted(node.ready()) == three.addresses
        os.kill(adder.pid, signal.SIGKILL)  # it dies once strace lets go of it
    gone(adder)
    adder.start()
    await_component(three.nodes)


def test_a_store_that_cannot_be_read_is_kept_and_filled_again_from_the_peers(three):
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
    figures.took("a database of rubbish: filled again", took, 10, 0)
    assert [node.output(task) for task in tasks[:3]] == [b"0\n", b"1\n", b"2\n"]


def test_some_comrade_is_killed_beside_each_call():
    places = {plan.place.partition(":")[0] for plan in ALONE + TOGETHER}
    assert places == {when + call for when in ("before ", "after ") for call in CALLS}
