"""A private LAN on this machine: comrades in network namespaces behind a switch.

    lan = lab(3)                 # old1, old2 and old3 are up
    lan.unplug(lan.nodes[0])

This needs root and iproute2; `missing()` names what is lacking. Each machine is a
network namespace with lo and eth0, and a UTS namespace for its host name. The other
end of eth0 is a port of a bridge in one more namespace, the switch. These comrades
broadcast, so no route or cable may lead to the host's own namespace; `prove_closed`
checks that before each start.

The comrades start as a user's do: by `bash leoronic`, without network settings, from
a copy of the program that contains the cookie.

Most faults are made at the switch. A port can be down (unplugged), on another bridge
(a partition) or isolated (two machines cannot reach each other). A false hardware
address for a neighbour loses the packets of one direction.

A machine behind NAT is on a bridge of its own, with the second card of a router that
masquerades. Its default route is the only one in a Lan, and ends at that router.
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
from tests.support import requires
from tests.support.clusters.nodes import (
    Ledger,
    Member,
    at_once,
    await_component,
    await_equal,
    start_at_once,
)
from tests.support.helpers import COOKIE, copy_program, environ_of, until

PREFIX = "leolab"
PORT = 7117
NET = "10.77.0."
NOWHERE_MAC = "02:00:00:00:00:99"
NEVER = "worker:tag never"
# The interfaces that a new namespace may have. None of them leads out of it.
IDLE = set(
    "lo tunl0 sit0 gre0 gretap0 erspan0 ip_vti0 ip6_vti0 ip6tnl0 ip6gre0".split()
)


def run(*words):
    """Run a command that must succeed; return its stdout."""
    done = subprocess.run(words, capture_output=True)
    problem = done.stderr.decode(errors="replace").strip()
    assert done.returncode == 0, "%s: %s" % (" ".join(words), problem)
    return done.stdout.decode()


@lru_cache()
def missing():
    """Return why the laboratory cannot run here, or '' if it can."""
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


def require():
    """Skip the current test unless the laboratory can run here."""
    requires.as_root(not missing(), missing())


SECOND = "nat0", "nat1"  # the ends of a second card
DELAY_PARTS = "near", "far", "bridge"  # two taps, and what joins the first to a port
INNER_CARD, NAT_PARTS = "eth1", ("inner", "private")  # a router's port, and its bridge
MASQUERADE = """table ip nat { chain out {
    type nat hook postrouting priority 100; oifname eth0 masquerade; }; }
table ip filter { chain through {
    type filter hook forward priority 0; iifname eth0 ct state new drop; }; }"""


class Machine(Member):
    """A machine of the LAN, whose comrade starts with the default network settings."""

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
        self.env.update(kept)  # the interpreter under test; equal cores on any host
        uts = 'hostname "$0" && exec "$@"'
        self.prefix = ["ip", "netns", "exec", self.space]
        self.prefix += ["unshare", "--uts", "sh", "-c", uts, self.name]
        self.wipe()

    def wipe(self):
        """Remove its state, as with a new disk."""
        shutil.rmtree(str(self.home), ignore_errors=True)
        self.home.mkdir(parents=True)

    def give_cookie(self, cookie):
        path = self.program / ".leoronic_cookie"
        path.write_text(cookie)
        path.chmod(0o600)

    def change_program(self, module, code):
        """Append code to its copy of a module, for faults that have no outer cause."""
        path = self.program / (module + ".py")
        assert path.exists(), path
        with path.open("a") as file:
            file.write("\n%s\n" % code)

    def launch(self):
        self.lan.prove_closed()
        super().launch()

    def pids(self):
        """Return all processes of this machine."""
        return [int(pid) for pid in run("ip", "netns", "pids", self.space).split()]

    def power_off(self):
        """Kill all processes of this machine at once."""
        kill_all(self.space)
        if self.process:
            self.process.wait(5)

    def pause(self, seconds=0):
        """Stop the comrade with SIGSTOP; resume it after `seconds`, if given."""
        os.kill(self.pid, signal.SIGSTOP)
        if seconds:
            time.sleep(seconds)
            self.resume()

    def resume(self):
        os.kill(self.pid, signal.SIGCONT)

    def ip(self, *words):
        return run("ip", "-n", self.space, *words)

    def add_card(self, address):
        """Add a second network card, on a network without other machines."""
        one, other = SECOND
        self.ip("link", "add", one, "type", "veth", "peer", "name", other)
        self.ip("addr", "add", address + "/24", "brd", "+", "dev", one)
        for name in SECOND:
            self.ip("link", "set", name, "up")

    def block_port(self):
        """Silently drop incoming packets for Leoronic's port, as a firewall does."""
        self.ip("rule", "add", "pref", "2", "lookup", "local")
        self.ip(*("rule add pref 1 iif eth0 dport %d blackhole" % PORT).split())
        self.ip("rule", "del", "pref", "0")

    def close(self):
        if self.is_up():
            self.resume()
        super().close()


