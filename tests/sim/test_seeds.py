"""Random histories: the invariants hold under any faults.

LEORONIC_SIM_SEEDS=n runs n seeds instead of SEEDS, LEORONIC_SIM_FIRST=n starts at seed
n, and LEORONIC_SEED=n replays one seed. CI runs the first AT_ONCE seeds.
"""

import os
import subprocess
import sys

import pytest

from tests.sim.faults import simulate
from tests.sim.judge import Broken
from tests.support.helpers import CHECKOUT
from tests.support.tiers import extra

SEEDS = 100
AT_ONCE = 10  # seeds in one test
ONE = os.environ.get("LEORONIC_SEED", "")
FIRST = int(ONE or os.environ.get("LEORONIC_SIM_FIRST", "0"))
END = FIRST + int("1" if ONE else os.environ.get("LEORONIC_SIM_SEEDS", SEEDS))
STARTS = [FIRST, *map(extra, range(FIRST + AT_ONCE, END, AT_ONCE))]


@pytest.mark.timeout(300)
@pytest.mark.parametrize("start", STARTS, ids="from_{}".format)
@pytest.mark.slow
def test_no_seed_breaks_a_promise(start):
    failed = []
    for seed in range(start, min(start + AT_ONCE, END)):
        try:
            simulate(seed)
        except Broken as problem:
            failed.append(str(problem))
    assert not failed, "%d failed\n%s" % (len(failed), "\n\n".join(failed))


TRACE = """
import sys
top, walls, first, end = sys.argv[1:]
sys.path.insert(0, top)
from tests.sim.faults import simulate
for seed in range(int(first), int(end)):
    world = simulate(seed, walls=int(walls))
    print(*world.story, world.events, sep="\\n")
"""


@pytest.mark.medium
@pytest.mark.parametrize("first, end", [(3, 4), extra(4, 13)])
def test_a_history_does_not_depend_on_wall_clocks_or_the_order_of_sets(first, end):
    stories = set()
    for number in ("1", "2"):
        environ = dict(os.environ, PYTHONHASHSEED=number)
        command = [sys.executable, "-c", TRACE, CHECKOUT, number, str(first), str(end)]
        stories.add(subprocess.check_output(command, env=environ))
    assert len(stories) == 1
