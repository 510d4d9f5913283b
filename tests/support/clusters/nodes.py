"""Real comrades for tests, alone or as a cluster, and a ledger that tasks write.

    with Cluster(3) as cluster:
        task = cluster.nodes[0].add("echo hi", "worker:tag gpu")

Each node has its own folders, address and environment. The nodes use loopback, get
each other's addresses as peers and have discovery off, so nothing reaches another
machine. Only processes that a test started are killed, by pid. netlab.py puts such
nodes into network namespaces.

The ledger is a file outside the cluster. Each task from `Ledger.task` appends a line
when it starts and another when it ends, so starts, ends and duplicates are counted
independently of what Leoronic reports, as in Jepsen. If a test needs to find a task
running, the task waits for a file called the *gate*.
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

ARGUMENT_BYTES = 30000  # Linux limits an argument to 128 KiB, and quoting adds some


class Member:
    """A comrade in a folder of its own. `with` or start() starts it."""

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
        """Create its folders. `prefix`, such as setpriv, precedes every command."""
        self.prefix, self.program = list(prefix), program
        self.address, self.port = address, port or free_port([address])
        # A space in every path reveals missing quotes.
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
            # A real systemd-inhibit must not reach this machine's systemd.
            "DBUS_SYSTEM_BUS_ADDRESS": "unix:path=/dev/null/bus",
            **(env or {}),
        }
        self.process = None

    # --- life cycle -------------------------------------------------------------------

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
        """Start the comrade and wait for its ready line."""
        self.launch()
        self.await_ready()

    def launch(self):
        """Start the comrade without waiting for it."""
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
        """Return the command that starts it."""
        return ["bash", str(self.program / "leoronic")]

    def await_ready(self, seconds=PATIENCE_S):
        """Wait until the comrade has printed its ready line."""
        deadline = time.monotonic() + seconds
        while not self.is_ready():
            is_late = time.monotonic() > deadline
            assert self.is_up() and not is_late, "not ready:\n" + self.printed()
            time.sleep(0.02)

    def is_ready(self):
        """Return whether it has printed the ready line with its address."""
        ready = r" is ready at %s:%d\b" % (re.escape(self.address), self.port)
        return re.search(ready, self.printed()) is not None

    def is_up(self):
        return self.process is not None and self.process.poll() is None

    def printed(self):
        """Return the comrade's stdout and stderr since its last start."""
        return self.log.read_text(errors="replace")

    def told(self):
        """Return the comrade's output and log, for the message of a failed test."""
        log = self.home / "log"
        logged = log.read_text(errors="replace") if log.exists() else "no log"
        told = (self.address, self.printed(), logged[-4000:])
        return "%s printed:\n%s\nlog:\n%s" % told

    def end(self, number):
        """Send it a signal, unless it has ended; return its exit code."""
        self.process.send_signal(number)
        return self.process.wait(PATIENCE_S)

    def kill9(self):
        """Kill the main process, as in a crash; its orphan killer ends the rest."""
        self.end(signal.SIGKILL)

    def stop(self):
        """Stop the comrade with SIGTERM; return its exit code."""
        return self.end(signal.SIGTERM)

    def restart(self):
        """Stop it and start it again with the same state directory."""
        self.stop()
        self.start()

    def close(self):
        """Stop it and remove its folders; fail if it left a process behind."""
        left = []
        try:
            if self.process:
                self.stop()
        finally:
            deadline = time.monotonic() + PATIENCE_S
            pids = processes_of(self.home)
            while pids and time.monotonic() < deadline:
                time.sleep(0.02)
                pids = processes_of(self.home)
            for pid in pids:
                left.append(Path("/proc", str(pid), "cmdline").read_bytes())
                os.kill(pid, signal.SIGKILL)
            if self.process:
                self.process.wait(PATIENCE_S)
            shutil.rmtree(str(self.top), ignore_errors=True)
        assert not left, "left behind: %s" % left
        assert not self.top.exists(), "%s can't be removed" % self.top

    # --- commands ---------------------------------------------------------------------

    def sh(self, script, timeout=60.0, stdin=None, cwd=None, env=None):
        """Run a bash script with the utilities; return exit code, stdout and stderr.

        It starts in `cwd`, by default the node's working directory.
        """
        utilities = str(self.program / "leoronic_utilities")
        script = 'source "$0"\n' + script
        bash = ["bash", "--norc", "--noprofile", "-c", script, utilities]
        done = subprocess.run(
            [*self.prefix, *bash],
            cwd=str(cwd or self.directory),
            env={**self.env, **(env or {})},
            input=stdin,
            stdin=subprocess.DEVNULL if stdin is None else None,
            capture_output=True,
            timeout=timeout,
        )
        return done.returncode, done.stdout, done.stderr

    def ask(self, verb, *words, **more):
        """Call leoronic_VERB; return its exit code, stdout and stderr."""
        return self.sh(" ".join(map(shlex.quote, ["leoronic_" + verb, *words])), **more)

    def call(self, utility, *words, **more):
        """Call a utility that must succeed; return its stdout."""
        code, out, err = self.ask(utility[len("leoronic_") :], *words, **more)
        assert code == 0, "%s: exit %d\n%s\n%s" % (utility, code, err, self.told())
        return out.decode(errors="surrogateescape")

    def add(self, command, conditions="", files="", options="", name="", **more):
        """Add a task; return its id.

        `more` may have memory, cores, storage and concurrency, and the options of `sh`.
        """
        needs = dict(memory="1K", cores="1", storage="1K", concurrency="true")
        fields = [more.pop(need, usual) for need, usual in needs.items()]
        words = [*options.split(), *fields, conditions, files, command]
        return self.call(
            "leoronic_add_task", *words, *filter(None, [name]), **more
        ).strip()

    def add_all(self, commands, conditions=""):
        """Add tasks in one call; return their ids."""
        fields = [["1K", "1", "1K", "true", conditions, "", text] for text in commands]
        listed = "\n".join(" ".join(map(shlex.quote, line)) for line in fields)
        if len(listed) < ARGUMENT_BYTES:
            return self.call("leoronic_add_tasks_from_str", listed).split()
        path = self.top / "list"
        path.write_text(listed)
        words = ("leoronic_add_tasks_from_file", str(path))
        return self.call(*words, timeout=600.0).split()

    def wait(self, *tasks, seconds=40):
        """Wait for tasks, by default all unfinished ones; return the exit code.

        An acknowledged task is on two nodes. This may be a third, so it first waits
        until it knows the tasks.
        """
        until(
            "the node knows %s" % (tasks,), lambda: self.states().keys() >= set(tasks)
        )
        words = ["--timeout", "%g" % seconds, *tasks]
        return self.ask("wait", *words, timeout=seconds + 20)[0]

    def output(self, task, *flags):
        """Return a task's output."""
        code, out, err = self.ask("get_output", *flags, task)
        assert code == 0, "%d %r\n%s" % (code, err, self.told())
        return out

    def run(self, command, *fields, **more):
        """Add a task, wait until it is done, and return its output."""
        task = self.add(command, *fields, **more)
        assert self.wait(task) == 0, self.row(task)
        return self.output(task)

    def empty_queue(self):
        """Remove all tasks, also those whose results were not delivered."""
        script = """{ leoronic_cancel --yes all; leoronic_clean --force; } >/dev/null
            leoronic_get_queue --json"""
        until("the queue is empty", lambda: not json.loads(self.sh(script)[1]))

    def rows(self):
        """Return the queue without the field `reason`, which differs between nodes."""
        rows = json.loads(self.call("leoronic_get_queue", "--json"))
        return [{name: row[name] for name in row if name != "reason"} for row in rows]

    def row(self, task):
        """Return a task's whole row of the queue."""
        rows = json.loads(self.call("leoronic_get_queue", "--json"))
        return next(row for row in rows if row["id"] == task)

    def states(self):
        """Return the state of each task."""
        return {row["id"]: row["state"] for row in self.rows()}

    def state(self, task):
        """Return the state of one task; 'unknown' if it isn't in the queue."""
        return self.states().get(task, "unknown")

    def members(self):
        """Return the rows of leoronic_nodes, by address.

        A node that returns with an empty disk is a new one, and hides its lost former
        self.
        """
        rows = json.loads(self.call("leoronic_nodes", "--json"))
        rows.sort(key=lambda row: row["state"] != "lost")
        return {row["address"]: row for row in rows}

    def ready(self):
        """Return the addresses of the nodes that this one considers ready."""
        return [a for a, row in self.members().items() if row["state"] == "ready"]


