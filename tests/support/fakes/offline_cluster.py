"""An OfflineComrade that leads other nodes, whose reports the test makes up."""

import time

from records.needs import Needs
from records.record import NewTask, Phase
from tests.support.fakes.offline_comrade import OfflineComrade
from tests.support.samples.sample_members import facts


class OfflineCluster(OfflineComrade):
    """old1 and some other comrades, with one core each."""

    def __init__(self, *names):
        super().__init__(cores=1)
        self._facts = {}
        self.settle()
        for number, name in enumerate(names, 3):
            node, writer = "z%015d" % number, "%016x" % number
            self._facts[name] = facts(node, writer=writer, name=name, links=["id"])
            self.core.on_link(node, writer)
            self.report(name, cores=1, address=f"127.0.0.{number}", lasting_id=name)
        for _ in range(3):  # A new leader waits before its first grant.
            self.advance(1)

    def report(self, name, **news):
        """Receive a node's changed facts."""
        known = self._facts[name]
        known.update(news, seq=known["seq"] + 1)
        known["ballot"] = list(self.core.members.facts["ballot"])
        self.core.on_frame(known["id"], "MEMBER", dict(known))
        self.control.changed.set()
        self.settle()

    def advance(self, seconds):
        for name in self._facts:
            self.report(name)
        super().advance(seconds)

    def add_job(self, count, name="job", **needs):
        tasks = [NewTask("convert", Needs(**needs), label=name)] * count
        self.core.add(lambda acked: None, tasks, time.time(), account="ann@old1")
        self.settle()

    def worker(self, name):
        return next(w for w in self.core.scheduler.workers.values() if w.name == name)

    def fetch(self, name, size):
        """Let a node's runs wait for files."""
        self.report(name, fetching=list(self.worker(name).runs), fetched=size)

    def finish(self, name, phase=Phase.ENDED, **detail):
        """End a node's run; by default it has succeeded after 10 s."""
        ((run, record),) = self.worker(name).runs.items()
        if phase is Phase.ENDED:
            detail = {"exit": 0, "took": 10.0, "end": time.time(), **detail}
        if run in self.core.executor.mine:
            self.core.executor._let_go(run)
        self.core.queue.advance(record.key, run, phase, **detail)
        self.settle()
