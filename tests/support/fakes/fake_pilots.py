"""Fake ghosts that dial a real borrow from a compute node, as pilots do."""

import os

from cluster import effects
from node import wire
from node.futures import NEVER, spawn
from node.links.streams import CUT, UNREACHABLE, Streams
from records.lease import BORROWED, JOB_TAG
from tests.support.fakes.fake_ghosts import FakeGhost, FakeGhosts
from tests.support.helpers import until
from tests.support.machines.slurmlab import MACHINES, PATIENCE_S

LOGIN = MACHINES["login"]


class FakePilot(FakeGhost):
    """One pilot. It can also open streams, and keeps the records of its tasks."""

    def __init__(self, many, number):
        super().__init__(many, number, os.urandom(4).hex() + many.session)
        tags = [BORROWED, "%s%d" % (JOB_TAG, 9000 + number)]
        self.core.executor.offer.update(tags=tags, lease=3600)
        self.streams = Streams(self.writer, many.loop, {}, self)
        self.refusals = []  # how its dials failed

    def perform(self, effect):
        if isinstance(effect, effects.Check):  # The tests' conditions are `--on` a tag.
            self.core.executor.on_found(effect.conditions, None, 1 << 34)
        elif isinstance(effect, effects.LookUp):
            self.core.lookups.on_looked_up(dict.fromkeys(effect.requirements, True))
        else:
            super().perform(effect)

    def way_to(self, node):
        return self.core.way_to(node)

    def send(self, peer, kind, fields):
        self.link.send(kind, fields)

    def on_frame(self, link, kind, fields):
        if kind in wire.STREAMS:
            self.streams.on_frame(link.name, kind, fields)
        else:
            super().on_frame(link, kind, fields)

    def on_ended(self, link):
        if not link.node:
            self.refusals.append(link.ended)
        super().on_ended(link)

    def ask(self, to, verb, data=b"", **args):
        """Open a stream; return the reply, and the error or ''."""
        asking, answers = [], []

        async def converse():
            stream = self.streams.open(to, verb, NEVER, **args)
            if data:
                stream.write(data)
            try:
                answers.append((await stream.read_all(), ""))
            except OSError as error:
                answers.append((b"", str(error)))

        def has_answer():
            # The link may have gone silent while the test did something else.
            if answers and answers[0][1] in (CUT, UNREACHABLE):
                answers.clear()
                asking.clear()
            if self.core.clairvoyant and not asking:
                asking.append(spawn(converse()))
            return answers and answers[0][1] not in (CUT, UNREACHABLE)

        self.many.until(has_answer, PATIENCE_S)
        return answers[0]


class FakePilots(FakeGhosts):
    """Pilots that know only the files in borrow's directory on the cluster."""

    def __init__(self, lab, count, cookie=b""):
        def find_address():
            return list(lab.shared.glob(".leoronic-borrow-*/address"))

        (address,) = until("borrow listens", find_address, PATIENCE_S)
        self.session = address.parent.name.rpartition("-")[2]
        self.cookie = cookie or address.with_name("credential").read_bytes().strip()
        super().__init__(count, [LOGIN], int(address.read_text().split()[1]))

    def make(self, number):
        return FakePilot(self, number)

    def await_attached(self):
        self.until(lambda: self.at(LOGIN) == len(self.all), PATIENCE_S)
