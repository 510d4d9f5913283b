"""Real comrades for tests, alone or as a cluster, and a ledger that their tasks write.

    with Cluster(3) as cluster:
        task = cluster.nodes[0].add("echo hi", "worker:tag gpu")

Each has its own folders, address and environment. All have loopback addresses, are told
of each other, and have discovery off: nothing here reaches another machine. Only what a
test started is killed, by pid. netlab.py puts such nodes into network namespaces.

The ledger is a file outside the cluster. Each task that `Ledger.task` makes appends a
line when it starts and one when it ends, so starts, ends and duplicates are counted
independently of what Leoronic says (Jepsen's way). A task waits for the *gate*, a
file, where a test must find it running.
"""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.helpers import (
    CHECKOUT,
    COOKIE,
    PATIENCE_S,
    copy_program,
    free_port,
    processes_of,
    until,
)

ARGUMENT_BYTES = 30000  # Linux takes 128 KiB in one argument, quoted


class Member:
    """A comrade in a folder of its own, up from `with` on, or from start()."""

    name = ""  # of its machine, in the laboratory

    def __init__(
        self,
        address="127.0.0.1",
        port=None,
        peers=(),
        program=CHECKOUT,
        python="",
        env=None,
        prefix=(),
    ):
        """Prepare folders; prefix is put before all that is run, such as setpriv."""
        self.prefix, self.program = list(prefix), program
        self.address, self.port = address, port or free_port([address])
        # A blank in every path: what isn't quoted shows.
        self.top = Path(tempfile.mkdtemp(prefix="leoronic test "))
        self.home = self.top / "state of node"
        self.directory = self.top / "working directory"
        self.log = self.top / "out"
        self.directory.mkdir()
        cookie = self.top / "cookie"
        cookie.write_text(COOKIE)
        cookie.chmod(0o600)
        self.env = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.top),
            "LC_ALL": os.environ.get("LC_ALL", "C"),
            "LEORONIC_PYTHON": python
            or os.environ.get("LEORONIC_PYTHON", sys.executable),
            "LEORONIC_HOME": str(self.home),
            "LEORONIC_ADDRESS": address,
            "LEORONIC_PORT": str(self.port),
            "LEORONIC_PEERS": " ".join(peers),
            "LEORONIC_DISCOVERY": "off",
            "LEORONIC_COOKIE_FILE": str(cookie),
            **(env or {}),
        }
        self.process = None

    # --- its life ---------------------------------------------------------------------

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *problem):
        self.close()

    @property
    def pid(self):
        return self.process.pid

    def start(self):
        """Start the comrade, return at its ready line; what it printed is in log."""
        self.launch()
        self.await_ready()

    def launch(self):
        """Start the comrade and don't wait for it."""
        assert not self.is_up()
        with open(str(self.log), "wb") as log:
            self.process = subprocess.Popen(
                [*self.prefix, *self.command()],
                cwd=str(self.directory),
                env=self.env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def command(self):
        """Give what is run to start it."""
        return ["bash", str(self.program / "leoronic")]

    def await_ready(self, seconds=PATIENCE_S):
        """Return at the ready line of the comrade that was started."""
        deadline = time.monotonic() + seconds
        while not self.is_ready():
            is_late = time.monotonic() > deadline
            assert self.is_up() and not is_late, "not ready:\n" + self.printed()
            time.sleep(0.02)

    def is_ready(self):
        """Tell whether the ready line, with the address, is out."""
        ready = r" is ready at %s:%d\b" % (re.escape(self.address), self.port)
        return re.search(ready, self.printed()) is not None

    def is_up(self):
        return self.process is not None and self.process.poll() is None

    def printed(self):
        """Give what the comrade has printed, on stdout and stderr, since its start."""
        return self.log.read_text(errors="replace")

    def told(self):
        """Give what the comrade printed and logged, for a failed test."""
        log = self.home / "log"
        logged = log.read_text(errors="replace") if log.exists() else "no log"
        told = (self.address, self.printed(), logged[-4000:])
        return "%s printed:\n%s\nlog:\n%s" % told

    def end(self, number):
        """Send it a signal, unless it has ended; give its exit code."""
        self.process.send_signal(number)
        return self.process.wait(PATIENCE_S)

    def kill9(self):
        """Kill the comrade's own process; its watcher does the rest, as in a crash."""
        self.end(signal.SIGKILL)

    def stop(self):
        """Stop the comrade as SIGTERM does; give its exit code."""
        return self.end(signal.SIGTERM)

    def restart(self):
        """Stop it and start it again, in the same state."""
        self.stop()
        self.start()

    def close(self):
        """Stop it, remove its folders; fail if a process of it was left behind."""
        left = []
        try:
            if self.process:
                self.stop()
        finally:
            deadline = time.monotonic() + PATIENCE_S
            while processes_of(self.home) and time.monotonic() < deadline:
                time.sleep(0.02)
            for pid in processes_of(self.home):
                left.append(Path("/proc", str(pid), "cmdline").read_bytes())
                os.kill(pid, signal.SIGKILL)
            if self.process:
                self.process.wait(PATIENCE_S)
            shutil.rmtree(str(self.top), ignore_errors=True)
        assert not left, "left behind: %s" % left
        assert not self.top.exists(), "%s can't be removed" % self.top

    # --- what its user types ----------------------------------------------------------

    def sh(self, script, timeout=60.0, stdin=b"", cwd=None, env=None):
        """Run a script in bash with the utilities; give code, stdout, stderr.

        It starts in the node's working directory, unless cwd says where.
        """
        utilities = str(self.program / "leoronic_utilities")
        script = 'source "$0"\n' + script
        bash = ["bash", "--norc", "--noprofile", "-c", script, utilities]
        done = subprocess.run(
            [*self.prefix, *bash],
            cwd=str(cwd or self.directory),
            env={**self.env, **(env or {})},
            input=stdin,
            capture_output=True,
            timeout=timeout,
        )
        return done.returncode, done.stdout, done.stderr

    def ask(self, verb, *words, **more):
        """Call a utility, by its name without leoronic_; give what sh gives."""
        return self.sh(" ".join(map(shlex.quote, ["leoronic_" + verb, *words])), **more)

    def call(self, utility, *words, **more):
        """Call a utility that must succeed; give what it printed."""
        code, out, err = self.ask(utility[len("leoronic_") :], *words, **more)
        assert code == 0, "%s: exit %d\n%s\n%s" % (utility, code, err, self.told())
        return out.decode(errors="surrogateescape")

    def add(self, command, conditions="", files="", options="", name="", **more):
        """Add a task; give its id. `more`: memory, cores, storage, concurrency; cwd."""
        needs = dict(memory="1K", cores="1", storage="1K", concurrency="true")
        fields = [more.pop(need, usual) for need, usual in needs.items()]
        words = [*options.split(), *fields, conditions, files, command]
        return self.call(
            "leoronic_add_task", *words, *filter(None, [name]), **more
        ).strip()

    def add_all(self, commands, conditions=""):
        """Add tasks in one call; give their ids."""
        fields = [["1K", "1", "1K", "true", conditions, "", text] for text in commands]
        listed = "\n".join(" ".join(map(shlex.quote, line)) for line in fields)
        if len(listed) < ARGUMENT_BYTES:
            return self.call("leoronic_add_tasks_from_str", listed).split()
        path = self.top / "list"
        path.write_text(listed)
        words = ("leoronic_add_tasks_from_file", str(path))
        return self.call(*words, timeout=600.0).split()

    def wait(self, *tasks, seconds=40):
        """Wait for tasks (all unfinished ones); give the exit code.

        An acknowledged task is on two nodes; this may be the third, so it is awaited.
        """
        until("known: %s" % (tasks,), lambda: self.states().keys() >= set(tasks))
        words = ["--timeout", "%g" % seconds, *tasks]
        return self.ask("wait", *words, timeout=seconds + 20)[0]

    def output(self, task, *flags):
        """Give what a task printed."""
        code, out, err = self.ask("get_output", *flags, task)
        assert code == 0, "%d %r\n%s" % (code, err, self.told())
        return out

    def run(self, command, *fields, **more):
        """Add a task, wait until it is done, give what it printed."""
        task = self.add(command, *fields, **more)
        assert self.wait(task) == 0, self.row(task)
        return self.output(task)

    def rows(self):
        """Give the queue; the reasons to wait, which nodes see differently, without."""
        rows = json.loads(self.call("leoronic_get_queue", "--json"))
        return [{name: row[name] for name in row if name != "reason"} for row in rows]

    def row(self, task):
        """Give all that the queue tells of a task."""
        rows = json.loads(self.call("leoronic_get_queue", "--json"))
        return next(row for row in rows if row["id"] == task)

    def states(self):
        """Give the state of each task."""
        return {row["id"]: row["state"] for row in self.rows()}

    def state(self, task):
        """Give the state of one task; 'unknown' if it isn't in the queue."""
        return self.states().get(task, "unknown")

    def members(self):
        """Give the rows of leoronic_nodes, by address.

        Who came back with an empty disk is another node; the former is lost.
        """
        rows = json.loads(self.call("leoronic_nodes", "--json"))
        rows.sort(key=lambda row: row["state"] != "lost")
        return {row["address"]: row for row in rows}

    def ready(self):
        """Give the addresses of the nodes that are ready, as this one sees it."""
        return [a for a, row in self.members().items() if row["state"] == "ready"]


class Cluster:
    """Some nodes on loopback that are told of each other, and their ledger."""

    def __init__(self, count, first=11, pythons=(), env=None):
        self.addresses = ["127.0.0.%d" % (first + i) for i in range(count)]
        self.port = free_port(self.addresses)
        self.env = {"LEORONIC_CORES": "4", "LEORONIC_MEMORY": "1G", **(env or {})}
        self.all = []
        pairs = zip(self.addresses, pythons or [""] * count)
        self.nodes = [self.node(address, python=python) for address, python in pairs]
        self.ledger = Ledger(self.nodes[0].top)
        self.joined_s = 0.0  # from the last start until all saw all

    def node(self, address, kind=Member, env=None, **more):
        """Make one more node, which isn't started yet."""
        peers = [a for a in self.addresses if a != address]
        env = {**self.env, **(env or {})}
        self.all.append(kind(address, self.port, peers, env=env, **more))
        return self.all[-1]

    def start(self):
        """Start the nodes one after the other; return once all see all."""
        for node in self.nodes:
            began = time.monotonic()
            node.start()
        await_component(self.nodes)
        self.joined_s = time.monotonic() - began

    def start_at_once(self):
        """Start the nodes beside each other; return once all see all."""
        began = time.monotonic()
        start_at_once(self.nodes)
        self.joined_s = time.monotonic() - began

    __enter__ = Member.__enter__

    def __exit__(self, kind, problem, traceback):
        for node in self.all if problem is not None else []:
            if node.log.exists():
                print(node.told())
        self.close()

    def close(self):
        """Stop and remove all nodes, whatever becomes of one of them."""
        at_once([node.close for node in self.all])


def of_user(user, prefix):
    """Make a comrade of another user, with a copy of the program; or skip the test."""
    check = ["bash", "-c", 'exec "$(type -P "$0")" -c "import sqlite3"']
    for python in (os.environ["LEORONIC_PYTHON"], "/usr/bin/python3"):
        with suppress(OSError):
            if not subprocess.call(
                [*prefix, *check, python], stderr=-3, timeout=PATIENCE_S
            ):
                node = Member(python=python, prefix=prefix)
                node.program = copy_program(node.top / "a copy of leoronic")
                for path in [node.top, *node.top.rglob("*")]:
                    shutil.chown(str(path), user, user)
                return node
    raise pytest.skip.Exception("no other user can run an interpreter here")


def at_once(things):
    """Do things beside each other; give their results in order."""
    with ThreadPoolExecutor(len(things)) as pool:
        return [done.result() for done in [pool.submit(thing) for thing in things]]


def start_at_once(nodes):
    """Start nodes beside each other; return once all see all."""
    for node in nodes:
        node.launch()
    for node in nodes:
        node.await_ready()
    await_component(nodes)


def others(nodes, *away):
    """Give the nodes but for these."""
    return [node for node in nodes if node not in away]


def await_component(nodes, seconds=PATIENCE_S):
    """Wait until each of these nodes sees just these ready."""
    addresses = sorted(node.address for node in nodes)
    are_met = lambda: all(sorted(n.ready()) == addresses for n in nodes)  # noqa: E731
    until("%s see each other, and nobody else" % addresses, are_met, seconds)


def await_equal(nodes, seconds=PATIENCE_S):
    """Wait until the queue is equal at all nodes (D11); give it."""

    def equal():
        found = [node.rows() for node in nodes]
        return found if all(rows == found[0] for rows in found) else None

    return until("equal queues", equal, seconds)[0]


# --- the ledger -----------------------------------------------------------------------


class Line(NamedTuple):
    """What one task did: start or end, which run of it, where, when."""

    what: str
    task: str
    run: str
    node: str
    at: float

    @property
    def attempt(self):
        return int(self.run.partition(".")[0])


class Ledger:
    """What tasks did, by their own account."""

    def __init__(self, folder):
        self.path, self.gate = folder / "ledger", folder / "gate"
        self.path.write_text("")

    def task(self, name, seconds=0, gated=False):
        """Give a command that tells the ledger its start and its end."""
        tell = 'echo %s %s "$LEORONIC_RUN" "$LEORONIC_NODE" "$(date +%%s.%%N)" >>%s'
        path = shlex.quote(str(self.path))
        gate = "until test -e %s; do sleep 0.1; done; " % shlex.quote(str(self.gate))
        start, end = (tell % (what, name, path) for what in ("start", "end"))
        return "%s; %ssleep %g; %s" % (start, gate if gated else "", seconds, end)

    def open_gate(self):
        """Let all gated tasks go on."""
        self.gate.write_text("")

    def lines(self, what="", task=""):
        """Give the lines so far, all or those of one kind, one task."""
        rows = [text.split(" ") for text in self.path.read_text().splitlines()]
        found = [Line(*row[:4], float(row[4])) for row in rows]
        return [x for x in found if what in ("", x.what) and task in ("", x.task)]

    def starts(self):
        """Count the starts of each task."""
        names = [line.task for line in self.lines("start")]
        return {name: names.count(name) for name in names}

    def running(self):
        """Give the last start of each task that has no end yet."""
        over = {line.run for line in self.lines("end")}
        return {line.task: line for line in self.lines("start") if line.run not in over}

    def running_on(self, *nodes):
        """Give the tasks that run on these nodes."""
        names = {name for node in nodes for name in (node.name, node.address)}
        lines = self.running().values()  # those with one name are called name@address
        return [x.task for x in lines if names & set(x.node.split("@"))]

    def extra(self):
        """Give the starts beyond the first of tasks that have any."""
        return {task: n - 1 for task, n in self.starts().items() if n > 1}

    def amiss(self, tasks):
        """Give which of these never ended, and which ran that aren't of these."""
        ended = {line.task for line in self.lines("end")}
        return sorted(set(tasks) - ended), sorted(set(self.starts()) - set(tasks))

    def check(self, tasks, extra=()):
        """Check that each ended, none is unknown, and none but `extra` began twice."""
        found = (*self.amiss(tasks), sorted(set(self.extra()) - set(extra)))
        text = "lost %s, unexpected %s, twice %s in\n%s"
        assert not any(found), text % (*found, self.path.read_text())
