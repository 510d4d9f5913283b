"""When a node drops its caches."""

from collections import Counter
from types import SimpleNamespace

import pytest

from node.loop import Loop
from records.record import State
from roles import idle_memory


@pytest.mark.parametrize("running, drops", [(0, 1), (1, 0)])
def test_caches_go_once_after_work_unless_a_task_runs(monkeypatch, running, drops):
    monkeypatch.setattr(idle_memory, "WORK_S", -1.0)
    monkeypatch.setattr(idle_memory, "QUIET_S", 0.0)
    queue = SimpleNamespace(version=0, counts=Counter({State.RUNNING: running}))
    loop, dropped = Loop(lambda: memory.follow(), pytest.fail), []
    loop.in_thread = lambda work: work()  # A thread would end in any of the turns.
    memory = idle_memory.IdleMemory(loop, queue, lambda: dropped.append(True))
    loop.turn(0)
    assert not loop.timers
    queue.version += 1
    for _ in range(4):
        loop.turn(0)
    assert (len(dropped), loop.timers) == (drops, {})
