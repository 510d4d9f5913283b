"""Crash comrades at chosen points, and check that nothing acknowledged is lost.

    missed = run(Cluster(2), [Plan("after commit", 2), ...])

A History records the requests to a cluster and which of them it acknowledged, so the
checks do not depend on what the cluster reports later. A CrashingMember kills itself
at a place of killpoints.py and is started again with the next plan. Each restart
therefore begins with the state that the previous crash left.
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
from tests.support.clusters.nodes import Member, await_component
from tests.support.fakes.offline_comrade import parse, request
from tests.support.helpers import CHECKOUT, PATIENCE_S, processes_of, until

TRIAL_S = 15.0  # for one scenario's tasks to end, on a busy machine
LARGE_BYTES = 100_000  # of an output or a file: too large to be kept in the database
DRAIN_EVERY = 3  # crashes, because a task fails once it has lost five nodes
NEVER = "worker:tag never"


class Plan(NamedTuple):
    """The place at which a node kills itself, and how often it must get there."""

    place: str
    times: int = 1
    damage: str = ""  # to its database before the start: "header" or "all"


class CrashingMember(Member):
    """A node that kills itself as planned. Without a plan it only writes a trace."""

    plan = Plan("")

    def command(self):
        python = [self.env["LEORONIC_PYTHON"], "-E", "-X", "utf8"]
        script = str(CHECKOUT / "tests/support/faults/killpoints.py")
        plan = [self.plan.place, str(self.plan.times)]
        return [*python, script, str(self.top / "trace"), *plan]

    def is_dead(self):
        """Return whether it has ended; fail if the planned kill was not the cause."""
        if self.is_up():
            return False
        assert self.process.returncode == -signal.SIGKILL, self.told()
        assert "killed at " + self.plan.place in (self.top / "trace").read_text()
        return True

    def starts_up(self):
        """Start it; return whether it became ready before it died."""
        (self.top / "trace").write_text("")
        self.launch()
        until(
            "it is ready or dead", lambda: self.is_ready() or self.is_dead(), PATIENCE_S
        )
        return self.is_up()


class NoAnswer(Exception):
    """The comrade's answer is missing or incomplete, so the outcome is unknown."""


def ask(node, *args, then=bool):
    """Call a verb without bash; return its exit code, stdout and stderr.

    `then` is called as soon as the last byte of the answer has been read.
    """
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


class History:
    """The tasks that were submitted to a cluster, and those that it acknowledged."""

    def __init__(self, ledger):
        self.ledger = ledger
        self.submitted = set()  # names of tasks that may run
        self.acknowledged = {}  # id -> name

    def add(self, node, conditions="", files="", more=""):
        """Add a task; remember whether that was acknowledged."""
        name = "t%d" % len(self.submitted)
        self.submitted.add(name)
        args = ["1K", "1", "1K", "true", conditions, files]
        args += [more + self.ledger.task(name), *([name] if len(name) % 2 else [])]
        with suppress(NoAnswer):
            code, out, err = ask(node, "add_task", *args)
            assert code == 0, (err, node.told())
            self.acknowledged[out.decode().strip()] = name

    def check(self, nodes):
        """Wait until each of these nodes has every acknowledged task."""
        for node in nodes:
            lost = lambda node=node: set(self.acknowledged) - set(node.states())  # noqa: E731
            until("%s receives %s" % (node.address, lost()), lambda: not lost())  # noqa: B023

    def is_finished(self, node):
        """Return whether a node considers every acknowledged task done."""
        states = node.states()
        return all(states.get(task) == "done" for task in self.acknowledged)

    def check_end(self, nodes, victim):
        """Wait for all tasks, and check that none was lost, invented or repeated."""
        self.check(nodes)
        # An unacknowledged task may never get its file, or may have failed.
        until("all tasks are done", lambda: all(map(self.is_finished, nodes)), 30)
        ended = {line.task for line in self.ledger.lines("end")}
        text = self.ledger.path.read_text()
        lost = set(self.acknowledged.values()) - ended
        assert not lost, "lost %s\n%s" % (lost, text)
        assert set(self.ledger.starts()) <= self.submitted, "unexpected\n" + text
        # Only tasks that ran on the killed node may have started twice (D2).
        for task in self.ledger.extra() if len(nodes) > 1 else ():
            where = [line.node for line in self.ledger.lines("start", task)]
            others = [at for at in where if not at.endswith("@" + victim.address)]
            assert len(others) <= 1, "twice\n" + text


