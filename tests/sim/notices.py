"""--notify in the simulator: jobs with notices, and the checks on their ends.

A notice lies on its machine's disk, and is followed as roles/notices.py does. The job
is added as commands/submit/notifying.py does, in two batches.

never early   Each task that was added has ended, been deleted or given up, or follows a
              failure. No task is added afterwards. Counted results have been delivered.
eventually    Once all machines are back, no notice remains.
"""

import random

from cluster.job_ends import NoticeSubject, end_of, spans_of
from commands.following.reasons import hopeless
from records.needs import Needs, Workspace
from records.record import UNFINISHED, NewTask, State
from tests.sim.faults import FAULTS_S, Faulty

ASK_S = 0.05
BATCH = 3
CALLER_FAULTS = ["kill K; 6 start K", "power_off K; 9 start K", "suspend K; 9 wake K"]


class Notifying(Faulty):
    """A seed's faults, with jobs that notify in place of its other tasks."""

    def __init__(self, seed):
        super().__init__(seed, 0)
        self.has_views = self.has_races = False
        self.jobs_rng = random.Random(f"notices {seed}")
        self.notices = {}  # a subject -> its machine
        self.ends = {}  # by subject
        self._tickets = {}  # of the adds, by key

    def harm(self, name, how, other=""):
        """A notice does not survive the loss of a disk, so only kill the node."""
        self.kill(name)

    def plan_software(self):
        pass

    def add_tasks(self):
        rng = self.jobs_rng
        for _ in range(3):
            name = rng.choice([*self.hosts, *self.ghosts, *self.ghosts])
            at, fault = rng.uniform(1, FAULTS_S - 4), rng.choice(CALLER_FAULTS)
            self.after(at, self._submit, name)
            if not self.judge.is_healthy:
                self.after(
                    at + rng.uniform(0, 4), self.inject, fault.replace("K", name)
                )

    def _comrade_of(self, name):
        process = self.machines[name].process
        comrade = process and not process.is_paused and process.place()
        is_near = comrade and self.reaches(process.host, comrade.host)
        return comrade if is_near and not comrade.is_paused else None

    def _submit(self, name):
        rng, comrade = self.jobs_rng, self._comrade_of(name)
        if comrade is None:
            return
        core, needs = comrade.node, Needs(workspace=Workspace(), results="*")
        keys = core.adder.reserve(2 * BATCH)
        subject = NoticeSubject("job/" + keys[0]).including(
            spans_of(core.me.node_id, keys)
        )
        home = self.machines[name].process.node.me.node_id + ":/"
        commands = [
            f"{rng.uniform(0.1, 1):.1f} " + rng.choice(["0", "1", "0 =100000 out"])
            for _ in keys
        ]
        tasks = [
            NewTask(command, needs, label=subject.job, home=home, key=key)
            for command, key in zip(commands, keys)
        ]
        tasks[1] = tasks[1]._replace(
            needs=Needs(conditions=("queue:after " + keys[0],)), command="0.1 0"
        )
        core.adder.hold(subject.job)
        self.notices[subject] = name
        self._ask_about(subject, 0)
        self._add_batch(comrade, subject, tasks[:BATCH])
        self.after(
            rng.uniform(0, 3),
            comrade.take,
            self._add_rest,
            comrade,
            subject,
            tasks[BATCH:],
        )

    def _add_batch(self, comrade, subject, tasks):
        self.judge.check(
            subject not in self.ends, "never early", "%s grows", subject.job
        )
        ticket = self.add_list(comrade.host.name, tasks)
        self._tickets.update((task.key, ticket) for task in tasks)

    def _was_added(self, key):
        """A hanging disk may still store the tasks of an add that has been refused."""
        answer = self.judge.acks.get(self._tickets.get(key))
        return key in self.judge.kept["add"] and not (answer and answer.error)

    def _add_rest(self, comrade, subject, tasks):
        self._add_batch(comrade, subject, tasks)
        comrade.tell(comrade.node.adder.release, subject.job)

    def _ask_about(self, subject, turn):
        asked = own = self._comrade_of(self.notices[subject])
        judge = subject.judges[turn % len(subject.judges)]
        if judge:
            found = (
                p for p in self.comrades() if p.node_id == judge and not p.is_paused
            )
            asked = next((p for p in found if self.connects(own, p)), None)
        end = asked and end_of(asked.node, subject, hopeless)
        if end is None:
            self.after(ASK_S, self._ask_about, subject, turn + 1)
            return
        self.log(f"{subject.job} notifies: {end}")
        del self.notices[subject]
        self.ends[subject] = end
        self._check_end(asked.node, subject, end)

    def _check_end(self, core, subject, end):
        check, done = self.judge.check, 0
        added = [key for key, _ in subject.listed() if self._was_added(key)]
        check(sum(end) >= len(added), "never early", "%s of %s", end, added)
        for record in filter(None, map(core.queue.records.get, added)):
            if record.state in UNFINISHED:
                parents = {core.queue.records[key].state for key in record.needs.after}
                is_over = bool(parents & {State.FAILED, State.DELETED})
            else:
                is_over = not record.is_away
            check(is_over, "never early", "%s is %s", record.key, record.state)
            done += record.state is State.DONE
        check(end.done == done, "the counts", "%s, but %d", end, done)


def simulate_notices(seed):
    """Run a seed until all its jobs have notified; return their ends."""
    world = Notifying(seed)
    world.plan()
    world.run(FAULTS_S)
    world.heal()
    world.run(3)  # A node that was told to stop has done so.
    for name in world.machines:
        world.start(name)
    is_over = world.until(lambda: not world.notices, 300)
    world.judge.check(is_over, "eventually", "%s", list(world.notices))
    return list(world.ends.values())
