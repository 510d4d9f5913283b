"""A LAN of this machine's own: comrades in network namespaces behind a switch.

    lan = lab(3)                 # old1, old2, old3, up
    lan.unplug(lan.nodes[0])

Needs root and iproute2; `missing()` says what isn't there. Each machine is a network
and a UTS namespace (so it has a name of its own) with lo and eth0; eth0's other end is
a port of a bridge, in a namespace that is the switch. Nothing of this is in the host's
own namespace: no route and no cable leads there, and `prove_closed` checks it before
each start, as the comrades here broadcast.

They are started as users do: `bash leoronic` in a folder, without any setting, from a
copy of the program with the cookie in it.

Cables are cut at the switch: a port that is down (unplugged), on another bridge (a
partition), isolated (two that can't hear each other); or by a false hardware address
for a neighbour (one direction is lost).
"""

import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from contextlib import contextmanager, suppress
from functools import lru_cache
from pathlib import Path

import pytest

from node.config.node_settings import read_settings
from tests.support.helpers import COOKIE, copy_program, environ_of, until
from tests.support.nodes import (
    Ledger,
    Member,
    at_once,
    await_component,
    await_equal,
    start_at_once,
)

PREFIX = "leolab"
PORT = 7117
NET = "10.77.0."
NOWHERE_MAC = "02:00:00:00:00:99"
NEVER = "worker:tag never"
# A namespace as this host makes it, all down: nothing goes through these.
IDLE = set(
    "lo tunl0 sit0 gre0 gretap0 erspan0 ip_vti0 ip6_vti0 ip6tnl0 ip6gre0".split()
)


def run(*words):
    """Run a command that must succeed; give what it printed."""
    done = subprocess.run(words, capture_output=True)
    problem = done.stderr.decode(errors="replace").strip()
    assert done.returncode == 0, "%s: %s" % (" ".join(words), problem)
    return done.stdout.decode()


@lru_cache()
def missing():
    """Say what keeps the laboratory from working here; '' if nothing does."""
    if os.geteuid() != 0:
        return "needs root, for network namespaces"
    name = "%s-%d-probe" % (PREFIX, os.getpid())
    try:
        run("ip", "netns", "add", name)
        try:
            run("ip", "-n", name, "link", "add", "br0", "type", "bridge")
            run("ip", "-n", name, "link", "add", "v0", "type", "veth")
            run("bridge", "-V")
            run("ip", "netns", "exec", name, "unshare", "--uts", "true")
        finally:
            run("ip", "netns", "del", name)
    except (AssertionError, OSError) as problem:
        return "no network namespaces here (iproute2, util-linux): %s" % problem
    return ""


SECOND = "nat0", "nat1"  # the ends of a second card


