"""Virtual machines, the wires between them, and virtual processes around real cores.

A process drives its core as comrade.py, ghost.py and node/relay.py do, in the same
order, and does nothing else. A disk guarantees only what node/store/ promises.
"""

import hashlib
import json
import re
from collections import deque
from pathlib import Path

from cluster.attachment import Attachment
from cluster.core import Core
from cluster.effects import Persist, Send
from cluster.frames import Processor
from cluster.ghostcore import GhostCore
from cluster.working import worker
from ghost import FORMER_MAX
from net import DEAD_S
from node.relay import FRESH_S
from records.ended import OUT_OF_MEMORY, TIMED_OUT, Ended, Void
from records.needs import File
from records.submitter import PROGRAM, requirement
from records.ways import Way, way_of
from tests.sim.contents import RATE, Store
from tests.sim.turns import Turns
from tests.sim.views import NEW, NO_VIEWS, NOTHING, OLD, Views

TICK_S = 0.002  # events within this interval happen together
DRIFT = 0.005  # a clock gains or loses up to this much of a second each second
WALL_S = 315e6  # wall clocks are wrong by up to ten years
MEMORY, DISK = 1 << 30, 1 << 40
ERRORS = {"full": "no space left", "eio": "disk I/O error"}
DIAL_S, REDIAL_S = 1.0, (0.2, 2.0)
HANDSHAKE_S = 3.0  # the timeout of a handshake
PEER_TIMEOUT_S = 6.0  # a little more than TCP_USER_TIMEOUT
ASK_S = 2.0  # between the discovery broadcasts of a detached ghost
# Which frames may be lost (L), duplicated (D) or reordered (R) when a link breaks.
PROTOCOL = Path(__file__).parents[2] / "docs/developers/links.md"
ROW = r"(?m)^ ?\d+  (\w+) +\w+ +\w+ +([LDR]+) "
MAY = dict(re.findall(ROW, PROTOCOL.read_text(encoding="utf-8")))


class Disk:
    """The rows and metadata that survive a process."""

    def __init__(self):
        self.rows, self.meta = {}, {}
        self.past = deque([({}, {})], 20)  # its contents before each write
        self.under_way = []  # batches, which a crash may or may not lose
        self.failed_at = -1.0
        self.fails_once = False
        self.set_trouble("")

    def set_trouble(self, trouble):
        """Set the fault: full (no new rows), eio (no writes), hung, slow, or ''."""
        self.trouble = trouble
        self.delay = (0.1, 1.0) if trouble == "slow" else (0.002, 0.02)

    def commit(self):
        """Fsync the pending batches; return an error, or '', for each."""
        if self.fails_once or self.trouble == "eio":
            self.fails_once = False  # The batches may still reach the disk.
            return [ERRORS["eio"]] * len(self.under_way)
        batches, self.under_way = self.under_way, []
        self.past.append((dict(self.rows), dict(self.meta)))
        return [self._write(batch) for batch in batches]

    def _write(self, batch):
        rows, is_full = batch.rows.items(), self.trouble == "full"
        if is_full and any(row and key not in self.rows for key, row in rows):
            return ERRORS["full"]
        for key, row in rows:
            self.rows.pop(key, None)
            self.rows.update({key: str(row)} if row else {})
        self.meta.update(batch.meta)
        return ""

    def crash(self, rng):
        """Either lose the unsynced batches or keep them all."""
        if rng.random() < 0.5:
            self.commit()
        self.under_way = []

    def restore(self, rng):
        """Go back some writes, as if an old backup were restored."""
        self.rows, self.meta = map(dict, rng.choice(self.past))

    def flip(self, rng):
        """Lose what a flipped bit destroys: one entry, or the end of the log."""
        table = rng.choice([self.rows, self.meta, None, None])
        if table:
            del table[rng.choice(sorted(table))]
        elif table is None:
            self.restore(rng)


