"""Two hundred fake ghosts on one clairvoyant, which then dies."""

import pytest

from tests.support.clusters.nodes import Cluster
from tests.support.clusters.real_ghosts import relays_of
from tests.support.fakes.fake_ghosts import FakeGhosts
from tests.support.figures import note, took
from tests.support.helpers import cpu_of

GHOSTS, TASKS = 200, 2000


def are_draining(*nodes):
    """Return whether each of these nodes knows that all of them are draining."""
    views = [node.members() for node in nodes]
    return all(v[node.address]["state"] == "draining" for v in views for node in nodes)


@pytest.mark.extra
@pytest.mark.timeout(180)
@pytest.mark.timed
def test_two_hundred_ghosts_run_each_task_once_and_move_when_their_clairvoyant_dies():
    with Cluster(2) as cluster:
        first, second = cluster.nodes
        # They know only the first, or on a busy machine some would try the second.
        with FakeGhosts(GHOSTS, [first.address], cluster.port) as many:
            many.until(lambda: many.at(first.address) == GHOSTS, 60)
            pids = [first.pid, *relays_of(first)]
            before = [cpu_of(pid) for pid in pids]
            many.go_on(5)
            main, relay = (cpu_of(pid) - was for pid, was in zip(pids, before))
            text = "%.2f of %.2f s in 5 s" % (main, main + relay)
            note(
                "200 idle ghosts: the main process's share of the time", "a fifth", text
            )
            assert main < 0.2 * (main + relay) + 0.02
            for node in (first, second):
                node.call("leoronic_drain", node.address)
            # Whichever comrade leads must know it, or it grants tasks to the other.
            many.until(lambda: are_draining(first, second), 60)
            first.add_all(["true"] * TASKS)
            seconds = many.until(lambda: len(many.started) >= TASKS, 90)
            note("2000 tasks over 200 ghosts", "each once", "%.1f s" % seconds)
            many.go_on(1)
            first.kill9()
            seconds = many.until(lambda: many.at(second.address) == GHOSTS, 60)
            took("their clairvoyant dies: all moved", seconds, 10)
            many.go_on(2)
            many.until(lambda: set(second.states().values()) == {"done"}, 60)
            assert len(many.started) == len(set(many.started)) == TASKS