class Cluster:
    """Comrades on loopback that have each other as peers, and their ledger."""

    def __init__(self, count, first=11, pythons=(), env=None):
        self.addresses = ["127.0.0.%d" % (first + i) for i in range(count)]
        self.port = free_port(self.addresses)
        self.env = {"LEORONIC_CORES": "4", "LEORONIC_MEMORY": "1G", **(env or {})}
        self.all = []
        pairs = zip(self.addresses, pythons or [""] * count)
        self.nodes = [self.node(address, python=python) for address, python in pairs]
        self.ledger = Ledger(self.nodes[0].top)
        self.joined_s = 0.0  # from the last start until all nodes saw each other

    def node(self, address, kind=Member, env=None, **more):
        """Create one more node without starting it."""
        peers = [a for a in self.addresses if a != address]
        env = {**self.env, **(env or {})}
        self.all.append(kind(address, self.port, peers, env=env, **more))
        return self.all[-1]

    def start(self):
        """Start the nodes one after another, and wait until they see each other."""
        for node in self.nodes:
            began = time.monotonic()
            node.start()
        await_component(self.nodes)
        self.joined_s = time.monotonic() - began

    def start_at_once(self):
        """Start the nodes concurrently, and wait until they see each other."""
        began = time.monotonic()
        start_at_once(self.nodes)
        self.joined_s = time.monotonic() - began

    def reset(self):
        """Empty the queue and close the gate, for the next test."""
        for node in self.nodes:
            node.empty_queue()
        with suppress(FileNotFoundError):
            self.ledger.gate.unlink()

    __enter__ = Member.__enter__

    def __exit__(self, kind, problem, traceback):
        for node in self.all if problem is not None else []:
            if node.log.exists():
                print(node.told())
        self.close()

    def close(self):
        """Stop and remove all nodes, even if that fails for one of them."""
        at_once([node.close for node in self.all])


