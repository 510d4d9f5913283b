"""Random faults, drawn from a seed, and the recovery that must follow them.

Most seeds have no ghosts. A seed is one of three kinds:

    healthy  At most one node at a time dies, stops or returns, no pause lasts 2.5 s,
             and all stay connected. D2 must hold strictly.
    paused   A node is stopped for up to 11 s, perhaps between deciding and sending. D2
             still holds, because a node counts as gone only after 20 s of silence.
    rough    Anything may happen.

In all three, owners may *claim* their machines, by leoronic_pause or by using the
processor. In some seeds the machines are *unalike*: old ones lack a program and fail
some jobs. In others a caller serves *views*, and runs are void in every way that
views.py describes; in half of these, jobs also run directly, and in steps. In some,
 one machine is slow and all tasks have --race.

Then a random set of machines, the survivors, is healed permanently. The others are
either healed too, or each stays broken in its own way. A machine with only a bad disk
remains a member, and the survivors must tolerate it. Every task that the survivors hold
must finish, unless only a broken machine could run it.
"""

import random
import re
from unittest import mock

from cluster.frames import Processor
from cluster.replication import replication
from cluster.scheduling.jobs.streaks import DOUBT_S
from cluster.scheduling.racing import COPIES_MAX
from cluster.working import pausing
from cluster.working.pausing import SensorReading
from commands.following.reasons import reason
from records.needs import File
from records.record import LIVING, UNFINISHED, Phase, State
from records.submitter import ANY, IN_TURN, SIDE_BY_SIDE, USUAL, Submitter
from tests.sim.judge import FINISHED, Broken
from tests.sim.views import NEW, NO_VIEWS, OLD, equip, served_by
from tests.sim.world import World

FAULTS_S = 12.0  # faults happen for this long
SETTLED_S = 10.0  # after the faults, late duplicate frames may end links for this long
IDLE_S = 15.0  # no task waits this long while all workers are idle
DONE_S = 60.0  # to finish, beyond the work itself: silence is 20 s, refusals back off
LOOK_S = 0.1  # between two checks
# The waits of a paused node, shortened so that they end among the faults.
PAUSING = {"RELEASE_S": 2.0, "RECHECK_S": 1.0, "QUIET_S": 3.0}

# --- network shapes: the ways that are cut, for a string of names ---------------------


def apart(*groups):
    pairs = [(one, two) for one in groups for two in groups if one is not two]
    return [a + b for one, two in pairs for a in one for b in two]


def all_but(names, *links):
    """Return the ways that are cut if only these links remain."""
    return [way for way in apart(*names) if not {way, way[::-1]} & set(links)]


def steps(names):
    return list(map("".join, zip(names, names[1:])))