class Machine(Member):
    """A machine of the LAN; its comrade is started plainly."""

    def __init__(self, lan, number, cookie=COOKIE):
        super().__init__(NET + str(10 + number), PORT)
        self.name, self.port_name = "old%d" % number, "p%d" % number
        self.lan, self.space = lan, "%s-%d" % (lan.prefix, number)
        self.home = Path(read_settings({"HOME": str(self.top)}, "").home)
        self.program = copy_program(self.top / "leoronic folder")
        if cookie:
            self.give_cookie(cookie)
        kept = {"LEORONIC_PYTHON": self.env["LEORONIC_PYTHON"], "LEORONIC_CORES": "4"}
        self.env = {n: v for n, v in self.env.items() if not n.startswith("LEORONIC_")}
        self.env.update(kept)  # this version is tested; as many cores on every host
        uts = 'hostname "$0" && exec "$@"'
        self.prefix = ["ip", "netns", "exec", self.space]
        self.prefix += ["unshare", "--uts", "sh", "-c", uts, self.name]
        self.wipe()

    def wipe(self):
        """Remove its state, as with a new disk."""
        shutil.rmtree(str(self.home), ignore_errors=True)
        self.home.mkdir(parents=True)
        # No attempt to fetch psutil: there is no way to the Internet from here.
        (self.home / "venv-tried").write_text("")

    def give_cookie(self, cookie):
        path = self.program / ".leoronic_cookie"
        path.write_text(cookie)
        path.chmod(0o600)

    def change_program(self, module, code):
        """Add code to its copy of a module, for what can't be done from outside."""
        with open(str(self.program / (module + ".py")), "a") as file:
            file.write("\n%s\n" % code)

    def launch(self):
        self.lan.prove_closed()
        super().launch()

    def pids(self):
        """Give all processes of this machine."""
        return [int(pid) for pid in run("ip", "netns", "pids", self.space).split()]

    def power_off(self):
        """Kill all that runs on this machine, at once."""
        kill_all(self.space)
        if self.process:
            self.process.wait(5)

    def pause(self, seconds=0):
        """Stop the comrade's process, as a debugger does; for a time, if given."""
        os.kill(self.pid, signal.SIGSTOP)
        if seconds:
            time.sleep(seconds)
            self.go_on()

    def go_on(self):
        os.kill(self.pid, signal.SIGCONT)

    def ip(self, *words):
        return run("ip", "-n", self.space, *words)

    def add_card(self, address):
        """Put in a second card, on a network without others."""
        one, other = SECOND
        self.ip("link", "add", one, "type", "veth", "peer", "name", other)
        self.ip("addr", "add", address + "/24", "brd", "+", "dev", one)
        for name in SECOND:
            self.ip("link", "set", name, "up")

    def shut_port(self):
        """Drop in silence all that comes to Leoronic's port, as a firewall does."""
        self.ip("rule", "add", "pref", "2", "lookup", "local")
        self.ip(*("rule add pref 1 iif eth0 dport %d blackhole" % PORT).split())
        self.ip("rule", "del", "pref", "0")

    def close(self):
        if self.is_up():
            self.go_on()
        super().close()


class Ghost(Machine):
    """A machine of the LAN that is a ghost; started plainly, it finds comrades."""

    def __init__(self, lan, number, *words):
        super().__init__(lan, number)
        self.words = words
        self.home = self.home.with_name(self.home.name + "-ghost1")

    def command(self):
        """Give what is run to start it, but for an interpreter that is tested."""
        script = str(self.program / "ghost.py")
        return [self.env["LEORONIC_PYTHON"], script, *self.words]

    def is_ready(self):
        return "ghost %s is ready, of " % self.name in self.printed()

    def await_attached(self, to, seconds=30):
        """Wait until that comrade says that it is one of its ghosts."""

        def is_its():
            row = to.members().get(self.address, {})
            return str(row.get("clairvoyant") or "").partition("@")[0] == to.name

        until("%s is of %s\n%s" % (self.name, to.name, self.told()), is_its, seconds)


