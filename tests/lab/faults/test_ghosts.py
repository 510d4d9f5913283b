"""Ghosts on a LAN: lost clairvoyants, pulled cables, shared cores and idle cost.

The ghosts find their comrades by broadcast, and attach to old1, which has the lowest
address. The cases that need no network faults are in tests/system/nodes/test_ghost.py.
"""

import json
import time
from pathlib import Path

import pytest

from tests.support.figures import note, took, within
from tests.support.helpers import cpu_of, until

LOST_S = 20.0  # from a ghost's silence until its tasks run elsewhere


def start_with_ghost(lab, comrades=2):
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


# What happens to the clairvoyant, or to the link to it.
FAULTS = {
    "has no power": lambda lan, ghost: lan.cut_power(lan.nodes[0]),
    "receives nothing": lambda lan, ghost: lan.lose_one_way(ghost, lan.nodes[0]),
    "sends nothing": lambda lan, ghost: lan.lose_one_way(lan.nodes[0], ghost),
}


@pytest.mark.timed
@pytest.mark.parametrize("how", list(FAULTS))
def test_a_ghosts_tasks_continue_when_its_clairvoyant_is_unreachable(lab, how):
    lan, ghost, tasks = start_with_ghost(lab, 3)
    with within(10, "a ghost's clairvoyant %s: attached elsewhere" % how):
        FAULTS[how](lan, ghost)
        ghost.await_attached(lan.nodes[1])
    time.sleep(LOST_S)  # Any run that is considered lost is requeued by then.
    rows = lan.finish(tasks, at=2)
    assert {row["attempt"] for row in rows} == {1}  # No run was lost.


@pytest.mark.timed
def test_an_unplugged_ghosts_tasks_run_elsewhere_and_duplicates_end_on_its_return(lab):
    lan, ghost, tasks = start_with_ghost(lab)
    at = time.time()
    lan.unplug(ghost)
    took("a ghost's cable is pulled: its tasks elsewhere", lan.again(tasks, at), LOST_S)
    lan.plug(ghost)
    with within(10, "the link is back: no duplicate"):
        lan.settle()
    lan.finish(tasks, tasks, at=-1)
    # Of two duplicates, the earlier run continues.
    assert {line.attempt for line in lan.ledger.lines("end")} == {1}


def memory_alone(pids):
    """Return the PSS in MiB that processes would have without any other Python.

    Here the comrades share the interpreter's pages with the ghost, but on a machine
    that runs only a ghost nothing does.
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


def traffic_bytes(machine):
    """Return the bytes that have passed a machine's cable, both ways."""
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
    until("the tasks run", lambda: len(lan.ledger.running()) >= cores)
    time.sleep(1)
    assert len(lan.ledger.running()) == cores
    lan.finish(tasks)


@pytest.mark.timed
def test_an_idle_ghost_uses_little_memory_processor_time_and_traffic(lab):
    lan = lab(2)
    ghost = lan.ghost()
    ghost.start()
    ghost.await_attached(lan.nodes[0])
    task = lan.nodes[1].add("echo once", "worker:is " + ghost.name)
    assert lan.nodes[1].wait(task) == 0  # It has now imported all it needs.
    time.sleep(7)  # Queries about its resources have stopped by then.
    pids = ghost.pids()
    spent, sent = cpu_of(*pids), traffic_bytes(ghost)
    time.sleep(30)
    share, rate = (cpu_of(*pids) - spent) / 0.3, (traffic_bytes(ghost) - sent) / 30
    memory = memory_alone(pids)
    note("an idle ghost: memory (PSS)", "16 MiB", "%.1f MiB" % memory)
    note("an idle ghost: of a core", "0", "%.2f %%" % share)
    note("an idle ghost: on its cable, both ways", "1000 B/s", "%.0f B/s" % rate)
    assert ghost.pids() == pids
    # The aim is 16 MiB; the bound is 1 MiB above what a ghost uses today.
    assert memory < 22 and share < 0.5 and rate < 1000
