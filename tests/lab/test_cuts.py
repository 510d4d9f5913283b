"""Machines that hear each other badly or not at all: unplugged, parted, moved."""

import time
from functools import partial

import pytest

from tests.support.figures import note, took, within
from tests.support.helpers import memory_of, until
from tests.support.netlab import NEVER, line, long
from tests.support.nodes import at_once, await_component, await_equal, start_at_once

DROP_S = 7.0  # by then a link on which one end hears nothing is closed


def test_two_groups_that_were_started_at_once_apart_meet_71(lab):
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


def test_without_broadcasts_those_that_are_named_are_found_27(lab):
    lan = lab(3, is_up=False)
    ghost = lan.ghost()
    lan.lose_broadcasts()
    for machine in (*lan.nodes[1:], ghost):
        machine.env["LEORONIC_PEERS"] = lan.nodes[0].address
    with within(10, "no broadcasts: LEORONIC_PEERS, and whom they name, are found"):
        lan.start_at_once()
        await_component(lan.nodes)
    with within(10, "no broadcasts: a ghost finds"):
        ghost.launch()
        ghost.await_attached(lan.nodes[0])


def test_a_cable_pulled_and_plugged_in_again_16_21_37(lab):
    lan = lab(3)
    tasks, away = lan.begin(3), lan.nodes[2]
    doomed, at = lan.ledger.running_on(away), time.time()
    lan.unplug(away)
    with within(5, "cable pulled: missed"):
        until("it is missed", lambda: len(lan.nodes[0].ready()) == 2)
    # Behind the pulled cable the others' tasks are run again as well.
    until("again", lambda: set(lan.ledger.extra()) >= set(doomed), 40)
    took("its tasks run elsewhere", max(lan.since(at, doomed)), 20)
    assert len(away.ready()) == 1
    more = lan.add(1, by=2, name="mine")
    more += lan.add(1, by=2, name="held", conditions="worker:is old1")
    until("alone it goes on", lambda: lan.ledger.lines("start", "mine0"))
    lan.plug(away)
    with within(5, "cable plugged in: equal, no duplicate; its task runs"):
        lan.settle()
        until("it runs", lambda: lan.ledger.lines("end", "held0"))
    lan.finish(tasks + more, tasks, at=2)
    # The runs that began first stay.
    assert {line.attempt for line in lan.ledger.lines("end")} == {1}


CUTS = {  # among five
    "1-3 cut": lambda lan, n: lan.part_two(n[0], n[2]),
    "1 isn't heard by 3": lambda lan, n: lan.lose_one_way(n[0], n[2]),
}


@pytest.mark.parametrize("how", CUTS)
def test_all_work_together_though_some_dont_hear_some_24_25(lab, how):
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


@pytest.mark.parametrize("times", [12, long(100)])
def test_a_line_that_damages_bytes_and_breaks_changes_nothing_31_73(lab, times):
    lan = lab(2, is_up=False)
    tasks, ids = [], []
    with line(lan, damage_bytes=20000, cut_bytes=30000) as told:
        while min(told("damage"), told("cut")) < times:
            for i, node in enumerate(lan.nodes):
                tasks += lan.add(1, by=i, name="%d-" % len(tasks))
                ids += node.add_all(["true " + "x" * 300] * 10, NEVER)
    with within(10, "damaged and cut at random bytes, then whole: equal"):
        rows = await_equal(lan.nodes, 60)
    assert {row["id"] for row in rows} >= set(ids) and len(rows) == 11 * len(tasks)
    until("all end", lambda: not lan.ledger.amiss(tasks)[0], 60)
    lan.ledger.check(tasks, tasks)


def test_one_that_takes_in_next_to_nothing_slows_nobody_down_30_59(lab):
    lan = lab(3)
    quick, _, slow = lan.nodes
    lan.slow_down(slow, "64kbit", "4kb")
    tasks = lan.add(60, 0.5)
    assert quick.wait(seconds=90) == 0
    await_equal(lan.nodes, 60)
    lan.finish(tasks, tasks)
    lan.slow_down(slow, "10kbit", "3kb")
    ids, waits, over = [], [], time.monotonic() + 20
    while time.monotonic() < over:
        began = time.monotonic()
        ids += quick.add_all(["true"] * 125, NEVER)
        waits.append(time.monotonic() - began)
        time.sleep(max(0.0, 0.25 - waits[-1]))
    p95 = sorted(waits)[len(waits) * 95 // 100]
    note("10 kbit/s to one: 125 adds, 95 %", "2 s", "%.2f s" % p95)
    note("... memory", "-", "%d MiB" % memory_of(quick.pid))
    lan.slow_down(slow, "")
    with within(20, "... then all: equal"):
        await_component(lan.nodes, 60)
        until("it has all", lambda: slow.states().keys() >= set(ids), 60)


@pytest.mark.parametrize("which", [[0], [2], [0, 1, 2]])
def test_a_new_address_from_the_router_41(lab, which):
    lan = lab(3)
    tasks = lan.begin(6)
    time.sleep(0.2)  # Not all know yet what began a moment ago, and each is alone soon.
    for i in which:
        lan.move(lan.nodes[i], 101 + i)
    with within(15, "new addresses for %d of 3: all ready" % len(which)):
        await_component(lan.nodes, 40)
    moved = lan.nodes[which[0]]
    tasks += lan.add(1, name="here", conditions="worker:is " + moved.address)
    lan.finish(tasks, at=1)


def test_an_address_that_the_user_gave_stays(lab):
    lan = lab(2, is_up=False)
    fixed = lan.nodes[0]
    fixed.env["LEORONIC_ADDRESS"] = fixed.address
    lan.start()
    fixed.ip("addr", "add", "10.77.0.99/24", "dev", "eth0")
    time.sleep(1)
    await_component(lan.nodes)
    assert "address is" not in fixed.printed()