class Lan:
    """Machines and the switch between them, and what tasks on them tell."""

    made = 0

    def __init__(self, count):
        Lan.made += 1
        self.prefix = "%s-%d-%d" % (PREFIX, os.getpid(), Lan.made)
        self.switch = self.prefix + "-switch"
        self.spaces, self.all = [], []
        remove_orphans()
        try:
            self._space(self.switch)
            for bridge in ("br0", "br1"):
                self._switch("link", "add", bridge, "type", "bridge")
                self._switch("link", "set", bridge, "up")
            self.nodes = [self.machine() for _ in range(count)]
        except BaseException:
            self.close()
            raise
        self.ledger = Ledger(self.nodes[0].top)

    def _space(self, name):
        run("ip", "netns", "add", name)
        self.spaces.append(name)
        run("ip", "-n", name, "link", "set", "lo", "up")

    def _switch(self, *words):
        return run("ip", "-n", self.switch, *words)

    def machine(self, *words, kind=Machine):
        """Plug in one more machine, which isn't started; words: a cookie."""
        machine = kind(self, len(self.all) + 1, *words)
        self.all.append(machine)
        self._space(machine.space)
        port = machine.port_name
        peer = ["peer", "name", "eth0", "netns", machine.space]
        self._switch("link", "add", port, "type", "veth", *peer)
        self._switch("link", "set", port, "master", "br0", "up")
        machine.ip("addr", "add", machine.address + "/24", "dev", "eth0")
        machine.ip("link", "set", "eth0", "up")
        return machine

    def ghost(self, *words):
        """Plug in a machine for a ghost, which isn't started; words: its arguments."""
        return self.machine(*words, kind=Ghost)

    def prove_closed(self):
        """Fail unless all that the machines can reach are the machines."""
        host = os.stat("/proc/self/ns/net")
        ports = {machine.port_name for machine in self.all}
        for space in self.spaces:
            made = os.stat("/run/netns/" + space)
            assert (made.st_dev, made.st_ino) != (host.st_dev, host.st_ino), space
            links = run("ip", "-n", space, "-o", "link").splitlines()
            found = {line.split(": ")[1].partition("@")[0] for line in links}
            found -= {*IDLE, *SECOND}  # the second card leads to itself
            wanted = {"br0", "br1"} | ports if space == self.switch else {"eth0"}
            assert found <= wanted, "%s has %s" % (space, found - wanted)
            routes = run("ip", "-n", space, "route", "show", "table", "all")
            routes = re.sub(r".* dev %s .*" % SECOND[0], "", routes)
            assert "default" not in routes and " via " not in routes, (space, routes)
            veths = run("ip", "-n", space, "-o", "link", "show", "type", "veth")
            for cable in (one for one in veths.splitlines() if SECOND[0] not in one):
                ends = self.spaces if space == self.switch else [self.switch]
                at = cable.rpartition("link-netns ")[2].split(" ")[0].rstrip("\\")
                assert at in ends, "a cable of %s leads to %s" % (space, cable)

    def start(self, nodes=()):
        """Start nodes one after the other; return once all see all."""
        for node in nodes or self.nodes:
            node.start()
        await_component(nodes or self.nodes)

    def start_at_once(self):
        start_at_once(self.nodes)

    # --- cuts ---------------------------------------------------------------------

    def unplug(self, machine):
        """Pull a machine's cable."""
        self._switch("link", "set", machine.port_name, "down")

    def plug(self, machine):
        self._switch("link", "set", machine.port_name, "up")

    def cut_power(self, machine):
        """End a machine so that nobody is told of it."""
        self.unplug(machine)
        machine.power_off()

    def part(self, some, bridge="br1"):
        """Put some machines behind a switch of their own."""
        for machine in some:
            self._switch("link", "set", machine.port_name, "master", bridge)

    def heal(self):
        """Put all machines behind one switch."""
        self.part(self.all, "br0")

    def _port(self, machine, *words):
        port = ["link", "set", "dev", machine.port_name, *words]
        run("bridge", "-n", self.switch, *port)

    def part_two(self, one, other, on=True):
        """Let two not hear each other; both hear all others."""
        for machine in (one, other):
            self._port(machine, "isolated", "on" if on else "off")

    def lose_one_way(self, source, target, on=True):
        """Lose all that one machine sends to another, not what it hears from it."""
        if on:
            self._know(source, target, NOWHERE_MAC)
        else:
            source.ip("neigh", "del", target.address, "dev", "eth0")

    def _know(self, source, target, mac):
        words = ["neigh", "replace", target.address, "lladdr", mac]
        source.ip(*words, "dev", "eth0", "nud", "permanent")

    def lose_broadcasts(self):
        """Let the switch pass nothing on that is for all; ARP knows all already."""
        for one in self.all:
            self._port(one, "bcast_flood", "off")
            mac = one.ip("-o", "link", "show", "eth0").partition("link/ether ")[2]
            for other in self.all:
                if other is not one:
                    self._know(other, one, mac.split(" ")[0])

    def slow_down(self, machine, rate, burst="64kb"):
        """Let a machine's cable carry no more than that, both ways; '' as before."""
        for space, device in (machine.space, "eth0"), (self.switch, machine.port_name):
            words = ["tc", "-n", space, "qdisc"]
            subprocess.run([*words, "del", "dev", device, "root"], capture_output=True)
            if rate:
                shape = ["tbf", "rate", rate, "burst", burst, "latency", "400ms"]
                run(*words, "add", "dev", device, "root", *shape)

    def move(self, machine, last):
        """Give a machine another address, as a router does: the old lease ends."""
        machine.ip("addr", "del", machine.address + "/24", "dev", "eth0")
        machine.address = NET + str(last)
        machine.ip("addr", "add", machine.address + "/24", "dev", "eth0")

    # --- tasks --------------------------------------------------------------------

    def add(self, count, seconds=0, by=0, name="t", gated=False, conditions=""):
        """Add tasks t0, t1 ... that last so long; give their names in the ledger."""
        names = ["%s%d" % (name, i) for i in range(count)]
        commands = [self.ledger.task(one, seconds, gated) for one in names]
        self.nodes[by].add_all(commands, conditions)
        return names

    def begin(self, count, by=0):
        """Add gated tasks and wait until all run."""
        names = self.add(count, by=by, gated=True)
        until("all run", lambda: len(self.ledger.running()) == count)
        return names

    def finish(self, tasks, extra=(), at=0):
        """Let all end; check that each did, and began once but for `extra`.

        Gives the queue, which is equal at all comrades that are up (D11).
        """
        self.ledger.open_gate()
        assert self.nodes[at].wait(seconds=120) == 0
        self.ledger.check(tasks, extra=extra)
        return await_equal([node for node in self.nodes if node.is_up()])

    def extra(self):
        """Count the starts beyond the first."""
        return sum(self.ledger.extra().values())

    def since(self, at, tasks=()):
        """Give how long after a moment (time.time) tasks were started."""
        lines = [x for x in self.ledger.lines("start") if x.at > at]
        return [x.at - at for x in lines if not tasks or x.task in tasks]

    def again(self, tasks, at=0, seconds=40):
        """Wait until just these were started again; give when the last was."""
        is_so = lambda: set(self.ledger.extra()) == set(tasks)  # noqa: E731
        until("%s run again" % tasks, is_so, seconds)
        return max(self.since(at))

    def settle(self, seconds=30):
        """Wait until all see all, with equal queues, and nothing runs twice."""
        up = sorted(machine.address for machine in self.all if machine.is_up())
        met = lambda: all(sorted(n.ready()) == up for n in self.nodes)  # noqa: E731
        until("all see all of %s" % up, met, seconds)
        rows = await_equal(self.nodes, seconds)
        until("no task runs twice", lambda: not doubles(self.all), seconds)
        return rows

    def leaders(self):
        """Give the writers that granted what has started."""
        return {line.run.split(".")[2] for line in self.ledger.lines("start")}

    def leader(self):
        """Give the machine that grants: a task's id begins its adder's writer."""
        (writer,) = self.leaders()
        ids = [node.add("true").rpartition("-")[2] for node in self.nodes]
        (found,) = [n for n, text in zip(self.nodes, ids) if writer.startswith(text)]
        return found

    def close(self):
        """Stop all comrades, remove all machines and the switch, whatever happens."""
        try:
            if self.all:
                at_once([node.close for node in self.all])
        finally:
            for space in self.spaces:
                remove(space)
            self.spaces = []


