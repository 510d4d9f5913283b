"""Which task is granted to which worker, and when.

Pure (D6). Only this module writes GRANTED, LOST and `given_up`, and only when the core
says that this node leads. It remembers nothing that would matter after a restart.
Whether a task may run on a worker is decided by the table in eligibility.py.

The policy:
1. Priority, turns, then age (waiting_groups.py). Smaller tasks may pass a big one
   that has no room; after PATIENCE_S a worker is kept free for it (backfill, as in
   Slurm). If it lacks only counted resources, only those are kept.
2. A task with large inputs goes only to a worker that has them. Among such tasks a
   worker prefers one that few others have, so that no transfer is wasted.
3. A slow or cold worker gets no task while others would finish sooner (end_times.py).
4. During a partition each side starts with its own share of the tasks.
5. A task that a worker refused is not offered to it for 1 s, then 2 s, and so on.
6. A task that failed goes to a worker where it has not failed, if there is one.
7. A worker that keeps failing a job which succeeds elsewhere gets few of its tasks
   (streaks.py), unless they were added there: those fail as in the caller's shell.
8. A task that lost its worker twice runs alone; after LOSSES_MAX it is given up. A
   direct run waits for its worker, and fails if that comes back as another process.
9. Short tasks are granted in ranges (ranges.py).

Void runs (verdicts.py) count for neither 6 nor 7. A suspect failure counts for 7, since
its home may be unable to check it, and for 6 once it is upheld.
"""

from __future__ import annotations

from itertools import islice, takewhile
from typing import Callable, Iterable, Iterator, Mapping, Sequence

from cluster.contents.inheritance import parents_of
from cluster.contents.inventory import Inventory
from cluster.frames import Ballot, Facts
from cluster.owner import NEVER
from cluster.scheduling.backlog import SCAN, Backlog, Matcher
from cluster.scheduling.capacity import Refusal, Runs, Worker
from cluster.scheduling.jobs import streaks
from cluster.scheduling.jobs.speeds import Speeds
from cluster.scheduling.rules.eligibility import (
    FAILING,
    FIT,
    HISTORY,
    INPUTS,
    ROOM,
    SPACE,
    SPEED,
    UNITS,
    asks_of,
)
from cluster.scheduling.rules.pairing import Pairing
from cluster.scheduling.rules.way_rules import lacks_earlier_result
from cluster.scheduling.timing import ranges
from cluster.scheduling.timing.end_times import EndTimes, is_open_ended
from cluster.scheduling.timing.precautions import Precautions
from cluster.scheduling.timing.spare_room import SpareRoom
from cluster.scheduling.waiting_groups import OwnerGroups, WaitingGroup, job_for_turns
from records.ended import HALF_WRITTEN
from records.keys import run_order
from records.record import (
    LIVING,
    SMALL_BYTES,
    UNFINISHED,
    Content,
    Phase,
    Record,
    Run,
    State,
)
from records.submitter import DIRECTORY_NAME
from records.ways import Way
from taskqueue import Queue

PATIENCE_S = 60.0  # how long a big task is overtaken, or a retry awaits a node
REFUSED_FIRST_S, REFUSED_MOST_S = 1.0, 600.0
LOSSES_MAX = 5  # attempts that lost their worker before a task is given up, as in Slurm
RUNS_MOST = 300  # of one task; each refusal adds one
CHOICES = 64  # tasks with their inputs at hand, among which a worker chooses

# The rules that a grant must pass. INPUTS is absent, because `_candidates` checks it.
FOR_A_GRANT = (*FIT, *HISTORY, *ROOM, SPEED)


