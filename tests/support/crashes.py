"""Comrades that crash, what was promised before, and whether it was kept.

    missed = run(Cluster(2), [Plan("after commit", 2), ...])

A *story* is all that was asked of a cluster and what it acknowledged; nothing is
believed that the cluster says of itself later on. An *armed* node kills itself at a
place of tests/support/killpoints.py and is started again with the next plan, so each
restart begins from what the crash before has left.

`ask` calls a utility without bash, and `then` a microsecond after the last byte of its
answer was read.
"""

import os
import re
import signal
import socket
import subprocess
import time
from contextlib import suppress
from typing import NamedTuple

from tests.support import figures
from tests.support.helpers import CHECKOUT, PATIENCE_S, processes_of, until
from tests.support.nodes import Member, await_component
from tests.support.offline_comrade import parse, request

TRIAL_S = 15.0  # for one scenario's tasks to end, on a busy machine
LARGE_BYTES = 100_000  # printed, or in a file: more than what goes into the database
CALM_EVERY = 3  # crashes; a task that lost five nodes is given up
NEVER = "worker:tag never"


class Plan(NamedTuple):
    """Where the armed node kills itself, and at which passing."""

    place: str
    times: int = 1
    damage: str = ""  # done to its database before: "header" or "all"


class Armed(Member):
    """A node that kills itself as planned; without a plan it only traces."""

    plan = Plan("")

    def command(self):
        python = [self.env["LEORONIC_PYTHON"], "-E", "-X", "utf8"]
        script = str(CHECKOUT / "tests/support/killpoints.py")
        plan = [self.plan.place, str(self.plan.times)]
        return [*python, script, str(self.top / "trace"), *plan]

    def is_dead(self):
        """Say whether it is gone; fail if that wasn't the kill that was planned."""
        if self.is_up():
            return False
        assert self.process.returncode == -signal.SIGKILL, self.told()
        assert "killed at " + self.plan.place in (self.top / "trace").read_text()
        return True

    def rises(self):
        """Start it; say whether it came up, and didn't die before."""
        (self.top / "trace").write_text("")
        self.launch()
        until("ready, or dead", lambda: self.is_ready() or self.is_dead(), PATIENCE_S)
        return self.is_up()


class NoAnswer(Exception):
    """The comrade didn't answer, or not to the end: whether it happened is unknown."""


def ask(node, *args, then=bool):
    """Call a verb; give code, stdout and stderr."""
    try:
        port, token = (node.home / "control").read_text().split()[:2]
        with socket.create_connection(("127.0.0.1", int(port)), 30) as sock:
            sock.sendall(request(token, args, str(node.directory)))
            data = b""
            while not re.search(rb"(^|\n)X \d+\n$", data):
                piece = sock.recv(1 << 16)
                if not piece:
                    raise NoAnswer(data)
                data += piece
            then()
    except (OSError, ValueError) as problem:
        raise NoAnswer(str(problem)) from problem
    code, out, err, _ = parse(data)
    return code, out, "\n".join(err).encode("utf-8", "surrogateescape")


class Story:
    """What was asked of a cluster, and what it promised."""

    def __init__(self, ledger):
        self.ledger = ledger
        self.tried = set()  # names of tasks that may run
        self.kept = {}  # id -> name: acknowledged

    def add(self, node, conditions="", files="", more=""):
        """Add a task; remember whether that was acknowledged."""
        name = "t%d" % len(self.tried)
        self.tried.add(name)
        args = ["1K", "1", "1K", "true", conditions, files]
        args += [more + self.ledger.task(name), *([name] if len(name) % 2 else [])]
        with suppress(NoAnswer):
            code, out, err = ask(node, "add_task", *args)
            assert code == 0, (err, node.told())
            self.kept[out.decode().strip()] = name

    def check(self, nodes):
        """Check that all that was acknowledged is on each of these nodes, soon."""
        for node in nodes:
            lost = lambda node=node: set(self.kept) - set(node.states())  # noqa: E731
            until("%s has all but %s" % (node.address, lost()), lambda: not lost())  # noqa: B023

    def is_over(self, node):
        """Say whether all has ended, as a node sees it."""
        states = node.states()
        return all(states.get(task) == "done" for task in self.kept)

    def check_end(self, nodes, victim):
        """Let all tasks end; check each, and that none ran that mustn't."""
        self.check(nodes)
        # What nobody acknowledged may lack its file for ever, or have been given up.
        until("all is done at all nodes", lambda: all(map(self.is_over, nodes)), 30)
        ended = {line.task for line in self.ledger.lines("end")}
        text = self.ledger.path.read_text()
        lost = set(self.kept.values()) - ended
        assert not lost, "lost %s\n%s" % (lost, text)
        assert set(self.ledger.starts()) <= self.tried, "unexpected\n" + text
        # Only what ran on the one that died may have begun twice (D2).
        for task in self.ledger.extra() if len(nodes) > 1 else ():
            where = [line.node for line in self.ledger.lines("start", task)]
            others = [at for at in where if not at.endswith("@" + victim.address)]
            assert len(others) <= 1, "twice\n" + text


