"""Comrades' cores that exchange frames in memory."""

from cluster.core import Core
from cluster.effects import Acked, Check, Persist, Send, Start
from cluster.working import worker
from node import wire
from records.ended import Ended
from records.needs import Needs
from records.record import NewTask
from tests.support.fakes.scheduler_bench import matches
from tests.support.samples.sample_members import OFFER, A, D, process

M = D  # a peer whose frames the test writes itself
NO_OUTPUT = [0, ""]
SOUND = {  # short valid frames; tests/fuzz/readers.py has the other kinds
    "HEARTBEAT": {"root": ""},
    "RECORDS": {"n": 1, "r": []},
    "GOT": {"n": 1},
    "MARKED": {"n": 1, "ok": True},
    "OFFER": {"offer": OFFER, "session": 1, "former": [], "term": 0},
}


class Lan:
    """Linked comrades, by node id, and a log of their effects."""

    def __init__(self, *nodes):
        self.now = 100.0
        self.cores = {}
        self.disks = dict.fromkeys(nodes, "")  # "" (working), "hangs" or an error
        self.writes = []  # (node, Persist) of each unanswered write
        self.rows = {}  # the contents of all disks, by (node, key)
        self.frames = []  # (sender, receiver, kind, fields) of each frame
        self.acked = []
        self.tickets = 0
        self.started = []  # the nodes on which a run has started
        for node in nodes:
            self.start(node)
        for node in nodes:
            for peer in nodes:
                if node != peer:
                    self.cores[node].on_link(peer, process(peer))
        self.run(3)

    def start(self, node, n=1):
        """Start the nth process of a node, from the rows on its disk."""
        who = (node, process(node, n), "old" + node[0], "10.0.0.%d" % ord(node[0]))
        core = self.cores[node] = Core(worker.Identity(*who, n, 2, 1 << 30), matches)
        core.load([r for key, r in self.rows.items() if key[0] == node], {})
        core.begin([process(node, before) for before in range(1, n)], [], self.now)

    def run(self, seconds=0.1):
        """Advance the time, and run the cores as their event loops would."""
        end = self.now + seconds
        while self.now < end - 0.01:
            self.now += 0.1
            effects = [None]
            while effects:
                effects = []
                for node, core in self.cores.items():
                    effects += [(node, core, one) for one in core.tick(self.now)[0]]
                    effects += [(node, core, None)] * (core.next_at <= self.now)
                for effect in effects:
                    self.perform(*effect)
                writes, self.writes = self.writes, []
                for node, write in writes:
                    if self.disks[node] == "hangs":
                        self.writes.append((node, write))
                        continue
                    if self.disks[node]:
                        self.cores[node].on_written(write.number, self.disks[node])
                        continue
                    self.rows.update({(node, k): str(r) for k, r in write.rows.items()})
                    self.rows = {key: row for key, row in self.rows.items() if row}
                    self.cores[node].on_written(write.number, "")

    def send(self, node, peer, kind, fields):
        fields = wire.decode(wire.encode(fields))
        self.frames.append((node, peer, kind, fields))
        if peer in self.cores:
            self.cores[peer].on_frame(node, kind, fields)
        elif kind == "HEARTBEAT":  # Answer for a peer that has no core.
            self.cores[node].on_frame(peer, kind, fields)

    def perform(self, node, core, effect):
        if isinstance(effect, Send):
            self.send(node, effect.peer, effect.kind, effect.fields)
        elif isinstance(effect, Persist):
            self.writes.append((node, effect))
        elif isinstance(effect, Check):
            core.executor.on_found([], None, 1 << 40)
        elif isinstance(effect, Acked):
            self.acked.append(effect)
        elif isinstance(effect, Start):  # A run takes no time.
            self.started.append(node)
            core.executor.on_started(effect.run, 1.0)
            end = Ended(effect.run, 0, "", 1.0, 2.0, 1.0, NO_OUTPUT, NO_OUTPUT)
            core.executor.on_ended(end)

    def add(self, node=A, count=1, name="", command="true", **needs):
        task = NewTask(command, Needs(**needs), name)
        self.tickets += 1
        self.cores[node].add(self.tickets, [task] * count, 1.0)

    def states(self, node=A):
        records = self.cores[node].queue.records.values()
        return sorted(record.state.value for record in records)
