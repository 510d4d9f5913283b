"""Machines with bad links or none: unplugged, partitioned, slow or readdressed."""

import time
from functools import partial

import pytest

from tests.support.clusters.nodes import (
    at_once,
    await_component,
    await_equal,
    start_at_once,
)
from tests.support.figures import note, took, within
from tests.support.helpers import memory_of, until
from tests.support.machines.netlab import NEVER, faulty_link, long

DROP_S = 7.0  # by then a link on which one end receives nothing is closed


@pytest.mark.timed
def test_two_groups_that_start_in_separate_partitions_meet_later(lab):
    lan = lab(5, is_up=False)
    lan.part(lan.nodes[3:])
    with within(5, "3 and 2 started at once: all ready"):
        at_once(
            [partial(start_at_once, nodes) for nodes in (lan.nodes[:3], lan.nodes[3:])]
        )
    tasks = lan.add(1, name="left") + lan.add(1, by=3, name="right")
    lan.heal()
    with within(60, "two groups formed apart meet"):
        lan.settle(75)
    lan.finish(tasks)


@pytest.mark.timed
def test_without_broadcasts_named_peers_are_found(lab):
    lan = lab(3, is_up=False)
    ghost = lan.ghost()
    lan.lose_broadcasts()
    for machine in (*lan.nodes[1:], ghost):
        machine.env["LEORONIC_PEERS"] = lan.nodes[0].address
    with within(10, "no broadcasts: LEORONIC_PEERS and their peers are found"):
        lan.start_at_once()
        await_component(lan.nodes)
    with within(10, "no broadcasts: a ghost attaches"):
        ghost.launch()
        ghost.await_attached(lan.nodes[0])


@pytest.mark.ci
@pytest.mark.timed
def test_an_unplugged_comrade_keeps_working_and_rejoins_without_duplicates(lab):
    lan = lab(3)
    tasks, away = lan.begin(3), lan.nodes[2]
    interrupted, at = lan.ledger.running_on(away), time.time()
    lan.unplug(away)
    with within(5, "cable pulled: the node is lost"):
        until("it is lost", lambda: len(lan.nodes[0].ready()) == 2)
    # The unplugged node also restarts the tasks of the others.
    until(
        "its tasks run again", lambda: set(lan.ledger.extra()) >= set(interrupted), 40
    )
    took("its tasks run elsewhere", max(lan.since(at, interrupted)), 20)
    assert len(away.ready()) == 1
    more = lan.add(1, by=2, name="mine")
    more += lan.add(1, by=2, name="held", conditions="worker:is old1")
    until("it keeps working alone", lambda: lan.ledger.lines("start", "mine0"))
    lan.plug(away)
    with within(5, "cable plugged in: equal, no duplicate; its task runs"):
        lan.settle()
        until("the held task runs", lambda: lan.ledger.lines("end", "held0"))
    lan.finish(tasks + more, tasks, at=2)
    # Of two duplicates, the earlier run continues.
    assert {line.attempt for line in lan.ledger.lines("end")} == {1}


CUTS = {  # among five
    "1-3 cut": lambda lan, n: lan.isolate_pair(n[0], n[2]),
    "packets from 1 to 3 lost": lambda lan, n: lan.lose_one_way(n[0], n[2]),
}


@pytest.mark.timed
@pytest.mark.parametrize("how", CUTS)
def test_five_nodes_work_together_although_one_link_is_broken(lab, how):
    lan = lab(5)
    CUTS[how](lan, lan.nodes)
    time.sleep(DROP_S)
    await_component(lan.nodes)
    tasks = []
    for i in range(5):
        tasks += lan.add(12, 0.1, by=i, name="of%d-" % i)
    lan.finish(tasks)
    assert len(lan.leaders()) == 1
    first = lan.nodes[0]
    ids = [first.add("head -c 200000 /dev/zero", "worker:is old3") for _ in range(20)]
    assert first.wait(*ids) == 0 and first.output(ids[0]) == bytes(200000)
    waits = sorted(r["started"] - r["added"] for r in first.rows() if r["id"] in ids)
    took(how + ": added to started, 95 %", waits[18], 0.2)


@pytest.mark.timed
@pytest.mark.parametrize("times", [12, long(100)])
def test_a_link_that_damages_bytes_and_breaks_loses_nothing(lab, times):
    lan = lab(2, is_up=False)
    tasks, ids = [], []
    with faulty_link(lan, damage_bytes=20000, cut_bytes=30000) as count:
        while min(count("damage"), count("cut")) < times:
            for i, node in enumerate(lan.nodes):
                tasks += lan.add(1, by=i, name="%d-" % len(tasks))
                ids += node.add_all(["true " + "x" * 300] * 10, NEVER)
    with within(10, "damaged and cut at random bytes, then whole: equal"):
        rows = await_equal(lan.nodes, 60)
    assert {row["id"] for row in rows} >= set(ids) and len(rows) == 11 * len(tasks)
    until("all tasks end", lambda: not lan.ledger.lost_and_unexpected(tasks)[0], 60)
    lan.ledger.check(tasks, tasks)


@pytest.mark.timed
def test_a_node_with_a_very_slow_link_slows_no_other_down(lab):
    lan = lab(3)
    quick, _, slow = lan.nodes
    lan.slow_down(slow, "64kbit", "4kb")
    tasks = lan.add(60, 0.5)
    assert quick.wait(seconds=90) == 0
    await_equal(lan.nodes, 60)
    lan.finish(tasks, tasks)
    lan.slow_down(slow, "10kbit", "3kb")
    ids, waits, deadline = [], [], time.monotonic() + 20
    while time.monotonic() < deadline:
        began = time.monotonic()
        ids += quick.add_all(["true"] * 125, NEVER)
        waits.append(time.monotonic() - began)
        time.sleep(max(0.0, 0.25 - waits[-1]))
    p95 = sorted(waits)[len(waits) * 95 // 100]
    note("10 kbit/s to one: 125 adds, 95 %", "2 s", "%.2f s" % p95)
    note("... memory", "-", "%d MiB" % memory_of(quick.pid))
    lan.slow_down(slow, "")
    with within(20, "... at full speed again: equal"):
        await_component(lan.nodes, 60)
        until("it has all tasks", lambda: slow.states().keys() >= set(ids), 60)


@pytest.mark.timed
@pytest.mark.parametrize("which", [[0], [2], [0, 1, 2]])
def test_nodes_meet_again_after_the_router_changes_their_addresses(lab, which):
    lan = lab(3)
    tasks = lan.begin(6)
    time.sleep(0.2)  # All must learn of these starts before their links break.
    for i in which:
        lan.move(lan.nodes[i], 101 + i)
    with within(15, "new addresses for %d of 3: all ready" % len(which)):
        await_component(lan.nodes, 40)
    moved = lan.nodes[which[0]]
    tasks += lan.add(1, name="here", conditions="worker:is " + moved.address)
    lan.finish(tasks, at=1)


def test_an_address_that_the_user_has_set_does_not_change(lab):
    lan = lab(2, is_up=False)
    fixed = lan.nodes[0]
    fixed.env["LEORONIC_ADDRESS"] = fixed.address
    lan.start()
    fixed.ip("addr", "add", "10.77.0.99/24", "dev", "eth0")
    time.sleep(1)
    await_component(lan.nodes)
    assert "address is" not in fixed.printed()
