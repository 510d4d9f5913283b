"""What a comrade and a ghost have in common: one process with a disk, tasks and files.

    Machine <- Comrade, Ghost

    core -- Persist, Check, Start, Kill, Want, Bring -->  store, sandbox, files
    core <-- on_written, on_found, on_started, on_refused, on_ended --

Rules. Decides nothing about tasks. What may block is done in threads. The two roles
add a core, the links to others (`send`, `holders`) and `control`.
"""

from __future__ import annotations

import os
import signal
import time
from typing import Any, Callable

import net
import sandbox
from node import discovery, settings
from node.files import Contents, Folder, piece_of
from node.loop import CLOSE_S, STOP_S, VERSION, LogFile, Loop, Steps, clock, follow, say
from node.store import Store
from node.streams import CUT, GAP, UNREACHABLE, Stream, Streams
from taskqueue import Record

HOME = "home"  # the files of a task are where they belong, and nothing is odd


class Machine:
    """One node's process. A role makes its core, then calls `equip`."""

    core: Any
    control: Any
    is_detached = False  # its stderr is the log

    def __init__(self, config: settings.Settings) -> None:
        self.user_umask = os.umask(0o077)
        self.config = config
        self.log = LogFile(os.path.join(config.home, "log"))
        self.loop = Loop(self.tick, self.log.write)
        self.store = Store(config.home, self.loop, self._on_trouble)
        self._stuck = ""  # why this node takes no tasks, as its user knows
        for notice in filter(None, [settings.place_notice(config), *self.store.open()]):
            self.tell(notice)
        self.stop_by: float | None = None

    def offered(self) -> dict[str, Any]:
        """Give what this node offers to tasks, as the core's Identity has it."""
        config, (cores, memory, _) = self.config, sandbox.machine()
        address = next((own for own, _ in discovery.networks()), "127.0.0.1")
        return {
            "name": config.hostname,
            "address": config.address or address,
            "cores": config.cores or cores,
            "memory": config.memory or memory,
            "tags": config.tags,
            "is_whole": not (config.cores or config.address),
        }

    def equip(self, links: dict[str, net.Link]) -> None:
        """Make the parts for tasks and files."""
        core, config, loop = self.core, self.config, self.loop
        self._links, self.way_to = links, core.way_to
        loop.on_wake = lambda: core.wake(clock())
        self.sandbox = sandbox.Sandbox(loop, config, core.executor, self.store, self)
        self.streams = Streams(core.me.node_id, loop, links, self)
        self.files = Contents(loop, self.streams, self.store, self)
        self.folder = Folder(loop, self.streams, config)
        self.streams.verbs.update(health=self._on_health, live=self._live)
        self.streams.verbs.update(stop=self._on_stop, drain=self._on_drain)

    # --- the loop ---------------------------------------------------------------------

    def begin(self) -> None:
        """Let utilities and signals come."""
        self.control.open(self.config.home)
        # What was ignored stays so: by nohup, or by a script that goes on beside this.
        numbers = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
        heard = [n for n in numbers if signal.getsignal(n) != signal.SIG_IGN]
        self.loop.on_signals(heard, self.stop)

    def tick(self) -> float:
        """Do what the core decides; give the time when it is to be asked again."""
        effects, _ = self.core.tick(clock())
        for effect in effects:
            PERFORM[type(effect).__name__](self, effect)
        stuck = self.core.executor.offer["stuck"]
        if stuck != self._stuck:
            self._stuck, works = stuck, "the disk works again; this node takes tasks"
            self.tell("this node takes no tasks: " + stuck if stuck else works)
        self.control.flush()
        net.flush(self._links.values())
        return float(self.core.next_at)  # It may have been answered at once.

    def _on_trouble(self, why: str) -> None:
        self.core.executor.on_disk(why, "state")

    def tell(self, text: str) -> None:
        """Say something to the user and to the log."""
        self.log.write(text)
        if not self.is_detached:
            say(text)

    def send(self, peer: str, kind: str, fields: net.Fields) -> None:
        """Send a frame to a peer that is still there; BYE ends the link."""
        if peer in self._links:
            self._links[peer].send(kind, fields)

    def take(self, peer: str, kind: str, fields: net.Fields) -> None:
        """Take a frame of another node; a bad one ends its link."""
        try:
            if kind in net.STREAMS:
                self.streams.on_frame(peer, kind, fields)
            elif kind == "OUTPUT":
                self.store.keep_output(fields["body"])
            else:
                self.core.on_frame(peer, kind, fields)
        except (AttributeError, KeyError, TypeError, ValueError) as problem:
            self.log.write("%s of %s: %r" % (kind, peer, problem))
            self.core.close(peer, "bad frame")

    # --- stopping ---------------------------------------------------------------------

    def stop(self) -> None:
        """Hand back what runs here and end."""
        if self.stop_by is None:
            self.stop_by = self.loop.timers[self.on_stopped] = clock() + STOP_S
            self.core.stop()

    def on_stopped(self) -> None:
        """All is handed back and on disk: the process may end."""
        self.loop.is_over = True

    def close(self) -> None:
        """End what runs, write what waits; a disk that hangs isn't waited for."""
        self.control.close()
        self.sandbox.close()
        self.store.close(CLOSE_S)
        self.log.write("stopped")
        self.log.close(CLOSE_S)

    # --- what other nodes ask ---------------------------------------------------------

    def health(self) -> dict[str, Any]:
        """Give what leoronic_doctor asks of this node."""
        stuck = self.core.executor.offer["stuck"]
        return {"version": VERSION, "wall": time.time(), "stuck": stuck}

    def _on_health(self, stream: Stream) -> Steps[net.Fields]:
        yield self.sandbox.look
        return self.health()

    def _on_stop(self, stream: Stream) -> net.Fields:
        self.loop.call_soon(self.stop)  # The answer leaves first.
        return {"ok": True}

    def _on_drain(self, stream: Stream, is_on: bool) -> net.Fields:
        self.core.executor.offer["draining"] = bool(is_on)
        return {"ok": True}

    def _live(self, stream: Stream, run: str, which: str, offset: int) -> Steps[Any]:
        """Give a piece of what a run prints that goes on here."""
        return piece_of(self.sandbox.live_output(run, which), offset, self.store.disk)

    # --- what ends here ---------------------------------------------------------------

    def on_run_ended(self, ended: sandbox.Ended, small: dict[str, bytes]) -> None:
        """A run is over: keep its small outputs, which have these digests; tell it."""
        self.store.printed.update(small)
        self.core.executor.on_ended(ended)

    # --- files that tasks leave -------------------------------------------------------

    def _bring(self, record: Record, run_key: str, node: str) -> Steps[None]:
        """Bring home what a run has left, and tell the core how that went."""
        run, into = record.runs[run_key], record.home.partition(":")[2]
        try:
            said = yield from self.files.bring(node, into, run, record.key)
            how: str | None = "" if said is None else "; ".join(said) or HOME
        except OSError as problem:
            why, is_away = problem.strerror, str(problem) in (CUT, GAP, UNREACHABLE)
            how = None if is_away else f"can't write to {into}: {why or problem}"
        if how not in ("", None, HOME):
            self.tell("%s: %s" % (record.shown, how))
        self.core.on_brought(record.key, run_key, how)


# What is done for each effect of a core's (cluster/worker.py), by either role.
PERFORM: dict[str, Callable[[Any, Any], object]] = {
    "Acked": lambda comrade, effect: effect.ticket(effect),
    "Bring": lambda machine, effect: follow(machine._bring(*effect)),
    "Check": lambda machine, effect: follow(machine.sandbox.check(*effect)),
    "Dial": lambda ghost, effect: ghost.dial(*effect),
    "Kill": lambda machine, effect: machine.sandbox.kill(*effect),
    "Log": lambda machine, effect: machine.log.write(effect.text),
    "Persist": lambda m, effect: m.store.persist(effect, m.core.on_written),
    "Push": lambda ghost, effect: ghost.push(*effect),
    "Send": lambda machine, effect: machine.send(*effect),
    "Start": lambda machine, effect: machine.sandbox.start(effect),
    "Stopped": lambda machine, effect: machine.on_stopped(),
    "Want": lambda machine, effect: machine.files.want(*effect),
}
