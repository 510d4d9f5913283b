"""A ghost: a light worker without a queue, which works through one comrade.

    python3 ghost.py [N | ADDRESS]

    ghost.py -+- core      what is decided (cluster/ghostcore.py)
              +- machine   disk, tasks and files (roles/machine.py)
              +- a link to its clairvoyant
              +- control   this machine's shells; most commands are passed on

This file creates the parts and connects them. It makes no decision about tasks. While a
ghost has no clairvoyant, it asks on the LAN who is there and tries LEORONIC_PEERS. It
dials comrades. It accepts connections only from this machine's shells, and for a moment
from a ghost that is to fetch a large file from it (ghost_links.py).

Attached and idle, it wakes once a second for its heartbeat (D5). SIGINT, SIGTERM and
SIGHUP requeue the running tasks and end the process with exit code 0 within 2 s.
"""

from __future__ import annotations

import os

from node import become

if __name__ == "__main__":
    become("ghost")

from functools import partial
from typing import Mapping, Sequence

import net
from cluster import effects, ghostcore
from commands import verbs
from commands.control import Control
from commands.port import usage
from commands.port.wording import counted
from node.config import node_settings
from node.config.homes import is_same_place, place_of
from node.config.workspace_folder import with_workspace_folder
from node.errors import Misuse
from node.futures import spawn
from node.links import beacons
from node.links.ghost_links import DirectLinks
from node.links.keyring import Keyring
from node.links.peers import Peers
from node.loop import clock
from node.store import InUse
from node.terminal import SPELLING, proclaim, show
from node.transfer.cleaning import serve_sweeps
from node.transfer.downloads import Download
from node.transfer.serving import RELAY
from records.ended import Ended
from records.record import Record
from records.units import format_size
from roles import getting_cookie
from roles.machine import Machine
from roles.starting import Startup

LONELY_S = 5.0  # without a comrade after the start; then the user is told
DIALS_SHOWN = 3  # of those that failed, while there is no comrade
FORMER_MAX = 20  # earlier processes that it reports as dead, so nothing waits for them

USAGE = """usage: python3 ghost.py [N | ADDRESS]

Starts a ghost: a light worker that works through one comrade.
  (nothing)   the comrade with the lowest IP address
  N           number N of the comrades found, sorted by address and counted
              from 0, modulo their number
  ADDRESS     the comrade at that address
The settings are those that `bash leoronic --help` lists.
"""


def _random_fraction() -> float:
    """Return a number from 0 up to 1, without the memory of the module `random`."""
    return int.from_bytes(os.urandom(4), "big") / (1 << 32)


