"""Nodes that start before their machine has LEORONIC_ADDRESS, in network namespaces."""

import shutil
import signal

import pytest

from tests.support.helpers import until
from tests.support.machines.netlab import lab

__all__ = ["lab"]


def launch_without_address(node):
    node.env["LEORONIC_ADDRESS"] = node.address
    node.ip("addr", "flush", "dev", "eth0")
    node.launch()
    until(
        "it reports the wait",
        lambda: "is waiting for it" in node.printed() or not node.is_up(),
    )
    assert node.is_up() and "LEORONIC_ADDRESS is " + node.address in node.printed()


@pytest.mark.slow
def test_a_comrade_and_a_ghost_wait_for_their_addresses_and_then_join(lab):
    lan = lab(2, is_up=False)
    first, late = lan.nodes
    ghost = lan.ghost()
    first.start()
    for node in (late, ghost):
        launch_without_address(node)
    code, out, _ = late.ask("doctor")
    assert code == 1 and b"not an address of this machine yet" in out
    assert not late.is_ready()
    for node in (late, ghost):
        node.ip("addr", "add", node.address + "/24", "brd", "+", "dev", "eth0")
    late.await_ready()
    ghost.await_ready()
    until("all have met", lambda: len(first.ready()) == len(late.ready()) == 3)
    assert b"not an address" not in late.ask("doctor")[1]


@pytest.mark.slow
def test_a_waiting_node_can_be_stopped_and_does_not_count_as_a_first_node(lab):
    lan = lab(1, is_up=False)
    for node in (lan.nodes[0], lan.ghost()):
        shutil.rmtree(str(node.home), ignore_errors=True)
        launch_without_address(node)
        assert node.end(signal.SIGTERM) == 0
        launch_without_address(node)
        assert node.ask("stop")[0] == 0 and node.process.wait(60) == 0
        assert (node.home / "unused").exists()


def test_a_detached_comrade_returns_at_once_and_keeps_the_tasks_it_is_given(lab):
    (node,) = lab(1, is_up=False).nodes
    shutil.rmtree(str(node.home))
    node.env["LEORONIC_ADDRESS"] = node.address
    node.ip("addr", "flush", "dev", "eth0")
    launcher = 'bash "%s/leoronic" ' % node.program
    code, out, _ = node.sh(launcher + "--background")
    assert code == 0 and b"is waiting for its address" in out
    code, out, err = node.sh(launcher + "run echo here")
    assert (code, out) == (0, b"here\n") and b"temporary" not in err
    node.add("true", "worker:tag never")
    assert node.ask("stop")[0] == 0
    until("it has exited", lambda: not node.pids())
    assert node.sh(launcher + "run true")[0] == 3