def acts(story, node, other):
    """Do one after the other all that a cluster is for; stop where you like."""
    (node.directory / "input").write_bytes(os.urandom(LARGE_BYTES))
    here = "worker:is " + node.address
    yield story.add(other)
    yield story.add(other, here, more="sleep 0.1; ")  # else its start isn't told alone
    yield story.add(node, "", "input", "wc -c <input; ")
    yield story.add(node, here, "", "head -c %d /dev/zero; " % LARGE_BYTES)
    yield story.add(node)


def crash(node, others, story, plan):
    """Start the node as planned and make it work; say whether it died of the plan.

    What was acknowledged before must be there again as soon as it is up.
    """
    if plan.damage:
        damage(node.home / "queue", plan.damage)
    node.plan = plan
    if not node.rises():
        return True
    try:
        story.check([node, *others])
        if any(node.is_dead() for _ in acts(story, node, [*others, node][0])):
            return True
        deadline = time.monotonic() + TRIAL_S
        while not node.is_dead():
            if story.is_over(node) or time.monotonic() > deadline:
                return False
            time.sleep(0.02)
    except (AssertionError, ValueError):  # it died while it was asked
        with suppress(subprocess.TimeoutExpired):
            node.process.wait(1)
        if not node.is_dead():
            raise
    return True


def calm(node, others, story):
    """Let all tasks end for once: after five losses in a row one would be given up."""
    node.plan = Plan("")
    node.start()
    until("all is done", lambda: story.is_over(node), 30)
    story.check([node, *others])
    gone(node)


def run(cluster, plans):
    """Crash the last node of a cluster at each plan, one after the other; check.

    Gives the plans whose place was not reached.
    """
    others = cluster.nodes[:-1]
    node = cluster.node(cluster.nodes.pop().address, Armed, {"LEORONIC_CORES": "2"})
    story, missed = Story(cluster.ledger), []
    try:
        for other in others:
            other.start()
        for i, plan in enumerate(plans):
            if i and i % CALM_EVERY == 0:
                calm(node, others, story)
            # Who follows when it is killed coordinates when it is started again.
            if not any(crash(node, others, story, plan) or gone(node) for _ in "12"):
                missed.append(plan)
            gone(node)
        calm(node, others, story)
        node.start()
        if others:
            await_component([*others, node])
        story.check_end([*others, node], node)
    finally:
        cluster.close()
    what = "%d crashes, %d comrades" % (len(plans), len(others) + 1)
    found = "0 of %d tasks; %d reached" % (len(story.kept), len(plans) - len(missed))
    figures.note(what, "0 lost", found)
    return missed


def damage(queue, how):
    """Make a database that isn't in use one that can't be read."""
    path = queue / "db"
    if how == "header":
        with open(str(path), "r+b") as file:
            file.write(b"\xff" * 100)
    else:
        path.write_bytes(os.urandom(path.stat().st_size))
        for log in queue.glob("db-*"):
            log.unlink()


def gone(node):
    """Kill a node and wait until nothing of it runs any more."""
    node.kill9()
    until("it is gone", lambda: not processes_of(node.home))
    return False
