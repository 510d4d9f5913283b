"""A scheduler with a queue and workers, without a core."""

import re

from cluster.contents.inventory import Inventory
from cluster.frames import Ballot
from cluster.scheduling.scheduler import Scheduler
from records.needs import Needs
from records.record import NewTask, Phase
from records.spans import NO_SPANS
from taskqueue import Queue
from tests.support.samples.sample_members import facts

W = "0123456789abcdef"
RETRY_WRITER = "f" * 16


def matches(regex, text):
    return re.search(regex, text) is not None


class Bench:
    """A queue with its scheduler, and workers to pick for."""

    def __init__(self, search=matches):
        self.now = 0.0
        self.queue = Queue(lambda *args: self.scheduler.on_change(*args, self.now))
        self.scheduler = Scheduler(self.queue, search, Inventory())
        self.offers = {}
        self.n = 0

    def worker(self, n=1, **offer):
        """Add the nth worker or change its offer, and return it."""
        writer = "%016x" % n
        before, name = self.offers.get(writer, (facts(writer, cores=4), "old%d" % n))
        self.offers[writer] = (dict(before, **offer), name)
        self.scheduler.know(self.offers)
        return self.scheduler.workers[writer]

    def add(self, command="true", *texts, first=None, label="", owner="", **more):
        """Add a task with these conditions, as a retry of `first` if that is given."""
        self.n += 1
        needs, origin = Needs(conditions=texts, **more), first.root if first else ""
        task = NewTask(command, needs, label=label, origin=origin)
        record = self.queue.new(
            f"{self.n}-{RETRY_WRITER if first else W}", task, "me", 0.0
        )
        record.account = owner
        record.awaited = NO_SPANS if texts else None  # This copy has every task.
        self.queue.join(record)
        return record

    def pick(self, worker):
        while self.scheduler.scan():
            pass
        return self.scheduler.pick(worker, self.now)

    def grant(self, record, worker):
        self.n += 1
        run_key = f"{record.next_attempt()}.1.{W}.{self.n}"
        self.queue.grant(record.key, run_key, worker.writer)

    def take(self, worker):
        """Pick a task for a worker and grant it. There must be one."""
        record = self.pick(worker)
        self.grant(record, worker)
        return record

    def decide(self):
        self.scheduler.decide(self.now, lambda writer: False, Ballot(7, "a", W))

    def step(self, record, phase, **detail):
        """Move all live runs of a task to a phase."""
        for run_key in record.living():
            self.queue.advance(record.key, run_key, phase, **detail)

    def end(self, record, code=0):
        self.step(record, Phase.ENDED, exit=code)
