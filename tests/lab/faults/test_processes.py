"""Comrades that are killed, stopped, restarted or asleep, or have a wrong clock.

A killed comrade's tasks end with it (D13). A stopped one later continues as if
nothing had happened, and must do no harm then.

A namespace cannot have a wall clock of its own. So a function of `time` is replaced
in that machine's copy of the program; its tasks still see the right time.
"""

import random
import signal
import subprocess
import sys
import time

import pytest

from tests.support.clusters.nodes import at_once, await_component, await_equal, others
from tests.support.figures import note, took, within
from tests.support.helpers import until
from tests.support.interpreters import find_python
from tests.support.machines.netlab import long, repeatedly

YEAR_S = 365 * 86400


# By the leader's fate: the time until another comrade grants (D12).
TAKEOVER_S = {"killed": 2.0, "without power": 7.0, "stopped": 0.5}


@pytest.mark.ci
@pytest.mark.parametrize("how", list(TAKEOVER_S))
@pytest.mark.timed
def test_another_comrade_grants_soon_after_the_leader_is_gone(lab, how):
    lan = lab(3)
    tasks, victim = lan.begin(3), lan.leader()
    interrupted, at = lan.ledger.running_on(victim), time.time()
    heir = lan.nodes.index(others(lan.nodes, victim)[0])
    if how == "without power":
        lan.cut_power(victim)
    else:
        number = signal.SIGKILL if how == "killed" else signal.SIGTERM
        victim.process.send_signal(number)
    tasks += lan.add(1, by=heir, name="late")
    until("it is granted", lambda: lan.ledger.lines("start", "late0"))
    took(
        "the leader is %s: next grant" % how,
        lan.since(at, ["late0"])[0],
        TAKEOVER_S[how],
    )
    if how != "without power":
        victim.process.wait(5)  # It may still be shutting down.
    lan.finish(tasks, interrupted, at=heir)


@pytest.mark.timed
def test_three_of_four_die_in_turn_and_the_last_finishes_the_queue_alone(lab):
    lan = lab(4)
    tasks, first = lan.begin(8), lan.leader()
    second, third, last = others(lan.nodes, first)
    interrupted, at = lan.ledger.running_on(first, second), time.time()
    first.power_off()
    time.sleep(0.5)
    second.power_off()
    took("two killed, 0.5 s apart: their tasks again", lan.again(interrupted, at), 14)
    third.power_off()
    lan.finish(tasks, tasks, at=lan.nodes.index(last))


@pytest.mark.timed
@pytest.mark.parametrize("disks", ["all", "one"])
def test_after_all_are_killed_one_continues_from_its_disk(lab, disks):
    lan = lab(3)
    tasks, heir = lan.begin(6), lan.nodes[2]
    held = lan.nodes[0].add("echo kept", "worker:tag later")
    until("it has a copy", lambda: held in heir.states())
    at_once([node.power_off for node in lan.nodes])
    wiped = lan.nodes[:2] if disks == "one" else []
    for node in wiped:
        node.wipe()
    at = time.time()
    heir.start()
    until("it also runs the others' tasks", lambda: len(lan.since(at)) >= 4, 40)
    took("all killed, %s left: it continues" % disks, min(lan.since(at)), 10)
    took("... with the others' tasks", max(lan.since(at)), 20)
    for node in wiped:
        node.start()
    heir.call("leoronic_add_tag", "later")
    lan.finish(tasks, tasks, at=2)
    assert heir.output(held) == b"kept\n"


@pytest.mark.timed
def test_a_leader_stopped_for_ten_seconds_steps_down(lab):
    lan = lab(3)
    tasks, paused = lan.begin(6), lan.leader()
    other, at = lan.nodes.index(others(lan.nodes, paused)[0]), time.time()
    paused.pause()
    late = lan.add(4, by=other, name="late", gated=True)
    until("the new tasks run", lambda: set(late) <= set(lan.ledger.running()), 30)
    took("the leader hangs: another grants", max(lan.since(at)), 7)
    time.sleep(max(0.0, at + 10 - time.time()))
    paused.resume()
    with within(5, "... and resumes: equal, no duplicate"):
        lan.settle()
    time.sleep(2)  # A wrong grant would take a moment to show.
    lan.finish(tasks + late, at=other)


@pytest.mark.timed
def test_comrades_that_are_stopped_in_turn_for_a_minute_lose_no_task(lab):
    lan = lab(3)
    tasks, rng = lan.add(150, 1.0), random.Random(12)
    deadline, turn = time.monotonic() + 60, 0
    while time.monotonic() < deadline:
        lan.nodes[turn % 3].pause(rng.choice([1.0, 3.0, 6.0]))
        turn += 1
    with within(10, "SIGSTOP in turn for 60 s: equal"):
        await_component(lan.nodes, 30)
        await_equal(lan.nodes)
    lan.finish(tasks, tasks)