def workload(history, node, other):
    """Add tasks that reach every kill point; yield after each."""
    (node.directory / "input").write_bytes(os.urandom(LARGE_BYTES))
    here = "worker:is " + node.address
    yield history.add(other)
    # Without the pause, its start and its end would be reported in one frame.
    yield history.add(other, here, more="sleep 0.1; ")
    yield history.add(node, "", "input", "wc -c <input; ")
    yield history.add(node, here, "", "head -c %d /dev/zero; " % LARGE_BYTES)
    yield history.add(node)


def crash(node, others, history, plan):
    """Start the node with a plan and give it work; return whether the plan killed it.

    Once it is up, it must have every task that was acknowledged before.
    """
    if plan.damage:
        damage(node.home / "queue", plan.damage)
    node.plan = plan
    if not node.starts_up():
        return True
    try:
        history.check([node, *others])
        if any(node.is_dead() for _ in workload(history, node, [*others, node][0])):
            return True
        deadline = time.monotonic() + TRIAL_S
        while not node.is_dead():
            if history.is_finished(node) or time.monotonic() > deadline:
                return False
            time.sleep(0.02)
    except (AssertionError, ValueError):  # It may have died during a call.
        with suppress(subprocess.TimeoutExpired):
            node.process.wait(1)
        if not node.is_dead():
            raise
    return True


def drain_queue(node, others, history):
    """Let all tasks finish without a crash, so that none loses five nodes."""
    node.plan = Plan("")
    node.start()
    until("all tasks are done", lambda: history.is_finished(node), 30)
    history.check([node, *others])
    kill_and_wait(node)


def run(cluster, plans):
    """Crash the last node of a cluster once for each plan, and check the tasks.

    Return the plans whose place was not reached.
    """
    others = cluster.nodes[:-1]
    node = cluster.node(
        cluster.nodes.pop().address, CrashingMember, {"LEORONIC_CORES": "2"}
    )
    history, missed = History(cluster.ledger), []
    try:
        for other in others:
            other.start()
        for i, plan in enumerate(plans):
            if i and i % DRAIN_EVERY == 0:
                drain_queue(node, others, history)
            # Try twice: a node that is killed as a follower leads after its restart.
            if not any(
                crash(node, others, history, plan) or kill_and_wait(node) for _ in "12"
            ):
                missed.append(plan)
            kill_and_wait(node)
        drain_queue(node, others, history)
        node.start()
        if others:
            await_component([*others, node])
        history.check_end([*others, node], node)
    finally:
        cluster.close()
    what = "%d crashes, %d comrades" % (len(plans), len(others) + 1)
    found = "0 of %d tasks; %d reached" % (
        len(history.acknowledged),
        len(plans) - len(missed),
    )
    figures.note(what, "0 lost", found)
    return missed


def damage(queue, how):
    """Damage a database that is not in use, so that it cannot be read."""
    path = queue / "db"
    if how == "header":
        with open(str(path), "r+b") as file:
            file.write(b"\xff" * 100)
    else:
        path.write_bytes(os.urandom(path.stat().st_size))
        for log in queue.glob("db-*"):
            log.unlink()


def kill_and_wait(node):
    """Kill a node and wait until all of its processes have ended."""
    node.kill9()
    until("its processes have ended", lambda: not processes_of(node.home))
    return False
