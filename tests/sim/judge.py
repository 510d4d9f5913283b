"""The simulator's invariants, checked after every event.

Starts, ends, deaths, ghosts' frames and fsyncs are reported by the virtual machines. A
core is only asked for its records, its members and its ballot. A violation raises
Broken at once, with the name of the rule:

    S2, S11  a run first appears where it was granted, and a task where it was added; a
             run's worker never changes, and no key is used twice (D8)
    S3, S4   a copy only grows (D7); a finished task changes state only on late news
    S6       a grant to the leader or its ghost starts only once it has a spare copy,
             unless it is routine
    S7       of a task's duplicates, the direct or else the earliest one goes on (D3)
    S8       a run's start and end come from its worker first, and never change
    S9       only finished tasks are purged, and a purged task never returns
    S10      no finished task starts
    S12      frames in flight and records waiting to be sent are bounded
    S1, S15  acknowledged tasks and synced rows are never lost (D1)
    D2       in a healthy cluster a task starts once; two comrades that hear each other
             never both grant, and a leader knows the others' grants
    D10, L8  an acknowledgement comes in time, and means two disks or has a warning
    D12      a ghost's run is not declared lost early, and a ghost reattaches in time
    D13      no task outlives the stop of its node
    D18      a run starts with its files, and no node fetches a file that it has
    D20      a run starts with its programs, and by default with its caller's; a failure
             elsewhere counts only if it could not be checked at home
    DIRECT   a direct run is at home, and is never copied, requeued, repeated in the
             same attempt, or stopped for another run; those of a job take turns
    STEP     a task after a direct run is direct, and starts after earlier deliveries
    VOID     a void run is no attempt, and no grant repeats one in the way that failed
    VIEW     a view is granted only where it can work; a borrowed node gets no trace
    RACE     a copy joins one run on another machine; all nodes take the same outcome,
             unless a run was lost
    OWNER    a paused node starts nothing, and gives up a task only after RELEASE_S
    STEP     a task with `queue:` conditions is granted only by a leader that knows the
             end of each task that they referred to when it was added
    ORDER    a new task is younger than all that its node added; a new term is higher
"""

import json
import math
import re

from cluster.replication.membership import GONE_EOF_S, GONE_SILENT_S
from cluster.replication.replication import WINDOW
from cluster.working import pausing
from cluster.working.worker import DUPLICATE
from conditions import ANY_END_WILL_DO, ON_COMMANDS, Condition, ConditionKind
from net import DEAD_S
from records.ended import DELETED, HANDED_BACK, OUTRUN, Lack
from records.keys import run_order, split_key
from records.record import FINAL, LIVING, Phase, State
from records.submitter import MINE, NODE, SIDE_BY_SIDE, USUAL
from records.ways import Way, way_of

FINISHED = (State.FAILED, State.DONE, State.DELETED)  # Late news may move a task on.
AMENDED = "trace", "traced", "generation", "covered"
BY_WORKER = (Phase.STARTED, Phase.RETURNED, Phase.ENDED)
REQUESTS = ("add", "delete")

CLOCKS = 0.98  # the lowest ratio between the rates of two clocks
COPY_S = 2.95  # a grant to oneself may start without a spare copy after 3 s
STALE_S = 30.0  # an order to stop a duplicate reaches a paused worker this late
# 2 s without progress, plus the progress: two disks of at most 1 s, each behind another
# write, and a frame of 0.5 s each way.
ANSWER_S = 2.0 + 4 * 1.0 + 2 * 0.5
ALONE_S = 1.85  # an end needs only one disk after 1.9 s, or if all others refuse
EOF_S, SILENCE_S, REPORT_S = 5.0, 10.0, 5.0  # D12
SLOW_S = 4.0  # extra time if a frame takes up to 0.5 s: a dial and four frames
GOSSIP_S = 5.0  # until all of a component know where a ghost is
RESET_S = 25.0  # a reset looks like a death, and excuses a lost run for this long
LOOK_S = 0.25  # between two checks of the ghosts
VOIDS_MAX = 30  # of one task; each worker's delay doubles while the caller is silent


class Broken(AssertionError):
    """An invariant does not hold."""


class Life:
    """One run as its machine saw it."""

    def __init__(self, run, record, process, t):
        self.run, self.key, self.cores = run, record.key, record.needs.cores
        self.process, self.host, self.label = process, process.host, record.label
        self.original = record.runs[run].original
        self.is_direct = record.runs[run].is_direct
        self.begun, self.ended = t, None  # None: it still runs
        self.fate = ""  # "0", "1", why it was killed, or "died"

    def is_alive(self, t):
        return self.begun <= t and (self.ended is None or t < self.ended)


def covers(process, key):
    """Return whether a process has purged a task, without relying on Purged.covers."""
    n, writer = split_key(key)
    intervals = process.node.queue.purged.intervals.get(writer, ())
    return any(low <= n <= high for low, high in intervals)


def runs_at(process, key):
    record = process.node.queue.records.get(key)
    return record.runs if record is not None else {}


def knows(process, what, key):
    """Return whether a process has a task or its deletion, or has purged the task."""
    record = process.node.queue.records.get(key)
    if record is None:
        return covers(process, key)
    return what == "add" or record.deleted


def wants_nodes_programs(needs):
    submitter = needs.submitter
    is_chosen = needs.worker_conditions or needs.resources or submitter.foreign
    return submitter.programs == NODE or (is_chosen and submitter.programs != MINE)