def of_user(user, prefix):
    """Create a comrade of another user, with a copy of the program, or skip."""
    check = ["bash", "-c", 'exec "$(type -P "$0")" -c "import sqlite3"']
    for python in (os.environ["LEORONIC_PYTHON"], "/usr/bin/python3"):
        with suppress(OSError):
            if not subprocess.call(
                [*prefix, *check, python], stderr=subprocess.DEVNULL, timeout=PATIENCE_S
            ):
                node = Member(python=python, prefix=prefix)
                node.program = copy_program(node.top / "a copy of leoronic")
                for path in [node.top, *node.top.rglob("*")]:
                    shutil.chown(str(path), user, user)
                return node
    raise pytest.skip.Exception("no other user can run an interpreter here")


def at_once(things):
    """Call functions concurrently; return their results in order."""
    with ThreadPoolExecutor(len(things)) as pool:
        return [done.result() for done in [pool.submit(thing) for thing in things]]


def start_at_once(nodes):
    """Start nodes concurrently, and wait until they see each other."""
    for node in nodes:
        node.launch()
    for node in nodes:
        node.await_ready()
    await_component(nodes)


def others(nodes, *away):
    """Return the nodes except those in `away`."""
    return [node for node in nodes if node not in away]


def await_text(node, name, text="\n"):
    """Wait until a file in the working directory contains text; return its content."""
    path = node.directory / name
    until(
        f"{name} contains {text!r}", lambda: path.exists() and text in path.read_text()
    )
    return path.read_text()