class Machine:
    """A machine: its clocks, its disk, and the process on it, if one runs.

    `now` is CLOCK_BOOTTIME: a little fast or slow. The wall clock is any number at all,
    from a generator of its own: nothing may depend on it (D4).
    """

    def __init__(self, world, name):
        rng = world.rng
        self.world, self.name = world, name
        self.address = "10.0.0.%d" % (1 + ord(name) - ord("a"))
        self.offset = rng.choice([0.0, rng.uniform(0, 1e6)])
        self.rate = 1 + rng.choice([0.0, rng.uniform(-DRIFT, DRIFT)])
        self.disk, self.files = Disk(), set()
        self.process = None
        self.is_on, self.is_asleep = True, False
        self.ids = self.jumps = 0
        self.wall_error = 0.0
        self.cores, self.tags = 2, ["tag " + name]
        self.pace = 1.0  # its tasks take this many times as long
        self.processor = Processor()  # as its node has timed it
        self.bandwidth, self.capacity = RATE, DISK  # of its link and of its store
        self.refusal = 0.0  # how often the sandbox refuses a run
        self.wanted = ""  # the argument of ghost.py
        self.system, self.lacks = NEW, set()  # and the programs that it does not have
        self.architecture, self.viewless, self.lease = "", NO_VIEWS, 0
        self.resources, self.is_diskless = {}, False
        self.crashes = 0.0  # how often a view's server ends during a run

    def software(self):
        """Return the fields of Identity that say how tasks can run here."""
        fields = {"system": self.system, "architecture": self.architecture}
        fields.update(resources=self.resources, processor=self.processor)
        fields.update(is_diskless=self.is_diskless)
        return dict(fields, viewless=self.viewless, site=self.name)

    def tag_names(self):
        return [text.partition(" ")[2] for text in self.tags]

    def now(self):
        return self.offset + self.rate * self.world.t

    def steady_wall(self):
        """Return a wall clock that is wrong by `wall_error`, but runs evenly."""
        return 1.6e9 + self.world.t + self.wall_error

    def wall(self):
        return 1.6e9 + self.world.t + self.world.wall_rng.uniform(-WALL_S, WALL_S)


