"""A cluster in one thread: its machines, the network between them, and their time.

    world = World(1, "abc"); world.start("a"); world.partition("a"); world.run(5)

Every random number comes from `World.rng` and every iteration is ordered, so the seed
determines the whole history. Machines and wires report events to the judge (judge.py).

`World.heap` holds the pending events, ordered by virtual time. After each event the
judge checks the processes that it touched. A machine is named by a letter, and a *way*,
one direction of a link, by two: "ab". The *survivors* are the running comrades that are
not permanently broken.
"""

import random
from heapq import heappop, heappush
from math import ceil

from records.needs import Needs
from records.record import NewTask, State
from tests.sim.contents import Network
from tests.sim.judge import Judge
from tests.sim.machines import TICK_S, Comrade, Disk, Ghost, Machine

KILLED_S = 1.0  # a killed process's tasks are gone within this (D13)
STOP_S = 1.9  # a stopping process is killed after this
RESET = 0.3  # probabilities a killed process's peers read a reset, not an EOF
RESEND_S = 0.2  # a lost segment is sent again after this, then twice this, ...


class World:
    """A simulated cluster, with methods that inject faults and inspect its state."""

    def __init__(self, seed, names, ghosts="", walls=0):
        self.rng, self.wall_rng = random.Random(seed), random.Random(walls)
        self.t, self.heap, self.events = 0.0, [], 0
        self.story, self.tickets = [], 0
        self.touched = {}  # the processes that this event has touched
        self.broken = set()  # permanently broken machines
        self.dialling = []  # pairs of machines
        self.cuts = set()  # ways on which nothing arrives
        self.owed = {}  # frames that arrive late, on the next wire
        self.heals = 0
        self.waits = {}  # by run: how long it waits for files; see homes.py
        self.output_bytes = 30  # that each run prints
        self._heal_network()
        self.sizes, self.network = {}, Network(self)  # of contents, by digest
        self.judge = Judge(self)
        self.hosts = {name: Machine(self, name) for name in names}
        self.ghosts = {name: Machine(self, name) for name in ghosts}
        self.machines = dict(self.hosts, **self.ghosts)

    # --- time -------------------------------------------------------------------------

    def at(self, t, call, *args):
        self.events += 1
        t = ceil(t / TICK_S) * TICK_S if t > self.t else self.t
        heappush(self.heap, (t, self.events, call, args))

    def after(self, delay, call, *args):
        self.at(self.t + delay, call, *args)

    def run(self, seconds):
        self.until(lambda: False, seconds)

    def until(self, condition, seconds, step=0.05):
        """Run until a condition holds, checking every `step`; return its value."""
        end, look = self.t + seconds, self.t
        while self.heap and self.heap[0][0] <= end:
            if self.heap[0][0] >= look:
                if condition():
                    return True
                look = self.heap[0][0] + step
            self.t, _, call, args = heappop(self.heap)
            call(*args)
            if self.touched:
                touched, self.touched = self.touched, {}
                self.judge.after_event(touched)
        self.t = end
        return condition()

    def play(self, story, delay=float):
        """Schedule a story: "kill a; 3 start a" kills a now and starts it 3 s later.

        `heal` cancels the steps that have not happened yet.
        """
        at = 0.0
        for step in story.split("; "):
            first, _, rest = step.partition(" ")
            if first[0].isdigit():
                at, step = at + delay(first), rest
            self.after(at, self._play, self.heals, step)

    def _play(self, heals, step):
        if heals == self.heals:
            self.log(step)
            verb, *words = step.split()
            words = [float(word) if word[0].isdigit() else word for word in words]
            if callable(getattr(self, verb)):
                getattr(self, verb)(*words)
            else:  # a setting of the whole network, such as `loss`
                setattr(self, verb, *words)

    def log(self, text):
        """Record an event for the report of a failed seed."""
        self.story.append("%8.3f %s" % (self.t, text))

    # --- for sharing.py and homes.py --------------------------------------------------

    def on_start(self, process, effect):
        """Learn that a run starts."""

    def memory_of(self, process, run, words):
        """Return the peak of a run that ends, and whether the kernel has killed it."""
        return None, False

    # --- faults of machines -----------------------------------------------------------

    def start(self, name):
        """Switch a machine on and start its comrade or ghost."""
        host = self.machines[name]
        host.is_on = True
        if host.process is None:
            self.judge.on_clean_up(host)
            host.process = (Ghost if name in self.ghosts else Comrade)(host)
            self.log("%s is %s" % (name, host.process.writer))
            host.process.begin()

    def kill(self, name):
        """Kill the comrade or ghost (SIGKILL): its peers read EOF, or a reset."""
        if self.machines[name].process is not None:
            self.end(self.machines[name].process)

    def power_off(self, name):
        self.machines[name].is_on = False
        self.kill(name)

    def end(self, process, is_clean=False):
        """End a process. Its unsynced writes may or may not reach the disk."""
        host = process.host
        host.process = None
        host.disk.crash(self.rng)
        self.judge.on_death(process, self.rng.uniform(0, KILLED_S * host.is_on))
        process.hang_up(not is_clean and self.rng.random() < RESET)

    def kill_relay(self, name):
        process = self.hosts[name].process
        if process is not None and process.relay is not None:
            self.judge.relay_died[process.writer] = self.t
            process.end_relay(is_reset=self.rng.random() < RESET)

    def stop(self, name):
        process = self.machines[name].process
        if process is not None:
            process.tell(process.node.stop)
            self.after(STOP_S, lambda: process.is_alive() and self.end(process))

    def pause(self, name):
        """SIGSTOP: the process stops, but its tasks, relay and kernel continue."""
        process = self.machines[name].process
        if process is not None and not process.is_paused:
            process.is_paused, process.paused_at = True, self.t

    def pause_in_turn(self, name):
        """SIGSTOP between deciding and sending."""
        if self.machines[name].process is not None:
            self.machines[name].process.is_to_pause = True

    def resume(self, name):
        process = self.machines[name].process
        if process is not None:
            process.is_to_pause = False
            if process.is_paused:
                process.resume()

    def suspend(self, name):
        """Suspend a machine: everything on it stops, and nothing reaches it."""
        self.machines[name].is_asleep = True
        self.pause(name)
        self.partition(name)

    def wake(self, name):
        self.machines[name].is_asleep = False
        self.mend(name)
        self.resume(name)

    def jump(self, name, seconds):
        host = self.machines[name]
        host.offset += seconds
        host.jumps += 1
        if host.process is not None:
            host.process.tick_soon()

    def refuse(self, name, share):
        self.machines[name].refusal = share

    def crash_views(self, name, share):
        self.machines[name].crashes = share

    def disk(self, name, trouble=""):
        """Set a disk's fault: full, hung, slow, eio, once (one failure), or none."""
        disk = self.machines[name].disk
        disk.fails_once = trouble == "once"
        disk.set_trouble(trouble if trouble != "once" else "")

    def harm(self, name, how, other=""):
        """Kill a process and damage its disk.

        `how` is wipe, flip (a bit), restore (an old backup) or clone (another's disk).
        """
        host = self.machines[name]
        self.kill(name)
        if how == "wipe":
            host.disk, host.files = Disk(), set()
        elif how == "clone":
            disk = self.machines[other].disk
            host.disk.rows, host.disk.meta = dict(disk.rows), dict(disk.meta)
        else:
            getattr(host.disk, how)(self.rng)
        self.judge.on_damage(host)

    # --- faults of the network --------------------------------------------------------

    def _heal_network(self):
        self.delay, self.slow = 0.01, {}  # maximum latency; fixed latency by way
        self.loss = self.echo = self.late = 0.0  # probabilities
        self.owed.clear()

    def slow_way(self, way, seconds):
        self.slow[way] = seconds

    def latency(self, a, b):
        """Draw how long a frame takes from one machine to another."""
        seconds = self.slow.get(a.name + b.name) or self.rng.uniform(0.001, self.delay)
        for resent in range(4 if self.loss else 0):
            if self.rng.random() >= self.loss:
                break
            seconds += RESEND_S * 2**resent
        return seconds

    def reaches(self, a, b):
        """Return whether two machines can complete a handshake."""
        is_cut = {a.name + b.name, b.name + a.name} & self.cuts
        return a.is_on and b.is_on and not is_cut

    def connects(self, one, other):
        """Return whether a path of links leads from one comrade to another."""
        reached = [one] if one is not None else []
        for process in reached:
            peers = [wire.other(process) for wire in process.wires.values()]
            near = [
                p for p in peers if p.is_alive() and self.reaches(process.host, p.host)
            ]
            reached += [p for p in dict.fromkeys(near) if p not in reached]
        return other in reached

    def cut(self, *ways):
        self.cuts.update(ways)

    def partition(self, names, how=""):
        """Cut some machines off from all others.

        If they are `mute` they still receive, and if they are `deaf` they still send.
        """
        rest = set(self.machines) - set(names) - self.broken
        pairs = [(a, b) for a in names for b in rest]
        self.cut(*(a + b for a, b in pairs if how != "deaf"))
        self.cut(*(b + a for a, b in pairs if how != "mute"))

    def mend(self, names="", others=""):
        """Undo the cuts between two groups (default: all); stalled frames arrive."""

        def is_over(a, b):
            return a in (names or a) and b in (others or b)

        self.cuts = {w for w in self.cuts if not (is_over(*w) or is_over(*w[::-1]))}
        relays = [p.relay for p in self.comrades() if p.relay is not None]
        for end in [*self.comrades(), *relays, *self.live_ghosts()]:
            for wire in list(end.wires.values()):
                wire.arrive(end)

    def break_links(self, a, b):
        process = self.machines[a].process
        for wire in list(process.wires.values()) if process is not None else ():
            if wire.other(process).host.name == b:
                self.judge.reset_at.update({a: self.t, b: self.t})
                wire.reset()

    def heal(self):
        """Repair the network and the disks, and end all pauses. Restart nothing."""
        self.heals += 1
        self._heal_network()
        self.mend()
        for name, host in self.machines.items():
            self.disk(name)
            host.is_asleep, host.refusal, host.crashes = False, 0.0, 0.0
            self.resume(name)

    # --- user commands ----------------------------------------------------------------

    def _ask(self, name, what):
        """Draw a ticket, and return the comrade if it can take a request, or None."""
        process = self.hosts[name].process
        self.tickets += 1
        if process is None or process.is_paused:
            return None
        self.judge.asked[self.tickets] = (process, what, self.t)
        return process

    def add(
        self,
        name,
        count=1,
        command="1 0",
        own="",
        label="",
        origin="",
        home="",
        **needs,
    ):
        """Add tasks at a node; return the ticket. `command` is seconds and exit code.

        `own` is the user's id, `label` the job, and `origin` the task that is retried.
        """
        task = NewTask(command, Needs(**needs), own, label, origin, home)
        return self.add_list(name, [task] * count)

    def add_list(self, name, tasks, wait_for_files=True):
        """Put the tasks' files on a node and add the tasks there; return the ticket."""
        process = self._ask(name, "add")
        if process is None:
            return 0
        for file in dict.fromkeys(file for task in tasks for file in task.needs.files):
            process.store(file.digest, file.size)
        wall = process.host.wall()
        self.judge.on_add(process, tasks, wall)
        process.tell(process.node.add, self.tickets, list(tasks), wall, wait_for_files)
        return self.tickets

    def delete(self, name, keys):
        process = self._ask(name, "delete")
        if process is not None:
            process.tell(process.node.delete, keys, self.tickets)

    def purge(self, name):
        """Purge the finished tasks, as a leader does when there are too many."""
        process = self.hosts[name].process
        if process is not None and not process.is_paused:
            finished = (State.DONE, State.FAILED, State.DELETED)
            records = process.node.queue.records.items()
            keys = sorted(key for key, r in records if r.state in finished)
            process.tell(process.node.queue.purge, keys)

    def keep(self, count):
        """Set the number of finished tasks that the survivors keep."""
        for process in self.survivors():
            process.node.queue.keep = int(count)
            process.tell(process.node.refresh)

    # --- queries ----------------------------------------------------------------------

    def comrades(self):
        return [h.process for h in self.hosts.values() if h.process is not None]

    def live_ghosts(self):
        return [h.process for h in self.ghosts.values() if h.process is not None]

    def processes(self):
        return [*self.comrades(), *self.live_ghosts()]

    def survivors(self):
        """Return the running comrades that are not permanently broken."""
        return [p for p in self.comrades() if p.host.name not in self.broken]

    def host_at(self, address):
        return next(h for h in self.machines.values() if h.address == address)

    def node(self, name):
        return self.machines[name].process.node

    def is_meshed(self):
        """Return whether all survivors that can reach each other are linked."""
        alive = self.survivors()
        apart = [(p, q) for p in alive for q in alive if q.node_id not in p.wires]
        return not any(self.reaches(p.host, q.host) for p, q in apart if p is not q)

    def is_equal(self):
        return len({process.node.queue.root for process in self.survivors()}) == 1

    def leaders(self):
        return [process.node.members.facts["ballot"][1] for process in self.survivors()]

    def is_agreed(self):
        """Return whether the survivors form one component and have one leader."""
        living = {process.node_id for process in self.survivors()}
        components = [process.node.members.component for process in self.survivors()]
        return all(c == living for c in components) and len(set(self.leaders())) == 1