def await_component(nodes, seconds=PATIENCE_S):
    """Wait until each of these nodes considers exactly these nodes ready."""
    addresses = sorted(node.address for node in nodes)
    are_met = lambda: all(sorted(n.ready()) == addresses for n in nodes)  # noqa: E731
    until("%s see each other, and nobody else" % addresses, are_met, seconds)


def await_equal(nodes, seconds=PATIENCE_S):
    """Wait until the queue is equal at all nodes (D11); return it."""

    def equal():
        found = [node.rows() for node in nodes]
        return found if all(rows == found[0] for rows in found) else None

    return until("the queues are equal", equal, seconds)[0]


# --- the ledger -----------------------------------------------------------------------


class Line(NamedTuple):
    """A line of the ledger: the start or the end of one run."""

    what: str
    task: str
    run: str
    node: str
    at: float

    @property
    def attempt(self):
        return int(self.run.partition(".")[0])


class Ledger:
    """The starts and ends of runs, as recorded by the tasks themselves."""

    def __init__(self, folder):
        self.path, self.gate = folder / "ledger", folder / "gate"
        self.path.write_text("")

    def task(self, name, seconds=0, gated=False):
        """Return a command that records its start and its end in the ledger."""
        record = 'echo %s %s "$LEORONIC_RUN" "$LEORONIC_NODE" "$(date +%%s.%%N)" >>%s'
        path = shlex.quote(str(self.path))
        gate = "until test -e %s; do sleep 0.1; done; " % shlex.quote(str(self.gate))
        start, end = (record % (what, name, path) for what in ("start", "end"))
        return "%s; %ssleep %g; %s" % (start, gate if gated else "", seconds, end)

    def open_gate(self):
        """Let all gated tasks continue."""
        self.gate.write_text("")

    def lines(self, what="", task=""):
        """Return the lines so far, optionally only those of one kind or one task."""
        rows = [text.split(" ") for text in self.path.read_text().splitlines()]
        found = [Line(*row[:4], float(row[4])) for row in rows]
        return [x for x in found if what in ("", x.what) and task in ("", x.task)]

    def starts(self):
        """Count the starts of each task."""
        names = [line.task for line in self.lines("start")]
        return {name: names.count(name) for name in names}

    def running(self):
        """Return the last start of each task that has no end yet."""
        finished = {line.run for line in self.lines("end")}
        return {
            line.task: line for line in self.lines("start") if line.run not in finished
        }

    def running_on(self, *nodes):
        """Return the tasks that run on these nodes."""
        names = {name for node in nodes for name in (node.name, node.address)}
        lines = self.running().values()  # Nodes that share a name are name@address.
        return [x.task for x in lines if names & set(x.node.split("@"))]

    def extra(self):
        """Return the number of additional starts of each task that has any."""
        return {task: n - 1 for task, n in self.starts().items() if n > 1}

    def lost_and_unexpected(self, tasks):
        """Return those of `tasks` that never ended, and the other tasks that ran."""
        ended = {line.task for line in self.lines("end")}
        return sorted(set(tasks) - ended), sorted(set(self.starts()) - set(tasks))

    def check(self, tasks, extra=()):
        """Check that exactly these tasks ran and ended, and only `extra` repeated."""
        found = (
            *self.lost_and_unexpected(tasks),
            sorted(set(self.extra()) - set(extra)),
        )
        text = "lost %s, unexpected %s, twice %s in\n%s"
        assert not any(found), text % (*found, self.path.read_text())
