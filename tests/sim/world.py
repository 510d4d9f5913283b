"""A cluster in one thread: its machines, the network between them, and their time.

    world = World(1, "abc"); world.start("a"); world.partition("a"); world.run(5)

Rules. Every random number comes from `World.rng`, and every iteration has an order: a
seed decides everything. What happens is told to the judge (judge.py) by the machines
and wires that see it.

How it works. `World.heap` holds what happens next, by virtual time. After each event
the judge looks at the processes that were touched. A machine is called by a letter; a
way from one to another by two: "ab".
"""

import random
from heapq import heappop, heappush
from math import ceil

from records.record import Needs, NewTask, State
from tests.sim.contents import Network
from tests.sim.judge import Judge
from tests.sim.machines import TICK_S, Comrade, Disk, Ghost, Machine

KILLED_S = 1.0  # a killed process's tasks are gone within this (D13)
STOP_S = 1.9  # then a process that is being stopped ends as it is
RESET = 0.3  # how often a killed process's peers read a reset, not an EOF
RESEND_S = 0.2  # a lost segment is sent again after this, then twice this, ...


class World:
    """What happens to a cluster, as verbs, and what can be asked of it."""

    def __init__(self, seed, names, ghosts="", walls=0):
        self.rng, self.wall_rng = random.Random(seed), random.Random(walls)
        self.t, self.heap, self.events = 0.0, [], 0
        self.story, self.tickets = [], 0
        self.touched = {}  # processes, in this event
        self.broken = set()  # machines that stay broken for ever
        self.dialling = []  # pairs of machines
        self.cuts = set()  # ways on which nothing arrives
        self.owed = {}  # frames that come with the next wire
        self.heals = 0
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

    def until(self, is_so, seconds, step=0.05):
        """Let time pass until something is so (looked at each `step`), or give up."""
        end, look = self.t + seconds, self.t
        while self.heap and self.heap[0][0] <= end:
            if self.heap[0][0] >= look:
                if is_so():
                    return True
                look = self.heap[0][0] + step
            self.t, _, call, args = heappop(self.heap)
            call(*args)
            if self.touched:
                touched, self.touched = self.touched, {}
                self.judge.after_event(touched)
        self.t = end
        return is_so()

    def play(self, story, delay=float):
        """Let things happen from now on: "kill a; 3 start a" starts a after 3 s.

        What hasn't happened when all is healed won't.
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
            else:  # what is wrong with the whole network
                setattr(self, verb, *words)

    def log(self, text):
        """Note what happened, for whoever reads a failed seed."""
        self.story.append("%8.3f %s" % (self.t, text))

    # --- what happens to machines -----------------------------------------------------

    def start(self, name):
        """Switch a machine on and start its comrade, or ghost."""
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
        """End a process; what it hadn't fsynced is on its disk, or not."""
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
        """SIGSTOP: the process stands still; its tasks, relay and the kernel don't."""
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
        """Let a machine sleep: all on it stands still, nothing reaches it."""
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

    def disk(self, name, trouble=""):
        """Let a disk be full, hung, slow, fail (eio), fail once, or be well again."""
        disk = self.machines[name].disk
        disk.fails_once = trouble == "once"
        disk.be(trouble if trouble != "once" else "")

    def harm(self, name, how, other=""):
        """Kill a process; its disk: wipe | flip (a bit) | restore (an old backup) |
        clone (it is a copy of another's)."""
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

    # --- what happens to the network --------------------------------------------------

    def _heal_network(self):
        self.delay, self.slow = 0.01, {}  # seconds at most; on one way, always
        self.loss = self.echo = self.late = 0.0  # how often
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
        """Say whether two machines can shake hands."""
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
        """Part some from all others; who is `mute` still hears them, who is `deaf` is
        heard."""
        rest = set(self.machines) - set(names) - self.broken
        pairs = [(a, b) for a in names for b in rest]
        self.cut(*(a + b for a, b in pairs if how != "deaf"))
        self.cut(*(b + a for a, b in pairs if how != "mute"))

    def mend(self, names="", others=""):
        """Undo cuts between some and others, or all; what was stalled arrives."""

        def is_over(a, b):
            return a in (names or a) and b in (others or b)

        self.cuts = {w for w in self.cuts if not (is_over(*w) or is_over(*w[::-1]))}
        relays = [p.relay for p in self.comrades() if p.relay is not None]
        for end in [*self.comrades(), *relays, *self.haunting()]:
            for wire in list(end.wires.values()):
                wire.arrive(end)

    def break_links(self, a, b):
        process = self.machines[a].process
        for wire in list(process.wires.values()) if process is not None else ():
            if wire.other(process).host.name == b:
                self.judge.reset_at.update({a: self.t, b: self.t})
                wire.reset()

    def heal(self):
        """Undo all that is wrong: network, disks, pauses; not the dead."""
        self.heals += 1
        self._heal_network()
        self.mend()
        for name, host in self.machines.items():
            self.disk(name)
            host.is_asleep, host.refusal = False, 0.0
            self.resume(name)

    # --- what users do ----------------------------------------------------------------

    def _ask(self, name, what):
        """Give a comrade that can be asked, with a new ticket, or None."""
        process = self.hosts[name].process
        self.tickets += 1
        if process is None or process.is_paused:
            return None
        self.judge.asked[self.tickets] = (process, what, self.t)
        return process

    def add(self, name, count=1, command="1 0", own="", label="", origin="", **needs):
        """Add tasks at a node, and give the ticket. `command` is seconds and exit code.

        `own` is the user's own id, `label` one for all of them, `origin` the first try.
        """
        task = NewTask(command, Needs(**needs), own, label, origin)
        return self.add_list(name, [task] * count)

    def add_list(self, name, tasks, wait_for_files=True):
        """Put the tasks' files on a node and add the tasks there; return the ticket."""
        process = self._ask(name, "add")
        if process is None:
            return 0
        for file in dict.fromkeys(file for task in tasks for file in task.needs.files):
            process.store(file.digest, file.size)
        wall = process.host.wall()
        process.tell(process.node.add, self.tickets, list(tasks), wall, wait_for_files)
        return self.tickets

    def delete(self, name, keys):
        process = self._ask(name, "delete")
        if process is not None:
            process.tell(process.node.delete, keys, self.tickets)

    def purge(self, name):
        """Purge what is finished, as its leader would if it were too much."""
        process = self.hosts[name].process
        if process is not None and not process.is_paused:
            finished = (State.DONE, State.FAILED, State.DELETED)
            records = process.node.queue.records.items()
            keys = sorted(key for key, r in records if r.state in finished)
            process.tell(process.node.queue.purge, keys)

    def keep(self, count):
        """Let all keep so many finished tasks from now on."""
        for process in self.core():
            process.node.queue.keep = int(count)
            process.tell(process.node.refresh)

    # --- what is asked ----------------------------------------------------------------

    def comrades(self):
        return [h.process for h in self.hosts.values() if h.process is not None]

    def haunting(self):
        return [h.process for h in self.ghosts.values() if h.process is not None]

    def processes(self):
        return [*self.comrades(), *self.haunting()]

    def core(self):
        """Give the comrades that run and aren't broken for ever."""
        return [p for p in self.comrades() if p.host.name not in self.broken]

    def host_at(self, address):
        return next(h for h in self.machines.values() if h.address == address)

    def node(self, name):
        return self.machines[name].process.node

    def is_meshed(self):
        """Say whether every two of the core that may are linked."""
        core = self.core()
        apart = [(p, q) for p in core for q in core if q.node_id not in p.wires]
        return not any(self.reaches(p.host, q.host) for p, q in apart if p is not q)

    def is_equal(self):
        return len({process.node.queue.root for process in self.core()}) == 1

    def leaders(self):
        return [process.node.members.facts["ballot"][1] for process in self.core()]

    def is_agreed(self):
        """Say whether all of the core know it, and have one leader."""
        living = {process.node_id for process in self.core()}
        components = [process.node.members.component for process in self.core()]
        return all(c == living for c in components) and len(set(self.leaders())) == 1
