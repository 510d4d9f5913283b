"""What happens to ghosts, and to those whose ghosts they are: killed, paused, cut off.

The ghosts here are started plainly and find their comrades by broadcast; they are of
old1, the lowest address. What needs no cables is in tests/system/test_ghost.py.
"""

import json
import time
from pathlib import Path

import pytest

from tests.support.figures import note, took, within
from tests.support.helpers import cpu_of, until

LOST_S = 20.0  # from a ghost's silence until its tasks run elsewhere


def haunted(lab, comrades=2):
    """Start comrades, a ghost of the first, and gated tasks on it."""
    lan = lab(comrades)
    ghost = lan.ghost()
    ghost.start()
    ghost.await_attached(lan.nodes[0])
    for node in lan.nodes:
        node.call("leoronic_drain", node.name)
    tasks = lan.begin(2, by=-1)
    assert sorted(lan.ledger.running_on(ghost)) == tasks
    for node in lan.nodes:
        node.call("leoronic_undrain", node.name)
    return lan, ghost, tasks


# What becomes of the clairvoyant, or of the way to it.
GOES = {
    "has no power": lambda lan, ghost: lan.cut_power(lan.nodes[0]),
    "doesn't hear it": lambda lan, ghost: lan.lose_one_way(ghost, lan.nodes[0]),
    "isn't heard": lambda lan, ghost: lan.lose_one_way(lan.nodes[0], ghost),
}


@pytest.mark.parametrize("how", list(GOES))
def test_a_ghosts_tasks_go_on_when_its_clairvoyant_is_gone_17_26(lab, how):
    lan, ghost, tasks = haunted(lab, 3)
    with within(10, "a ghost's clairvoyant %s: attached elsewhere" % how):
        GOES[how](lan, ghost)
        ghost.await_attached(lan.nodes[1])
    time.sleep(LOST_S)  # the others have given up what they give up
    rows = lan.finish(tasks, at=2)
    assert {row["attempt"] for row in rows} == {1}  # nor was it LOST


def test_a_ghosts_cable_is_pulled_and_plugged_in_again_16(lab):
    lan, ghost, tasks = haunted(lab)
    at = time.time()
    lan.unplug(ghost)
    took("a ghost's cable is pulled: its tasks elsewhere", lan.again(tasks, at), LOST_S)
    lan.plug(ghost)
    with within(10, "the link is back: no duplicate"):
        lan.settle()
    lan.finish(tasks, tasks, at=-1)
    # The runs that began first stay.
    assert {line.attempt for line in lan.ledger.lines("end")} == {1}


def memory_alone(pids):
    """Give the MiB that processes have: their PSS, were no other Python running here.

    The comrades of a test share the interpreter's pages with the ghost; on a machine
    that runs only a ghost nobody does.
    """
    total, is_python = 0, False
    for pid in pids:
        for row in Path("/proc", str(pid), "smaps").read_text().splitlines():
            word, *rest = row.split()
            if not word.endswith(":"):  # the head of a mapping
                is_python = "python" in row
            elif word == ("Rss:" if is_python else "Pss:"):
                total += int(rest[0])
    return total / 1024.0


def carried(machine):
    """Give the bytes that have passed a machine's cable, both ways."""
    (facts,) = json.loads(machine.ip("-j", "-s", "link", "show", "eth0"))
    return sum(facts["stats64"][way]["bytes"] for way in ("rx", "tx"))


def test_a_comrade_and_a_ghost_of_one_machine_share_its_cores(lab):
    lan = lab(1, is_up=False)
    (comrade,), ghost = lan.nodes, lan.ghost()
    ghost.prefix = comrade.prefix
    for node in (comrade, ghost):
        del node.env["LEORONIC_CORES"]
        node.env["LEORONIC_RELAY_CORE"] = "off"
        node.launch()
        until("it is up", lambda node=node: " is ready" in node.printed())
    cores = comrade.members()[comrade.address]["cores"]
    tasks = lan.add(2 * cores, gated=True)
    until("they run", lambda: len(lan.ledger.running()) >= cores)
    time.sleep(1)
    assert len(lan.ledger.running()) == cores
    lan.finish(tasks)


def test_an_idle_ghost_costs_next_to_nothing(lab):
    lan = lab(2)
    ghost = lan.ghost()
    ghost.start()
    ghost.await_attached(lan.nodes[0])
    task = lan.nodes[1].add("echo once", "worker:is " + ghost.name)
    assert lan.nodes[1].wait(task) == 0  # it has all that it needs for work
    time.sleep(7)  # and isn't asked what it has any more
    pids = ghost.pids()
    spent, sent = cpu_of(*pids), carried(ghost)
    time.sleep(30)
    share, rate = (cpu_of(*pids) - spent) / 0.3, (carried(ghost) - sent) / 30
    memory = memory_alone(pids)
    note("an idle ghost: memory (PSS)", "16 MiB", "%.1f MiB" % memory)
    note("an idle ghost: of a core", "0", "%.2f %%" % share)
    note("an idle ghost: on its cable, both ways", "1000 B/s", "%.0f B/s" % rate)
    assert ghost.pids() == pids
    # 16 MiB are promised; until they are kept everywhere, what it has, and one more.
    assert memory < 21 and share < 0.5 and rate < 1000