class Ghost(Machine):
    """A machine of the LAN that runs a ghost, which finds comrades by broadcast."""

    def __init__(self, lan, number, *words):
        super().__init__(lan, number)
        self.words = words
        self.home = self.home.with_name(self.home.name + "-ghost1")

    def command(self):
        """Return the command that starts it with the interpreter under test."""
        script = str(self.program / "ghost.py")
        return [self.env["LEORONIC_PYTHON"], script, *self.words]

    def is_ready(self):
        return "ghost %s is ready, of " % self.name in self.printed()

    def await_attached(self, to, seconds=30):
        """Wait until the comrade `to` lists this ghost as one of its own."""

        def is_attached():
            row = to.members().get(self.address, {})
            return str(row.get("clairvoyant") or "").partition("@")[0] == to.name

        until(
            "%s is a ghost of %s\n%s" % (self.name, to.name, self.told()),
            is_attached,
            seconds,
        )


class Lan:
    """Machines, the switch between them, and the ledger of their tasks."""

    made = 0

    def __init__(self, count):
        Lan.made += 1
        self.prefix = "%s-%d-%d" % (PREFIX, os.getpid(), Lan.made)
        self.switch = self.prefix + "-switch"
        self.spaces, self.all, self._taps = [], [], set()
        self.routers, self._gateways = (
            {},
            {},
        )  # by the namespace of a machine behind NAT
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
        """Plug in one more machine without starting it. `words` may be a cookie."""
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
        """Plug in a ghost's machine without starting it. `words` are its arguments."""
        return self.machine(*words, kind=Ghost)

    def add_tap(self, name):
        """Add a port for a virtual machine that runs in the switch's namespace."""
        self._taps.add(name)
        self._switch("tuntap", "add", name, "mode", "tap")
        self._switch("link", "set", name, "master", "br0", "up")

    def hide(self, machine, address="10.0.2.15"):
        """Put a machine behind NAT, or give it another address there."""
        if machine.space not in self.routers:
            self.routers[machine.space] = self._add_router(machine)
        gateway = self._gateways[machine.space] = address.rpartition(".")[0] + ".1"
        router, machine.address = self.routers[machine.space], address
        for host, card, own in (
            (router, INNER_CARD, gateway),
            (machine, "eth0", address),
        ):
            host.ip("addr", "flush", "dev", card)
            host.ip("addr", "add", own + "/24", "dev", card)
        machine.ip("route", "replace", "default", "via", gateway)
        self.prove_closed()

    def _add_router(self, machine):
        requires.programs("nft")
        router = self.machine()
        port, bridge = (router.port_name + part for part in NAT_PARTS)
        peer = ["peer", "name", INNER_CARD, "netns", router.space]
        self._switch("link", "add", bridge, "up", "type", "bridge")
        self._switch("link", "add", port, "type", "veth", *peer)
        for name in port, machine.port_name:
            self._switch("link", "set", name, "master", bridge, "up")
        router.ip("link", "set", INNER_CARD, "up")
        run(*router.prefix, "sh", "-c", "echo 1 >/proc/sys/net/ipv4/ip_forward")
        run(*router.prefix, "nft", MASQUERADE)
        return router

    def prove_closed(self):
        """Fail unless the machines can reach only each other."""
        host = os.stat("/proc/self/ns/net")
        ports = {machine.port_name for machine in self.all} | self._taps
        ports |= {port + part for port in ports for part in DELAY_PARTS}
        routers = {router.space: router.port_name for router in self.routers.values()}
        ports |= {port + part for port in routers.values() for part in NAT_PARTS}
        for space in self.spaces:
            made = os.stat("/run/netns/" + space)
            assert (made.st_dev, made.st_ino) != (host.st_dev, host.st_ino), space
            links = run("ip", "-n", space, "-o", "link").splitlines()
            found = {line.split(": ")[1].partition("@")[0] for line in links}
            found -= {*IDLE, *SECOND}  # the second card leads to itself
            wanted = {"br0", "br1"} | ports if space == self.switch else {"eth0"}
            wanted |= {INNER_CARD} if space in routers else set()
            assert found <= wanted, "%s has %s" % (space, found - wanted)
            routes = run("ip", "-n", space, "route", "show", "table", "all")
            routes = re.sub(r".* dev %s .*" % SECOND[0], "", routes)
            if space in self._gateways:
                to_router = "default via %s dev eth0" % self._gateways[space]
                routes = routes.replace(to_router, "", 1)
            assert "default" not in routes and " via " not in routes, (space, routes)
            veths = run("ip", "-n", space, "-o", "link", "show", "type", "veth")
            for cable in (one for one in veths.splitlines() if SECOND[0] not in one):
                ends = self.spaces if space == self.switch else [self.switch]
                at = cable.rpartition("link-netns ")[2].split(" ")[0].rstrip("\\")
                assert at in ends, "a cable of %s leads to %s" % (space, cable)

    def start(self, nodes=()):
        """Start nodes one after another, and wait until they see each other."""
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
        """Kill a machine's processes without any other machine being notified."""
        self.unplug(machine)
        machine.power_off()

    def part(self, some, bridge="br1"):
        """Move some machines to a separate bridge."""
        for machine in some:
            self._switch("link", "set", machine.port_name, "master", bridge)

    def heal(self):
        """Move all machines back to one bridge."""
        self.part(self.all, "br0")

    def _port(self, machine, *words):
        port = ["link", "set", "dev", machine.port_name, *words]
        run("bridge", "-n", self.switch, *port)

    def isolate_pair(self, one, other, on=True):
        """Keep two machines from reaching each other, but not from the others."""
        for machine in (one, other):
            self._port(machine, "isolated", "on" if on else "off")

    def lose_one_way(self, source, target, on=True):
        """Drop the packets from one machine to another, but not the other way."""
        if on:
            self._know(source, target, NOWHERE_MAC)
        else:
            source.ip("neigh", "del", target.address, "dev", "eth0")

    def _know(self, source, target, mac):
        words = ["neigh", "replace", target.address, "lladdr", mac]
        source.ip(*words, "dev", "eth0", "nud", "permanent")

    def lose_broadcasts(self):
        """Make the switch drop broadcasts. Static entries replace ARP."""
        for one in self.all:
            self._port(one, "bcast_flood", "off")
            mac = one.ip("-o", "link", "show", "eth0").partition("link/ether ")[2]
            for other in self.all:
                if other is not one:
                    self._know(other, one, mac.split(" ")[0])

    def slow_down(self, machine, rate, burst="64kb"):
        """Limit a machine's link to this rate, both ways; '' removes the limit."""
        for space, device in (machine.space, "eth0"), (self.switch, machine.port_name):
            words = ["tc", "-n", space, "qdisc"]
            subprocess.run([*words, "del", "dev", device, "root"], capture_output=True)
            if rate:
                shape = ["tbf", "rate", rate, "burst", burst, "latency", "400ms"]
                run(*words, "add", "dev", device, "root", *shape)

    def delay(self, machine, ms):
        """Delay a machine's packets, each way. Needs vde-switch and vde-wirefilter."""
        near, far, bridge = (machine.port_name + part for part in DELAY_PARTS)
        self._switch("link", "add", bridge, "up", "type", "bridge")
        for tap, master in (near, bridge), (far, "br0"):
            self._switch("tuntap", "add", tap, "mode", "tap")
            self._switch("link", "set", tap, "master", master, "up")
        script = f"""
            exec </dev/null >"$0.log" 2>&1
            vde_switch --daemon --hub --tap {near} --sock "$0" && cd "$0" &&
            setsid -f sh -c 'sleep infinity | wirefilter -v "$PWD:tap://{far}" -d {ms}'
        """
        sockets = str(machine.top / "wire")
        run("ip", "netns", "exec", self.switch, "sh", "-c", script, sockets)
        ports = lambda: run("bridge", "-n", self.switch, "link")  # noqa: E731
        until("both taps forward", lambda: "disabled" not in ports())
        self._switch("link", "set", machine.port_name, "master", bridge)

    def move(self, machine, last):
        """Return a machine another address, as a router does when a lease ends."""
        machine.ip("addr", "del", machine.address + "/24", "dev", "eth0")
        machine.address = NET + str(last)
        machine.ip("addr", "add", machine.address + "/24", "dev", "eth0")

    # --- tasks --------------------------------------------------------------------

    def add(self, count, seconds=0, by=0, name="t", gated=False, conditions=""):
        """Add tasks t0, t1 ... of this duration; return their names in the ledger."""
        names = ["%s%d" % (name, i) for i in range(count)]
        commands = [self.ledger.task(one, seconds, gated) for one in names]
        self.nodes[by].add_all(commands, conditions)
        return names

    def begin(self, count, by=0):
        """Add gated tasks and wait until all of them run; return their names."""
        names = self.add(count, by=by, gated=True)
        until("all tasks run", lambda: len(self.ledger.running()) == count)
        return names

    def finish(self, tasks, extra=(), at=0):
        """Let all tasks finish, and check that only those in `extra` started twice.

        Return the queue, which must be equal at all comrades that are up (D11).
        """
        self.ledger.open_gate()
        assert self.nodes[at].wait(seconds=120) == 0
        self.ledger.check(tasks, extra=extra)
        return await_equal([node for node in self.nodes if node.is_up()])

    def extra(self):
        """Count the starts beyond the first."""
        return sum(self.ledger.extra().values())

    def since(self, at, tasks=()):
        """Return how many seconds after `at`, a time.time(), each later run started."""
        lines = [x for x in self.ledger.lines("start") if x.at > at]
        return [x.at - at for x in lines if not tasks or x.task in tasks]

    def again(self, tasks, at=0, seconds=40):
        """Wait until exactly these tasks have restarted; return the longest delay."""
        have_restarted = lambda: set(self.ledger.extra()) == set(tasks)  # noqa: E731
        until("%s run again" % tasks, have_restarted, seconds)
        return max(self.since(at))

    def settle(self, seconds=30):
        """Wait until all nodes meet, their queues are equal and no task runs twice."""
        up = sorted(machine.address for machine in self.all if machine.is_up())
        met = lambda: all(sorted(n.ready()) == up for n in self.nodes)  # noqa: E731
        until("%s see each other" % up, met, seconds)
        rows = await_equal(self.nodes, seconds)
        until("no task runs twice", lambda: not duplicate_runs(self.all), seconds)
        return rows

    def leaders(self):
        """Return the writers that granted the runs so far."""
        return {line.run.split(".")[2] for line in self.ledger.lines("start")}

    def leader(self):
        """Return the machine that leads. A task's id ends as its writer's id begins."""
        (writer,) = self.leaders()
        ids = [node.add("true").rpartition("-")[2] for node in self.nodes]
        (found,) = [n for n, text in zip(self.nodes, ids) if writer.startswith(text)]
        return found

    def close(self):
        """Stop all nodes and remove all namespaces, even after an error."""
        try:
            if self.all:
                at_once([node.close for node in self.all])
        finally:
            for space in self.spaces:
                remove(space)
            self.spaces = []


