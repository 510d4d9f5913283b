"""Owners who share a cluster, with limits, under the faults of faults.py.

A command with the word `hungry` uses half of a machine's memory, and is killed if it
ends beside two others. These rules are checked:

    TURN     a grant goes to the owner, and then the job, with the fewest running cores
    MOST     a leader grants no more than --at-most; if all is healthy, no more run
    UNIT     no two runs of a process have the same unit, and each has enough
    PEAK     a leader that knows a job's peak does not crowd a machine with it
    ALONE    a task that ran out of memory is repeated once, beside no other
    EARLY    no task starts before its time, whatever the wall clocks show
"""

import random
from collections import Counter

from records.needs import StartTime
from records.record import State
from records.submitter import Submitter
from tests.sim.faults import FAULTS_S, Faulty
from tests.sim.judge import CLOCKS
from tests.sim.machines import MEMORY
from tests.sim.views import NEW

JOBS = [  # the end of the command, and the needs
    ("plain", {}),
    ("plain", {}),
    ("", {"at_most": 1}),
    ("", {"at_most": 3}),
    ("", {"resources": (("gpu", 1),)}),
    ("", {"resources": (("gpu", 2),)}),
    ("hungry", {}),
    ("held", {}),
]


def start_time(process, delay_s):
    host = process.host
    due, wall = host.now() + delay_s, host.steady_wall() + delay_s
    return StartTime("+x", delay_s, process.writer, due, process.node_id, wall)


class Shared(Faulty):
    def __init__(self, seed, walls):
        super().__init__(seed, walls)
        self.has_views = False
        self.seen = Counter()  # how often each rule had something to check
        self._units, self._not_before, self._grants = {}, {}, set()
        for host in self.machines.values():
            host.cores, host.resources = 3, {"gpu": 2}
            host.wall_error = self.wall_rng.uniform(-1e8, 1e8) // 1

    def check(self, holds, rule, run):
        self.seen[rule] += 1
        self.judge.check(holds, rule, "%s", run)

    def jump(self, name, seconds):
        """A monotonic clock jumps only when that much time has passed in a suspend."""
        self._not_before = {k: t - seconds for k, t in self._not_before.items()}
        super().jump(name, seconds)

    def plan_software(self):
        """All machines have the same."""

    def add_tasks(self):
        rng = random.Random(self.rng.random())
        for number, job in enumerate([*JOBS[:2], *rng.sample(JOBS, 4)]):
            name, seconds = rng.choice(sorted(self.hosts)), rng.uniform(0.2, 1)
            at = rng.uniform(1, FAULTS_S / 2)
            self.after(at, self.add_job, name, f"job{number}", seconds, *job)

    def add_job(self, name, label, seconds, word, needs):
        process = self.hosts[name].process
        if process is None or process.is_paused:
            return
        if word == "held":
            needs = {"start": start_time(process, 12 * seconds)}
            self._not_before[needs["start"]] = self.t + 12 * seconds * CLOCKS
        elif word == "hungry":
            needs = {"submitter": Submitter(process.node_id, NEW)}
        count = 14 if word in ("plain", "hungry") else 6
        self.add(
            name, count, f"{seconds:.1f} 0 {word}", label=label, results="", **needs
        )

    def memory_of(self, process, run, words):
        if "hungry" not in words:
            return None, False
        return MEMORY // 2, len(self.judge.alive([process])) > 2

    def start(self, name):
        is_new = self.machines[name].process is None
        super().start(name)
        if is_new and name in self.hosts:
            scheduler = self.node(name).scheduler
            grant = scheduler.grant

            def checked_grant(tasks, worker, *args, **more):
                self.on_grant(scheduler, tasks[0], worker)
                grant(tasks, worker, *args, **more)

            scheduler.grant = checked_grant

    def on_grant(self, scheduler, record, worker):
        """Count afresh, from the leader's records."""
        records, owners, jobs = (
            list(scheduler.queue.records.values()),
            Counter(),
            Counter(),
        )
        for each in records:
            owners[each.owner] += len(each.living())
            jobs[each.label] += len(each.living())
        if record.needs.at_most:
            self.check(jobs[record.label] < record.needs.at_most, "MOST", record.key)
        runs = [r for t in records if t.label == record.label for r in t.runs.values()]
        if any(run.detail.get("peak") for run in runs):
            alike = [t for t in worker.runs.values() if t.label == record.label]
            self.check(len(alike) < 2, "PEAK", record.key)
        is_held = any(scheduler.is_failing(worker, r) for r in scheduler.unfinished)
        is_free_to_choose = not (worker.kept_for or is_held)
        if self.has_races or not is_free_to_choose or record.state is not State.WAITING:
            return
        for other in records:
            is_rival = (
                other.group_shape and other.command.endswith("plain") and not other.runs
            )
            if (
                is_rival
                and other.group_shape.is_foreign == record.group_shape.is_foreign
            ):
                mine, theirs = record.owner, other.owner
                is_fair = owners[mine] <= owners[theirs]
                is_fair &= mine != theirs or jobs[record.label] <= jobs[other.label]
                self.check(is_fair, "TURN", f"{record.key} passes {other.key}")

    def on_start(self, process, effect):
        run, record, needs = effect.run, effect.record, effect.record.needs
        beside = [life for life in self.judge.alive([process]) if life.run != run]
        units = self._units[run] = set(effect.units.get("gpu", ()))
        if needs.resources:
            free = {0, 1}.difference(*(self._units[life.run] for life in beside))
            self.check(
                units <= free and len(units) == needs.resources[0][1], "UNIT", run
            )
        if needs.start:
            self.check(self.t >= self._not_before[needs.start], "EARLY", run)
        if record.has_run_out_of_memory():
            self.check(not beside, "ALONE", run)
        if needs.at_most and self.judge.is_healthy:
            self._grants.add((record.label, run))
            alive = self.judge.alive(self.processes())
            count = sum((record.label, life.run) in self._grants for life in alive)
            self.check(count <= needs.at_most, "MOST", run)
