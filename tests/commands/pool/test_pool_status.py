"""What a pool is told about its tasks."""

from cluster.scheduling.capacity import Refusal
from commands.pool import pool_status
from tests.support.fakes.offline_comrade import OfflineComrade


def test_a_worker_gives_way_only_to_a_task_that_could_take_its_place():
    comrade = OfflineComrade(cores=1)
    core = comrade.core
    comrade.add()
    comrade.add()
    running, waiting = sorted(core.queue.records.live.values())
    assert pool_status._status(core, running, [waiting], False).rival == 0
    (worker,) = core.scheduler.workers.values()
    worker.refused[waiting.key] = Refusal(core.now + 60, 60, "no room")
    assert pool_status._status(core, running, [waiting], False).rival is None
