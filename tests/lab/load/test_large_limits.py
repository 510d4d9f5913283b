"""The large limits of docs/reference/limits.md, at their real sizes and under caps."""

import json

import pytest

from tests.support.clusters.limits import (
    LARGE,
    MIB,
    capped_node,
    check_beyond,
    check_growth,
)
from tests.support.figures import note
from tests.support.helpers import until

pytestmark = pytest.mark.timeout(1800)
CASES = [
    pytest.param(name, marks=[pytest.mark.long] * (case.seconds > 120))
    for name, case in LARGE.items()
]


@pytest.mark.parametrize("name", CASES)
def test_a_limit_is_reached_at_linear_cost(name):
    for size, outcome in zip(("a tenth", "the limit"), check_growth(LARGE[name])):
        cost = f"{outcome.cpu_s:.1f} s, {outcome.grown_mib:.0f} MiB"
        note(f"{name}: {size}", "", cost)


@pytest.mark.parametrize("name", CASES)
def test_more_is_refused_or_left_out_and_the_limit_is_named(name):
    note(f"{name}: beyond", "", f"{check_beyond(LARGE[name]).wall_s:.1f} s")


def test_only_the_newest_hundred_thousand_finished_tasks_are_kept():
    with capped_node(600, 200) as node:
        for _ in range(2):
            ids = node.add_all(["true"] * 55_000, "worker:tag nobody")
            node.call("leoronic_del_task", "--yes", "all", timeout=200)

        def kept():
            table = node.call("leoronic_get_queue", "--csv", timeout=200)
            return table.splitlines()[1:]

        until("the oldest are forgotten", lambda: len(kept()) <= 101_000, 120)
        shown = {row.partition(",")[0] for row in kept()}
        assert len(shown) >= 100_000 and shown >= set(ids)


def test_small_outputs_are_kept_while_the_disk_has_room():
    with capped_node(400, 120) as node:
        ids = node.add_all(["head -c 65536 /dev/urandom"] * 1300)
        assert node.wait(seconds=120) == 0
        assert len(node.output(ids[0])) == len(node.output(ids[-1])) == 65536


def test_a_slow_regular_expression_over_many_tasks_leaves_the_node_answering():
    with capped_node(400, 120) as node:
        node.add_all([f"{'x' * 60}y{n}" for n in range(2000)], "worker:tag nobody")
        task = node.add("true", "queue:all_with_cmd_done (x|xx)+$")
        for _ in range(10):
            rows = json.loads(node.call("leoronic_get_queue", "--json", timeout=10))
            assert (rows[-1]["id"], rows[-1]["state"]) == (task, "waiting")


def test_an_update_beyond_32_mib_is_refused():
    with capped_node(400, 60) as node:
        script = f"leoronic__ask update_start <(head -c {32 * MIB + 1} /dev/zero)"
        code, _, err = node.sh(script)
        assert code == 2 and b"limit of 32M" in err
        assert node.run("echo alive") == b"alive\n"