SHAPES = {
    "halves": lambda n: apart(n[: len(n) // 2], n[len(n) // 2 :]),
    "alone": lambda n: apart(n[:1], n[1:]),
    "shattered": lambda n: apart(*n),
    # Two sides, and one node that hears both.
    "bridge": lambda n: apart(n[: len(n) // 2], n[len(n) // 2 + 1 :]),
    # Each node hears its two neighbours, so each of five sees a different majority.
    "ring": lambda n: all_but(n, *steps(n + n[0])),
    "chain": lambda n: all_but(n, *steps(n)),
    "star": lambda n: all_but(n, *(n[0] + other for other in n[1:])),
    "one link": lambda n: apart(n[0], n[1]),
    "one way": lambda n: [n[:2]],
    "mute": lambda n: [n[0] + other for other in n[1:]],
    "deaf": lambda n: [other + n[0] for other in n[1:]],
    "one-way ring": lambda n: steps(n + n[0]),
}

# --- faults ---------------------------------------------------------------------------

# Stories for World.play, in which a number is the maximum delay. A, B and C are any
# comrades, G is one with ghosts, X is a ghost, and V is one node for the whole seed.
# A | separates alternatives.
ROUGH = """
    cut AB BA; 9 mend A B
    cut AB; 9 mend A B
    shape; 12 mend
    break_links A B; 3 break_links A B; 3 break_links A B
    cut AB BA; 5 mend A B; 5 cut AB BA; 5 mend A B; 5 cut AB BA; 5 mend A B
    partition A; 2 partition B; 2 partition C; 2 mend B; 2 mend C; 2 mend A
    delay 0.1|0.5
    slow_way AB 0.2|0.5|2
    loss 0.05|0.3
    echo 0.1|0.5
    late 0.3|1; 1 break_links A B; 3 break_links A B; 3 break_links A B
    kill A; 6 start A
    kill A
    power_off A; 9 start A
    power_off A; power_off B; power_off C; 6 start A; 6 start B; 6 start C
    stop A; 8 start A
    pause A; 2.3|11 resume A
    suspend A; 11 wake A
    jump A 1|5|60|4000
    keep 2
    refuse A 0.5
    harm A wipe; 5 start A
    harm A flip; 5 start A
    harm A restore; 5 start A
    harm A clone B; 5 start A
    disk A full|eio|hung; 6 disk A
    disk A slow|once
    purge A
    delete_some A
"""
HEALTHY = """
    kill V; 6 start V
    stop V; 6 start V
    power_off V; 6 start V
    harm V wipe; 6 start V
    pause A; 2.3 resume A
    delay 0.1|0.5
    disk A slow|once
    echo 0.1|0.5
    delete_some A
"""
PAUSED = """
    pause V; 11 resume V
    pause_in_turn V; 11 resume V
    delay 0.1|0.5
    disk A slow
    echo 0.1|0.5
"""
ROUGH_GHOSTS = """
    kill_relay G
    kill G; 6 start G
    kill X; 6 start X
    stop X; 8 start X
    power_off X; 9 start X
    pause X; 2.3|11 resume X
    suspend X; 11 wake X
    partition X; 9 mend X
    cut GX XG; 9 mend G X
    cut GX|XG; 9 mend G X
    break_links X G
    harm X wipe; 5 start X
    disk X slow|once
"""
HEALTHY_GHOSTS = """
    kill_relay G
    pause X; 2.3 resume X
    disk X slow
"""
# In any kind of seed. N is any node, comrade or ghost.
CLAIMS = """
    claim N; 9 give_back N
    claim N 0.5|3|8
    claim V; 9 give_back V
    claim N; 0.3 give_back N; 0.3 claim N; 6 give_back N
    claim A; claim B; claim C; 6 give_back A; 3 give_back B; 3 give_back C
    use N
"""
CLAIMED_SHARE = 0.4  # of the seeds
UNALIKE_SHARE = 0.3
# Jobs for unalike machines: the ends of their commands, and their Submitter fields.
PICKY = [
    ("0 +convert", {"required": ("program convert",)}),
    ("0 +convert", {}),
    ("0 +convert", {"may_repeat": False}),
    ("0 new", {}),
    ("0 new +convert", {}),
    ("0 +convert", {"programs": USUAL}),
    ("1", {}),
]
RACE_SEEDS = (6, 8, 10)  # modulo 11
SLOW_PACES = [1.0, 4.0, 5.0]
VIEW_SEEDS = (2, 5)  # modulo 7
OTHER_MACHINES = ["old", "old", "foreign", "viewless"]  # see views.equip
VIEWING = [  # as PICKY
    ("0", {}),
    ("0 rare", {}),
    ("0 unsent", {}),
    ("0 unsent rare +convert", {}),
    ("0 unsent private", {}),
    ("0 unlisted", {}),
    ("0 unsent set-id", {}),
    ("0 changed", {}),
    ("0 unsent private", {"may_repeat": False}),
    ("0 +convert", {"required": ("program convert",), "programs": ANY}),
    ("0 new +convert", {"programs": "node"}),
    ("0 rare", {"programs": "mine"}),
    ("1 unsent", {}),
    ("0 new +convert", {}),
    ("0 rare unsent +convert", {"programs": ANY}),
    ("0 unsent set-id", {"programs": ANY, "results": ""}),
    ("0 private connects", {}),
    ("0 b c hangs", {}),
]
DIRECT_SEEDS = 5  # modulo 7
DIRECT = [  # as PICKY
    ("0", {"direct": IN_TURN}),
    ("0", {"direct": SIDE_BY_SIDE}),
    ("1", {"direct": IN_TURN}),
    ("0 links", {}),
    ("0 links", {"programs": ANY}),
    ("0 links", {"results": ""}),
    ("0 set-id", {}),
    ("0 pwd", {}),
]
# In a seed with views. K is a caller. The first two are no faults of the cluster.
VIEW_FAULTS = [
    "crash_views N 0.5|1; 6 crash_views N 0",
    "crash_views K 1; 3 crash_views K 0",
    "kill K",
    "kill K; 3 start K",
    "stop K; 3 start K",
    "power_off K; 9 start K",
    "suspend K; 11 wake K",
    "partition K; 9 mend K",
]
FOR_EVER = ["partition %s", "partition %s mute", "partition %s deaf", "pause %s"]
FOR_EVER += ["suspend %s", "kill %s", "power_off %s"]
BAD_DISKS = ["disk %s full", "disk %s eio", "disk %s hung"]


def large_files(n):
    """Return a large file of a list's own, and one that it shares with other lists."""
    own = File("own", "%064x" % (1000 + n), 1000000 * (1 + n), 0o644)
    return own, File("shared", "%064x" % (2000 + n % 2), 10000000, 0o644)


class Faulty(World):
    def __init__(self, seed, walls):
        # Most seeds have three comrades and no ghost.
        names = "abcde"[: (3, 3, 3, 4, 5)[seed * 7919 % 5]]
        ghosts = {3: "x", 4: "xy", 7: "x", 9: "xyz"}.get(seed % 13, "")
        super().__init__(seed, names, ghosts, walls)
        self.victim = self.rng.choice(self.rng.choice([names, ghosts or names]))
        self.owners_rng = random.Random(f"owners {seed}")
        self.software_rng = random.Random(f"software {seed}")
        self.has_views = seed % 7 in VIEW_SEEDS
        self.has_direct_runs = seed % 7 == DIRECT_SEEDS
        self.claimed = set()
        self.has_races = seed % 11 in RACE_SEEDS
        self.races_rng = random.Random(f"races {seed}")
        if seed % 3 == 0:  # Faster comrades then take the lead among the faults.
            for name, host in self.hosts.items():
                pace = random.Random(f"pace {name} {seed}").choice([1, 1.8, 3, 7])
                host.processor = Processor(name, pace)

    def add(self, *args, **needs):
        return super().add(*args, race=self.has_races, **needs)

    def inject(self, fault):
        """Play a fault on randomly chosen nodes."""
        rng = self.rng
        names = dict(zip("ABC", rng.sample(sorted(self.hosts), 3)), V=self.victim)
        clairvoyants = [p.host.name for p in self.comrades() if p.ghosts]
        names.update(G=rng.choice(clairvoyants or sorted(self.hosts)))
        names.update(X=rng.choice(sorted(self.ghosts) or "-"))
        if "N" in fault:
            names.update(N=rng.choice(sorted(self.machines)))
        story = re.sub(r"[^ ;]+\|[^ ;]+", lambda m: rng.choice(m[0].split("|")), fault)
        story = story.translate({ord(letter): name for letter, name in names.items()})
        self.play(story, lambda most: rng.uniform(0.05, float(most)))

    def shape(self):
        """Cut the network into one of SHAPES, with the nodes in random order."""
        names = "".join(self.rng.sample(sorted(self.hosts), len(self.hosts)))
        self.cut(*SHAPES[self.rng.choice(sorted(SHAPES))](names))

    def delete_some(self, name):
        keys = sorted(self.judge.kept["add"])
        count = self.rng.choice([1, 1, 10])
        self.delete(name, self.rng.sample(keys, min(len(keys), count)))

    def claim(self, name, seconds=None):
        """Call leoronic_pause."""
        process = self.machines[name].process
        if process is not None:
            self.claimed.add(name)
            process.tell(process.node.pausing.pause, seconds)

    def give_back(self, name):
        """Call leoronic_resume."""
        process = self.machines[name].process
        if process is not None:
            process.tell(process.node.pausing.resume)

    def use(self, name):
        """Let other programs need the processor for two readings."""
        process = self.machines[name].process
        for cores in (1.0, 1.0, 0.0) if process is not None else ():
            process.tell(
                process.node.pausing.on_reading, SensorReading(other_cores=cores)
            )

    def heal(self):
        super().heal()
        for name in sorted(self.claimed):
            self.give_back(name)

    def plan_claims(self):
        """Let owners claim their machines, whatever else goes wrong."""
        rng, claims = self.owners_rng, CLAIMS.strip().split("\n    ")
        for _ in range(rng.randint(1, 4) if rng.random() < CLAIMED_SHARE else 0):
            self.after(rng.uniform(1, FAULTS_S), self.inject, rng.choice(claims))

    def plan(self):
        """Choose what goes wrong in this seed, and when."""
        rng, judge, roll = self.rng, self.judge, self.rng.random()
        judge.is_healthy = roll < 0.4
        kinds, with_ghosts = ROUGH, ROUGH_GHOSTS
        if judge.is_healthy:
            kinds, with_ghosts = HEALTHY if roll < 0.3 else PAUSED, HEALTHY_GHOSTS
        faults = (kinds + with_ghosts * bool(self.ghosts)).strip().split("\n    ")
        chosen = rng.sample(faults, rng.randint(1, len(faults) // 2))
        judge.is_prompt = judge.is_healthy and "pause" not in "".join(chosen)
        for _ in range(rng.randint(1, 9)):
            self.after(rng.uniform(1, FAULTS_S), self.inject, rng.choice(chosen))
        late = self.victim if rng.random() < 0.4 else ""
        for name, host in self.machines.items():
            if name in self.ghosts:
                address = self.hosts[rng.choice(sorted(self.hosts))].address
                host.wanted = rng.choice(["", "", "1", "2", address])
            self.after(rng.uniform(0, 8 if name == late else 0.5), self.start, name)
        self.add_tasks()
        self.plan_claims()
        if self.has_views:
            self.plan_views()
        else:
            self.plan_software()
        if self.has_races:
            self.plan_races()

    def plan_races(self):
        """Slow one machine down, and add jobs that fail on one machine, or on all."""
        rng, names = self.races_rng, sorted(self.machines)
        self.machines[rng.choice(names)].pace = rng.choice(SLOW_PACES)
        for number in range(rng.randint(1, 3)):
            ending = rng.choice(["0", "0", "0 " + rng.choice(names), "1"])
            command = "%.1f %s" % (rng.uniform(0.3, 1), ending)
            needs = {"label": f"race{number}", "retries": rng.choice([0, 0, 1])}
            self.after(rng.uniform(1, FAULTS_S - 3), self.add_any, 6, command, needs)

    def plan_software(self):
        """Make some machines old, and let the others add jobs that may fail there."""
        rng = self.software_rng
        if rng.random() >= UNALIKE_SHARE:
            return
        new = rng.sample(sorted(self.hosts), rng.randint(1, 2))
        for host in (host for host in self.machines.values() if host.name not in new):
            host.system, host.lacks = OLD, {"convert"} if rng.random() < 0.7 else set()
        for number in range(rng.randint(2, 4)):
            ending, wishes = rng.choice(PICKY)
            job = rng.choice([1, 4, 8]), "%.1f %s" % (rng.uniform(0.1, 2), ending)
            more = wishes, {"label": f"picky{number}", "retries": rng.choice([0, 0, 1])}
            self.after(
                rng.uniform(1, FAULTS_S), self.add_at, rng.choice(new), *job, *more
            )
        for is_nested in (
            False,
            True,
        ):  # seven-field tasks that prefer those with convert
            needs = {"programs": ("program convert",), "is_nested": is_nested}
            self.after(rng.uniform(1, FAULTS_S), self.add_any, 3, "0.5 0", needs)

    def add_at(self, name, count, command, wishes, needs):
        process = self.hosts[name].process
        if process is not None:
            submitter = Submitter(process.node_id, NEW, **wishes)
            self.add(name, count, command, submitter=submitter, **needs)

    def plan_views(self):
        """Let one machine add jobs with views, for machines of all kinds."""
        rng, caller = self.software_rng, self.software_rng.choice(sorted(self.hosts))
        for name, host in self.machines.items():
            kinds = OTHER_MACHINES + ["borrowed"] * 3 * (name in self.ghosts)
            equip(host, "new" if name == caller else rng.choice(kinds))
        for number in range(rng.randint(2, 4)):
            is_direct = self.has_direct_runs and number % 2
            ending, wishes = rng.choice(DIRECT if is_direct else VIEWING)
            job = rng.choice([1, 4, 7]), "%.1f %s" % (rng.uniform(0.1, 1), ending)
            more = wishes, {"label": f"view{number}", "retries": rng.choice([0, 0, 1])}
            at = rng.uniform(1, FAULTS_S - 3)
            self.after(at, self.add_served, caller, *job, *more)
        if self.has_direct_runs:
            if rng.random() < 0.3:
                self.hosts[caller].viewless = NO_VIEWS
            self.after(at, self.add_steps, caller, *rng.choice(DIRECT))
        faults = VIEW_FAULTS[:2] if self.judge.is_healthy else VIEW_FAULTS
        for fault in rng.sample(faults, 2):  # while the last job is under way
            self.after(at + rng.uniform(0, 3), self.inject, fault.replace("K", caller))

    def add_served(self, name, count, command, wishes, needs):
        process = self.hosts[name].process
        if process is not None:
            self.add(name, count, command, **served_by(process, **wishes), **needs)

    def add_steps(self, name, ending, wishes):
        """Add a job with results, a job after it that is direct, and one after that."""
        process = self.hosts[name].process
        steps = [("0 =100000 out", {}), (ending, wishes), ("0", {})]

        def add_next(number, conditions):
            if self.hosts[name].process is process and process is not None:
                ending, wishes = steps[number]
                needs = dict(served_by(process, **wishes), conditions=conditions)
                place = dict(label=f"step{number}", home=process.node_id + ":/")
                self.add(name, 2, "0.3 " + ending, **place, **needs)
                self.after(0.1, follow, number)

        def follow(number):
            label = process.node.queue.last_under(f"step{number}")
            if label and number + 1 < len(steps):
                add_next(number + 1, ("queue:after " + label,))

        add_next(0, ())

    def add_tasks(self):
        """Schedule adds of all kinds of tasks, at random nodes and times."""
        rng, names = self.rng, sorted(self.hosts)
        span = rng.choice([FAULTS_S, FAULTS_S, 2.0])
        # A seed with views adds jobs of its own, and is to take no longer for that.
        for i in range(rng.randint(2, 4) if self.has_views else rng.randint(3, 8)):
            needs = {}
            for share, more in (
                (0.2, {"retries": rng.randint(1, 2)}),
                (0.2, {"cores": 2}),
                (0.1, {"concurrency": False}),
                (0.1, {"conditions": ("worker:tag " + rng.choice(names),)}),
                (0.1, {"conditions": ("queue:is_first",)}),
                (0.1, {"files": (File("data", "%064x" % i, 10, 0o644),)}),
                (0.2, {"files": large_files(i)}),
                (0.1, {"label": "label%d" % rng.randint(0, 2)}),
                (0.1, {"own": "own%d" % rng.randint(0, 2), "label": ""}),
            ):
                needs.update(more if rng.random() < share else {})
            count = 1 if "own" in needs else rng.choice([1, 2, 3, 6])
            command = "%.1f %d" % (rng.uniform(0.1, 4), rng.random() < 0.15)
            self.after(rng.uniform(0, span), self.add_any, count, command, needs)

    def add_any(self, count, command, needs):
        self.add(self.rng.choice(sorted(self.hosts)), count, command, **needs)


def simulate(seed, walls=0, kind=Faulty):
    """Run a seed to its end. Raise Broken if a rule is violated."""
    world = kind(seed, walls)
    narrow = {"WINDOW": 2, "FRAME_RECORDS": 2}  # A few tasks then fill a link.
    usual = {name: getattr(replication, name) for name in narrow}
    try:
        frames = mock.patch.multiple(replication, **usual if seed % 4 else narrow)
        with frames, mock.patch.multiple(pausing, **PAUSING):
            world.plan()
            world.run(FAULTS_S)
            recover(world)
    except Exception as problem:
        story = "\n".join(world.story[-60:])
        report = "%s\n%s\nLEORONIC_SEED=%d replays it" % (problem, story, seed)
        raise Broken(report) from problem
    return world


# --- recovery -------------------------------------------------------------------------


def recover(world):
    """Heal some machines permanently, then check that they make progress."""

    def must(what, condition, seconds, wrong=World.leaders):
        is_soon = world.until(condition, seconds)
        world.judge.check(is_soon, what, "%s", is_soon or wrong(world))

    healed = world.t
    world.heal()
    if world.rng.random() < 0.4:
        break_rest(world)
    stopping = [p for p in world.survivors() if p.node.executor.is_stopping]
    world.until(lambda: not any(p.is_alive() for p in stopping), 3)
    start_survivors(world)
    world.run(5 * bool(world.broken))  # Time to notice the silent machines.
    must("all are linked", world.is_meshed, 4)  # redials take 2 s
    must("copies are equal", world.is_equal, 5)
    must("all have one leader", world.is_agreed, 7)
    # A ghost's longest wait between dials, and one dial of each comrade that times out.
    must("ghosts are attached", lambda: not detached(world), 10 + 5 * 3, detached)
    must("runs of dead nodes are lost", lambda: not orphans(world), 20, orphans)
    # TERM takes up to 1 s here.
    must("no task runs twice", lambda: not duplicates(world), 5 + 1, duplicates)
    finish(world)
    must("ghosts have reported all ends", lambda: not unreported(world), 10, unreported)
    world.run(max(1, healed + SETTLED_S - world.t))
    must("all still have one leader", world.is_agreed, 0)
    leaders = world.leaders()
    world.run(3)
    must("copies stay equal", world.is_equal, 1)
    must("all keep one leader", world.is_agreed, 0)
    must("the leader stays", lambda: leaders == world.leaders(), 0)
    world.judge.settle()
    if world.rng.random() < 0.1:  # Purging works even while nodes are away.
        world.keep(0)
        must("all purge", lambda: world.is_equal() and not ended(world), 15, ended)


def break_rest(world):
    """Break some machines permanently. They may still hear each other."""
    rng, names = world.rng, sorted(world.hosts)
    world.judge.is_healthy = False  # D2 is for one death at a time.
    rest = rng.sample(names, rng.randint(1, len(names) - 1))
    fates = {name: rng.choice(FOR_EVER + BAD_DISKS) for name in rest}
    fates.update({x: rng.choice(FOR_EVER) for x in world.ghosts if rng.random() < 0.3})
    world.broken.update(name for name in fates if fates[name] in FOR_EVER)
    for name, fate in fates.items():
        world.play(fate % name)


def start_survivors(world):
    """Restart most dead nodes: all that a task needs, and at least one comrade."""
    wanted = [r.needs.conditions for r in unfinished(world)]
    dead = [name for name, host in world.machines.items() if host.process is None]
    for name in [name for name in dead if name not in world.broken]:
        if ("worker:tag " + name,) in wanted or world.rng.random() < 0.7:
            world.start(name)
    if not world.survivors():
        world.start(min(set(world.hosts) - world.broken))


# --- progress -------------------------------------------------------------------------


def records(world):
    """Return every survivor's copy of every record."""
    return [r for p in world.survivors() for r in p.node.queue.records.values()]


def unfinished(world):
    return [record for record in records(world) if record.state in UNFINISHED]


def ended(world):
    """Return the finished tasks, except those whose results a later step awaits."""
    tasks = unfinished(world)
    awaited = set()
    while tasks:
        tasks = list(
            {t.key: t for r in tasks for t in earlier_steps(world, r)}.values()
        )
        awaited.update(task.key for task in tasks)
    return sorted({r.key for r in records(world) if r.state in FINISHED} - awaited)


def workers(world):
    """Return the running comrades and ghosts that are not permanently broken."""
    ghosts = [g for g in world.live_ghosts() if g.host.name not in world.broken]
    return [*world.survivors(), *ghosts]


def orphans(world):
    """Return the runs that count as live although their worker is gone."""
    here = {process.writer for process in workers(world)}
    runs = [item for record in unfinished(world) for item in record.runs.items()]
    return [key for key, r in runs if r.phase in LIVING and r.worker not in here]


def duplicates(world):
    """Return the tasks that run more than once among the survivors, unless given up.

    A second copy and its original count as one.
    """
    here = [*world.survivors(), *world.judge.surviving_ghosts()]
    lives = {life.run: life for life in world.judge.alive(here)}
    copied = {life.original for life in lives.values()}
    keys = [life.key for run, life in lives.items() if run not in copied]
    given_up = {r.key for r in records(world) if r.given_up}
    return sorted({key for key in keys if keys.count(key) > 1} - given_up)


def detached(world):
    """Return the ghosts that should be attached to a survivor but are not."""
    attached = [*world.survivors(), *world.judge.surviving_ghosts()]
    return [p.host.name for p in workers(world) if p not in attached]


def unreported(world):
    """Return what ghosts still hold although the survivors' disks could store it."""
    found, survivors = detached(world), world.survivors()
    if all(p.host.disk.trouble in ("", "slow") for p in survivors):
        for ghost in workers(world)[len(survivors) :]:
            found += [*ghost.node.untold, *ghost.host.disk.rows]
    return found


def may_finish(world):
    """Return the unfinished tasks that the survivors and their ghosts can run.

    A node whose disk hangs does not count, because it gets no tasks.
    """
    hosts = [p.host for p in workers(world) if p.host.disk.trouble != "hung"]
    there = {"worker:" + tag for host in hosts for tag in host.tags}
    there.update(digest for host in hosts for digest in host.files)

    def is_stuck(record):
        schedulers = [process.node.scheduler for process in world.survivors()]
        if record.awaited and all(each.missing_before(record) for each in schedulers):
            return world.is_equal()  # Only a lost disk has a task that it waits for.
        wanted = [text for text in record.needs.conditions if text[0] == "w"]
        wanted += [file.digest for file in record.needs.files]
        is_possible = any(record.needs.has_workspace or not h.lease for h in hosts)
        if not (is_possible and there.issuperset(wanted) and has_software(record)):
            return True
        return any(map(holds_up, earlier_steps(world, record)))

    def holds_up(earlier):
        if earlier.state in UNFINISHED:
            return is_stuck(earlier)
        return earlier.state is not State.DONE or not has_caller(earlier)

    def has_caller(record):
        submitter = record.needs.submitter
        nodes = [getattr(host.process, "node_id", "") for host in hosts]
        return submitter is None or submitter.node in nodes

    def has_software(record):
        submitter = record.needs.submitter
        if submitter is None or may_end_without_caller(world, record):
            return True
        return has_caller(record)

    left = unfinished(world)
    stuck = [record for record in left if is_stuck(record)]
    if stuck:  # Tasks that wait for all older ones are stuck too.
        alone = "queue:is_first"
        left = [r for r in left if r < min(stuck) or alone not in r.needs.conditions]
    return [record for record in left if record not in stuck or is_running(record)]


def earlier_steps(world, record):
    queues = [process.node.queue for process in world.survivors()]
    return [t for label in record.needs.after for q in queues for t in q.job_of(label)]


def may_end_without_caller(world, record):
    """Return whether a task fits some worker, or its failure is yet to be upheld."""
    for scheduler in (process.node.scheduler for process in world.survivors()):
        if any(record.key in job.unchecked for job in scheduler.verdicts.checking()):
            return True
        present = scheduler.workers.values()
        if any(worker.is_open and scheduler.fits(worker, record) for worker in present):
            return True
    return False


def is_running(record):
    return any(run.phase is Phase.STARTED for run in record.runs.values())


def holds_back(scheduler):
    tasks, everyone = scheduler.unfinished, scheduler.workers.values()
    return any(scheduler.is_failing(w, task) for w in everyone for task in tasks)


def finish(world):
    """Wait for all tasks that can finish; none may wait while all workers are idle.

    A longer timeout applies while a failing worker gets a task only now and then.
    """
    tasks, since = {r.key: r for r in unfinished(world)}.values(), {}
    tries = [(float(r.command.split()[0]), runs_at_most(world, r)) for r in tasks]
    pace = max(host.pace for host in world.machines.values())
    left = {False: DONE_S + pace * sum(seconds * count for seconds, count in tries)}
    left[True] = DOUBT_S * sum(count for _, count in tries)
    while may_finish(world) or not world.is_equal():
        schedulers = [process.node.scheduler for process in world.survivors()]
        is_slowed = any(map(holds_back, schedulers))
        is_busy = is_slowed or world.judge.alive(workers(world))
        waiting = {r.key for r in may_finish(world) if is_simple(r) and not is_busy}
        since = {key: since.get(key, world.t) for key in waiting}
        is_idle = any(world.t - at > IDLE_S for at in since.values())
        if is_idle or left[is_slowed] <= 0:
            why = [
                reason(p.node, r) for p in world.survivors() for r in may_finish(world)
            ]
            world.judge.check(False, "idle" if is_idle else "late", "%s", why)
        left[is_slowed] -= LOOK_S
        world.run(LOOK_S)


def runs_at_most(world, record):
    repeats = len(world.machines) if record.needs.submitter else 0
    return 1 + record.needs.retries + repeats + COPIES_MAX * record.needs.race


def is_simple(record):
    """Return whether a task is waiting, could start anywhere and is not backed off."""
    refusals = [run for run in record.runs.values() if run.phase is Phase.RETURNED]
    needs = record.needs
    is_plain = not (needs.conditions or needs.files or needs.submitter or needs.start)
    return record.state is State.WAITING and is_plain and len(refusals) < 3
