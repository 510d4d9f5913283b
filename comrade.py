"""A comrade: the process that holds the queue on one machine and runs tasks.

    bash leoronic -- comrade.py -+- core       what is decided (cluster/)
                                 +- machine    disk, tasks and files (roles/machine.py)
    other comrades ------- TCP --+- links      (discovery.py)
    ghosts -- relay process -----+- relay      (node/relay.py)
    this machine's shells -------+- control    (commands/)

This file creates the parts and connects them. It makes no decision about tasks.

A task's path: a command arrives at the control port, and its verb checks it and calls
`core.add`. The core has the task written (Persist) and copied to other comrades (Send),
and then acknowledges it (Acked). The leader grants it to a worker, whose core tells the
sandbox to Start it. The end of the run is written and copied like any other change.

When idle, the event loop wakes only for heartbeats (D5). SIGINT, SIGTERM and SIGHUP
requeue the running tasks and end the process with exit code 0 within two seconds.
"""

from __future__ import annotations

import os

from node import become
from node.links.services import Service

if __name__ == "__main__":
    become("comrade")

import errno
import time
from typing import Callable, Sequence, cast

import net
from cluster.core import Core
from commands import verbs
from commands.control import Control
from commands.machines import nodes
from commands.port import usage
from commands.port.wording import counted
from commands.tasks import doctor
from node.config import node_settings, setting_slips
from node.config.homes import is_same_place, place_of
from node.config.workspace_folder import with_workspace_folder
from node.contents.hashing import DIGEST
from node.errors import Misuse, Quit
from node.futures import spawn
from node.kernel import resources
from node.links import discovery
from node.links.address_book import AddressBook
from node.links.keyring import Keyring
from node.links.nat import NatDetector
from node.links.streams import Stream
from node.log import open_log
from node.loop import clock
from node.patterns import Searcher
from node.relay import Relay
from node.running import own_scope
from node.state.state_directory import mark_used
from node.terminal import SPELLING, proclaim, say, show
from node.transfer.cleaning import Sweeper
from node.version import VERSION
from records.record import UNFINISHED, Record, State
from records.units import format_size
from roles import getting_cookie
from roles.job_clock import JobClock
from roles.machine import Machine
from roles.output_readers import serve_readers
from roles.starting import Startup

JOIN_S = 0.4  # how long a start listens for other comrades before it is ready
JOINING_S = 3.0  # ... and how long while it is joining one, or measuring its disk

USAGE = """usage: bash leoronic [OPTION | VERB ...]

Spreads shell commands over your machines. Start it, add one, and run a job:
  bash leoronic --background
  bash leoronic join USER@HOST
  bash leoronic map 'gzip -k {}' -- *.txt

  help [VERB]    list the commands, or explain one
  (nothing)      start on this machine, until Ctrl-C
  --background   detach; print the pid and the log's path once it is ready
  --ghost [X]    start a ghost, which runs tasks but holds no queue
  --install [--yes] [--cron] [--ghost [X]]
                 start at boot, from this folder and with these settings
  --uninstall    undo --install
  --demo         run a small cluster on this machine for a few seconds
  --help [--all] print this text; --all, or a pipe, adds the settings
  --version      print the version
"""
SETTINGS_HEADING = "\nSettings (environment variables, with their current values):\n"


