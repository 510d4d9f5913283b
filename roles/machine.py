"""What a comrade and a ghost have in common: one process with a disk, tasks and files.

    core -- effects (cluster/effects.py) -->  store, sandbox, transfers, links
    core <-- on_written, on_started, on_ended, on_frame, ... --

The core decides and this class performs; it makes no decision about tasks. Nothing here
blocks the event loop. A subclass creates its core and its links, then calls `equip`.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from typing import Generic, Mapping, TypeVar

import net
import sandbox
from cluster import effects
from cluster.base import Node
from cluster.working.worker import Identity
from commands.control import Control
from commands.web.web import resume_metrics
from node import program, wire
from node.compiler import Compiler
from node.config import node_settings
from node.futures import spawn
from node.kept_sources import keep_sources
from node.kernel import resources
from node.links import beacons
from node.links.keyring import Keyring
from node.links.services import Service
from node.links.streams import Streams
from node.log import LogFile
from node.loop import CLOSE_S, STOP_S, Loop, clock
from node.software import system
from node.store import Store
from node.terminal import say
from node.transfer.fetching import Transfers
from node.transfer.pushed_outputs import FreshOutputs, output_frame, outputs_in
from node.version import VERSION
from node.view import abilities
from records.ended import Ended
from roles.disk_faults import DiskFaults
from roles.gauges import Gauges, measure_processor
from roles.idle_memory import IdleMemory
from roles.import_steps import ImportSteps
from roles.kept_copies import KeptCopies
from roles.machine_sharing import MachineSharing
from roles.node_files import NodeFiles
from roles.node_requests import Requests
from roles.notice_services import NoticeServices
from roles.output_readers import serve_pieces

CoreT = TypeVar("CoreT", bound=Node)
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Machine(Generic[CoreT]):
    """The process of one node, which performs the effects that its core returns."""

    core: CoreT
    control: Control
    keyring: Keyring

    def __init__(self, config: node_settings.Settings) -> None:
        self.user_umask = os.umask(0o077)
        self.config = config
        self.log = LogFile(os.path.join(config.home, "log"))
        self.loop = Loop(self.tick, self.log.write)
        self.store = Store(config.home, self.loop, self._on_store_trouble)
        self.store.contents.copy_limit = config.copy_limit
        self.store.contents.is_limit_given = "COPY_LIMIT" in config.given
        self._fresh_outputs = FreshOutputs(self.loop)
        self.is_detached = False  # True once stderr is the log
        self.stop_by: float | None = None  # the deadline, once it is stopping
        self._stuck = ""  # why this node takes no tasks, as the user was last told
        self._notices: NoticeServices | None = None  # A pilot has none.
        self._compiler: Compiler | None = None  # A pilot has none either.
        for notice in filter(None, self.store.open(config.former_homes)):
            self.tell(notice)

    def identity(self, node_id: str, writer: str, starts: int = 1) -> Identity:
        """Return who this process is, and what it offers to tasks."""
        config = self.config
        cores, memory, _ = resources.measure()
        address = next((own for own, _ in beacons.networks()), "127.0.0.1")
        return Identity(
            node_id=node_id,
            writer=writer,
            name=config.hostname,
            address=config.address or address,
            starts=starts,
            cores=config.cores or cores,
            memory=config.memory or memory,
            tags=config.tags,
            is_whole=not (config.cores or config.address),
            version=VERSION,
            architecture=system.architecture(),
            system=system.system_name(),
            viewless=abilities.first_obstacle(config.view),
            user=system.user_name(),
            resources=config.resources,
            site=abilities.site(),
            processor=measure_processor(config.cores or cores),
            is_diskless=config.diskless,
            reserve=self.store.contents.spare_reserve(),
        )

    def equip(self, links: dict[str, net.Link]) -> None:
        """Create the parts that run tasks and move files."""
        core = self.core
        config = self.config
        loop = self.loop
        self._links = links
        loop.on_wake = lambda: core.wake(clock())
        loop.on_busy = self._on_busy
        sys.meta_path.insert(0, ImportSteps(loop, core))
        self.streams = Streams(core.me.node_id, loop, links, self)
        self.files = Transfers(loop, self.streams, self.store, self, core)
        self.task_files = NodeFiles(self, core.me.node_id, core.executor.offer)
        self.sandbox = sandbox.Sandbox(
            loop, config, core.executor, self.store.contents, self.task_files.runs, self
        )
        self.sandbox.disks.check_room = self.store.check_room
        self._gauges = Gauges(loop, core, self.sandbox, self.streams, links)
        self._idle_memory = IdleMemory(loop, core.queue, self.drop_caches)
        self._kept_copies = KeptCopies(loop, self.streams, self.store, core)
        self._disk_faults = DiskFaults(loop, core, self.store.contents.originals.disks)
        serve_pieces(self.streams, self.store)
        self.sharing = MachineSharing(loop, config, core, self.sandbox, self.tell)
        self.streams.handlers[Service.PAUSE] = self.sharing.on_pause
        self.streams.handlers.update(Requests(self).handlers())
        self.streams.handlers[Service.COOKIE] = self.keyring.status

    def drop_caches(self) -> None:
        """Forget what makes a series of calls quick, since no task is running."""
        self.task_files.drop_caches()

    # --- what each role supplies ------------------------------------------------------

    def holders(self, node: str) -> list[str]:
        """Return the nodes that may have a content, starting with the given one."""
        raise NotImplementedError

    def ways_to_files_of(self, node: str) -> list[str]:
        """Return the nodes to ask for that node's files; itself comes last."""
        return [node]

    def fetch(self, effect: effects.Fetch) -> None:
        """Copy a content, as the leader has ordered."""
        self.files.fetch(effect.digest, effect.size, effect.source, effect.is_spare)

    def failed_dials(self) -> list[str]:
        """Return the addresses where a ghost has sought a comrade, each with why."""
        return []

    def mismatches(self) -> dict[str, net.Mismatch]:
        """Return the addresses of the comrades that this node cannot join, and why."""
        raise NotImplementedError

    def shown_name(self) -> str:
        """Return this node's name as users see it."""
        raise NotImplementedError

    def dial(self, address: str) -> None:
        """Connect to a comrade. Only a ghost's core asks for that."""
        raise NotImplementedError

    def keep_unsent(self, outputs: Mapping[str, bytes]) -> None:
        """Keep small outputs in memory, to send them ahead of their records."""
        if self.core.replicas.comrades:
            self._fresh_outputs.keep(outputs)

    def unsent(self) -> Mapping[str, bytes]:
        """Return the outputs that `keep_unsent` has kept, by digest."""
        return self._fresh_outputs.by_digest

    # --- the event loop ---------------------------------------------------------------

    def begin(self) -> None:
        """Start accepting commands and signals."""
        keep_sources(self.config.home)
        self._compiler = Compiler(self.loop)
        self.task_files.try_views()
        self._notices = NoticeServices(self.control, self.tell)
        self.control.open(self.config.home)
        address = self.core.executor.offer["address"]
        self.loop.in_thread(resume_metrics, self.config, address)
        # A signal that was ignored at the start, as under nohup, stays ignored.
        handled = [n for n in STOP_SIGNALS if signal.getsignal(n) != signal.SIG_IGN]
        self.loop.on_signals(handled, self.stop)

    def tick(self) -> float:
        """Perform the core's effects, and return when it must be called next."""
        due, _ = self.core.tick(clock())
        self._disk_faults.follow()
        for effect in due:
            self._perform(effect)
            self.loop.end_step()
        self.sharing.apply()
        self._idle_memory.follow()
        self._kept_copies.follow()
        self._report_if_stuck()
        self.control.flush()
        net.flush(self._links.values())
        return self.core.next_at  # An effect may have been answered at once.

    def _on_busy(self) -> None:
        """During a long step, tell the core and the peers that this process lives."""
        self.core.wake(clock())
        for peer in self.peers():
            self.send(peer, "HEARTBEAT", {"root": ""})
        net.flush(self._links.values())

    def _perform(self, effect: effects.Effect) -> None:
        if isinstance(effect, effects.Send):
            self.send(effect.peer, effect.kind, effect.fields)
        elif isinstance(effect, effects.Persist):
            self.store.persist(effect, self.core.on_written)
        elif isinstance(effect, effects.Acked):
            effect.ticket(effect)
        elif isinstance(effect, (effects.Start, effects.Kill, effects.Check)):
            self._perform_in_sandbox(effect)
        elif isinstance(effect, effects.LookUp):
            spawn(self._look_up(effect))
        elif isinstance(effect, effects.Push):
            self._push(effect)
        elif isinstance(effect, effects.Dial):
            self.dial(effect.address)
        elif isinstance(effect, effects.Log):
            self.log.write(effect.text)
        elif isinstance(effect, effects.Stopped):
            self._end_loop()
        else:
            self._move_files(effect)

    def _push(self, effect: effects.Push) -> None:
        outputs = list(filter(None, map(self.unsent().get, effect.digests)))
        if outputs:
            self.send(effect.peer, "OUTPUT", output_frame(outputs))

    def _perform_in_sandbox(
        self, effect: effects.Start | effects.Kill | effects.Check
    ) -> None:
        if isinstance(effect, effects.Start):
            self.sandbox.start(effect.run, effect.record, effect.attempt, effect.units)
            self._gauges.watch()
        elif isinstance(effect, effects.Kill):
            self.sandbox.kill(effect.run, effect.cause, effect.grace_s)
        else:
            self._gauges.measure_links()
            spawn(self.sandbox.check(effect.conditions))

    async def _look_up(self, effect: effects.LookUp) -> None:
        answers = await self.sandbox.equipment.look_up(effect.requirements)
        self.core.lookups.on_looked_up(answers)

    def _move_files(
        self, effect: effects.Want | effects.Fetch | effects.Abandon | effects.Bring
    ) -> None:
        if isinstance(effect, effects.Want):
            self.files.want(*effect)
        elif isinstance(effect, effects.Fetch):
            self.fetch(effect)
            if not effect.is_spare:
                self._gauges.watch(effect.digest)
        elif isinstance(effect, effects.Abandon):
            self.files.abandon(effect.digest)
            if effect.is_stray:
                spawn(self.files.remove_stray(effect.digest))
        else:
            deliveries = self.task_files.deliveries()
            spawn(deliveries.bring(effect.record, effect.run, effect.node))

    def _report_if_stuck(self) -> None:
        stuck = self.core.executor.offer["stuck"]
        if stuck == self._stuck:
            return
        self._stuck = stuck
        if stuck:
            self.tell("this node takes no tasks: " + stuck)
        else:
            self.tell("the disk works again; this node takes tasks")

    def tell(self, text: str) -> None:
        """Print a message for the user, and log it."""
        self.log.write(text)
        if not self.is_detached:
            say(text)

    # --- what the parts report --------------------------------------------------------

    def _on_store_trouble(self, why: str) -> None:
        self.core.executor.on_disk(why, "state")

    def on_run_ended(self, ended: Ended, small: dict[str, bytes]) -> None:
        """Store a finished run's small contents, by digest, and tell the core."""
        self.store.printed.update(small)
        self.keep_unsent(small)
        self.core.executor.on_ended(ended)
        self._kept_copies.on_run_ended(ended)

    # --- other nodes ------------------------------------------------------------------

    def peers(self) -> list[str]:
        """Return the names of all links."""
        return list(self._links)

    def way_to(self, node: str) -> str | None:
        """Return the peer that leads to a node: '' for this node, None for no way."""
        return self.core.way_to(node)

    def send(self, peer: str, kind: str, fields: net.Fields) -> None:
        """Send a frame to a peer, if it is still linked. BYE ends the link."""
        if peer in self._links:
            self._links[peer].send(kind, fields)

    def take(self, peer: str, kind: str, fields: net.Fields) -> object:
        """Handle a frame from a peer. A malformed one ends the link."""
        try:
            if kind in wire.STREAMS:
                return self.streams.on_frame(peer, kind, fields)
            if kind == "COOKIE":
                self.keyring.on_frame(peer, fields)
            elif kind == "OUTPUT":
                outputs = {self.store.keep_output(o): o for o in outputs_in(fields)}
                if peer not in self._links:  # A ghost's outputs are passed on.
                    self.keep_unsent(outputs)
            else:
                self.core.on_frame(peer, kind, fields)
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            self.log.write(f"{kind} of {peer}: {error!r}")
            self.core.close(peer, "bad frame")
        return None

    def health(self) -> dict[str, object]:
        """Return this node's report for leoronic_doctor."""
        return {
            "version": VERSION,
            "wall": time.time(),
            "stuck": self.core.executor.offer["stuck"],
            "problems": [
                *self.store.problems(),
                *(self._notices.problems() if self._notices else []),
                *self.keyring.problems(),
                *self.sharing.problems(),
            ],
            "may_sleep": self.sharing.may_sleep(),
            "system": self.core.me.system,
            "site": self.core.executor.offer["site"],
            "launcher": os.path.join(program.FOLDER, program.LAUNCHER),
        }

    # --- stopping ---------------------------------------------------------------------

    def stop(self) -> None:
        """Requeue the running tasks, and end the loop within STOP_S."""
        if self.stop_by is None:
            self.stop_by = self.loop.timers[self._end_loop] = clock() + STOP_S
            self.core.stop()

    def _end_loop(self) -> None:
        self.loop.is_over = True

    def close(self) -> None:
        """End all tasks and finish writing, without waiting long for a hanging disk."""
        if self._compiler is not None:
            self._compiler.stop()
        self.control.close()
        self.sandbox.close()
        self.sharing.close()
        self.task_files.close_views()
        self.store.close(CLOSE_S)
        self.log.write("stopped")
        self.log.close(CLOSE_S)