def kill_all(space):
    """Kill all in a namespace that a Lan made."""
    assert space.startswith(PREFIX + "-")
    for pid in run("ip", "netns", "pids", space).split():
        try:
            os.kill(int(pid), signal.SIGKILL)
        except ProcessLookupError:
            pass


def remove(space):
    """Remove a namespace that a Lan made, with all that is left in it."""
    kill_all(space)
    until("%s is empty" % space, lambda: not run("ip", "netns", "pids", space).split())
    run("ip", "netns", "del", space)


def remove_orphans():
    """Remove what a test run that was killed left behind: its pid is in the name."""
    for line in run("ip", "netns", "list").splitlines():
        parts = line.split(" ")[0].split("-")
        if parts[0] == PREFIX and not Path("/proc", parts[1]).exists():
            with suppress(AssertionError):  # another run has just removed it
                remove("-".join(parts))


def doubles(machines):
    """Give the tasks of which two runs live: what /proc says, not Leoronic."""
    found = {}
    for pid in [pid for machine in machines for pid in machine.pids()]:
        environ = environ_of(pid)
        if b"LEORONIC_RUN" in environ:
            runs = found.setdefault(environ.get(b"LEORONIC_TASK_ID"), set())
            runs.add(environ[b"LEORONIC_RUN"])
    return [task for task, runs in found.items() if len(runs) > 1]