class Comrade(Machine[Core]):
    """The parts of one comrade."""

    def __init__(self, config: node_settings.Settings, is_first: bool = False) -> None:
        """`is_first`: it has just asked on the LAN, and no cluster has answered."""
        super().__init__(config)
        self._start = Startup(config, self.loop, self.tell)
        cookie = getting_cookie.of_comrade(config, self.tell, is_first)
        self.keyring = Keyring(self.loop, self, config, config.home, cookie)
        self._searcher = Searcher()
        self.core = self._load()
        self.links = self._listen()
        self.equip(self.links.links)
        self._nat = NatDetector(self.streams, self.links.links, self.core.on_nat)
        self.task_files.attach(self.core)
        Sweeper(self.loop, self.streams, self.store, self._own_ghosts)
        serve_readers(self.streams, self.store, self.core)
        self.relay = Relay(self.loop, self.core, self, config.home)
        self.control = Control(self, verbs.of_comrade())
        self.core.listeners.append(self._on_task_change)
        self.streams.handlers[Service.CALL] = self.control.serve
        self.streams.handlers[Service.NODES] = self._on_nodes
        self.streams.handlers[Service.HAND_OVER] = self._on_hand_over
        self.streams.handlers[Service.FORGET] = self._on_forget
        self.streams.handlers[Service.DIAL] = self._on_dial
        self._queue_version = self._members_version = -1  # at the last turn
        # The other nodes by id, as the user was last told; None until this is ready.
        self._announced: dict[str, str] | None = None

    # --- starting ---------------------------------------------------------------------

    def _load(self) -> Core:
        """Create the core, with the tasks and facts that are on disk."""
        config = self.config
        store = self.store
        facts = store.meta
        place = place_of(config.home)
        if not is_same_place(facts.get("place", place), place):
            self.tell(
                "this state directory is a copy of another node's; using a new id"
            )
            facts = {name: facts.get(name, "{}") for name in ("members", "contacts")}
        writer = os.urandom(8).hex()
        former = facts.get("writers", "").split()
        node_id = facts.get("node_id") or os.urandom(8).hex()
        me = self.identity(node_id, writer, int(facts.get("starts", "0")) + 1)
        core = Core(me, self._searcher.search)
        self._job_clock = JobClock(core)
        store.follow(core)
        core.load(store.load(), store.meta)
        store.tidy()
        self._addresses = AddressBook(facts)
        core.begin(former, self._addresses.to_dial(), clock(), time.time())
        store.remember(
            node_id=me.node_id,
            starts=str(me.starts),
            writers=" ".join([*former, writer]),
            place=place,
        )
        return core

    def _listen(self) -> discovery.Links:
        config = self.config
        try:
            links = discovery.Links(self.loop, self.core, self, self.keyring, config)
            links.on_contact = self._on_contact
            links.is_vacated = self._addresses.is_vacated
            links.know(self._addresses.to_dial(), self._addresses.contacts)
            return links
        except OSError as problem:
            text = f"cannot listen on port {config.port}: {problem.strerror}"
            if problem.errno == errno.EADDRINUSE:
                text += (
                    ". Stop the program that uses it, or set LEORONIC_PORT to another "
                    "number on every node"
                )
            raise Quit(text) from None

    def run(self, on_ready: Callable[[str], object]) -> None:
        """Serve until stopped; `on_ready` receives the line that says it is up."""
        self.begin()
        start = clock()
        while not self.loop.is_over and clock() < start + self._joining_s():
            self.loop.turn(start + self._joining_s())
        if not self.loop.is_over:
            self._start.finish(lambda: proclaim(self._ready_line()))
            if os.isatty(2) and not (self._other_nodes() or self._addresses.to_dial()):
                say("to add other machines: leoronic_join USER@HOST")
            on_ready(self._ready_line())
            self._announced = self._other_nodes()
            launcher = os.path.join(self.config.program, "leoronic")
            self.sandbox.supervisor.run_marked_lines(launcher)
        self.loop.run()
        self.close()

    def _joining_s(self) -> float:
        """Return how long this start waits before it is ready."""
        core = self.core
        links = self.core.members.links
        if not core.executor.is_measured:
            return JOINING_S
        if all(i in core.members.members and core.replicas.is_sent(i) for i in links):
            may_come = self.links.beacons is not None or self.links.targets
            return JOIN_S if may_come and not links else 0.0
        return JOINING_S

    def _ready_line(self) -> str:
        me = self.core.me
        offer = self.core.executor.offer
        others = self._other_nodes()
        if self._start.is_waiting:
            return f"{me.name} is waiting for its address, {me.address}"
        cores = counted(offer["cores"], "core")
        memory = offer["memory"]
        text = f"{me.name} is ready at {me.address}:{self.config.port}, "
        text += f"{cores}, {format_size(memory)} of memory; "
        met = "joined " + ", ".join(others.values())
        alone = "alone so far" if os.isatty(1) else "no other comrade was found yet"
        return text + (met if others else alone)

    # --- the loop ---------------------------------------------------------------------

    def tick(self) -> float:
        """Wake the verbs that wait for a change, then do what is due."""
        self._searcher.begin_turn()
        self._job_clock.note_ends()
        queue = self.core.queue
        members = self.core.members
        has_new_members = self._members_version != members.version
        if self._queue_version != queue.version or has_new_members:
            self._queue_version = queue.version
            self.control.changed.set()  # Files may have left with a node, too.
        if self._members_version != members.version:
            self._members_version = members.version
            self._follow_membership()
        return super().tick()

    def _follow_membership(self) -> None:
        """Dial the comrades that others know, and tell the user who comes and goes."""
        members = self.core.members
        known = {
            node_id: str(facts["address"])
            for node_id, facts in members.members.items()
            if not (members.is_ghost(node_id) or facts["writer"] in members.forgotten)
        }
        private = {i: a for i, a in known.items() if members.members[i]["behind_nat"]}
        comrades = members.comrades().values()
        present = {f["id"]: f["address"] for f in comrades if f["id"] not in private}
        book = self._addresses
        ended = filter(members.has_left, known)
        if book.note_members(known, {*private, *ended}):
            self._use_addresses()
        if any([book.note_present(present), book.note_private(private.values())]):
            self.store.remember(**book.to_store())
        self._nat.judge()
        self._announce_changes()

    def _use_addresses(self) -> None:
        """Act on a change of the address book, and store it."""
        self.links.know(self._addresses.to_dial(), self._addresses.contacts)
        self.store.remember(**self._addresses.to_store())

    def _on_contact(self, link: net.Link) -> None:
        if self._addresses.note_contact(link.address, link.node):
            self._use_addresses()
        spawn(self._nat.examine(link))

    def _announce_changes(self) -> None:
        members = self.core.members
        former = self._announced
        if former is None:
            return
        self._announced = self._other_nodes()
        for node_id in sorted(self._announced.keys() - former.keys()):
            self.tell("%s has joined" % self._announced[node_id])
        for node_id in sorted(former.keys() - self._announced.keys()):
            facts = members.members.get(node_id)
            outcome = "has stopped" if facts and facts["stopping"] else "is lost"
            self.tell(f"{former[node_id]} {outcome}")

    def _other_nodes(self) -> dict[str, str]:
        """Return the names of the other connected nodes, by id."""
        members = self.core.members
        others = set(members.present.values()) - {self.core.me.node_id}
        return {i: name for i, name in members.names().items() if i in others}

    def drop_caches(self) -> None:
        """As in Machine."""
        super().drop_caches()
        self.core.chains.forget()

    def close(self) -> None:
        """Say goodbye to the other nodes, and end all tasks."""
        links = self.links.links.values()
        while links and clock() < (self.stop_by or 0.0):
            net.flush(links)  # Only the goodbye is left to send.
            time.sleep(0.01)
        if self.core.queue.records:  # even if its address never came
            mark_used(self.config.home)
        self.links.stop()
        self.relay.stop()
        super().close()

    # --- other nodes ------------------------------------------------------------------

    def send(self, peer: str, kind: str, fields: net.Fields) -> None:
        """Send a frame to a comrade, or through the relay to a ghost."""
        super().send(peer, kind, fields)
        self.relay.send(peer, kind, fields)

    def peers(self) -> list[str]:
        """Return the names of all links, to comrades and to ghosts."""
        return [*super().peers(), *self.relay.links]

    def holders(self, node: str) -> list[str]:
        """Return the nodes that may have a content, the given node or writer first."""
        members = self.core.members
        first = members.present.get(node, node)
        # Ghosts come last: one that has restarted has its old outputs under a new id.
        others = [*sorted(members.component), *members.present.values()]
        others = [other for other in others if other != members.node_id]
        return list(dict.fromkeys([first, *others]))

    def mismatches(self) -> dict[str, net.Mismatch]:
        """Return the addresses of the comrades that this node cannot join, and why."""
        unmet = self.links.recently_unmet().items()
        return {address: each.mismatch for address, each in unmet if each.mismatch}

    def _on_task_change(
        self, task: Record, old: State | None, new: State | None
    ) -> None:
        if (
            old in UNFINISHED
            and new in (State.DONE, State.FAILED)
            and task.needs.ticket
        ):
            if self.core.local_node(task.home.node) is not None:
                from commands.inputs.ended_tasks import ended_tasks

                ended_tasks(self.control).add([task])

    def _own_ghosts(self) -> list[str]:
        return [ghost.writer for ghost in self.core.ghosts.values()]

    def shown_name(self) -> str:
        """Return this node's name as users see it."""
        return self.core.scheduler.workers[self.core.me.writer].name

    def on_ghost(self, link: net.Link) -> None:
        """Hand the link of a ghost that has proved the cookie to the relay."""
        self.relay.adopt(link)

    def on_ghost_link(self, peer: str) -> None:
        """Send a new ghost the newest cookie, in case it has used a former one."""
        self.keyring.on_link(peer)

    def on_relay(self, is_up: bool) -> None:
        """Keep one core for the relay while it runs, unless there is only one."""
        cores = self.core.me.cores
        if self.config.relay_core and cores > 1:
            self.core.executor.offer["cores"] = cores - 1 if is_up else cores

    # --- what other nodes ask ---------------------------------------------------------

    def health(self) -> dict[str, object]:
        """Return this comrade's report for leoronic_doctor."""
        own = super().health()
        more = doctor.health_of_core(self.core)
        own["problems"] = [
            *self._start.problems(),
            *cast("list[object]", own["problems"]),
        ]
        return {**own, **more, **self.links.health()}

    async def _on_forget(
        self, stream: Stream, nodes: list[str], addresses: list[str]
    ) -> net.Fields:
        self.core.members.forget(nodes)
        self._addresses.forget(addresses)
        self._use_addresses()
        return {"ok": True}

    async def _on_dial(self, stream: Stream, addresses: list[str]) -> net.Fields:
        """Try addresses in turn until one answers; say why the others did not."""
        failures = []
        for address in filter(node_settings.is_unicast, addresses):
            link = await self.links.try_address(address)
            if link.node:
                return {"failures": []}
            failures.append((address, link.how, str(link.why)))
        return {"failures": failures}

    async def _on_hand_over(
        self, stream: Stream, contents: list[tuple[int, str]]
    ) -> net.Fields:
        """Fetch large outputs from an untrusted node, which will not keep them."""
        for size, digest in contents:
            if not DIGEST.fullmatch(digest):
                raise ValueError("that is not a digest")
            if await self.files.find(digest, size, stream.to) is None:
                raise OSError("it did not arrive")
        return {"ok": True}

    async def _on_nodes(self, stream: Stream) -> net.Fields:
        found = nodes.node_rows(self.core).items()
        facts = self.core.members.facts_of
        rows = [
            {
                **row,
                "id": i,
                "user": facts(i)["user"],
                "diskless": facts(i)["diskless"],
                "behind_nat": facts(i)["behind_nat"],
            }
            for i, row in found
        ]
        return {"nodes": rows}


