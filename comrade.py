"""A comrade: one process per machine that holds the queue and runs tasks.

    bash leoronic -- comrade.py -+- core            what is decided (cluster/)
                                 +- machine         disk, tasks, files (node/machine.py)
    other comrades ------- TCP --+- links           (node/discovery.py)
    ghosts -- relay process -----+- relay           (node/relay.py)
    this machine's shells -------+- control         (commands/)

Rules. This file makes the parts and performs what the core decides; it decides nothing
about tasks. One thread owns the core. Nothing in the loop blocks.

The way of a task: a utility's call arrives at the control port, its verb checks it and
asks the core; the core has it written (Persist) and copied (Send), acknowledges it
(Acked) and grants it; Start goes to the sandbox, whose `on_ended` tells the core the
end, which is written and copied like any other change.

Invariants. D5: idle, the loop wakes for nothing but heartbeats. SIGINT, SIGTERM, SIGHUP
hand back what runs here and end the process with 0 within STOP_S.
"""

from __future__ import annotations

import os

from node import become

if __name__ == "__main__":
    become("comrade")

import errno
import json
import time
from typing import Any, Callable, Sequence

import net
import sandbox
from cluster import worker
from cluster.core import Core
from commands import adding, control, nodes, queue, view
from node import discovery, settings
from node.loop import VERSION, Misuse, Quit, clock, open_log, search, show
from node.machine import Machine
from node.relay import Relay

JOIN_S = 0.4  # a start listens this long for others before it says that it is ready
JOINING_S = 3.0  # ... and this long while one of them is being joined
VERBS = control.verbs_of(adding, nodes, queue, view)

USAGE = """usage: bash leoronic [OPTION | VERB ...]

Starts a comrade in this folder, which becomes its working directory.
  --background  detached; prints the pid and the log's path once it is ready
  --demo        a cluster on this machine's loopback, for some seconds
  --help        this text, with the settings in force
  --version     the version
  VERB ...      the utility leoronic_VERB, as a program: bash leoronic get_queue

Settings (environment variables, with the value in force):
"""


