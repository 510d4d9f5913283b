"""Nodes whose streams exchange frames in memory."""

from functools import partial
from queue import SimpleQueue

from node.links import streams
from node.links.streams import Streams
from node.loop import Loop, Thread

PATIENCE_S = 60.0


class Net(Loop):
    """Nodes a, b, c, ...: each linked to its neighbours, and the loop they share."""

    def __init__(self, names, monkeypatch):
        self.now, self.names = 1000.0, names
        self.cut = []  # links, as "ab"
        self.frames = []  # the kind and body size of each frame sent
        self.drop = ""  # the kind of frame that is lost
        self.working = 0  # threads that are not waiting for this loop
        self.timers, self.logged, self._soon = {}, [], SimpleQueue()
        self._spare = []
        self.call_soon, self.log = self._soon.put, self.logged.append
        self.clock = lambda: self.now
        monkeypatch.setattr(streams, "clock", self.clock)
        self.nodes = {name: Node(self, name) for name in names}

    def _count(self, step, then, *answer):
        self.working += step
        then(*answer)

    def thread(self):
        def do(job, then=lambda *_: None):
            self.working += 1
            Thread.do(made, job, partial(self._count, -1, then))

        made = super().thread()
        made.do = do
        return made

    def wait(self, start):
        counted = lambda then: start(partial(self._count, 1, then))  # noqa: E731
        return super().wait(partial(self._count, -1, counted))

    def run(self):
        while self.working or not self._soon.empty():
            self._soon.get()()

    def advance(self, seconds):
        self.now += seconds
        for function in [f for f, at in self.timers.items() if at <= self.now]:
            del self.timers[function]
            function()
        self.run()


class Node:
    """A node, as its streams see it."""

    def __init__(self, net, name):
        self.net, self.name, self.served = net, name, []
        self.streams = Streams(name, net, {}, self)
        self.streams.handlers["take"] = self.take
        self.streams.handlers["echo"] = self.echo

    async def take(self, stream):
        self.served.append(stream)

    async def echo(self, stream, **args):
        return dict(args, body=b"body")

    def open(self, to, verb="take", wait_s=PATIENCE_S):
        return self.streams.open(to, verb, wait_s)

    def way_to(self, to):
        if to in ("", self.name):
            return ""
        step = 1 if to > self.name else -1
        peer = chr(ord(self.name) + step)
        is_cut = "".join(sorted(self.name + peer)) in self.net.cut
        return peer if to in self.net.names and not is_cut else None

    def send(self, peer, kind, fields):
        size = len(fields.get("body", b""))
        self.net.frames.append((kind, size))

        def arrive():
            self.net.nodes[peer].streams.on_frame(self.name, kind, fields)

        if kind != self.net.drop:
            self.net.call_soon(arrive)