def test_busy_machines_that_pause_for_half_a_second_are_never_lost(lab):
    lan = lab(3)

    def pause(rng):
        time.sleep(rng.random())
        rng.choice(lan.nodes).pause(0.5)

    hogs = [subprocess.Popen([sys.executable, "-c", "while 1: 0"]) for _ in "12"]
    try:
        with repeatedly(pause) as pauses:
            lan.finish(lan.add(200, 0.2))
    finally:
        for hog in hogs:
            hog.kill()
            hog.wait()
    assert len(pauses) > 5 and not any("lost" in node.told() for node in lan.nodes)
    await_component(lan.nodes)


@pytest.mark.timed
@pytest.mark.parametrize("seconds", [60, long(600)])
def test_comrades_that_are_killed_every_few_seconds_lose_no_task(lab, seconds):
    lan = lab(3)
    tasks, up, rng = [], {}, random.Random(74)
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        now = time.monotonic()
        for node in lan.nodes:
            if now >= up.setdefault(node, now + rng.uniform(5, 20)):
                node.kill9()
                node.start()
                up[node] = time.monotonic() + rng.uniform(5, 20)
        name = "t%d" % len(tasks)
        command = lan.ledger.task(name, rng.choice([0.0, 0.5]))
        words = [*"1K 1 1K true".split(), "", "", command, name]
        code, _, err = rng.choice(lan.nodes).ask("add_task", *words)
        assert code in (0, 3), err  # 3: the node was killed during the call
        tasks += [name] if code == 0 else []
        time.sleep(0.1)  # A backlog would keep the queues changing afterwards.
    with within(30, "all killed at random for %d s, then calm: equal" % seconds):
        await_component(lan.nodes, 30)
        await_equal(lan.nodes, 30)
    # A task that has lost five nodes fails with that reason, so it is not lost.
    code = lan.nodes[0].wait(seconds=120)
    states = lan.nodes[0].states()
    failed = [name for name in tasks if states[name] == "failed"]
    assert (code == 0) is not failed, (code, failed)
    lost, _ = lan.ledger.lost_and_unexpected(set(tasks) - set(failed))
    note("all killed at random: lost of %d" % len(tasks), "0", str(len(lost)))
    assert not lost


def test_a_rolling_upgrade_of_python_loses_no_task(lab):
    old, new = find_python("3.7"), find_python("3.13")
    if not (old and new):
        pytest.skip("Python 3.7 and 3.13 aren't both here")
    lan = lab(3, is_up=False)
    for node in lan.nodes:
        node.env["LEORONIC_PYTHON"] = old
    lan.start()
    tasks = lan.add(200, 0.5)
    for node in lan.nodes:
        node.env["LEORONIC_PYTHON"] = new
        node.restart()
        await_component(lan.nodes)
    lan.finish(tasks, tasks, at=1)


WALL = """
_true_time = time.time

def _wrong_time():
    now = _true_time()
    return now + {"ahead": 1, "behind": -1}.get(MODE, int(now * 10) %% 3 - 1) * %d

time.time = _wrong_time
""" % (10 * YEAR_S)

# Once the file ~/slept exists, the node's clock is an hour ahead, as after a suspend.
SLEPT = """
import os
_awake_clock, _slept = time.clock_gettime, [0.0]

def _clock(which):
    if not _slept[0] and os.path.exists(os.environ["HOME"] + "/slept"):
        _slept[0] = 3600.0
    return _awake_clock(which) + _slept[0]

time.clock_gettime = _clock
"""


@pytest.mark.parametrize("mode", ["ahead", "behind", "jumps"])
def test_a_wall_clock_that_is_ten_years_wrong_changes_nothing(lab, mode):
    lan = lab(3, is_up=False)
    lan.nodes[0].change_program("node/loop", "MODE = %r\n%s" % (mode, WALL))
    lan.start()
    tasks = lan.begin(6)
    for i in range(3):
        tasks += lan.add(20, by=i, name="of%d-" % i)
    added = [row["added"] for row in lan.finish(tasks)]
    assert max(added) - min(added) > YEAR_S or mode == "jumps"  # The fault took effect.
    assert len(lan.leaders()) == 1


@pytest.mark.parametrize("count", [3, 1])
def test_machines_that_sleep_for_an_hour_consider_no_other_lost(lab, count):
    lan = lab(3, is_up=False)
    sleepers = lan.nodes[:count]
    for node in sleepers:
        node.change_program("node/loop", SLEPT)
    lan.start()
    tasks = lan.begin(6)
    interrupted = lan.ledger.running_on(*sleepers) if count == 1 else []
    for node in sleepers:
        node.pause()
    time.sleep(3)
    if interrupted:
        lan.again(interrupted)
    for node in sleepers:
        (node.top / "slept").write_text("")
        node.resume()
    time.sleep(5)  # A mistake would take a moment to show.
    lan.settle()
    lan.finish(tasks, interrupted)