class Comrade(Machine):
    """All parts of one comrade."""

    core: Core

    def __init__(self, config: settings.Settings) -> None:
        super().__init__(config)
        cookie = self._find_cookie()
        self.core = self._load()
        self.links = self._listen(cookie)
        self.equip(self.links.links)
        self.relay = Relay(self.loop, self.core, self, config.home)
        self.control = control.Control(self, VERBS)
        self.streams.verbs.update(call=self.control.serve, nodes=self._on_nodes)
        self._seen = self._met = -1  # versions of queue and membership
        self._company: dict[str, str] | None = None  # who is here, as the user knows

    # --- starting ---------------------------------------------------------------------

    def _find_cookie(self) -> bytes:
        """Read the cluster's cookie, or make one.

        But if another cluster answers on the LAN, say how to join that. Without a
        network nobody can answer: this node works alone, until its user copies it.
        """
        config = self.config
        cookie = settings.find_cookie(config, self.tell)
        if cookie:
            return cookie
        networks = config.discovery and discovery.networks()
        found = discovery.find_cluster(config.port) if networks else ()
        if found:
            where = os.path.join(config.program, settings.COOKIE_NAME)
            text = "there is a cluster already, at %s. If it isn't yours, start once "
            text += "with LEORONIC_DISCOVERY=off. To join it, copy its cookie here, "
            text += "then start again: scp %s:%s %s"
            raise Misuse(text % (", ".join(found), found[0], where, where))
        cookie = settings.make_cookie(config, self.tell)
        if config.discovery and not networks:
            text = "there is no network now. If you have a cluster, copy its cookie "
            self.tell(text + "over this one once there is, and start again")
        return cookie

    def _load(self) -> Core:
        """Make the core, with what the disk has."""
        config, store = self.config, self.store
        facts, place = store.meta, settings.place_of(config.home)
        if not settings.is_same_place(facts.get("place", place), place):
            self.tell("this state directory is a copy of another node's: a new id")
            facts = {"members": facts.get("members", "{}")}
        writer, former = os.urandom(8).hex(), facts.get("writers", "").split()
        me = worker.Identity(
            node_id=facts.get("node_id") or os.urandom(8).hex(),
            writer=writer,
            starts=int(facts.get("starts", "0")) + 1,
            **self.offered(),
        )
        found = Core(me, search)
        store.follow(found.queue, found.executor.files)
        found.load(store.load(), store.meta)
        store.tidy()
        self._known = self._former = json.loads(facts.get("members", "{}"))
        found.begin(former, self._known, clock())
        store.remember(
            node_id=me.node_id,
            starts=str(me.starts),
            writers=" ".join([*former, writer]),
            place=place,
        )
        return found

    def _listen(self, cookie: bytes) -> discovery.Links:
        config = self.config
        try:
            links = discovery.Links(self.loop, self.core, self, cookie, config)
            links.know(self._known)
            return links
        except OSError as problem:
            text = "can't listen at port %d: %s" % (config.port, problem.strerror)
            if problem.errno == errno.EADDRNOTAVAIL:
                text = "LEORONIC_ADDRESS is %s, which isn't one of this machine's. See "
                raise Misuse(text % config.address + "them with: ip -4 addr") from None
            if problem.errno == errno.EADDRINUSE:
                text += ". Stop the program that does, or set LEORONIC_PORT to another "
                text += "number on every node"
            raise Quit(text) from None

    def run(self, on_ready: Callable[[str], object]) -> None:
        """Serve until stopped; `on_ready` gets the ready line once all is up."""
        self.begin()
        start = clock()
        while not self.loop.is_over and clock() < start + self._joining_s():
            self.loop.turn(start + self._joining_s())
        if not self.loop.is_over:
            on_ready(self._ready_line())
            self._company = self._others()
            launcher = os.path.join(self.config.program, "leoronic")
            self.sandbox.run_marked_lines(launcher)
        self.loop.run()
        self.close()

    def _joining_s(self) -> float:
        """Say how long a start waits for others before it is called ready."""
        core, links = self.core, self.core.members.links
        if all(core.members.facts_of(i) and core.replicas.is_sent(i) for i in links):
            may_come = self.links.beacons is not None or self.links.targets
            return JOIN_S if may_come and not links else 0.0
        return JOINING_S

    def _ready_line(self) -> str:
        me, offer, others = self.core.me, self.core.executor.offer, self._others()
        cores, memory = control.counted(offer["cores"], "core"), offer["memory"]
        text = f"leoronic: {me.name} is ready at {me.address}:{self.config.port}, "
        text += f"{cores}, {settings.format_size(memory)} of memory; "
        met = "joined " + ", ".join(others.values())
        return text + (met if others else "no other comrade was found yet")

    # --- the loop ---------------------------------------------------------------------

    def tick(self) -> float:
        """Let utilities and user know what has changed, then do what is due."""
        queue, members = self.core.queue, self.core.members
        if (self._seen, self._met) != (queue.version, members.version):
            self._seen = queue.version
            self.control.changed.set()  # Who awaits files may have gone with them.
        if self._met != members.version:
            self._met = members.version
            self._look_who_is_here()
        return super().tick()

    def _look_who_is_here(self) -> None:
        """Dial the members that others told of; tell the user who comes and goes."""
        members = self.core.members
        known = {
            node_id: str(facts["address"])
            for node_id, facts in members.members.items()
            if not members.is_ghost(node_id)
        }
        if known and known != self._known:
            self._known = known
            self.links.know({**self._former, **known})  # some may not be met yet
            self.store.remember(members=json.dumps(known, sort_keys=True))
        former = self._company
        if former is None:
            return
        self._company = self._others()
        for node_id in sorted(self._company.keys() - former.keys()):
            self.tell("%s has joined" % self._company[node_id])
        for node_id in sorted(former.keys() - self._company.keys()):
            has_stopped = members.facts_of(node_id).get("stopping")
            what = "%s has stopped" if has_stopped else "%s is lost"
            self.tell(what % former[node_id])

    def _others(self) -> dict[str, str]:
        """Give the names of the other nodes that are here."""
        members = self.core.members
        others = set(members.present.values()) - {self.core.me.node_id}
        return {i: name for i, name in members.names().items() if i in others}

    def close(self) -> None:
        """Say good-bye, and end all that runs."""
        links = self.links.links.values()
        while links and clock() < (self.stop_by or 0.0):
            net.flush(links)  # The good-bye leaves; nothing else is left to do.
            time.sleep(0.01)
        self.links.stop()
        self.relay.stop()
        super().close()

    # --- other nodes ------------------------------------------------------------------

    def send(self, peer: str, kind: str, fields: net.Fields) -> None:
        """Send a frame to a comrade, or a ghost of this one: each knows its own."""
        super().send(peer, kind, fields)
        self.relay.send(peer, kind, fields)

    def holders(self, node: str) -> list[str]:
        """Give the nodes that may have a content; this one, or writer, first."""
        members = self.core.members
        first = members.present.get(node, node)
        return [first, *sorted(members.component - {first, members.node_id})]

    def shown_name(self) -> str:
        """Give this node's name as users see it."""
        return self.core.scheduler.workers[self.core.me.writer].name

    def on_ghost(self, link: net.Link) -> None:
        """A ghost has proved itself: its link is the relay's."""
        self.relay.adopt(link)

    def on_relay(self, is_up: bool) -> None:
        """The relay runs, or has ended: one of several cores is kept for it."""
        cores = self.core.me.cores
        if self.config.relay_core and cores > 1:
            self.core.executor.offer["cores"] = cores - is_up

    # --- what other nodes ask ---------------------------------------------------------

    def health(self) -> dict[str, Any]:
        """Give what leoronic_doctor asks of a comrade."""
        more = nodes.health_of_core(self.core)
        return {**super().health(), **more, **self.links.health()}

    def _on_nodes(self, stream: Any) -> net.Fields:
        found = nodes.node_rows(self.core).items()
        return {"nodes": [dict(row, id=node_id) for node_id, row in found]}


