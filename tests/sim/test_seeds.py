"""Random histories: whatever happens, the promises hold.

LEORONIC_SIM_SEEDS=n runs n seeds instead of SEEDS, LEORONIC_SIM_FIRST=n begins with n,
LEORONIC_SEED=n replays one. All three pass tests/run and conftest.py.
"""

import os
import subprocess
import sys

import pytest

from tests.sim.faults import simulate
from tests.sim.judge import Broken

HERE = os.path.dirname(os.path.abspath(__file__))
TOP = os.path.dirname(os.path.dirname(HERE))

SEEDS = 100
AT_ONCE = 20  # seeds in one test
ONE = os.environ.get("LEORONIC_SEED", "")
FIRST = int(ONE or os.environ.get("LEORONIC_SIM_FIRST", "0"))
END = FIRST + int("1" if ONE else os.environ.get("LEORONIC_SIM_SEEDS", SEEDS))


@pytest.mark.timeout(300)
@pytest.mark.parametrize("start", range(FIRST, END, AT_ONCE), ids="from_{}".format)
def test_no_seed_breaks_a_promise(start):
    failed = []
    for seed in range(start, min(start + AT_ONCE, END)):
        try:
            simulate(seed)
        except Broken as problem:
            failed.append(str(problem))
    assert not failed, "%d failed\n%s" % (len(failed), "\n\n".join(failed))


def test_a_seed_that_fails_can_be_replayed_by_its_number():
    environ = dict(os.environ, LEORONIC_SEED="12345")
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", __file__]
    found = subprocess.check_output(command, env=environ, cwd=TOP)
    assert b"from_12345]" in found and b"from_0]" not in found


TRACE = """
import sys
sys.path[:0] = sys.argv[2:]
from tests.sim.faults import simulate
for seed in range(3, 13):
    world = simulate(seed, walls=int(sys.argv[1]))
    print(*world.story, world.events, sep="\\n")
"""


def test_a_seed_decides_all_whatever_wall_clocks_and_the_order_of_sets_are():
    stories = set()
    for number in ("1", "2"):
        environ = dict(os.environ, PYTHONHASHSEED=number)
        command = [sys.executable, "-c", TRACE, number, TOP]
        stories.add(subprocess.check_output(command, env=environ))
    assert len(stories) == 1
