"""A ghost: a light worker without a queue, that works through one comrade.

    python3 ghost.py [N | ADDRESS]

    ghost.py -+- core      what is decided (cluster/ghostcore.py)
              +- machine   disk, tasks, files (node/machine.py)
              +- a link to its clairvoyant
              +- control   this machine's shells; most calls are passed on

Rules. This file performs what its core decides, and decides nothing about tasks. To
comrades a ghost dials; it listens for this machine's utilities alone.

How it works. As comrade.py, smaller. At the start, and whenever it is lonely, it asks
on the LAN who is there (node/discovery.py), and tries LEORONIC_PEERS.

Invariants. D5: attached and idle it wakes once a second, for its heartbeat. SIGINT,
SIGTERM, SIGHUP hand back what runs here and end the process with 0 within STOP_S.
"""

from __future__ import annotations

import os

from node import become

if __name__ == "__main__":
    become("ghost")

from _random import Random
from typing import Sequence

import net
import sandbox
from cluster import ghostcore, worker
from commands import control, nodes, view
from node import discovery, settings
from node.files import RELAY
from node.loop import Misuse, clock, show
from node.machine import Machine
from node.store import InUse

LONELY_S = 5.0  # at the start without anybody: then the user is told
FORMER_MAX = 20  # writers of former processes that are told, so that nobody waits
VERBS = control.verbs_of(nodes, view)  # Its clairvoyant has the others.

USAGE = """usage: python3 ghost.py [N | ADDRESS]

A ghost of the comrade with the lowest IP address; of the one at index N (modulo their
number, counted from 0, sorted by address); or of the one at ADDRESS. Settings as for
`bash leoronic --help`.
"""


