"""A node keeps nothing for finished work but its records."""

from collections import Counter

import pytest

from records.ways import Way
from tests.support.census import counting_program, table_sizes
from tests.support.every_way import in_ways
from tests.support.helpers import until

pytestmark = pytest.mark.slow
FILES, CALLS = 300, 12  # The calls are more than the jobs that a node remembers.
# These have a fixed bound or an expiry that so few calls do not reach.
BOUNDED = {
    "ContentServer._packed",
    "DatabaseWriter.recent_outputs",
    "HashTree.branches",
    "Inventory._gone",
    "Inventory.by_writer",
    "JobSpeeds.nodes",
    "PackedCopy.kept",
    "Speeds._jobs",
    "Transfers.recent",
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
    calls = f"""for i in {{1..{CALLS // 2}}}; do
        leoronic_run "echo $$ $i >g$i"; leoronic_map "echo $$ $i >g{{}}" -- 20 21
    done; leoronic_clean"""
    caller.check(calls)
    before = sizes_at(caller)
    caller.check(calls)

    def has_not_grown():
        grown = sizes_at(caller) - before
        tables = {name for name in grown if "." in name and grown[name] >= CALLS}
        print(grown)
        return tables <= BOUNDED and grown["FileRow"] < FILES * CALLS / 2

    until("no table has an entry for each call", has_not_grown)
    caller.check("leoronic_cancel long; leoronic_run true")