class Ghost(Machine[ghostcore.GhostCore]):
    """The parts of one ghost."""

    def __init__(self, config: node_settings.Settings, wanted: str) -> None:
        super().__init__(config)
        self._start = Startup(config, self.loop, self.tell)
        cookie = getting_cookie.of_ghost(config, self.tell)
        self.keyring = Keyring(self.loop, self, config, config.home, cookie)
        self.choice = ghostcore.Attachment(wanted, _random_fraction)
        self.links: dict[str, net.Link] = {}
        self.core = self._load()
        self.equip(self.links)
        self.task_files.runs.expects_more = self._expects_more
        self.task_files.ghost_core = self.core
        serve_sweeps(self.loop, self.streams, self.store)
        self.direct_links = DirectLinks(
            self.streams,
            net.PeerHello(self.core.me.writer, self.core.me.writer),
            self.keyring.codec,
            config.address,
            lambda: self.core.executor.offer["address"],
        )
        self.control = Control(self, verbs.of_ghost(), is_ghosts=True)
        self._named = Peers(
            self.loop, config.peers, lambda _: bool(self.core.peer), self._on_resolved
        )
        self.beacons: beacons.Beacons | None = None
        if config.discovery:
            self.beacons = beacons.Beacons(
                self.loop,
                self.on_hint,
                self.keyring.keys,
                self.core.me.node_id,
                config.port,
                beacons.WHO,
            )
            self._ask_around()
        self.loop.timers[self._tell_lonely] = clock() + LONELY_S
        self._dial_errors: dict[str, str] = {}  # by address
        self._mismatches: dict[str, net.Mismatch | None] = {}  # likewise
        self._announced = ""  # its clairvoyant, as the user was last told

    def _load(self) -> ghostcore.GhostCore:
        """Create the core, with the results that earlier processes did not report."""
        store = self.store
        writer = self.new_writer()
        former = store.meta.get("writers", "").split()[-FORMER_MAX:]
        me = self.identity(writer, writer)._replace(lasting_id=self.lasting_id(writer))
        core = ghostcore.GhostCore(me, self.choice)
        core.on_own_task = self._release_inputs
        store.follow(core, is_ghost=True)
        core.load(store.load(), store.meta, former)
        store.remember(
            writers=" ".join([*former, writer]),
            lasting_id=me.lasting_id,
            place=place_of(self.config.home),
        )
        records = core.queue.records.values()
        runs = [run for record in records for run in record.runs.values()]
        kept = {
            digest: store.find(digest)
            for run in runs
            for _, digest in run.spread_outputs
        }
        self._printed = {d: data for d, data in kept.items() if data}
        return core

    def _release_inputs(self, record: Record) -> None:
        """From now on, the core says for how long the store needs them."""
        self.store.contents.use.on_named({f.digest for f in record.needs.stored_files})

    def _expects_more(self, record: Record) -> bool:
        return bool(record.label) or self.core.are_tasks_waiting

    def lasting_id(self, writer: str) -> str:
        """Return what identifies this ghost across restarts: its first writer."""
        facts = self.store.meta
        place = place_of(self.config.home)
        is_copy = not is_same_place(facts.get("place", place), place)
        return writer if is_copy else facts.get("lasting_id", writer)

    def new_writer(self) -> str:
        """Draw the random name of this process."""
        return os.urandom(8).hex()

    # --- the loop ---------------------------------------------------------------------

    def run(self) -> None:
        """Serve until stopped."""
        self.begin()
        self._start.finish()
        self.core.begin(self._named.addresses, clock())
        self.loop.run()
        self.close()

    def tick(self) -> float:
        """Do what is due, and tell the user when the clairvoyant changes."""
        due = super().tick()
        core = self.core
        place = "%s at %s" % (core.clairvoyant, self.choice.at)
        if core.clairvoyant and core.executor.is_measured and place != self._announced:
            cores = counted(core.executor.offer["cores"], "core")
            memory = format_size(core.executor.offer["memory"])
            what = (self.config.hostname, place, cores, memory)
            if self._announced:
                self.tell("now a ghost of " + place)
            else:
                proclaim("ghost %s is ready, of %s; %s, %s of memory" % what)
            self._announced = place
        return due

    # --- finding a clairvoyant --------------------------------------------------------

    def _ask_around(self) -> None:
        """While there is no clairvoyant, ask on the LAN who is there."""
        if self.beacons is not None and not self.core.peer:
            self.beacons.say()
            self.loop.timers[self._ask_around] = clock() + beacons.LONELY_S

    def _on_resolved(self) -> None:
        self.choice.known.update(self._named.addresses)

    def on_hint(self, address: str, node: str, is_ours: bool) -> None:
        """Try a comrade that has announced itself."""
        if self.core.peer:
            return
        if is_ours:
            self.choice.find(address)
        elif len(self._dial_errors) < DIALS_SHOWN:
            self._dial_errors[address] = str(net.LinkEnd.WRONG_COOKIE.value)

    def dial(self, address: str) -> None:
        """Connect to a comrade, to become its ghost."""
        me = net.PeerHello(self.core.me.writer, self.core.me.writer)
        codec = self.keyring.codec(me, is_client=True)
        try:
            link = net.dial(
                self.loop, self, address, self.config.port, codec, self.config.address
            )
        except OSError:  # No descriptor is free. The core tries again.
            self.choice.on_failed(clock())
            return
        self.links[link.name] = link

    # --- what links report ------------------------------------------------------------

    def on_peer(self, link: net.Link) -> None:
        """Attach to a comrade that has proved that it has the cookie."""
        if not self.config.address:
            self.core.executor.offer["address"] = link.here
        self._dial_errors.clear()
        self._mismatches.clear()
        self.core.on_link(link.name, link.writer)
        self.keyring.on_link(link.name)

    def on_frame(self, link: net.Link, kind: str, fields: net.Fields) -> object:
        """Handle a frame from the clairvoyant."""
        return self.take(link.name, kind, fields)

    def on_ended(self, link: net.Link) -> None:
        """Forget a link that has ended, or a dial that has failed."""
        del self.links[link.name]
        if link.node:
            self.core.on_lost(link.name, link.how)
            self._ask_around()
            self._named.refresh()
        else:
            self._dial_errors[link.address] = str(link.why)
            self._mismatches[link.address] = link.mismatch
            self.choice.on_failed(clock())

    def _tell_lonely(self) -> None:
        if self._start.is_waiting:
            self.loop.timers[self._tell_lonely] = clock() + LONELY_S
        elif not self._announced:
            text = "no comrade answers yet. Start one with: bash leoronic"
            self.tell("\n  ".join([text, *self.failed_dials()]))

    def failed_dials(self) -> list[str]:
        """Return some addresses that were tried since the last link, each with why."""
        failures = {**self._named.failures, **self._dial_errors}
        return ["%s: %s" % one for one in failures.items()][:DIALS_SHOWN]

    def mismatches(self) -> dict[str, net.Mismatch]:
        """Return the addresses of the comrades that this node cannot join, and why."""
        return {address: how for address, how in self._mismatches.items() if how}

    # --- other nodes ------------------------------------------------------------------

    def holders(self, node: str) -> list[str]:
        """Return the nodes that may have a content."""
        return [node, RELAY]

    def ways_to_files_of(self, node: str) -> list[str]:
        """Ask the relay first for the clairvoyant's files: that spares the comrade."""
        link = self.links.get(self.core.peer)
        return [RELAY, node] if link is not None and link.node == node else [node]

    def fetch(self, effect: effects.Fetch) -> None:
        """Copy a content, directly from another ghost if the leader says so."""
        digest, size, source, is_spare, is_direct = effect
        if is_direct:
            download = Download(digest, size, source, is_spare)
            spawn(self.files.fetch_directly(download, may_be_relayed=False))
        else:
            super().fetch(effect)

    def shown_name(self) -> str:
        """Return this ghost's name."""
        return "%s@%s" % (self.config.hostname, self.core.executor.offer["address"])

    def keep_unsent(self, outputs: Mapping[str, bytes]) -> None:
        """Keep a finished run's small contents until the clairvoyant has them."""
        if not self.core.untold:
            self._printed.clear()
        self._printed.update(outputs)

    def on_run_ended(self, ended: Ended, small: dict[str, bytes]) -> None:
        """After a run at home, start the archive: no comrade gets its outputs."""
        record = self.core.queue.records.get(self.core.executor.mine[ended.run])
        if record and record.needs.is_from(self.core.me.lasting_id):
            if not self.store.archive.size:
                self.store.disk.do(partial(self.store.archive.put, []))
        super().on_run_ended(ended, small)

    def unsent(self) -> Mapping[str, bytes]:
        """Return the contents that `keep_unsent` has kept, by digest."""
        return self._printed


# --- the program ----------------------------------------------------------------------


def main(args: Sequence[str]) -> int:
    """Run a ghost and return its exit code."""
    wanted = " ".join(args)
    program = os.path.dirname(os.path.abspath(__file__))
    if wanted in ("--help", "-h"):
        return show(usage.spelled(USAGE, SPELLING))
    if wanted and not (wanted.isdecimal() or node_settings.is_unicast(wanted)):
        text = "%s is neither a number nor a comrade's address; see --help"
        raise Misuse(text % wanted)
    while True:
        config = node_settings.read_settings(os.environ, program, "ghost")
        named = [wanted] if node_settings.is_unicast(wanted) else config.peers
        try:
            getting_cookie.prepare_ghost(config, named)
            Ghost(with_workspace_folder(config), wanted).run()
            return 0
        except KeyboardInterrupt:  # Only the question for the code raises it.
            return 0
        except InUse:
            if "HOME" in config.given:  # Otherwise, try the next default home.
                raise
