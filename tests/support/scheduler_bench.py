"""A scheduler with a queue and workers, without a core."""

import re
import sys

from cluster.contents.inventory import Inventory
from cluster.frames import Ballot
from cluster.scheduling.scheduler import Scheduler
from records.record import Needs, NewTask, Phase
from taskqueue import Queue
from tests.support.sample_members import facts

W, AGAIN = "0123456789abcdef", "f" * 16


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
        """Let a worker offer something, or something else than before."""
        writer = "%016x" % n
        before, name = self.offers.get(writer, (facts(writer, cores=4), "old%d" % n))
        self.offers[writer] = (dict(before, **offer), name)
        self.scheduler.know(self.offers)
        return self.scheduler.workers[writer]

    def add(self, command="true", *texts, first=None, label="", **more):
        """Add a task; `first` is that of which it is another try."""
        self.n += 1
        needs, origin = Needs(conditions=texts, **more), first.root if first else ""
        task = NewTask(command, needs, label=label, origin=origin)
        record = self.queue.new(f"{self.n}-{AGAIN if first else W}", task, "me", 0.0)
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
        """Pick and grant; there must be something."""
        record = self.pick(worker)
        self.grant(record, worker)
        return record

    def decide(self):
        self.scheduler.decide(self.now, lambda writer: False, Ballot(7, "a", W))

    def step(self, record, phase, **detail):
        """Let something happen to all living runs of a task."""
        for run_key in record.living():
            self.queue.advance(record.key, run_key, phase, **detail)

    def end(self, record, code=0):
        self.step(record, Phase.ENDED, exit=code)


def calls_of(work):
    """Count the functions that are called, in Python and in C."""
    events = []
    sys.setprofile(lambda frame, event, argument: events.append(event))
    try:
        work()
    finally:
        sys.setprofile(None)
    return events.count("call") + events.count("c_call")