class Wire:
    """A TCP connection: frames arrive in order, or not at all.

    Packet loss costs time, and a cut direction stalls. The product never hands a core a
    frame twice or on another link (D14), but links.md says that a core could
    tolerate it. To test that, `World.echo` duplicates frames, and `World.late` delivers
    frames that a reset has lost on the next wire between the same two processes. Late
    frames lose their number, which belongs to their link.
    """

    def __init__(self, world, *ends):
        self.world, self.ends = world, ends  # The dialler comes first.
        self.queues = {end: deque() for end in ends}  # by receiver
        self.names = {}  # what each end's core calls it
        self.heard = {}  # when each end last received a frame
        self.open, self.closed = set(), set()  # authenticated ends; closed ends

    def other(self, end):
        return self.ends[end is self.ends[0]]

    def send(self, sender, kind, fields):
        world, to, text = self.world, self.other(sender), json.dumps(fields)
        self._put(to, kind, text)
        if kind == "BYE":
            self.fail(sender, "closing")
        elif world.rng.random() < world.echo and "D" in MAY[kind]:
            if "R" in MAY[kind]:
                world.after(world.rng.uniform(0, 1), self._put, to, kind, text)
            else:
                self._put(to, kind, text)

    def _put(self, to, kind, text):
        if to not in self.closed and not (kind and self.other(to) in self.closed):
            queue = self.queues[to]
            at = self.world.t + self.world.latency(self.other(to).host, to.host)
            at = max(at, queue[-1][0] if queue else 0.0)
            queue.append((at, kind, text))
            self.world.at(at, self.arrive, to)

    def arrive(self, to):
        """Deliver the frames that have arrived, unless the direction is cut."""
        queue, way = self.queues[to], self.other(to).host.name + to.host.name
        while queue and queue[0][0] <= self.world.t:
            if way in self.world.cuts or to not in self.open:
                return
            self.heard[to] = self.world.t
            to.take(self._deliver, to, *queue.popleft()[1:])

    def _deliver(self, to, kind, text):
        if not kind:
            self.fail(to, text)
        elif kind == "BYE":
            why = json.loads(text)["why"]
            self.fail(to, "stopping" if why == "stopping" else "closing")
        elif to not in self.closed:
            to.on_frame(self, self.names[to], kind, json.loads(text))

    def join(self, end, name):
        """Open an end, and deliver the frames that are waiting or late."""
        self.names[end], end.wires[name] = name, self
        self.open.add(end)
        self.heard[end] = self.world.t
        self.world.after(DEAD_S, self._look, end)
        self.world.after(0, self.arrive, end)
        for item in self.world.owed.pop((self.other(end), end), ()):
            delay = self.world.rng.uniform(0, 1)
            self.world.after(delay, end.take, self._deliver, *item)

    def _look(self, end):
        """Fail an end that has received nothing for DEAD_S."""
        if end in self.open - self.closed and end.is_alive():
            if end.is_paused or end.host.is_asleep:  # It cannot notice the silence.
                self.heard[end] = self.world.t
            due = self.heard[end] + DEAD_S
            if self.world.t > due - TICK_S / 2:
                self.fail(end, "silent")
            self.world.at(due, self._look, end)

    def close(self, end, is_told=True):
        """Close one end; the other reads the end of the stream, in order."""
        if end not in self.closed:
            self.closed.add(end)
            if end.wires.get(self.names.get(end)) is self:
                del end.wires[self.names[end]]
            if is_told:
                self._put(self.other(end), "", "eof")

    def fail(self, end, why):
        """Let an end know that the connection is gone."""
        if end in self.open - self.closed:
            self.close(end, is_told=why in ("silent", "closing"))
            end.take(end.on_lost, self.names[end], why)

    def reset(self):
        """Break the connection at both ends. Frames in flight are lost or late."""
        for end in self.ends:
            self.lose(end)
            self.fail(end, self.world.rng.choice(["eof", "broken"]))
            self.close(end, is_told=False)

    def lose(self, to):
        """Drop the frames in flight to an end; some may arrive on the next wire."""
        world, queue = self.world, self.queues[to]
        for _, kind, text in queue if world.late else ():
            if kind and "R" in MAY[kind] and world.rng.random() < world.late:
                fields = json.loads(text)
                fields.update({"n": 0} if "n" in fields else {})
                owed = world.owed.setdefault((self.other(to), to), [])
                owed.append((to, kind, json.dumps(fields)))
        queue.clear()


class Process:
    """One life of a process. While it is paused, its events wait."""

    def __init__(self, host):
        self.host, self.world = host, host.world
        self.wires = {}  # by the names that its core knows
        self.inbox = []
        self.is_paused, self.paused_at = False, 0.0

    def is_alive(self):
        return self.host.process is self

    def take(self, call, *args):
        """Handle an event now, or when the process resumes."""
        if self.is_alive() and self.is_paused:
            self.inbox.append((call, args))
        elif self.is_alive():
            call(*args)

    def resume(self):
        self.is_paused = False
        inbox, self.inbox = self.inbox, []
        for call, args in inbox:
            self.take(call, *args)

    def hang_up(self, is_reset):
        """End all links, as the kernel does; without power nobody is told."""
        is_on = self.host.is_on
        for wire in list(self.wires.values()):
            other = wire.other(self)
            if is_reset or not is_on:
                wire.lose(other)
            wire.close(self, is_told=is_on)
            if not is_on:
                self.world.after(PEER_TIMEOUT_S, wire.fail, other, "broken")


