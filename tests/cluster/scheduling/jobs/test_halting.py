"""Which tasks a failure cancels under --halt."""

from cluster.scheduling.jobs import halting
from records.encoding import text_of
from records.needs import Needs
from records.record import NewTask, Phase
from taskqueue import Queue

WRITER = "a" * 16


class Leader:
    def __init__(self):
        self.queue = Queue(lambda record, old, new: self.jobs.on_change(record, new))
        self.jobs = halting.HaltedJobs(self.queue)

    def add(self, count, job="job", **needs):
        needs = Needs(**{"halt": halting.mark_for_call(self.queue), **needs})
        for _ in range(count):
            task = NewTask("true", needs, label=f"{job}/1-{WRITER}")
            key = f"{self.queue.lamport + 1}-{WRITER}"
            self.queue.join(self.queue.new(key, task, "old1", 0.0))

    def run(self, number, attempt=1, code=None):
        key, run = f"{number}-{WRITER}", f"{attempt}.1.{WRITER}.{number}"
        self.queue.grant(key, run, WRITER)
        if code is not None:
            self.queue.advance(key, run, Phase.ENDED, exit=code)

    def records(self):
        return sorted(map(self.queue.records.get, self.queue.records))

    def states(self):
        while self.jobs.cancel_some():
            pass
        return " ".join(record.state.value for record in self.records())


def test_only_a_final_failure_cancels_and_only_waiting_tasks_of_its_job():
    leader = Leader()
    leader.add(1, job="other")
    leader.add(1, halt=0)
    leader.add(3, retries=1)
    leader.run(3, code=1)
    leader.run(4)
    assert leader.states() == "waiting waiting waiting running waiting"
    leader.run(3, attempt=2, code=1)
    leader.add(1)
    assert leader.states() == "waiting waiting failed running deleted waiting"


def test_another_leader_cancels_in_whichever_order_it_hears(monkeypatch):
    monkeypatch.setattr(halting, "CANCELLED_MAX", 1)
    first = Leader()
    first.add(4)
    first.run(2, code=1)
    for order in (1, -1):
        second = Leader()
        second.queue.load(map(text_of, first.records()[::order]))
        assert second.jobs.cancel_some()
        assert second.states() == "deleted failed deleted deleted"
