"""leoronic_clean frees the files of the cleaned tasks on every node, and no others."""

import os
import signal

import pytest

from node.contents.hashing import digest_of
from tests.support.clusters.nodes import await_equal
from tests.support.clusters.real_ghosts import GhostCluster
from tests.support.helpers import until


@pytest.mark.slow
def test_clean_frees_inputs_outputs_and_results_on_comrades_and_ghosts():
    with GhostCluster(2, 1) as cluster:
        first, second = cluster.nodes
        (ghost,) = cluster.ghosts
        inputs = {name: os.urandom(400_000) for name in ("own", "shared")}
        for name, data in inputs.items():
            (first.directory / name).write_bytes(data)
        waiting = first.add("cat shared", "worker:tag later", "shared")
        printing = first.add("cat own shared", "worker:tag spooky", "own;shared")
        assert second.wait(printing) == 0
        assert second.output(printing) == inputs["own"] + inputs["shared"]
        first.call("leoronic_run", "--on", "spooky", "tac own >result")

        def stored():
            folders = [node.home / "files" for node in (first, second, ghost)]
            return {name for folder in folders for name in os.listdir(str(folder))}

        assert len(stored()) >= 4
        await_equal(cluster.nodes)  # A node cleans the tasks that it knows as finished.
        second.call("leoronic_clean")
        until(
            "only the shared input remains",
            lambda: stored() == {digest_of(inputs["shared"])},
        )
        second.call("leoronic_add_tag", "later")
        assert second.wait(waiting) == 0 and second.output(waiting) == inputs["shared"]
        await_equal(cluster.nodes)
        first.call("leoronic_clean")
        until("no file remains", lambda: not stored())


@pytest.mark.slow
def test_clean_frees_an_output_whose_end_the_ghost_was_still_reporting():
    with GhostCluster(2, 1) as cluster:
        first, second = cluster.nodes
        files = cluster.ghosts[0].home / "files"
        command = cluster.ledger.task("loud", gated=True) + "; seq 99999"
        task = first.add(command, "worker:tag spooky")
        until("it runs", cluster.ledger.running)
        second.process.send_signal(signal.SIGSTOP)  # It cannot confirm the end now.
        try:
            cluster.ledger.open_gate()
            assert first.wait(task) == 0 and os.listdir(str(files))
            first.call("leoronic_clean")
            until("the ghost holds nothing", lambda: not os.listdir(str(files)))
        finally:
            second.process.send_signal(signal.SIGCONT)