@pytest.fixture
def lab():
    """Make a LAN of so many machines, up unless told otherwise; gone after the test."""
    if missing():
        pytest.skip("the laboratory " + missing())
    made = []

    def make(count, is_up=True):
        made.append(Lan(count))
        if is_up:
            made[-1].start()
        return made[-1]

    yield make
    try:
        for node in [node for lan in made for node in lan.all]:
            if node.log.exists():
                print(node.told())
    finally:
        for lan in made:
            lan.close()


# --- lines, disks and other work ------------------------------------------------------


@contextmanager
def line(lan, **options):
    """Join two that can't hear each other by a proxy; give what counts its words.

    It is a machine of its own that neither is cut from; the first is told of it.
    `options` are those of line.py. Both are started. In the end they hear each other.
    """
    one, other = lan.nodes
    lan.part_two(one, other)
    between = lan.machine()
    one.env["LEORONIC_PEERS"] = between.address
    words = [between.address, other.address, str(PORT), json.dumps(options)]
    script = str(Path(__file__).parents[1] / "lab" / "line.py")
    log = between.top / "line"
    with open(str(log), "wb") as out:
        command = [*between.prefix, sys.executable, script, *words]
        process = subprocess.Popen(command, stdout=out, stderr=out)
    try:
        until("the line is up", lambda: "ready" in log.read_text())
        lan.start([other, one])
        yield lambda word: log.read_text().count(word)
        lan.part_two(one, other, on=False)
    finally:
        process.kill()
        process.wait()


@contextmanager
def small_disk(machine, size):
    """Mount a disk of that size as a machine's state; it has lost its power then."""
    mount = ["mount", "-t", "tmpfs", "-o", "size=" + size, "none", str(machine.home)]
    if subprocess.call(mount):
        pytest.skip("can't mount here")
    machine.home.chmod(0o700)
    (machine.home / "venv-tried").write_text("")
    try:
        yield machine.home
    finally:
        machine.power_off()
        run("umount", str(machine.home))


def fill(folder):
    """Fill a disk to the last block; give the file to remove."""
    path = folder / "filler"
    subprocess.run(["dd", "if=/dev/zero", "of=%s" % path, "bs=4k"], stderr=-3)
    return path


@contextmanager
def meanwhile(act):
    """Do something again and again beside the test; give the list of what it gave."""
    is_over, found, problems = threading.Event(), [], []

    def go():
        luck = random.Random(1)
        try:
            while not is_over.is_set():
                found.append(act(luck))
        except BaseException as problem:
            problems.append(problem)

    thread = threading.Thread(target=go)
    thread.start()
    try:
        yield found
    finally:
        is_over.set()
        thread.join()
    assert not problems, problems


def long(*values, seconds=1200):
    """Give values of a parameter for a case that takes many minutes (--lab --long)."""
    return pytest.param(*values, marks=[pytest.mark.long, pytest.mark.timeout(seconds)])
