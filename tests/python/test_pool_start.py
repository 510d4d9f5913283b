"""A short script does not wait for a cold machine, and its job shows as a success."""

import os
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.clusters.nodes import Cluster
from tests.support.helpers import copy_program, until
from tests.support.pools.pool_scripts import run
from tests.support.versions.updates import append

pytestmark = pytest.mark.slow
SQUARES = """
from leoronic import Cluster

with Cluster(**OPTIONS) as pool:
    print(sum(pool.map(lambda x: x * x, range(100))))
"""
# Appended to sandbox.py of the script's node, which is then the last to answer.
LOADED = """
async def check_slowly(self, wanted, check=Sandbox.check):
    if any("python3" in condition for condition in wanted):
        await self._loop.sleep(1.5)
    await check(self, wanted)

Sandbox.check = check_slowly
"""
# The cold machine's sh, under which a pool's task never gets to its Python.
COLD = """#!/bin/bash
[[ $1 != */start ]] || exec sleep 1000
exec %s "$@"
"""


@pytest.fixture(scope="module")
def cluster():
    env = {"LEORONIC_CORES": "1", "LEORONIC_VIEW": "off", "LEORONIC_PROGRAMS": "any"}
    cluster = Cluster(2, first=175, env=env)
    cold, laptop = cluster.nodes
    laptop.program = copy_program(laptop.top / "program")
    append(laptop.program / "sandbox.py", LOADED)
    (cold.top / "sh").write_text(COLD % shutil.which("sh"))
    (cold.top / "sh").chmod(0o755)
    cold.env["PATH"] = f"{cold.top}:{os.environ['PATH']}"
    with cluster:
        yield cluster


def await_success(laptop):
    until("all tasks are done", lambda: set(laptop.states().values()) == {"done"})


def test_the_first_worker_is_at_home_although_another_node_answers_sooner(
    cluster, tmp_path
):
    laptop = cluster.nodes[1]
    assert run(laptop, tmp_path, SQUARES, OPTIONS={"max_workers": 1}) == "328350\n"
    await_success(laptop)


def test_a_machine_that_was_busy_takes_over_from_a_cold_one(cluster, tmp_path):
    laptop = cluster.nodes[1]
    laptop.add(cluster.ledger.task("busy", gated=True), "worker:is " + laptop.address)
    until("the laptop is busy", cluster.ledger.running)
    with ThreadPoolExecutor(1) as thread:
        printed = thread.submit(run, laptop, tmp_path, SQUARES, OPTIONS={})
        until(
            "a worker starts", lambda: [*laptop.states().values()].count("running") > 1
        )
        cluster.ledger.open_gate()
        assert printed.result() == "328350\n"
    await_success(laptop)
    assert [
        row["node"] for row in laptop.rows() if laptop.address not in row["node"]
    ] == []