def kill_all(space):
    """Kill all processes in a namespace of a Lan, also those that start meanwhile."""
    assert space.startswith(PREFIX + "-")
    killed = set()
    while True:
        pids = [p for p in run("ip", "netns", "pids", space).split() if p not in killed]
        if not pids:
            return
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)
        killed.update(pids)


def remove(space):
    """Remove a namespace of a Lan, and kill the processes that are left in it."""
    kill_all(space)
    until("%s is empty" % space, lambda: not run("ip", "netns", "pids", space).split())
    run("ip", "netns", "del", space)


def remove_orphans():
    """Remove the namespaces of test runs that were killed. A name contains the pid."""
    for line in run("ip", "netns", "list").splitlines():
        parts = line.split(" ")[0].split("-")
        if parts[0] == PREFIX and not Path("/proc", parts[1]).exists():
            with suppress(AssertionError):  # another run has just removed it
                remove("-".join(parts))


def duplicate_runs(machines):
    """Return the tasks that have two live runs, according to /proc."""
    found = {}
    for pid in [pid for machine in machines for pid in machine.pids()]:
        environ = environ_of(pid)
        if b"LEORONIC_RUN" in environ:
            runs = found.setdefault(environ.get(b"LEORONIC_TASK_ID"), set())
            runs.add(environ[b"LEORONIC_RUN"])
    return [task for task, runs in found.items() if len(runs) > 1]