class Scheduler(Backlog):
    """The backlog, the runs on each worker, and what a leader decides from them."""

    def __init__(self, queue: Queue, search: Matcher, inventory: Inventory) -> None:
        super().__init__(queue, search, inventory)
        self.runs: dict[str, Runs] = {}  # by writer, even of absent workers
        self.speeds = Speeds()
        self.room = SpareRoom(self)
        self.end_times = EndTimes(self)
        self.precautions = Precautions(self, self.end_times, self.room)
        # A task's key -> since when it has been overtaken.
        self.passed: dict[str, float] = {}
        # The latest worker that is not permanent. The next one will have its software.
        self.last_temporary: Worker | None = None
        # By digest: where copies are under way, which a busy node reports late.
        self.ordered: Mapping[str, Iterable[str]] = {}
        self.by_lasting_id: dict[str, Worker] = {}
        self._grants = 0  # counts run keys (D8)

    # --- following the queue and the nodes --------------------------------------------

    def on_change(
        self, record: Record, old: State | None, new: State | None, now: float
    ) -> None:
        """Follow one change of the queue."""
        for run_key, run in record.runs.items():
            runs = self._runs_of(run.worker)
            worker = self.workers.get(run.worker)
            if run.phase in LIVING and new is not None:
                if runs.add(run_key, record) and worker is not None:
                    worker.fresh.add(run_key)
            elif runs.remove(run_key) and worker is not None:
                worker.fresh.discard(run_key)
                self._on_run_over(worker, record, run, now)
            elif worker is not None and old is State.WAITING and new not in UNFINISHED:
                if run_key == record.telling_run():  # Its grant and end came together.
                    self._note_outcome(worker, record, run, now)
        self.follow(record, old, new)
        self.end_times.on_change(record, old, new, now)
        if new is not State.WAITING and (old is State.WAITING or new not in UNFINISHED):
            self._forget_waiting(record)

    def _runs_of(self, writer: str) -> Runs:
        if writer not in self.runs:
            self.runs[writer] = Runs()
        return self.runs[writer]

    def _on_run_over(
        self, worker: Worker, record: Record, run: Run, now: float
    ) -> None:
        ranges.note_end(worker, record, run)
        self._note_outcome(worker, record, run, now)
        if run.evidence.blame or run.evidence.missed or run.is_unstarted:
            return
        if run.phase is Phase.RETURNED and not run.is_sealed:
            # With many workers, refusals would otherwise use up RUNS_MOST in minutes.
            is_hopeless = len(record.runs) > RUNS_MOST / 6
            refusers = self.workers.values() if is_hopeless else [worker]
            for refuser in refusers:
                self._refuse(refuser, record.key, run.detail.get("why", ""), now)
        elif run.is_good and not is_open_ended(record):
            self.end_times.learn(worker, record, run, now)

    def _note_outcome(
        self, worker: Worker, record: Record, run: Run, now: float
    ) -> None:
        is_void = (run.evidence.blame and not run.is_suspect) or run.evidence.missed
        is_excused = is_void or record.deleted
        if run.phase is Phase.ENDED and not is_excused:
            is_own_failure = run.detail.get("exit") == record.needs.own_failure
            streaks.note_outcome(worker, record, run.is_good or is_own_failure, now)

    def _refuse(self, worker: Worker, key: str, why: str, now: float) -> None:
        earlier = worker.refused.get(key)
        delay = min(2 * earlier.delay, REFUSED_MOST_S) if earlier else REFUSED_FIRST_S
        worker.refused[key] = Refusal(now + delay, delay, why)

    def _forget_waiting(self, record: Record) -> None:
        """Drop what was remembered about a task while it waited."""
        self.passed.pop(record.key, None)
        for worker in self.workers.values():
            if record.state not in UNFINISHED:
                worker.refused.pop(record.key, None)
            if worker.kept_for == record.key:
                worker.kept_for = ""
            if worker.units_kept_for == record.key:
                worker.units_kept_for = ""

    def know(self, present: Mapping[str, tuple[Facts, str]]) -> None:
        """Learn the facts and the name of each worker that is present, by writer."""
        has_newcomer = not present.keys() <= self.workers.keys()
        self.workers = {w: one for w, one in self.workers.items() if w in present}
        self.runs = {w: r for w, r in self.runs.items() if w in present or r.each()}
        machines: dict[tuple[str, ...], list[Worker]] = {}
        private = {f["address"] for f, _ in present.values() if f["behind_nat"]}
        for writer, (facts, name) in present.items():
            worker = self.workers.get(writer)
            if worker is None:
                runs = self._runs_of(writer)
                worker = self.workers[writer] = Worker(writer, runs, facts, name)
                worker.reserved = self.peaks.reserved
                self.preferences.on_worker(worker)
            else:
                worker.know(facts, name)
            kept = self.queue.records.live.get(worker.kept_for)
            if kept is not None and not (worker.is_open and self.fits(worker, kept)):
                worker.kept_for = ""  # Another one may be kept free instead.
            if not worker.is_permanent and (
                worker.meets or self.last_temporary is None
            ):
                self.last_temporary = worker
            machine: tuple[str, ...] = (facts["address"], facts["name"])
            if not facts["whole"]:
                machine = (writer,)
            elif facts["address"] in private:  # Clones behind NAT have both in common.
                machine += (facts["site"],)
            worker.machine = machines.setdefault(machine, [])
            worker.machine.append(worker)
        self.by_lasting_id = {w.lasting_id: w for w in self.workers.values()}
        self.traces.hear([facts for facts, _ in present.values()])
        self.speeds.know({w.name: w.processor for w in self.workers.values()})
        self.end_times.on_workers()
        self._on_workers(has_newcomer)

    # --- picking ----------------------------------------------------------------------

    def fits(self, worker: Worker, record: Record) -> bool:
        """Return whether a worker could run a task if it were idle."""
        return Pairing(self, worker, record, 0.0).passes(FIT)  # None reads the time.

    def caller_of(self, record: Record) -> Worker | None:
        """Return a task's submitter, if it is connected."""
        submitter = record.needs.submitter
        return None if submitter is None else self.by_lasting_id.get(submitter.node)

    def trace_of(self, record: Record) -> Content | None:
        """Return the trace of a task's job, if a connected node has it."""
        trace = self.traces.of(record)
        if trace is None or trace.size <= SMALL_BYTES:
            return trace
        return trace if self.is_available(trace.digest) else None

    def pick(self, worker: Worker, now: float) -> Record | None:
        """Return the task that a worker should get now, if any."""
        record = self._first_of_all(worker, now)
        while record is not None and not self.is_unblocked(record):
            self.place(record)  # A task that it must wait for has appeared since.
            record = self._first_of_all(worker, now)
        return record

    def _first_of_all(self, worker: Worker, now: float) -> Record | None:
        """Return the task with the best rank of those that may go to a worker."""
        if worker.is_full():
            return None
        kept = self._kept_tasks(worker)
        rank = self.groups.rank
        found: list[Record] = []
        for bound, owner_groups in self.groups.owners_in_turn():
            if found and min(map(rank, found)) < bound:
                break
            record = self._first_of_owner(worker, owner_groups, now)
            if record is not None:
                found.append(record)
        if found:
            return min(found, key=rank)
        # The tasks for which the machine is kept free may not have their turn, but
        # nothing else is allowed to start.
        for task in kept:
            if task.group_shape:
                group = self.groups.by_shape[task.group_shape]
                record = self._first_for(worker, group, now)
                if record is not None:
                    return record
        return None

    def _first_of_owner(
        self, worker: Worker, owner_groups: OwnerGroups, now: float
    ) -> Record | None:
        best = None
        place = self.groups.place
        for bound, group in owner_groups:
            if best is not None and place(best) < bound:
                break
            kept = self._kept_tasks(worker)
            if not all(self._may_pass(group, task) for task in kept):
                break
            record = self._first_for(worker, group, now)
            if record is not None and (best is None or place(record) < place(best)):
                best = record
            elif record is None and self.preferences.is_looking_up(worker, group.first):
                break
        return best

    def _kept_tasks(self, worker: Worker) -> list[Record]:
        """Return the tasks for which a worker's machine is kept free."""
        tasks = []
        for neighbour in worker.machine:
            task = self._awaiting_room(neighbour.kept_for)
            if task is None:
                neighbour.kept_for = ""
            else:
                tasks.append(task)
        return tasks

    def _awaiting_room(self, key: str) -> Record | None:
        """Return the task with this key, if it waits only for room on a worker."""
        task = self.queue.records.live.get(key)
        is_ready = task and task.group_shape and not self.groups.is_at_limit(task)
        return task if is_ready else None

    def _may_pass(self, group: WaitingGroup, kept: Record) -> bool:
        """Return whether a group may use a machine that is kept free for a task."""
        first = group.first
        is_its_group = group.shape == kept.group_shape
        if is_its_group or first.needs.priority > kept.needs.priority:
            return True
        # Others would have the turn whenever a core is free, and starve its job.
        is_same_job = job_for_turns(first) == job_for_turns(kept)
        is_starving = not (is_same_job or self.groups.running(kept))
        return not is_starving and self.groups.is_before(first, kept)

    def _first_for(
        self, worker: Worker, group: WaitingGroup, now: float
    ) -> Record | None:
        """Return the first task of a group that may go to a worker."""
        held = self.end_times.held_jobs(worker, now)
        for record in self._candidates(worker, group, held, now):
            pairing = Pairing(self, worker, record, now)
            job = job_for_turns(record)
            if FAILING.forbids(pairing) and not streaks.may_try_again(worker, job, now):
                held.add(job)
                if held >= group.by_job.keys():
                    break
                continue
            rule = pairing.first_against(FOR_A_GRANT)
            if rule is None:
                return record
            if rule in UNITS:
                self._await_units(worker, record, now)
            elif rule in ROOM:
                self._keep_free_if_due(worker, record, now)
                if worker.kept_for == record.key:
                    break
            if rule.covers_job:
                held.add(job)
                self.end_times.hold(pairing)
            if rule.covers_group(pairing) or held >= group.by_job.keys():
                break
        return None

    def _candidates(
        self, worker: Worker, group: WaitingGroup, held: set[str], now: float
    ) -> Iterator[Record]:
        """Yield tasks of a group whose inputs a worker has, but none of `held` jobs."""
        if held >= group.by_job.keys():
            return
        if not group.shape.is_bulky:
            yield from islice(group.job_by_job(held), SCAN)
            return
        first = Pairing(self, worker, group.first, now)
        rule = first.first_against(FIT)
        if rule is None or not rule.covers_group(first):
            at_hand = self._with_inputs_here(worker, group, now)
            yield from (each for each in at_hand if job_for_turns(each) not in held)

    def _with_inputs_here(
        self, worker: Worker, group: WaitingGroup, now: float
    ) -> Iterator[Record]:
        """Yield tasks whose inputs a worker has: job by job, the least copied first."""
        inventory = self.inventory
        shape = group.shape
        versions = self.groups.version, inventory.version
        if worker.fruitless_scans.get(shape) == versions:
            return
        copied: list[tuple[tuple[int, int], int, Record]] = []
        has_any = False
        first_turn = self.groups.turn_of(group.first)
        for record in islice(group.upcoming(), SCAN):
            files = self.inputs.large_of(record)
            if record.needs.data.divisible:
                has_any = True  # The answer also depends on the worker's free space.
                if INPUTS.forbids(Pairing(self, worker, record, now)):
                    continue
            elif not inventory.has_all(worker.writer, files):
                continue
            has_any = True
            turn = self.groups.turn_of(record)
            copies = min(self._count_copies(file.digest) for file in files)
            if (copies == 1 and turn == first_turn) or record.key == worker.kept_for:
                yield record
            elif Pairing(self, worker, record, now).passes(HISTORY):
                copied.append((turn, copies, record))
                if len(copied) == CHOICES:
                    break
        if not has_any:
            current = {s: v for s, v in worker.fruitless_scans.items() if v == versions}
            worker.fruitless_scans = {**current, shape: versions}
        yield from (record for _, _, record in sorted(copied))

    def _count_copies(self, digest: str) -> int:
        return len({*self.inventory.places(digest).all, *self.ordered.get(digest, ())})

    def should_try_another(self, worker: Worker, record: Record, now: float) -> bool:
        """Return whether a task failed on a worker, and waits for a different one."""
        failed = self._failed_on(record) if record.runs or record.origin else ()
        if worker.writer not in failed:
            return False
        others = [w for w in self.workers.values() if w.writer not in failed]
        if not any(w.is_open and self.fits(w, record) for w in others):
            return False
        return now < self.passed.setdefault(record.key, now) + PATIENCE_S

    def _failed_on(self, record: Record) -> set[str]:
        """Return the workers on which a task, or an earlier try of it, has failed.

        If it has run out of disk space, those that have no more count too.
        """
        tries = [record]
        if record.origin:
            keys = self.tries_of([record.origin])
            tries = list(filter(None, map(self.queue.records.get, keys)))
        runs = (r for one in tries for r in one.runs.values() if not one.is_excused(r))
        failed = {r.worker for r in runs if r.phase is Phase.ENDED and not r.is_good}
        return failed.union(
            worker.writer
            for shortage in record.shortages()
            for worker in self.workers.values()
            if worker.lasting_id == shortage.filled or worker.free_disk <= shortage.room
        )

    def is_failing(self, worker: Worker, record: Record | None = None) -> bool:
        """Return whether a worker keeps failing a job that succeeds elsewhere.

        That is a task's job, or else the one of the worker's last run.
        """
        job = job_for_turns(record) if record else ["", *worker.outcomes][-1]
        return streaks.has_streak(worker, job) and any(
            streaks.does_better(other, worker, job, job in self.queue.labels)
            and (record is None or self.fits(other, record))
            for other in self.workers.values()
        )

    def _keep_free_if_due(self, worker: Worker, record: Record, now: float) -> None:
        """Keep a worker free for a task that has been overtaken for long enough."""
        key = record.key
        since = self.passed.setdefault(record.key, now)
        if not any(w.runs for w in worker.machine):  # Other programs use its room.
            if worker.kept_for == key:
                worker.kept_for = ""
                self.passed[key] = now
        elif now - since >= PATIENCE_S and not self._runs_sibling(worker, record):
            if all(w.kept_for != key for w in self.workers.values()):
                worker.kept_for = key

    def _runs_sibling(self, worker: Worker, record: Record) -> bool:
        """Return whether a worker runs a task of the same job and size as this one.

        Its end will leave room for this task, so the worker need not be kept free.
        """
        if not record.label or record.is_alone():
            return False
        siblings = (task for task in worker.runs.values() if task.label == record.label)
        return any(asks_of(task) == asks_of(record) for task in siblings)

    def _await_units(self, worker: Worker, record: Record, now: float) -> None:
        """Keep counted resources for a task that needs several, and is overtaken."""
        if sum(count for _, count in record.needs.resources) == 1:
            return
        is_due = now - self.passed.setdefault(record.key, now) >= PATIENCE_S
        if is_due and self.heir_of_units(worker, now) is None:
            worker.units_kept_for = record.key

    def heir_of_units(self, worker: Worker, now: float) -> Record | None:
        """Return the task for which a worker's counted resources are kept."""
        task = self._awaiting_room(worker.units_kept_for)
        if task is None:
            return None
        rules = (*FIT, *HISTORY) if worker.runs else (*FIT, *HISTORY, *SPACE)
        return task if Pairing(self, worker, task, now).passes(rules) else None

    def most_memory_for(self, record: Record) -> int:
        """Return the memory of the largest permanent worker that could run a task."""
        own = (w for w in self.workers.values() if w.is_open and w.is_permanent)
        return max((w.memory for w in own if self.fits(w, record)), default=0)

    # --- speeds -----------------------------------------------------------------------

    def speed_of(self, worker: Worker, now: float) -> float:
        """Return the speed of one of a worker's cores. Only ratios have a meaning."""
        return 1 / self.speeds.pace(worker.name, now)

    def is_outpaced(self, pairing: Pairing) -> bool:
        """Return whether a job ends sooner if a worker does not start a task now."""
        return self.end_times.is_outpaced(pairing)

    # --- what a leader decides --------------------------------------------------------

    def decide(
        self, now: float, is_gone: Callable[[str], bool], ballot: Ballot
    ) -> None:
        """Declare the runs of gone workers lost; grant tasks, to the idlest first."""
        busy = [writer for writer, runs in self.runs.items() if runs or runs.copies]
        for writer in filter(is_gone, busy):
            self.lose(writer)
        self.end_times.review_at = NEVER
        free = list(self.workers.values()) if self.ready else []
        while free and self.ready:
            free = [worker for worker in free if not worker.is_full()]
            if len(free) > 1:
                free.sort(key=lambda w: (-w.free().cores, w.name, w.writer))
            free = [worker for worker in free if self._serve(worker, now, ballot)]

    def lose(self, writer: str) -> None:
        """Declare all runs of a process lost."""
        for run_key, record in self._runs_of(writer).each():
            run = record.runs.get(run_key)  # A misbehaving peer may have replaced it.
            if run is not None and run.phase in LIVING:
                if record.is_raced and not run.original:
                    self.queue.change(record.key, "lost_attempt", run_order(run_key)[0])
                self.queue.advance(record.key, run_key, Phase.LOST)

    def _serve(self, worker: Worker, now: float, ballot: Ballot) -> bool:
        """Grant a worker its next task, or fail it; return whether there was one."""
        record = self.pick(worker, now)
        if record is None:
            return False
        head = Pairing(self, worker, record, now)
        cause = self._why_hopeless(head)
        if cause:
            self.queue.change(record.key, "given_up", cause)
        else:
            self.grant([record, *self._followers(head)], worker, now, ballot)
        return True

    def _why_hopeless(self, pairing: Pairing) -> str:
        """Return why a task fails now that its turn has come, or ''."""
        record = pairing.record
        if len(record.runs) >= RUNS_MOST:
            return "handed back too often"
        if any(r.worker != pairing.worker.writer for r in record.lost_direct_runs()):
            return "its node stopped" + HALF_WRITTEN
        if len(record.attempts(Phase.LOST)) >= LOSSES_MAX:
            return f"lost its node {LOSSES_MAX} times"
        return lacks_earlier_result(pairing)

    def _followers(self, head: Pairing) -> list[Record]:
        """Return the tasks that a worker should get in one range with a task."""
        count = ranges.length_for(head) - 1
        record = head.record
        shape = record.group_shape
        if not count or head.choice.way is Way.DIRECT:
            return []
        if shape is None or self.is_failing(head.worker, record):
            return []
        if record.label in self.disks.results:  # There may be room for only one more.
            return []
        group = self.groups.by_shape[shape]
        tasks: Iterable[Record] = group.by_job[job_for_turns(record)].tasks
        if group.shape.is_bulky:
            tasks = self._with_inputs_here(head.worker, group, head.now)
        return ranges.followers(head, takewhile(self.is_unblocked, tasks), count)

    def grant(
        self,
        tasks: Sequence[Record],
        worker: Worker,
        now: float,
        ballot: Ballot,
        original: str = "",
    ) -> None:
        """Add a run of a task, or a range. A second copy names its `original`."""
        terms = self._terms(worker, tasks[0], now)
        role: dict[str, object] = {"original": original} if original else {}
        if original and not tasks[0].needs.race:
            role["sealed"] = True
        if tasks[1:]:
            role["leads"] = ranges.work_s(Pairing(self, worker, tasks[0], now))
        first = self._add_run(tasks[0], worker, ballot, {**terms, **role})
        for record in tasks[1:]:
            self._add_run(record, worker, ballot, {**terms, "behind": first})

    def _add_run(
        self, record: Record, worker: Worker, ballot: Ballot, terms: dict[str, object]
    ) -> str:
        attempt = record.next_attempt()
        original = str(terms.get("original", ""))
        if original:
            attempt = run_order(original)[0]
        inherited = self.chains.inheritance(parents_of(record)).results
        if inherited:
            terms["inherits"] = len(inherited)
        self._grants += 1
        run_key = "%d.%d.%s.%d" % (attempt, ballot.term, ballot.writer, self._grants)
        self.queue.grant(record.key, run_key, worker.writer, worker.name, **terms)
        return run_key

    def _terms(self, worker: Worker, record: Record, now: float) -> dict[str, object]:
        """Return what a grant says about the way to run; a ghost could not know it."""
        way = Pairing(self, worker, record, now).choice.way
        if way is Way.DIRECT:
            return {"way": way.value}
        if not worker.is_trusted:
            return {}
        caller = self.caller_of(record)
        terms: dict[str, object] = {} if caller is None else {"caller": caller.node_id}
        if record.needs.file(DIRECTORY_NAME) is None:
            return terms
        trace = self.trace_of(record)
        if way is not Way.PLAIN:
            terms["way"] = way.value
            if trace is not None:
                terms["trace"] = trace
        if way not in (Way.PLAIN, Way.LOCAL):
            most = self.precautions.trace_bytes(record, worker, now)
            if most:
                terms.update(
                    {"safety": True} if most == NEVER else {"budget": int(most)}
                )
        return terms