# --- the program ----------------------------------------------------------------------


def detach(config: node_settings.Settings, is_first: bool) -> int:
    """Start a comrade in the background, and return once it is ready.

    This forks before any thread exists. The child keeps the user's stdout until it has
    printed its pid and the log's path.
    """
    own_scope.leave_terminal()
    ready_in, ready_out = os.pipe()
    pid = os.fork()
    if pid:
        os.close(ready_out)
        if os.read(ready_in, 1):
            return 0
        # No exit code means that it was killed or stopped before it was ready.
        return os.WEXITSTATUS(os.waitpid(pid, 0)[1]) or Quit.code
    os.close(ready_in)
    os.setsid()
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    comrade = Comrade(config, is_first)
    log = os.path.join(config.home, "log")

    def on_ready(line: str) -> None:
        proclaim(line)
        proclaim(f"pid {os.getpid()}, log {log}")
        fd = open_log(log)
        os.dup2(fd, 1)
        os.dup2(fd, 2)
        comrade.is_detached = True
        os.write(ready_out, b"1")
        os.close(ready_out)

    comrade.run(on_ready)
    return 0


def main(args: Sequence[str]) -> int:
    """Run a comrade and return its exit code."""
    option = " ".join(args)
    if option not in ("", "--background", "--help", "--help --all", "--version"):
        raise Misuse("unknown argument: %s; see --help" % option)
    if option == "--version":
        return show("leoronic %s\n" % VERSION)
    program = os.path.dirname(os.path.abspath(__file__))
    config = node_settings.read_settings(os.environ, program)
    if option.startswith("--help"):
        for notice in setting_slips.notices(os.environ, config.user_home):
            say(notice)
        text = usage.spelled(USAGE, SPELLING)
        if "--all" in args or not os.isatty(1):
            text += SETTINGS_HEADING
            text += node_settings.help_table(config, *resources.measure()[:2])
        return show(text)
    try:
        is_first = getting_cookie.prepare_comrade(config)
    except KeyboardInterrupt:  # After --background, 0 would mean that it is running.
        return Misuse.code if option else 0
    config = with_workspace_folder(config)
    if option == "--background":
        return detach(config, is_first)
    Comrade(config, is_first).run(proclaim)
    return 0
