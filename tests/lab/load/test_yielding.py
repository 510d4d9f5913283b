"""LEORONIC_YIELD on a real node under real load. The machine must otherwise be idle."""

import subprocess
import time

import pytest

from cluster.working.pausing import IN_USE, QUIET_S
from node.kernel.processes import read_process
from roles.machine_sharing import BUSY_S, IDLE_S
from tests.support.clusters.nodes import Member
from tests.support.figures import within
from tests.support.helpers import until

pytest.importorskip("psutil")
BURN = "while :; do :; done"


@pytest.mark.timed
def test_a_node_yields_to_other_programs_but_not_to_its_own_tasks(tmp_path):
    with Member(env={"LEORONIC_YIELD": "on", "LEORONIC_CORES": "2"}) as node:
        path = tmp_path / "pid"
        task = node.add(f"echo $$ >{path}; {BURN}", options="--timeout 40")
        pid = int(until("it runs", lambda: path.exists() and path.read_text()))
        time.sleep(IDLE_S + 3 * BUSY_S)  # enough readings to mistake it for another's
        assert "paused" not in node.printed(), "is something else using this machine?"

        other = subprocess.Popen(["bash", "-c", BURN])
        try:
            with within(3 * BUSY_S, "another program needs a core: frozen"):
                until("frozen", lambda: read_process(pid).is_stopped)
            assert node.members()[node.address]["paused"] == IN_USE
            used_s, later = read_process(pid).cpu_s, node.add("true")
            time.sleep(2 * BUSY_S)
            assert read_process(pid).cpu_s == used_s and node.state(later) == "waiting"
        finally:
            other.kill()
            other.wait()

        with within(QUIET_S + BUSY_S, "the other program has ended: continued"):
            until("continued", lambda: not read_process(pid).is_stopped, 2 * QUIET_S)
        assert node.wait(later) == 0
        # More time than its timeout has passed, but the pause does not count.
        assert (node.state(task), node.row(task)["attempt"]) == ("running", 1)
