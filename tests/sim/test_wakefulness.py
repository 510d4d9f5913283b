"""Under faults, a machine is kept awake exactly when its tasks need that.

RUNNING  it is kept awake while a task's process runs
PAUSED   it is not while the node is paused
GAP      it is for LINGER_S after the last run, and a turn is scheduled for then
IDLE     it is not after that
"""

from collections import Counter

import pytest

from cluster.working.wakefulness import LINGER_S, Wakefulness
from records.lease import BORROWED, JOB_TAG
from tests.sim.faults import Faulty, simulate
from tests.sim.scenes import added, cluster


class Wakeful(Faulty):
    def __init__(self, seed, walls):
        self.seen = Counter()
        super().__init__(seed, walls)

    def start(self, name):
        is_new = self.machines[name].process is None
        super().start(name)
        if is_new:
            self.follow(self.machines[name].process)

    def check(self, holds, rule, process):
        self.seen[rule, process.host.name in self.ghosts] += 1
        self.judge.check(holds, rule, "%s", process.writer)

    def follow(self, process):
        """Decide after each turn, as roles/machine_sharing.py does."""
        node, tick = process.node, process.node.tick
        wakefulness = Wakefulness(node.executor, node)
        was_busy, ended_at = False, None

        def checked_tick(now):
            nonlocal was_busy, ended_at
            effects, _ = tick(now)
            is_awake = wakefulness.decide()
            if was_busy:
                was_busy, ended_at = False, now
            if node.executor.offer["paused"]:
                ended_at = None
                self.check(not is_awake, "PAUSED", process)
            elif node.executor.mine or self.judge.alive([process]):
                was_busy = True
                self.check(is_awake, "RUNNING", process)
            elif ended_at is not None and now < ended_at + LINGER_S:
                is_scheduled = node.next_at <= ended_at + LINGER_S
                self.check(is_awake and is_scheduled, "GAP", process)
            else:
                self.check(not is_awake, "IDLE", process)
            return effects, node.next_at

        node.tick = checked_tick


@pytest.mark.slow
def test_comrades_and_ghosts_stay_awake_only_for_their_tasks():
    seen = sum((simulate(seed, kind=Wakeful).seen for seed in range(12)), Counter())
    assert {rule for rule, _ in seen} == {"RUNNING", "PAUSED", "GAP", "IDLE"}
    assert seen["RUNNING", True] and seen["RUNNING", False]


def test_a_borrowed_machine_is_not_kept_awake():
    world = cluster(1)
    added(world, "a", 1, "100 0")
    world.run(5)
    node = world.node("a")
    wakefulness = Wakefulness(node.executor, node)
    assert wakefulness.decide()
    node.executor.offer["tags"] = [BORROWED, JOB_TAG + "1"]
    assert not wakefulness.decide()