def refers_to(condition, record):
    """Return whether a new task's `queue:` condition depends on another task."""
    kind, argument = condition.kind, condition.argument
    if kind is ConditionKind.IS_FIRST:
        return record.state not in FINISHED
    if kind in ON_COMMANDS:
        ends = FINISHED if kind in ANY_END_WILL_DO else [State.DONE]
        return record.state not in ends and bool(re.search(argument, record.command))
    return argument in (record.root, record.label)


def rank(run):
    return (run.phase if run.phase >= FINAL else 0, run.inc, run.phase)


class Judge:
    """The ledger of what happened and what was promised."""

    def __init__(self, world):
        self.world = world
        self.is_healthy = False  # D2 holds: nothing but single deaths and joins
        self.is_prompt = True  # no process was paused, no clock jumped
        self.lives, self.of_task = {}, {}  # by run; by task
        self.last_death = -COPY_S
        self.outcomes = {}  # task -> the first state and run that ended it
        self.interrupted = set()  # tasks of which a run was lost or undone anywhere
        self.split = set()  # tasks that two sides of a partition may have granted
        self.originals = {}  # second copy -> its original
        self.voids, self.traces = {}, set()  # run -> the kind of its lack; digests
        self.traced_values = {}  # a trace -> the values whose programs it has
        # Copies of records.
        self.copies = {}  # writer, key -> deleted, given_up, runs
        self.gone = []  # process, key: in this event
        self.born, self.over = set(), set()  # tasks added anywhere; finished anywhere
        self.granted = {}  # run -> worker, time, the leader's component
        self.said = {}  # run, phase -> detail
        self.youngest, self.terms, self.claims = {}, {}, set()  # by writer
        self.awaited = {}  # adder, wall time, condition -> keys
        # Promises to users.
        self.asked, self.acks = {}, {}  # by ticket
        self.promised = {what: set() for what in REQUESTS}  # tasks
        self.kept = {
            what: {} for what in REQUESTS
        }  # task -> machine -> not damaged since
        # Ghosts.
        self.places = {}  # writer -> comrade, link, since when
        self.ghosts = {}  # writer -> process, including dead ones
        self.deaths = {}  # writer -> when, with EOF?, as planned?, was it attached?
        self.reset_at, self.relay_died, self.wiped_at = {}, {}, {}
        self.heard = {}  # ghost, comrade -> when and by whom its component heard it
        self.ended = {}  # ghosts' runs whose end no comrade knows yet
        self.ends = set()  # tasks of which a run ended on a ghost
        self.durable = {}  # run that ended on a ghost -> comrades' disks
        self.own = {}  # ghost's machine -> ends on its disk: run -> task
        self.unmarked, self.marks = {}, {}  # ends since the last MARK; before each MARK
        self.stored = set()  # runs whose end was confirmed as durable
        self.lost = set()
        self.detached = {}  # writer -> since when, timeout, reachable comrades
        self.look_at = 0.0

    def check(self, holds, rule, what, *args):
        if not holds:
            raise Broken("%s at %.3f: %s" % (rule, self.world.t, what % args))

    def is_ghost(self, process):
        return process.host.name in self.world.ghosts

    # --- copies of records --------------------------------------------------------

    def watch(self, process):
        queue = process.node.queue
        inner = queue.on_change

        def on_change(record, old, new):
            inner(record, old, new)
            if new is None:
                self.gone.append((process, record.key))
            else:
                self._on_change(process, record, old, new)

        queue.on_change = on_change
        if self.is_ghost(process):
            self.ghosts[process.writer] = process

    def _on_change(self, process, record, old, new):
        key, name = record.key, (process.writer, record.key)
        is_undone = any(run.phase is Phase.UNDONE for run in record.runs.values())
        if old in FINISHED and not is_undone:
            is_later = new in FINISHED[FINISHED.index(old) :]
            self.check(is_later, "S4", "%s: %s to %s", key, old, new)
        self.check(not covers(process, key), "S9", "%s is purged, and here", key)
        if new in FINISHED:
            self.over.add(key)
        if new is State.FAILED and record.needs.submitter is not None:
            self._on_failed(record)
        if record.needs.allows_copies:
            self._check_outcome(record)
        if name not in self.copies:
            self._on_new(process, record)
        deleted, given_up, runs = self.copies.get(name, (False, "", {}))
        is_unset = deleted > record.deleted or (given_up and not record.given_up)
        self.check(not is_unset, "S3", "%s: something was unset", key)
        for run, was in runs.items():
            grows = run in record.runs and rank(record.runs[run]) >= rank(was)
            self.check(grows, "S3", "%s of %s falls back", run, key)
        for run, value in record.runs.items():
            if runs.get(run) is not value:
                self._on_run(process, record, run, value)
        self.copies[name] = record.deleted, record.given_up, record.runs

    def _check_outcome(self, record):
        key, runs = record.key, record.runs.values()
        is_broken = any(run.phase in (Phase.LOST, Phase.UNDONE) for run in runs)
        if is_broken or (record.lost_attempt and record.needs.race):
            self.interrupted.add(key)
        if record.state in (State.DONE, State.FAILED) and not record.given_up:
            outcome = record.state, record.telling_run()
            first = self.outcomes.setdefault(key, outcome)
            # The sides of a partition may each have granted the task.
            firsts = [run for run in self.of_task.get(key, ()) if not run.original]
            is_split = not self.is_healthy and len(firsts) > 1
            if is_split:
                self.split.add(key)
            is_same = first == outcome or key in self.interrupted or is_split
            self.check(is_same, "RACE", "%s ends as %s and as %s", key, first, outcome)

    def _check_copy(self, record, run):
        """Check the grant of a second copy."""
        original = self.originals[run] = record.runs[run].original
        is_second = set(record.living()) == {original, run}
        self.check(is_second, "RACE", "%s is no second", run)
        grant = record.runs[run].detail
        is_sealed = "sealed" in grant and way_of(grant) is Way.LOCAL
        self.check(record.needs.race or is_sealed, "RACE", "%s is not sealed", run)
        is_apart = record.runs[original].worker != record.runs[run].worker
        self.check(is_apart, "RACE", "%s is beside its original", run)
        submitter = record.needs.submitter
        self.check(not submitter or submitter.may_repeat, "RACE", "%s repeats", run)
        is_direct = record.runs[original].is_direct or record.runs[run].is_direct
        self.check(not is_direct, "DIRECT", "%s is a copy of %s", run, original)

    def are_rivals(self, one, other):
        """Return whether one of two runs is a second copy of the other."""
        return self.originals.get(one) == other or self.originals.get(other) == one

    def _on_failed(self, record):
        """Check that a task has failed at home, unless it could not be checked."""
        needs, words = record.needs, record.command.split()
        submitter = needs.submitter
        is_exempt = submitter.is_for_one_machine or wants_nodes_programs(needs)
        is_exempt = is_exempt or not submitter.may_repeat or "connects" in words
        is_void = any(self._is_final_void(record, run) for run in record.runs)
        if is_exempt or is_void or record.upheld or record.given_up:
            return
        ended = [key for key, run in record.runs.items() if run.phase is Phase.ENDED]
        lives = [self.lives[key] for key in ended]
        offers = [life.process.node.executor.offer for life in lives]
        is_checked = any(submitter.is_at(o["lasting_id"], o["site"]) for o in offers)
        self.check(is_checked, "D20", "%s fails because of its machine", record.key)

    def _on_new(self, process, record):
        key, place = record.key, (record.order, record.key)
        if key in self.born:
            return
        writer = split_key(key)[1]
        youngest = self.youngest.get(process.writer, (0, ""))
        # A former process may have written it, and died before it was in the queue.
        is_own = record.name or writer in (process.writer, *process.former)
        self.check(is_own, "S2", "%s comes from nowhere", key)
        is_young = place > youngest or writer != process.writer
        self.check(is_young, "ORDER", "%s is older than %s", key, youngest)
        self.born.add(key)
        self.youngest[process.writer] = max(youngest, place)

    def _on_run(self, process, record, run, value):
        _, term, author, _ = run_order(run)
        highest = self.terms.get(process.writer, 0)
        if run not in self.granted:
            self.check(author == process.writer, "S2", "%s was never granted", run)
            is_higher = term > highest or (author, term) in self.claims
            self.check(is_higher, "ORDER", "%s: term %d is known", run, highest)
            self.claims.add((author, term))
            component = frozenset(process.node.members.component)
            self.granted[run] = value.worker, self.world.t, component
            self._on_grant(process, record)
            self._check_awaited(process, record)
            self._check_grant_after_voids(process, record, run)
            if value.original:
                self._check_copy(record, run)
        self.terms[process.writer] = max(term, highest)
        self.check(self.granted[run][0] == value.worker, "S11", "%s moves", run)
        if value.phase is Phase.LOST:
            self._on_lost(process, run, value)
        if value.phase is Phase.UNDONE:
            return
        if value.phase in BY_WORKER and (run, value.phase) not in self.said:
            is_own = value.worker == process.writer
            self.check(is_own, "S8", "%s of %s", value.phase, run)
            self.said[run, value.phase] = value.detail
            is_requeued = value.phase is Phase.RETURNED and run in self.lives
            self.check(not (is_requeued and value.is_direct), "DIRECT", "%s waits", run)
            if run in self.voids and value.phase is Phase.ENDED:
                self._check_void_end(record, run)
        elif value.phase >= FINAL:
            said = self.said[run, value.phase]
            if value.inc and value.is_good:  # A leader may have added a trace.
                said = {
                    **said,
                    **{k: v for k, v in value.detail.items() if k in AMENDED},
                }
            is_same = said == value.detail
            self.check(is_same, "S8", "%s is reported in two ways", run)

    def on_add(self, process, tasks, wall):
        """Note what the conditions of new tasks refer to, as their comrade knows it."""
        texts = {text for task in tasks for text in task.needs.conditions}
        for condition in [Condition(t) for t in sorted(texts) if t.startswith("queue")]:
            records = process.node.queue.records.values()
            keys = [record.key for record in records if refers_to(condition, record)]
            self.awaited.setdefault((process.host.name, wall, condition), keys)

    def _check_awaited(self, process, step):
        queue = process.node.queue
        for condition in step.needs.queue_conditions:
            is_strict = condition.kind in (ConditionKind.AFTER, ConditionKind.ALL_OK)
            for key in self.awaited.get((step.adder, step.added, condition), ()):
                other = queue.records.get(key)
                if other is None:
                    is_over = covers(process, key)
                elif is_strict:
                    is_over = queue.newest(other.root).state is State.DONE
                else:
                    is_over = other.state in FINISHED
                is_over = is_over or other is not None and other.root == step.root
                self.check(is_over, "STEP", "%s starts before %s", step.key, key)

    def _on_grant(self, process, record):
        for other in self.world.comrades():
            ours, theirs = process.node.members, other.node.members
            if other is process or other.is_paused or not other.node.now:
                continue
            hears_it = other.node_id in ours.component
            if not (hears_it and process.node_id in theirs.component):
                continue
            self.check(not theirs.may_grant(), "D2", "%s grants too", other.host.name)
            for run, value in runs_at(other, record.key).items():
                if run_order(run)[2] == other.writer and value.phase in LIVING:
                    what = (other.host.name, run)
                    # After a partition, the other's grants may still be in transit.
                    is_split = process.node_id not in self.granted[run][2]
                    promised = ours.members[other.node_id]["ballot"][0]
                    is_known = run in record.runs
                    is_known |= is_split and run_order(run)[1] > promised
                    self.check(is_known, "D2", "%s granted %s", *what)

    def after_event(self, touched):
        """Check the invariants that need to hold only between events."""
        gone, self.gone = self.gone, []
        for process, key in gone:
            if process.is_alive() and key not in process.node.queue.records:
                self._on_gone(process, key)
        for process in touched:
            replicas = process.node.replicas
            most = 2 * len(self.born) + len(replicas.keeping) + 1
            for peer, box in replicas.boxes.items():
                is_bounded = len(box.first) + len(box.rest) <= most
                is_bounded = is_bounded and len(box.flying) <= WINDOW
                is_ghost = self.is_ghost(process)
                self.check(is_bounded or is_ghost, "S12", "too much for %s", peer)
        if self.world.ghosts and self.world.t >= self.look_at:
            self.look_at = self.world.t + LOOK_S
            self._look_at_ghosts()

    def _on_gone(self, process, key):
        if self.is_ghost(process):
            self._on_forgotten(process, key)
        elif covers(process, key):
            self.check(key in self.over, "S9", "%s is purged unfinished", key)
        else:
            self.check(key not in self.promised["add"], "S1", "%s vanished", key)
        self.copies.pop((process.writer, key), None)

    # --- runs ---------------------------------------------------------------------

    def on_start(self, process, run, record):
        t, key = self.world.t, record.key
        self.world.log("%s starts %s of %s" % (process.host.name, run, key))
        here = process.node.queue.records[key]
        self.check(here.runs[run].worker == process.writer, "S2", "%s", run)
        self.check(run not in self.lives, "S11", "%s starts twice", run)
        self.check(here.state not in FINISHED, "S10", "%s is %s", key, here.state)
        self.check(process.frozen_at is None, "OWNER", "%s starts in a pause", run)
        self._check_copies(process, run, key)
        digests = {file.digest for file in record.needs.files}
        self.check(digests <= process.host.files, "D18", "%s lacks its files", run)
        if record.needs.submitter is not None:
            self._check_software(process, run, here)
            self._check_step(process, run, here)
        if here.runs[run].is_direct:
            self._check_direct(process, run, here)
        life = Life(run, record, process, t)
        taken = [one.cores for one in self.alive([process])]
        is_room = sum(taken) + life.cores <= process.host.cores
        self.check(is_room, "D2", "no core for %s", run)
        for other in self.of_task.get(key, ()) if self.is_healthy else ():
            is_over = not other.is_alive(t) and other.fate != "0"
            is_over = is_over or self.are_rivals(run, other.run)
            self.check(is_over, "D2", "%s runs as %s too", run, other.run)
        self.lives[run] = life
        self.of_task.setdefault(key, []).append(life)

    def _check_software(self, process, run, record):
        submitter, host = record.needs.submitter, process.host
        self._check_way(process, run, record)
        if way_of(record.runs[run].detail).has_callers_programs:
            return
        required = {text.split()[1] for text in submitter.requirements}
        self.check(not required & host.lacks, "D20", "%s lacks its programs", run)
        me = process.node.executor.offer["lasting_id"]
        is_home = submitter.is_at(me, host.name)
        is_bound = submitter.programs in (USUAL, MINE) and not record.released
        is_bound = is_bound and not wants_nodes_programs(record.needs)
        self.check(is_home or not is_bound, "D20", "%s strays", run)

    def _check_copies(self, process, run, key):
        """Check that a second comrade knows a leader's grant to itself or its ghost."""
        t, comrades = self.world.t, self.world.comrades()
        by = [p for p in comrades if p.writer == run_order(run)[2]]
        is_alone = not by or not by[0].node.members.links or not self.is_prompt
        if not self.is_ghost(process):
            is_alone = is_alone or by[0] is not process
        copies = [p for p in comrades if run in runs_at(p, key)]
        is_late = t - self.granted[run][1] >= COPY_S or t - self.last_death < COPY_S
        record = process.node.queue.records[key]
        siblings = (x for x in self.lives.values() if x.process is process and x.label)
        submitter = record.needs.submitter
        tried = [each for each in record.runs.values() if not each.is_unstarted]
        is_routine = submitter and submitter.may_repeat and len(tried) == 1
        is_routine = is_routine and any(
            life.label == record.label and life.fate == "0" for life in siblings
        )
        is_kept = len(copies) >= 2 or is_late or is_alone or is_routine
        self.check(is_kept, "S6", "%s has one copy only", run)

    def on_fetch(self, process, effect):
        self.world.log(
            "%s fetches %s from %s"
            % (process.host.name, effect.digest[-4:], effect.source)
        )
        is_new = effect.digest not in process.host.files
        self.check(is_new or not self.is_prompt, "D18", "%s comes twice", effect.digest)

    def on_end(self, run, code, cause):
        life = self.lives[run]
        if life.ended is None:
            life.ended, life.fate = self.world.t, cause or str(code)
            if self.is_ghost(life.process):
                self.ends.add(life.key)
                self.ended[run] = life
            self.world.log("%s ends: %s" % (run, life.fate))

    def on_kill(self, process, effect):
        life, t = self.lives[effect.run], self.world.t
        self.world.log("%s kills %s: %s" % (process.host.name, *effect[:2]))
        if effect.cause == pausing.RELEASED:
            # A resume may follow the release within one turn.
            was_frozen = process.frozen_at is not None or process.thawed_at == t
            self.check(was_frozen, "OWNER", "%s works", effect.run)
            is_due = t - life.begun >= pausing.RELEASE_S * CLOCKS or not self.is_prompt
            self.check(is_due, "OWNER", "%s is given up early", effect.run)
        if effect.cause == OUTRUN:
            rivals = [r for r, of in self.originals.items() if of == effect.run]
            has_lost = any(self.said.get((run, Phase.ENDED)) for run in rivals)
            self.check(has_lost, "RACE", "%s was not outrun", effect.run)
        if life.is_direct and life.key in process.node.queue.records:
            is_forced = effect.cause in (DELETED, HANDED_BACK)
            self.check(is_forced, "DIRECT", "%s is stopped: %s", *effect[:2])
        if effect.cause == DUPLICATE and life.ended is None:
            lives = self.of_task[life.key]
            recent = [one for one in lives if t - (one.ended or t) < STALE_S]
            first = min(recent, key=lambda one: (not one.is_direct, run_order(one.run)))
            self.check(first is not life, "S7", "%s is the smallest", effect.run)

    def on_death(self, process, delay):
        """Record the end of a process, and that of its tasks after a delay."""
        host, t = process.host, self.world.t
        comrades = [p for p in self.world.comrades() if p is not process]
        for life in self.lives.values():
            if life.process is process and life.ended is None:
                life.ended, life.fate = t + delay, "died"
            elif life.process is process:
                known = [runs_at(p, life.key).get(life.run) for p in comrades]
                if not any(run is not None and run.phase >= FINAL for run in known):
                    life.fate = "died"  # No other node has heard of the end.
        is_clean, is_attached = process.node.executor.is_stopping, self.where(process)
        self.deaths[process.writer] = t, host.is_on, is_clean, bool(is_attached)
        self.detached.pop(process.writer, None)
        self._look_at_disk(host)
        self.last_death = self.last_death if self.is_ghost(process) else t

    def on_stopped(self, process):
        self.check(not self.alive([process]), "D13", "tasks run on after a stop")

    def on_clean_up(self, host):
        """Record that a new process kills the tasks that a former one left."""
        for life in self.lives.values():
            if life.host is host and life.ended is not None:
                life.ended = min(life.ended, self.world.t)

    def alive(self, processes):
        t = self.world.t
        lives = [life for life in self.lives.values() if life.is_alive(t)]
        return [life for life in lives if life.process in processes]

    # --- views and void runs ------------------------------------------------------

    def _check_way(self, process, run, record):
        submitter, host = record.needs.submitter, process.host
        grant = record.runs[run].detail
        way = way_of(grant)
        if host.lease:
            is_bare = not grant.keys() & {"way", "trace", "caller"}
            self.check(is_bare, "VIEW", "%s is borrowed: %s", host.name, grant)
        if way in (Way.PLAIN, Way.DIRECT):
            return
        is_possible = submitter.serves_views and not host.viewless
        is_possible = is_possible and bool(grant.keys() & {"caller", "trace"})
        self.check(is_possible, "VIEW", "%s cannot have a view", run)
        is_local = submitter.site == host.name
        is_alike = submitter.system.split()[-1] == host.architecture
        is_right = {Way.LOCAL: is_local, Way.FULL: is_alike and not is_local}
        self.check(is_right.get(way, True), "VIEW", "%s has %s", run, way.shown)

    def on_store(self, process, digest):
        is_leaked = process.host.lease and digest in self.traces
        self.check(not is_leaked, "VIEW", "%s gets a trace", process.host.name)

    def on_void(self, run, record, kind):
        self.voids[run] = kind
        count = sum(life.run in self.voids for life in self.of_task[record.key])
        self.check(count <= VOIDS_MAX, "VOID", "%s loops", record.key)

    def _is_final_void(self, record, run):
        kind = self.voids.get(run)
        is_barred = (
            kind in (Lack.DIRECT, Lack.REAL_PATH) and record.needs.results != "*"
        )
        has_connected = kind is not None and "connects" in record.command
        return kind is Lack.VERSION or is_barred or has_connected

    def _check_void_end(self, record, run):
        """Check that a void run ends only if no further run may, or could, help."""
        is_last = record.deleted or not record.needs.submitter.may_repeat
        is_last = is_last or self._is_final_void(record, run)
        self.check(is_last and not record.runs[run].is_good, "VOID", "%s counts", run)

    def _check_grant_after_voids(self, leader, record, run):
        """Check a new grant against the void runs that its leader knows of."""
        returned = [k for k, r in record.runs.items() if r.phase is Phase.RETURNED]
        voids = [key for key in returned if key in self.voids]
        voids = [key for key in voids if not record.runs[key].is_sealed]
        if not voids:
            return
        counted = [run_order(key)[0] for key in record.runs.keys() - {run, *returned}]
        is_next = run_order(run)[0] <= max(counted, default=0) + 1
        self.check(is_next, "VOID", "%s counts a void run as an attempt", run)
        grant, caller = record.runs[run].detail, record.needs.submitter.node
        worker = leader.node.scheduler.workers[record.runs[run].worker]
        way, is_home = way_of(grant), worker.lasting_id == caller
        for key in voids:
            before = self.lives[key].process.node.executor.offer["lasting_id"]
            is_same_machine = before == worker.lasting_id
            is_served = "caller" in grant
            earlier = record.runs[key].detail
            # While the caller was connected, the trace may not have arrived yet.
            had_trace = "trace" in earlier and "caller" not in earlier
            has_new_view = way is not Way.PLAIN and (is_served or not had_trace)
            may_change = is_served or record.released or "trace" not in earlier
            is_other_view = not is_same_machine and before != caller
            is_viewless = way in (Way.PLAIN, Way.DIRECT)
            is_different = {
                Lack.DIRECT: way is Way.DIRECT,
                Lack.REAL_PATH: way is not Way.PLAIN or not is_home,
                Lack.FILE: worker.is_trusted and (is_served or way is not Way.PLAIN),
                Lack.CALLER: is_served or way is Way.PLAIN or not had_trace,
                Lack.HOME: is_viewless if before == caller else is_home,
                Lack.CALLERS_FILE: has_new_view or is_home,
                Lack.CALLERS_PROGRAM: has_new_view or may_change,
                Lack.NO_VIEW: is_viewless or is_other_view,
                Lack.SERVER: True,  # A new server starts.
                Lack.VERSION: True,  # It left the failure to its rival.
            }[self.voids[key]]
            self.check(is_different, "VOID", "%s repeats %s", run, key)

    # --- direct runs --------------------------------------------------------------

    def _check_direct(self, process, run, record):
        host, submitter = process.host, record.needs.submitter
        is_home = process.node.executor.offer["lasting_id"] == submitter.node
        self.check(is_home, "DIRECT", "%s is not at home", run)
        for life in self.of_task.get(record.key, ()):
            if life.is_direct and not self._may_be_forgotten(life):
                is_retry = run_order(life.run)[0] < run_order(run)[0]
                is_retry &= (life.run, Phase.ENDED) in self.said and life.fate != "0"
                self.check(is_retry, "DIRECT", "%s repeats %s", run, life.run)
        if record.label and submitter.direct != SIDE_BY_SIDE:
            for life in self.alive([life.process for life in self.lives.values()]):
                is_mate = life.is_direct and life.label == record.label
                is_beside = is_mate and life.host is host
                self.check(not is_beside, "DIRECT", "%s overlaps %s", run, life.run)

    def _may_be_forgotten(self, life):
        return life.begun <= self.wiped_at.get(life.host.name, -1.0)

    def _check_step(self, process, run, record):
        if self.is_ghost(process) or not record.needs.after:
            return
        is_direct, queue = record.runs[run].is_direct, process.node.queue
        listed = record.needs.submitter.listed_us / 1e6
        for earlier in (t for label in record.needs.after for t in queue.job_of(label)):
            is_early = is_direct and earlier.is_away
            self.check(not is_early, "STEP", "%s lacks the results before it", run)
            told = self.lives.get(earlier.telling_run())
            is_unseen = told and told.is_direct and (told.ended or math.inf) > listed
            self.check(is_direct or not is_unseen, "STEP", "%s is not direct", run)

    # --- disks --------------------------------------------------------------------

    def on_fsync(self, host, batch):
        for key in batch.rows:
            if key in host.disk.rows:
                self._note(host, key)
            elif host.name in self.world.ghosts:
                own = self.own.get(host.name, {})
                for run in [run for run, of in own.items() if of == key]:
                    del own[run]

    def _look_at_disk(self, host):
        for key in host.disk.rows:
            self._note(host, key)

    def _note(self, host, key):
        """Record what a row stores: a task, its deletion, the ends of ghosts' runs."""
        row, is_comrades = host.disk.rows[key], host.name in self.world.hosts
        if is_comrades:
            for what in REQUESTS if '"del":true' in row else REQUESTS[:1]:
                self.kept[what].setdefault(key, {})[host.name] = True
        runs = json.loads(row).get("runs", {}) if key in self.ends else {}
        for run, (writer, _, phase, _) in runs.items():
            if phase == Phase.ENDED and writer in self.ghosts:
                if is_comrades:
                    self.durable.setdefault(run, set()).add(host.name)
                elif self.ghosts[writer].host is host:
                    self.own.setdefault(host.name, {})[run] = key

    def on_damage(self, host):
        """Forget whatever a damaged disk no longer holds."""
        self.own.pop(host.name, None)
        self.wiped_at[host.name] = self.world.t
        for machines in [m for kept in self.kept.values() for m in kept.values()]:
            if host.name in machines:
                machines[host.name] = False
        self._look_at_disk(host)

    def on_recovered(self, process):
        """Check what a comrade has loaded from its disk."""
        queue, name = process.node.queue, process.host.name
        for what in REQUESTS:
            for key, machines in self.kept[what].items():
                is_due = key in queue.records or key in self.promised["add"]
                if machines.get(name) and is_due:
                    is_here = knows(process, what, key)
                    self.check(is_here, "S15", "%s of %s at %s", what, key, name)
        again = process.new_node()
        process.load(again)
        self.check(again.queue.root == queue.root, "S15", "a second start differs")

    def on_ghost_recovered(self, process):
        """Check that a ghost has loaded every end that no comrade has stored."""
        for run, key in self.own.get(process.host.name, {}).items():
            is_here = run in self.stored or run in runs_at(process, key)
            self.check(is_here, "S15", "%s is not on the ghost's disk", run)

    # --- promises to users --------------------------------------------------------

    def on_acked(self, process, effect):
        self.check(effect.ticket not in self.acks, "L8", "%s twice", effect)
        self.acks[effect.ticket] = effect
        who, what, since = self.asked.pop(effect.ticket)
        self.check(who is process, "L8", "ticket %d", effect.ticket)
        is_late = self.world.t - max(since, self.world.network.moved_at) > ANSWER_S
        is_bound = self.is_healthy and self.is_prompt
        self.check(not (is_late and is_bound), "L8", "an answer came late")
        here, note = process.host.name, effect.note
        for key in effect.keys if not effect.error else ():
            if covers(process, key):
                continue
            disks = self.kept[what].get(key, {}).keys()
            diskless = {n for n, host in self.world.hosts.items() if host.is_diskless}
            disks -= diskless - {here}
            if "not on this disk" in note:
                is_kept = bool(disks - {here})
            else:
                peers = {node_id[0] for node_id in process.node.members.links}
                is_alone = bool(note) or peers <= diskless
                is_kept = here in disks and (is_alone or len(disks) >= 2)
            self.check(is_kept, "D10", "%s is on %s: %s", key, sorted(disks), note)
            self.promised[what].add(key)

    # --- ghosts -------------------------------------------------------------------

    def where(self, ghost):
        """Return a ghost's comrade, link and time of attachment, or None."""
        comrade, peer, _ = place = self.places.get(ghost.writer, (None, "", 0.0))
        if comrade is None or not comrade.is_alive() or peer not in comrade.ghosts:
            return None
        wire = comrade.relay.wires.get(peer) if comrade.relay is not None else None
        return place if wire is not None and wire in ghost.wires.values() else None

    def surviving_ghosts(self):
        """Return the ghosts that are attached to a survivor."""
        places = [(ghost, self.where(ghost)) for ghost in self.world.live_ghosts()]
        survivors = self.world.survivors()
        return [ghost for ghost, place in places if place and place[0] in survivors]

    def on_heard(self, comrade, ghost):
        """Record that a relay has heard a ghost, so its whole component can know.

        The exception is a comrade that is cut off and has not noticed yet.
        """
        place, all_ = self.where(ghost), self.world.comrades()
        if place is not None and place[0] is comrade:
            for other in all_:
                ways = [self.world.reaches(p.host, other.host) for p in all_]
                is_here = comrade.node_id in other.node.members.component
                if is_here and (other is comrade or sum(ways) > 1):
                    heard = self.world.t, comrade.writer
                    self.heard[ghost.writer, other.writer] = heard

    def _look_at_ghosts(self):
        for run, life in list(self.ended.items()):
            for process in self.world.comrades():
                known = runs_at(process, life.key).get(run)
                is_final = known is not None and known.phase >= FINAL
                if is_final or covers(process, life.key):
                    self.ended.pop(run, None)
        for ghost in self.world.live_ghosts():
            if ghost.is_paused or ghost.node.executor.is_stopping:
                self.detached.pop(ghost.writer, None)
            elif self.is_healthy:
                self._check_attached(ghost)

    def _check_attached(self, ghost):
        """Check that a ghost reattaches and reports its ends within the D12 limits."""
        t, writer, place = self.world.t, ghost.writer, self.where(ghost)
        slowness = 2 * LOOK_S if self.world.delay < 0.05 else SLOW_S
        if place is None:
            ready = [
                p for p in self.world.comrades() if not p.node.executor.is_stopping
            ]
            near = {p.host for p in ready if self.world.reaches(ghost.host, p.host)}
            near -= {p.host for p in ready if p.is_paused}
            last = self.places.get(writer)
            bound = EOF_S if last is not None and last[0].host.is_on else SILENCE_S
            since, bound, all_along = self.detached.setdefault(writer, (t, bound, near))
            all_along &= near
            is_late = all_along and t - since > bound + slowness
            self.check(not is_late, "D12", "%s is not attached", ghost.host.name)
            return
        self.detached.pop(writer, None)
        for run, life in self.ended.items():
            has_it = life.process is ghost or run in self.own.get(ghost.host.name, {})
            if life.host is ghost.host and has_it:
                is_late = t - max(life.ended, place[2]) > REPORT_S + slowness
                may_be = place[0].is_paused or not self.is_prompt
                self.check(may_be or not is_late, "D12", "%s is not reported", run)

    def on_said(self, comrade, peer, kind, fields):
        """Check a ghost's frame as it reaches a core."""
        ghost, link = comrade.ghosts[peer], (comrade.writer, peer)
        if kind == "OFFER":
            known = self.places.get(ghost.writer)
            if known is None or known[:2] != (comrade, peer):
                self.places[ghost.writer] = comrade, peer, self.world.t
                self.on_heard(comrade, ghost)
        elif kind == "MARK":
            ends = self.unmarked.pop(link, [])
            self.marks.setdefault((*link, fields["n"]), (self.world.t, ends))
        for wire in map(json.loads, fields["r"]) if kind == "RECORDS" else ():
            for run, (writer, _, phase, detail) in wire.get("runs", {}).items():
                owner = self.ghosts.get(writer, comrade)
                if phase == Phase.ENDED and owner.host is ghost.host:
                    self.unmarked.setdefault(link, []).append((wire["k"], run))
                    is_here = detail["out"][1] in comrade.outputs
                    if "home" in detail:
                        self.check(not is_here, "D26", "the output of %s leaves", run)
                    else:
                        self.check(is_here, "D12", "the output of %s comes late", run)

    def on_told(self, comrade, peer, kind, fields):
        """Check a frame to a ghost: MARKED means that its ends are durable (D10)."""
        if kind == "MARKED" and fields["ok"]:
            said, ends = self.marks.get((comrade.writer, peer, fields["n"]), (0.0, []))
            for key, run in ends:
                if not covers(comrade, key):
                    self._check_durable(comrade, run, said)
                self.stored.add(run)

    def _check_durable(self, comrade, run, said):
        disks, here = self.durable.get(run, set()), comrade.host
        links, others = comrade.node.members.links, len(disks - {here.name})
        if here.name in disks:
            asked = [p for p in self.world.comrades() if p.node_id in links]
            is_late = self.world.t - said >= ALONE_S * CLOCKS or here.jumps > 0
            have_refused = all(p.host.disk.failed_at >= said for p in asked)
            is_enough = others >= 1 or is_late or have_refused
        else:
            is_enough = others >= max(1, min(2, len(links)))
        self.check(is_enough, "D10", "the end of %s is on %s", run, sorted(disks))

    def _on_forgotten(self, process, key):
        """Check that the ends in a record that a ghost has dropped are durable."""
        wiped_at = self.wiped_at.get(process.host.name, 0.0)
        for life in self.of_task.get(key, ()):
            is_own = life.host is process.host and life.begun >= wiped_at
            if is_own and (life.run, Phase.ENDED) in self.said:
                is_kept = life.run in self.stored or covers(process, key)
                self.check(is_kept, "D12", "the end of %s is forgotten", life.run)

    def _on_lost(self, process, run, value):
        """Check that a ghost's run is not declared lost too early (D12)."""
        ghost = self.ghosts.get(value.worker)
        if ghost is None or (run, value.inc) in self.lost:
            return
        self.lost.add((run, value.inc))
        t, name = self.world.t, ghost.host.name
        newest = [one for one in self.ghosts.values() if one.host is ghost.host][-1]
        have_jumped = process.host.jumps or ghost.host.jumps  # Timeouts end early.
        was_reset = t - self.reset_at.get(name, -RESET_S) < RESET_S
        if have_jumped or was_reset or newest is not ghost:  # A restart kills runs.
            return
        at, has_eof, is_clean, was_attached = self.deaths.get(ghost.writer, (0.0,) * 4)
        if has_eof:
            is_late = is_clean or t - at >= GONE_EOF_S * CLOCKS
            self.check(is_late, "D12", "%s is lost at %s's EOF", run, name)
            return
        place, component = self.where(ghost), process.node.members.component
        if place is not None and place[0].node_id in component:
            is_news = t - place[2] < GOSSIP_S or place[0].is_paused
            what = (run, name)
            self.check(is_news or ghost.is_paused, "D12", "%s: %s is heard", *what)
        self._check_silence(process, ghost, run, was_attached)

    def _check_silence(self, process, ghost, run, was_attached):
        """Check that the ghost was silent for 15 s, or 5 s longer without an EOF."""
        heard = self.heard.get((ghost.writer, process.writer))
        if heard is not None:
            at, by = heard
            component, t = process.node.members.component, self.world.t
            here = {p.writer for p in self.world.comrades() if p.node_id in component}
            is_silent = was_attached and self.relay_died.get(by, 0.0) < at
            silence = DEAD_S if by in here and is_silent else 0.0
            is_late = t - at >= (GONE_SILENT_S + silence) * CLOCKS
            self.check(is_late, "D12", "%s is lost after %.1f s", run, t - at)

    def settle(self):
        """Make the final checks on the survivors, once the cluster is quiet."""
        survivors = self.world.survivors()
        names = [process.host.name for process in survivors]
        for process in survivors:
            queue, name = process.node.queue, process.host.name
            self.check(not queue.malformed, "D9", "%s", queue.malformed)
            for what in REQUESTS:
                for key in self.promised[what]:  # Only a broken disk may have it.
                    has_it = any(self.kept[what][key].get(other) for other in names)
                    is_here = not has_it or knows(process, what, key)
                    self.check(is_here, "S1", "%s of %s at %s", what, key, name)
            for record in queue.records.values():
                for run, value in record.runs.items():
                    has_begun = run in self.lives
                    may_be = value.phase not in (Phase.STARTED, Phase.ENDED)
                    self.check(has_begun or may_be, "S2", "%s never began", run)
        late = [ticket for ticket, (p, _, _) in self.asked.items() if p in survivors]
        self.check(not late, "L8", "tickets %s never got an answer", late)
        for ghost in self.surviving_ghosts():
            for run, key in self.own.get(ghost.host.name, {}).items():
                for process in survivors:
                    value = runs_at(process, key).get(run)
                    is_told = value is not None and value.phase is Phase.ENDED
                    is_told = is_told or covers(process, key)
                    self.check(
                        is_told, "D12", "%s is not at %s", run, process.host.name
                    )
        alive = self.alive([*survivors, *self.surviving_ghosts()])
        self.check(not alive, "D13", "%s still run", [life.run for life in alive])
