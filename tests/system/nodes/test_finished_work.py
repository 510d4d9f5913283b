"""A node keeps nothing for finished work but its records."""

import os
import re
import time
from collections import Counter
from pathlib import Path

import pytest

from records.ways import Way
from roles.idle_memory import QUIET_S
from tests.support.clusters.census import counting_program, table_sizes
from tests.support.clusters.every_way import in_ways
from tests.support.helpers import stat_of, until

pytestmark = pytest.mark.slow
FILES, CALLS = 300, 12  # The calls are more than the jobs that a node remembers.
INDEXES_MAX = 9  # that stay parsed, on both nodes together
IDLE_MIB, RECORD_MIB = 36, 1 / 1024
# These have a fixed bound or an expiry that so few calls do not reach.
BOUNDED = {
    "ContentServer._packed",
    "DatabaseWriter.recent_outputs",
    "HashTree.branches",
    "Inventory._gone",
    "Inventory._by_writer",
    "JobSpeeds.nodes",
    "PackedCopy.kept",
    "Speeds._jobs",
    "Transfers.recent",
    "Worker.outcomes",
    "_MountTable._points",
}


@pytest.fixture(scope="module")
def program_of_users(tmp_path_factory):
    return counting_program(tmp_path_factory.mktemp("counting") / "program")


def sizes_at(caller):
    nodes = {caller.node, caller.worker}
    return sum((table_sizes(node.program, node.pid) for node in nodes), Counter())


@in_ways(Way.FULL, Way.PLAIN, Way.LOCAL)
def test_no_table_grows_with_a_series_of_calls(caller):
    """A task that runs throughout keeps the view and the caches from being dropped."""
    caller.check(f"touch g{{1..{FILES}}}; leoronic_add --name long sleep 600")
    # A run comes last: after a map, a view keeps as many plans as tasks overlapped.
    calls = f"""for i in {{1..{CALLS // 2}}}; do
        leoronic_map "echo $$ $i >g{{}}" -- 20 21; leoronic_run "echo $$ $i >g$i"
    done; leoronic_clean"""
    caller.check(calls)
    before = sizes_at(caller)
    assert before["uncollected rows"] < 3 * FILES, "a cycle holds the indexes of runs"
    caller.check(calls)

    def has_not_grown():
        sizes = sizes_at(caller)
        grown = sizes - before
        tables = {name for name in grown if "." in name and grown[name] >= CALLS}
        print("grown:", tables - BOUNDED, "rows:", sizes["FileRow"])
        return tables <= BOUNDED and sizes["FileRow"] < INDEXES_MAX * FILES

    until("no table has an entry for each call", has_not_grown)
    caller.check("leoronic_cancel long; leoronic_run true")


def pss_mib(node):
    rollup = Path(f"/proc/{node.pid}/smaps_rollup").read_text()
    return int(re.search(r"\nPss:\s+(\d+)", rollup)[1]) / 1024


def cpu_ms(node):
    return sum(map(int, stat_of(node.pid)[11:13])) * 1000 / os.sysconf("SC_CLK_TCK")


@pytest.mark.extra
@pytest.mark.timeout(3000)
@in_ways(Way.FULL, Way.LOCAL)
def test_an_idle_node_is_small_again_after_thousands_of_calls_and_tasks(caller):
    """Each call removes a file too, since its cost depends on the folder's size."""
    nodes = caller.node, caller.worker

    def check_idle(records):
        time.sleep(2 * QUIET_S)
        print(f"MiB with {records} records:", [round(pss_mib(n), 1) for n in nodes])
        assert max(map(pss_mib, nodes)) < IDLE_MIB + records * RECORD_MIB

    caller.check("touch g{0..2999}")
    costs = []
    for first in range(0, 1000, 100):
        before, call = cpu_ms(caller.node), 'leoronic_run "echo $i >f$i"; rm g$i'
        caller.check(
            f"for i in {{{first}..{first + 99}}}; do {call}; done", timeout=600
        )
        costs.append(round((cpu_ms(caller.node) - before) / 100))
    print("processor ms for a call:", costs)
    assert min(costs[-3:]) < 1.25 * max(costs[:3])
    check_idle(1000)
    caller.check("seq 5000 | leoronic_map 'echo {} >o{}'", timeout=900)
    check_idle(6000)