# --- the program ----------------------------------------------------------------------


def detach(config: settings.Settings) -> int:
    """Be a comrade in the background: prints pid and log once that is ready.

    Forks before there is any thread. Our own stdout stays the user's until then.
    """
    ready_in, ready_out = os.pipe()
    pid = os.fork()
    if pid:
        os.close(ready_out)
        if os.read(ready_in, 1):
            return 0
        # Without a code of its own it was killed, or stopped before it was ready.
        return os.WEXITSTATUS(os.waitpid(pid, 0)[1]) or Quit.code
    os.close(ready_in)
    os.setsid()
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    comrade, log = Comrade(config), os.path.join(config.home, "log")

    def on_ready(line: str) -> None:
        show("%s\nleoronic: pid %d, log %s\n" % (line, os.getpid(), log))
        fd = open_log(log)
        os.dup2(fd, 1)
        os.dup2(fd, 2)
        comrade.is_detached = True
        os.write(ready_out, b"1")
        os.close(ready_out)

    comrade.run(on_ready)
    return 0


def main(args: Sequence[str]) -> int:
    """Be the program; give its exit code."""
    option = " ".join(args)
    if option not in ("", "--background", "--help", "--version"):
        raise Misuse("unknown argument: %s; see --help" % option)
    if option == "--version":
        return show("leoronic %s\n" % VERSION)
    program = os.path.dirname(os.path.abspath(__file__))
    config = settings.read_settings(os.environ, program)
    if option == "--help":
        return show(USAGE + settings.help_table(config, *sandbox.machine()[:2]))
    if option == "--background":
        return detach(config)
    Comrade(config).run(lambda line: show(line + "\n"))
    return 0