@pytest.fixture
def lab():
    """Return a function that creates a LAN, and by default starts its nodes."""
    require()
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


# --- links, disks and background work--------------------------------------------------


@contextmanager
def faulty_link(lan, **options):
    """Start a LAN's two comrades so that they can meet only through a faulty proxy.

    The proxy, support/faults/faulty_link.py, takes `options` and runs on a third
    machine. Yield a function that counts a word in its log. Afterwards the two can meet
    directly.
    """
    one, other = lan.nodes
    lan.isolate_pair(one, other)
    between = lan.machine()
    one.env["LEORONIC_PEERS"] = between.address
    words = [between.address, other.address, str(PORT), json.dumps(options)]
    script = str(Path(__file__).parents[1] / "faults" / "faulty_link.py")
    log = between.top / "proxy log"
    with open(str(log), "wb") as out:
        command = [*between.prefix, sys.executable, script, *words]
        process = subprocess.Popen(command, stdout=out, stderr=out)
    try:
        until("the proxy listens", lambda: "ready" in log.read_text())
        lan.start([other, one])
        yield lambda word: log.read_text().count(word)
        lan.isolate_pair(one, other, on=False)
    finally:
        process.kill()
        process.wait()


@contextmanager
def small_disk(machine, size):
    """Mount a disk of this size on a machine's state; afterwards, power it off."""
    mount = ["mount", "-t", "tmpfs", "-o", "size=" + size, "none", str(machine.home)]
    if subprocess.call(mount):
        pytest.skip("can't mount here")
    machine.home.chmod(0o700)
    try:
        yield machine.home
    finally:
        machine.power_off()
        run("umount", str(machine.home))


def fill(folder):
    """Fill a disk to the last block; return the file to remove."""
    path = folder / "filler"
    subprocess.run(
        ["dd", "if=/dev/zero", "of=%s" % path, "bs=4k"], stderr=subprocess.DEVNULL
    )
    return path


@contextmanager
def repeatedly(act):
    """Call a function repeatedly in a thread; yield the list of its results."""
    is_over, found, problems = threading.Event(), [], []

    def repeat():
        rng = random.Random(1)
        try:
            while not is_over.is_set():
                found.append(act(rng))
        except BaseException as problem:
            problems.append(problem)

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield found
    finally:
        is_over.set()
        thread.join()
    assert not problems, problems


def long(*values, seconds=1200):
    """Mark a parameter's values as a case that takes many minutes (--lab --long)."""
    return pytest.param(*values, marks=[pytest.mark.long, pytest.mark.timeout(seconds)])