class Ghost(Machine):
    """All parts of one ghost."""

    core: ghostcore.GhostCore

    def __init__(self, config: settings.Settings, wanted: str) -> None:
        super().__init__(config)
        self.cookie = settings.find_cookie(config, self.tell)
        if not self.cookie:
            where = settings.cookie_places(config)[0]
            text = "there is no cookie at %s. Copy it from a comrade's folder"
            raise Misuse(text % where)
        self.choice = ghostcore.Choice(wanted, Random().random)
        self.links: dict[str, net.Link] = {}
        self.core = self._load()
        self.equip(self.links)
        self.control = control.Control(self, VERBS, is_ghosts=True)
        self.beacons: discovery.Beacons | None = None
        if config.discovery:
            who = (net.fingerprint(self.cookie), self.core.me.node_id, config.port)
            self.beacons = discovery.Beacons(self.loop, self, *who, discovery.WHO)
            self._ask_around()
        self.loop.timers[self._tell_lonely] = clock() + LONELY_S
        self._tried: dict[str, str] = {}  # addresses -> why nobody is there, until then
        self._told = ""  # whose ghost it is

    def _load(self) -> ghostcore.GhostCore:
        """Make the core, with the ends that a former process couldn't tell."""
        store = self.store
        writer = os.urandom(8).hex()
        former = store.meta.get("writers", "").split()[-FORMER_MAX:]
        me = worker.Identity(writer, writer, **self.offered())
        found = ghostcore.GhostCore(me, self.choice)
        store.follow(found.queue, found.executor.files)
        found.load(store.load(), former)
        store.remember(writers=" ".join([*former, writer]))
        records = found.queue.records.values()
        runs = [run for record in records for run in record.runs.values()]
        kept = {digest: store.find(digest) for run in runs for _, digest in run.outputs}
        self._printed = {d: data for d, data in kept.items() if data}
        return found

    # --- the loop ---------------------------------------------------------------------

    def run(self) -> None:
        """Serve until stopped."""
        self.begin()
        self.core.begin(self.config.peers, clock())
        self.loop.run()
        self.close()

    def tick(self) -> float:
        """Do what is due; tell the user whose ghost this is, when that changes."""
        due, core = super().tick(), self.core
        place = "%s at %s" % (core.clairvoyant, self.choice.at)
        if core.clairvoyant and place != self._told:
            cores = control.counted(core.executor.offer["cores"], "core")
            memory = settings.format_size(core.executor.offer["memory"])
            what = (self.config.hostname, place, cores, memory)
            if self._told:
                self.tell("now a ghost of " + place)
            else:
                show("leoronic: ghost %s is ready, of %s; %s, %s of memory\n" % what)
            self._told = place
        return due

    # --- whom to go to ----------------------------------------------------------------

    def _ask_around(self) -> None:
        """While there is no clairvoyant, ask on the LAN who is there."""
        if self.beacons is not None and not self.core.peer:
            self.beacons.say()
            self.loop.timers[self._ask_around] = clock() + discovery.LONELY_S

    def on_hint(self, address: str, node: str, is_ours: bool) -> None:
        """Go to a comrade that says that it is there."""
        if is_ours and not self.core.peer:
            self.choice.find(address)

    def dial(self, address: str) -> None:
        """Connect to a comrade, to become its ghost."""
        me = net.Hello(self.core.me.writer, self.core.me.writer)
        where = (address, self.config.port, net.Codec(self.cookie, me, True))
        try:
            link = net.dial(self.loop, self, *where, self.config.address)
        except OSError:  # no descriptor is free: it is tried again
            self.choice.on_failed(clock())
            return
        self.links[link.name] = link

    # --- what links tell --------------------------------------------------------------

    def on_peer(self, link: net.Link) -> None:
        """A comrade has proved itself: this is its ghost."""
        if not self.config.address:
            self.core.executor.offer["address"] = link.here
        self.core.on_link(link.name, link.writer)

    def on_frame(self, link: net.Link, kind: str, fields: net.Fields) -> None:
        """Take a frame of the clairvoyant."""
        self.take(link.name, kind, fields)

    def on_ended(self, link: net.Link) -> None:
        """A link, or a dial, is over."""
        del self.links[link.name]
        if link.node:
            self.core.on_lost(link.name, link.how)
            self._ask_around()
        else:
            self._tried[link.address] = link.why
            self.choice.on_failed(clock())

    def _tell_lonely(self) -> None:
        if not self._told:
            text = "no comrade answers yet. Start one with: bash leoronic"
            tried = ["%s: %s" % one for one in self._tried.items()]
            self.tell("\n  ".join([text, *tried[:3]]))

    # --- other nodes ------------------------------------------------------------------

    def push(self, peer: str, digest: str) -> None:
        """Send what a run printed, ahead of its end."""
        if digest in self._printed:
            body = self._printed[digest]
            self.send(peer, "OUTPUT", {"digest": digest, "body": body})

    def holders(self, node: str) -> list[str]:
        """Give the nodes that may have a content."""
        return [node, RELAY]

    def shown_name(self) -> str:
        """Give this ghost's name."""
        return "%s@%s" % (self.config.hostname, self.core.executor.offer["address"])

    def on_run_ended(self, ended: sandbox.Ended, small: dict[str, bytes]) -> None:
        """A run is over: what it printed is to be told, too."""
        if not self.core.untold:
            self._printed.clear()
        self._printed.update(small)
        super().on_run_ended(ended, small)


# --- the program ----------------------------------------------------------------------


def main(args: Sequence[str]) -> int:
    """Be the program; give its exit code."""
    wanted, program = " ".join(args), os.path.dirname(os.path.abspath(__file__))
    if wanted == "--help":
        return show(USAGE)
    if wanted and not (wanted.isdecimal() or settings.is_unicast(wanted)):
        text = "%s is neither a number nor a comrade's address; see --help"
        raise Misuse(text % wanted)
    while True:
        config = settings.read_settings(os.environ, program, "ghost")
        try:
            Ghost(config, wanted).run()
            return 0
        except InUse:
            if "HOME" in config.given:  # else another ghost was quicker: the next
                raise