class Worker(Process, Store, Views):
    """The code around a core that comrades and ghosts share."""

    def __init__(self, host):
        super().__init__(host)
        self.found = dict(host.disk.meta)
        if self.found.get("place", host.name) != host.name:  # a copied disk
            self.found.pop("node_id", ""), self.found.pop("writers", "")
        self.writer = "%016x" % self.world.rng.getrandbits(64)
        self.former = self.found.get("writers", "").split()[-FORMER_MAX:]
        # This is stored beside the records.
        self.meta = {"writers": " ".join([*self.former, self.writer])}
        self.meta["place"] = host.name
        self.runs = {}  # run key -> the time by which its start is reported
        self.ranges = {}  # the key of a range -> its Turns
        self.waiting = []  # batches, for the disk
        self.is_to_pause = False  # in the middle of its next turn that sends records
        self.is_ticking, self.wake_at = False, 0.0
        self.frozen_at, self.frozen_s = None, 0.0  # since when; the earlier total
        self.thawed_at = None

    # --- the loop ---------------------------------------------------------------------

    def tell(self, call, *args):
        """Call a method of the core now, or when the process resumes."""
        self.take(self._tell, call, *args)

    def _tell(self, call, *args):
        self.world.touched[self] = None
        self.node.wake(self.host.now())
        call(*args)
        self.tick_soon()

    def tick_soon(self):
        """Tick after all other events of this moment."""
        if not self.is_ticking:
            self.is_ticking = True
            self.world.after(0, self._tick)

    def _tick(self):
        self.is_ticking = False
        if not self.is_alive() or self.is_paused:
            return
        self.world.touched[self] = None
        effects, deadline = self.node.tick(self.host.now())
        self._freeze(bool(self.node.executor.offer["paused"]))
        self.perform(effects)
        self.remember()
        if self.is_alive() and deadline is not None:
            at = (deadline - self.host.offset) / self.host.rate
            self.wake_at = max(at, self.world.t + TICK_S / 2)
            self.world.at(self.wake_at, self._wake, self.wake_at)

    def _wake(self, at):
        if self.wake_at == at:
            self._tick()

    def resume(self):
        super().resume()
        self.tick_soon()

    def perform(self, effects):
        is_sending = any(getattr(effect, "kind", "") == "RECORDS" for effect in effects)
        if self.is_to_pause and is_sending:
            self.is_to_pause, self.is_paused = False, True
            self.inbox.append((self.perform, (effects,)))
            return
        for effect in effects:
            getattr(self, "do_" + type(effect).__name__.lower())(effect)

    def do_log(self, effect):
        self.world.log("%s: %s" % (self.host.name, effect.text))

    def do_stopped(self, effect):
        self.world.judge.on_stopped(self)
        self.world.end(self, is_clean=True)

    def do_send(self, effect):
        if effect.peer in self.wires:
            self.wires[effect.peer].send(self, effect.kind, effect.fields)

    def on_frame(self, wire, peer, kind, fields):
        self.tell(self.node.on_frame, peer, kind, fields)

    def on_lost(self, peer, why):
        self.tell(self.node.on_lost, peer, why)

    # --- the disk ---------------------------------------------------------------------

    def do_persist(self, effect):
        self.waiting.append(effect._replace(meta=dict(self.meta, **effect.meta)))
        if len(self.waiting) == 1:
            self.world.after(0, self._write)

    def _write(self):
        """Write all waiting batches in one transaction, as the store's thread does."""
        if self.is_alive():
            self.host.disk.under_way = list(self.waiting)
            self.world.after(self.world.rng.uniform(*self.host.disk.delay), self._fsync)

    def _fsync(self):
        disk = self.host.disk
        if self.is_alive() and disk.trouble == "hung":
            self.world.after(0.2, self._fsync)
        elif self.is_alive():
            batches, errors = disk.under_way, disk.commit()
            del self.waiting[: len(batches)]
            disk.failed_at = self.world.t if any(errors) else disk.failed_at
            if self.waiting:
                self._write()
            for batch, error in zip(batches, errors):
                if not error:
                    self.world.judge.on_fsync(self.host, batch)
                if batch.number:  # 0 is a write of the process, not of its core.
                    self.tell(self.node.on_written, batch.number, error)

    # --- this machine's tasks ---------------------------------------------------------

    def do_check(self, effect):
        holds = [c for c in effect.conditions if c.split(":")[1] in self.host.tags]
        found = self.node.executor.on_found
        self.world.after(0.005, self.tell, found, holds, MEMORY, DISK)

    def do_lookup(self, effect):
        lacks = {requirement(PROGRAM, name) for name in self.host.lacks}
        answers = {text: text not in lacks for text in effect.requirements}
        self.world.after(0.005, self.tell, self.node.lookups.on_looked_up, answers)

    def do_start(self, effect):
        key = effect.record.range_of(effect.run)
        if effect.record.runs[effect.run].is_in_range:
            if key not in self.ranges:
                self.ranges[key] = Turns(
                    self, key, effect.record.runs[effect.run].late_s
                )
            self.ranges[key].add(effect)
        else:
            self.begin_run(effect)

    def begin_run(self, effect, turns=None):
        """Start a run of `SECONDS EXIT [MACHINE..] [+PROGRAM..] [new] [=BYTES PATH]`.

        It fails on those machines, and with the programs of one that lacks those
        programs, or of an old system if it says `new`. With `hangs` a failure is a
        time-out. It leaves a result of that size. views.py has further words.
        """
        world, host, executor = self.world, self.host, self.node.executor
        if world.rng.random() < host.refusal:
            report = executor.on_refused, effect.run, "no room"
            if turns is None:
                world.after(0.01, self.tell, *report)
            else:
                turns.on_end(report, False)
            return
        seconds, code, *bad = effect.record.command.split()
        world.judge.on_start(self, effect.run, effect.record)
        world.on_start(self, effect)
        delay = 0.001 if turns else world.rng.uniform(0.005, 0.03)
        self.runs[effect.run] = world.t + delay
        if float(seconds) and not turns:  # Only the end of an instant run is reported.
            world.after(delay, self.tell, executor.on_started, effect.run, host.wall())
        grant = effect.record.runs[effect.run].detail
        unusable = {"+" + name for name in host.lacks}
        unusable.update(["new"] * (host.system == OLD))
        is_lacking = unusable & set(bad) and not way_of(grant).has_callers_programs
        code = 1 if host.name in bad or is_lacking else int(code)
        took = float(seconds) * (1 if "sleeps" in bad else host.pace)
        took += world.waits.get(effect.run, 0.0)
        cause = TIMED_OUT if code and "hangs" in bad else ""
        end = effect.run, code, cause, took, effect.record
        took += 0.001 if turns else 0.03
        world.after(took, self._end_unless_frozen, self._frozen_for(), end)

    def _freeze(self, is_frozen):
        """Freeze or thaw the tasks, as roles/machine_sharing.py does."""
        if is_frozen and self.frozen_at is None:
            self.frozen_at = self.world.t
            for turns in self.ranges.values():
                turns.close()
        elif not is_frozen and self.frozen_at is not None:
            self.thawed_at = self.world.t
            self.frozen_at, self.frozen_s = None, self._frozen_for()

    def _frozen_for(self):
        now_s = 0.0 if self.frozen_at is None else self.world.t - self.frozen_at
        return self.frozen_s + now_s

    def _end_unless_frozen(self, frozen_before, end):
        """End a run, or extend it by the time for which it was frozen."""
        frozen = self._frozen_for()
        if frozen == frozen_before:
            self._end_run(*end)
        elif self.is_alive() and end[0] in self.runs:
            delay = max(frozen - frozen_before, 0.1)
            self.world.after(delay, self._end_unless_frozen, frozen, end)

    def do_kill(self, effect):
        for turns in [each for each in self.ranges.values() if each.has(effect.run)]:
            turns.close()
        if effect.run in self.runs:
            self.world.judge.on_kill(self, effect)
            delay = self.world.rng.uniform(0.01, min(effect.grace_s, 1.0))
            at = max(self.world.t + delay, self.runs[effect.run])
            self.world.at(at, self._end_run, effect.run, 143, effect.cause)

    def _end_run(self, run, code, cause, took=0.0, record=None):
        """End a run. Only one that was not killed comes with its record."""
        if self.host.is_asleep:
            self.world.after(0.1, self._end_run, run, code, cause, took, record)
        elif self.is_alive() and self.runs.pop(run, None) is not None:
            words, traced, (lack, kind) = (), None, NOTHING
            if record is not None:
                words, grant = record.command.split(), record.runs[run].detail
                lack, kind = self.lack_of(record, grant)
                traced = None if code or lack else self.trace_of(run, record, grant)
            if lack:
                code = 1
                self.world.judge.on_void(run, record, kind)
            peak, is_killed = self.world.memory_of(self, run, words)
            if is_killed:
                code, cause = 137, OUT_OF_MEMORY
            self.world.judge.on_end(run, code, cause or lack and "void")
            is_direct = self.world.judge.lives[run].is_direct
            times = self.host.wall(), self.host.wall(), took
            results = self.results_of(run, () if is_direct else words)
            outputs = self.output_of(run), [0, ""], *results
            ended = Ended(run, code, cause, *times, *outputs)
            ended = ended._replace(void=Void(kind, lack) if lack else None)
            ended = ended._replace(waited=self.world.waits.get(run), peak=peak)
            ended = ended._replace(cpu=0.0 if "sleeps" in words else None)
            ended = ended._replace(connected="connects" in words or None)
            if "rare" in words and way_of(grant) in (Way.FULL, Way.DIRECTORY):
                ended = ended._replace(untraced=True)
            elif words and "trace" in grant and not (traced or lack):
                ended = ended._replace(covered=True)
            report = self.node.executor.on_ended, ended
            turns = next((t for t in self.ranges.values() if t.current == run), None)
            if turns is None:
                self.tell(*report)
            else:
                turns.on_end(report, not (lack or cause))
            if traced:
                self.tell(self.announce_trace, run, record, grant, traced)

    def output_of(self, run):
        digest = hashlib.sha256(run.encode("ascii")).hexdigest()
        return [self.world.output_bytes, digest]

    def do_push(self, effect):
        self.do_send(Send(effect.peer, "OUTPUT", {"digests": effect.digests}))

    def results_of(self, run, words):
        """Store the result that a word `=BYTES` asks for; return `left` and `large`."""
        sizes = [int(word[1:]) for word in words if word.startswith("=")]
        if not sizes:
            return None, None
        digest = hashlib.sha256(b"result of " + run.encode("ascii")).hexdigest()
        self.make_room(sizes[0])
        self.store(digest, sizes[0])
        return [10, "0" * 64], [File(words[-1], digest, sizes[0], 0o644)]


class Comrade(Worker):
    def __init__(self, host):
        super().__init__(host)
        self.node_id = self.found.get("node_id", "")
        if not self.node_id:  # The first id is the machine's name.
            host.ids += 1
            self.node_id = host.name * host.ids
        self.known = json.loads(self.found.get("members", "{}"))
        self.starts = int(self.found.get("starts", "0")) + 1
        self.meta.update(node_id=self.node_id, starts=str(self.starts))
        self.node = self.new_node()
        self.ids = {}  # machine -> the node id that answered there
        self.relay, self.ghosts = None, {}  # ghosts by link
        self.links = 0  # the number of ghost links so far
        self.outputs = set()  # digests that other nodes have pushed

    def place(self):
        return self

    def new_node(self):
        host = self.host
        who = (self.node_id, self.writer, host.name, host.address, self.starts)
        me = worker.Identity(*who, host.cores, MEMORY, host.tag_names())
        me = me._replace(**host.software())
        return Core(me, lambda regex, text: regex in text)

    def load(self, node):
        self.report_files(node)
        node.load(list(self.host.disk.rows.values()), self.host.disk.meta)

    def begin(self):
        self.world.judge.watch(self)
        self.load(self.node)
        self.world.judge.on_recovered(self)
        self.node.begin(
            self.former, self.known, self.host.now(), self.host.steady_wall()
        )
        self.tell(self.node.sync, None)
        for name in self.world.hosts:
            if name != self.host.name:
                self.world.after(self.world.rng.uniform(0, 0.5), self.dial, name)

    def remember(self):
        members = self.node.members
        ids = [node_id for node_id in members.members if not members.is_ghost(node_id)]
        known = {node_id: members.members[node_id]["address"] for node_id in ids}
        if known and known != self.known:
            self.known = known
            self.meta["members"] = json.dumps(known, sort_keys=True)

    def do_acked(self, effect):
        if effect.ticket:  # Here it is a number, or None for the process's own.
            self.world.judge.on_acked(self, effect)

    # --- other comrades ---------------------------------------------------------------

    def dial(self, name):
        """Connect to a machine, and retry while there is no link."""
        world, there = self.world, self.world.hosts[name]
        is_linked = any(wire.other(self).host is there for wire in self.wires.values())
        if not self.is_alive() or is_linked:
            return
        world.after(world.rng.uniform(*REDIAL_S), self.dial, name)
        pair, delay = {name, self.host.name}, 2 * world.latency(self.host, there)
        is_free = not self.is_paused and pair not in world.dialling and delay <= DIAL_S
        if not is_free or not world.reaches(self.host, there):
            return
        if there.process is None:
            known = self.ids.get(name, name)
            world.after(delay, self.tell, self.node.on_dial_refused, known)
        elif not there.process.is_paused:
            world.dialling.append(pair)
            wire = Wire(world, self, there.process)
            world.after(delay, there.process.meet, wire, pair)

    def meet(self, wire, pair):
        """Complete the handshake at this end. The end that was dialled goes first."""
        world, other = self.world, wire.other(self)
        is_sound = world.reaches(self.host, other.host) and self not in wire.closed
        is_sound = is_sound and self.is_alive() and other.is_alive()
        if self.is_paused or not is_sound:
            world.dialling.remove(pair)
            wire.close(self, is_told=self.host.is_on)
            return
        if other.node_id in self.wires:
            self.wires[other.node_id].close(self)
            self.tell(self.node.on_lost, other.node_id, "broken")
        self.ids[other.host.name] = other.node_id
        self.tell(self.node.on_link, other.node_id, other.writer)
        wire.join(self, other.node_id)
        if other in wire.open:
            world.dialling.remove(pair)
        else:
            delay = min(world.latency(self.host, other.host), DIAL_S)
            world.after(delay, other.meet, wire, pair)

    def on_lost(self, peer, why):
        self._redial(peer)
        super().on_lost(peer, why)

    def _redial(self, peer):
        for name in [name for name, node_id in self.ids.items() if node_id == peer]:
            self.world.after(self.world.rng.uniform(0.2, 0.5), self.dial, name)

    def do_send(self, effect):
        if effect.peer in self.ghosts:
            self.world.judge.on_told(self, *effect)
            if self.relay is not None:  # Otherwise the core soon learns of its death.
                self.relay.send(*effect)
        super().do_send(effect)

    def on_frame(self, wire, peer, kind, fields):
        if kind == "OUTPUT":
            self.outputs.update(fields["digests"])
        else:
            super().on_frame(wire, peer, kind, fields)

    # --- ghosts -----------------------------------------------------------------------

    def adopt(self, ghost):
        """Accept an authenticated ghost, and hand its link to the relay."""
        if self.relay is None:
            self.relay = Relay(self)
        self.links += 1
        wire, peer = Wire(self.world, ghost, self.relay), "g%d" % self.links
        self.ghosts[peer] = ghost
        self.relay.adopt(wire, peer)
        self.tell(self.node.on_ghost, peer, ghost.writer)
        return wire

    def on_ghosts_frame(self, peer, kind, fields):
        if kind == "OUTPUT":
            self.outputs.update(fields["digests"])
        elif peer in self.ghosts:
            self.world.judge.on_said(self, peer, kind, fields)
            self.tell(self.node.on_frame, peer, kind, fields)

    def lose_ghost(self, peer, why):
        if self.ghosts.pop(peer, None) is not None:
            self.tell(self.node.on_lost, peer, why)

    def hang_up(self, is_reset):
        super().hang_up(is_reset)
        self.end_relay(is_reset)

    def end_relay(self, is_reset):
        """End the relay, alone or together with this process."""
        relay, self.relay = self.relay, None
        if relay is not None:
            relay.hang_up(is_reset)
            for peer in self.ghosts:
                self.world.after(0, self.take, self.lose_ghost, peer, "relay")


class Relay(Process):
    """The process that holds the ghosts' links, even while its comrade is paused."""

    def __init__(self, comrade):
        super().__init__(comrade.host)
        self.comrade = comrade
        self.is_paused = True  # until it has started
        self.world.after(self.world.rng.uniform(0.1, 0.4), self.resume)

    def is_alive(self):
        return self.comrade.relay is self and self.comrade.is_alive()

    def adopt(self, wire, peer):
        wire.join(self, peer)

    def send(self, peer, kind, fields):
        if peer in self.wires:
            self.wires[peer].send(self, kind, fields)

    def on_frame(self, wire, peer, kind, fields):
        main = self.comrade
        self.world.judge.on_heard(main, wire.other(self))
        if kind == "HEARTBEAT":
            last_word = main.paused_at - self.world.rng.uniform(0, FRESH_S)
            is_fresh = not main.is_paused or self.world.t - last_word < FRESH_S
            (self if is_fresh else main).take(wire.send, self, kind, fields)
        else:
            main.take(main.on_ghosts_frame, peer, kind, fields)

    def on_lost(self, peer, why):
        self.comrade.take(self.comrade.lose_ghost, peer, why)


class Ghost(Worker):
    def __init__(self, host):
        super().__init__(host)
        self.choice = Attachment(host.wanted, self.world.rng.random)
        who = (self.writer, self.writer, host.name, host.address, 1)
        me = worker.Identity(*who, host.cores, MEMORY, host.tag_names())
        me = me._replace(lasting_id=host.name, **host.software())
        self.node = GhostCore(me, self.choice)
        self.node.executor.offer["lease"] = host.lease
        self.dialled = self.dials = 0  # the number of the current dial; the total

    def begin(self):
        self.world.judge.watch(self)
        self.report_files(self.node)
        disk = self.host.disk
        self.node.load(list(disk.rows.values()), disk.meta, self.former)
        self.world.judge.on_ghost_recovered(self)
        self.do_persist(Persist(0, {}, {}))
        known = json.loads(self.found.get("comrades", "[]"))
        self.node.begin(known, self.host.now())
        self._discover()
        self.tick_soon()

    def remember(self):
        known = json.dumps(sorted(self.choice.known))
        if self.node.clairvoyant and self.meta.get("comrades") != known:
            self.meta["comrades"] = known
            self.do_persist(Persist(0, {}, {}))

    def place(self):
        """Return the comrade that it is attached to, or None."""
        place = self.world.judge.where(self)
        return place[0] if place else None

    def _discover(self):
        """Look for comrades on the LAN while there is no clairvoyant."""
        if self.is_alive():
            for host in self.world.hosts.values():
                if not (self.node.peer or self.is_paused):
                    self._ask(host)
            self.world.after(ASK_S, self._discover)

    def _ask(self, host):
        delay = 2 * self.world.latency(self.host, host)
        is_there = host.process is not None and not host.process.is_paused
        if is_there and self.world.reaches(self.host, host) and delay < DIAL_S:
            self.world.after(delay, self.tell, self.choice.find, host.address)

    def do_dial(self, effect):
        """Connect to a comrade. A dead one refuses, and a paused one answers late."""
        world, host = self.world, self.world.host_at(effect.address)
        there, delay = host.process, 2 * world.latency(self.host, host)
        self.dials += 1
        self.dialled = number = self.dials
        patience = DIAL_S
        if world.reaches(self.host, host) and delay <= DIAL_S:
            patience = delay if there is None else HANDSHAKE_S
        if patience == HANDSHAKE_S:
            world.after(delay, there.take, self._meet, number, there)
        world.after(patience, self.take, self._fail, number)

    def _meet(self, number, comrade):
        """Complete the handshake with a comrade."""
        is_near = self.is_alive() and self.world.reaches(self.host, comrade.host)
        if self.dialled == number and is_near and not self.is_paused:
            self.dialled, peer = 0, "k%d" % number
            self.tell(self.node.on_link, peer, comrade.node_id)
            comrade.adopt(self).join(self, peer)

    def _fail(self, number):
        if self.dialled == number:
            self.dialled = 0
            self.tell(self.choice.on_failed, self.host.now())
