"""What one process, a comrade or a ghost, offers to tasks, and what it runs.

Pure (D6). Only this module writes STARTED, RETURNED and ENDED, and only for the runs of
its own process.

`look` compares what the records say about this process's runs with what runs here. A
GRANTED run is started once its files are here, or handed back. A run that was declared
LOST is refuted by raising its incarnation, as in SWIM (Das, Gupta and Motivala, 2002).
A run that is no longer wanted is killed. What the sandbox reports becomes the run's
next phase.

D2   A run starts once, from GRANTED, on the worker that it was granted to. If this
     process granted it, it starts when another comrade knows of it; a routine one,
     when it has been sent there.
     A direct run starts only once this node's disk has it, and is stopped for no other.
D3   A worker that sees a smaller or a direct run of its task STARTED stops its own.
D4   A grant is handed back if its term is old, if the task runs elsewhere, or if no
     core is free: its leader did not know what this node knows.
D13  RETURNED and ENDED are written when the run is gone, not when it is told to stop.

The runs of a range (scheduling/timing/ranges.py) take the room of one. The sandbox
gives each its turn. One that was declared LOST is not refuted, since it may never have
started. A *cancelled* task is deleted here, unless its run turns out to have ended by
itself.

rival_runs.py has the rules for second copies. A leader grants tasks as if there were no
sealed copies, so a grant may have to wait here until one has been killed.
"""

from __future__ import annotations

from collections import deque
from typing import Callable, Iterable, Mapping, Sequence

from cluster.effects import Check, Kill, Start, Want
from cluster.frames import Offer, Processor, clipped
from cluster.owner import Owner
from cluster.replication.persistence import OnWritten
from cluster.scheduling.jobs.verdicts import RunDecision, verdict_on
from cluster.working import rival_runs
from cluster.working.rival_runs import SUPERFLUOUS, unwanted
from conditions import Condition
from records import node_properties
from records.compat import NamedTuple
from records.ended import (
    DELETED,
    HALF_WRITTEN,
    HANDED_BACK,
    OUT_OF_MEMORY,
    OUTRUN,
    TAKEN_BACK,
    Ended,
)
from records.keys import run_order
from records.needs import NO_NEEDS, File
from records.record import LIVING, UNFINISHED, Detail, Phase, Record, Run
from records.submitter import SIDE_BY_SIDE, VARIABLES_NAME
from records.ways import Way, way_of
from taskqueue import Queue

KILL_GRACE_S = 5.0  # between TERM and KILL (D13)
STOP_GRACE_S = 1.0  # the same when the node stops, which may take 2 s in all
FILE_S = 5.0  # grants wait this long in all for an input that is not here
AWAITED_MAX = 100  # inputs that take longer, and that the leader is told about
FOUND_S = 1.0  # while tasks wait, this machine is measured this often
FULL_S = 4.0  # ... plus this, while it could start none of them
MUCH_MEMORY = 64 << 20  # a task that frees this much causes a measurement at once
SIZE_STEP = 1 << 20  # free space is rounded to this, or it would change all the time
SIZE_DRIFT = 0.005  # ... and is gossiped again once it has changed by this share
PROVEN_MAX = 8  # jobs that are remembered to have succeeded here

# Why a run was stopped or handed back, besides DELETED and HANDED_BACK.
DUPLICATE = "a duplicate: the same task started earlier on another node"
SUSPENDED = "its node was suspended or overloaded for a while"
STALE = "granted by a leader of an older term"
ELSEWHERE = "granted by a leader that did not know of another run"
NO_ROOM = "granted by a leader that did not know what runs there"
RANGE_LOST = "its range was taken for lost"
NO_FILE = "an input file has not arrived yet"
UNSAVED = "a direct run must be on the node's disk first: "

# The fields of Ended that Detail omits.
UNRECORDED = ("run", "void")


class Identity(NamedTuple):
    """Who a process is. `node_id` lasts; `writer` is drawn at every start."""

    node_id: str
    writer: str
    name: str
    address: str
    starts: int = 1  # how often this node has started
    cores: int = 1  # the cores that it offers
    memory: int = 0  # bytes
    tags: Sequence[str] = ()
    is_whole: bool = False  # it offers the whole machine
    version: str = ""  # of the program
    lasting_id: str = ""  # by default its node id; a ghost's outlasts its processes
    architecture: str = ""
    system: str = ""
    user: str = "user"
    viewless: str = "it has no views"  # why it cannot mount views, or ''
    site: str = ""
    resources: Mapping[str, int] = {}
    processor: Processor = Processor()
    is_diskless: bool = False
    reserve: int = 0  # see Offer


class RunKeeper:
    """One process's offer and its runs.

    `files` holds the digests in this node's store. `is_shared(key, is_routine)` returns
    whether another comrade knows of a task's newest grant. For a routine run it is
    enough that the grant has been sent. `save(keys, then)` writes tasks to the disk.
    """

    def __init__(
        self,
        queue: Queue,
        me: Identity,
        files: set[str],
        is_shared: Callable[[str, bool], bool],
        save: Callable[[Iterable[str], OnWritten], None],
        owner: Owner,
    ) -> None:
        self._queue = queue
        self._save = save
        self._is_shared = is_shared
        self._owner = owner
        self.writer = me.writer
        self.files = files
        self.given_tags = clipped(me.tags)  # its tags, without the architecture
        self.offer = _first_offer(me, self.given_tags)
        self.mine: dict[str, str] = {}  # what runs here: run key -> task key
        self.ranges: dict[str, set[str]] = {}  # a range's first run -> its runs here
        self._range_of: dict[str, str] = {}
        self.killed: dict[str, str] = {}  # runs that are being stopped -> why
        self._sealed: dict[str, None] = {}  # its sealed copies, the youngest last
        self.failed: set[str] = set()  # runs whose files the sandbox is collecting
        self.term = 0  # grants of lower terms are stale
        self.is_stopping = False
        self.hindrance = ""  # why the grants received so far must not start
        self.changed: set[str] = set()  # tasks for the next `look`
        # Tasks whose grants have yet to reach another comrade, and if they are routine.
        self.unshared: dict[str, bool] = {}
        self.is_measured = False  # Until then, it offers no disk space.
        self.check_at = 0.0  # when the last measurement of this machine expires
        # A resource and an index -> the last run that had it.
        self._holders: dict[tuple[str, int], str] = {}
        # The labels of the latest jobs that have succeeded here.
        self._proven_jobs: deque[str] = deque(maxlen=PROVEN_MAX)
        self._troubles: dict[str, str] = {}  # a disk -> how it fails, or ''
        self._lacked: dict[str, float] = {}  # digest -> when a grant first needed it
        # A direct grant -> the error of its write, or ''; None until that is answered.
        self._saved: dict[str, str | None] = {}
        self._asked: frozenset[str] | None = None  # the conditions of a pending Check
        self._checked: frozenset[str] = frozenset()  # the conditions of the last Check

    # --- this machine -----------------------------------------------------------------

    def tag(self, add: Iterable[str] = (), remove: Iterable[str] = ()) -> None:
        """Add and remove tags of this node."""
        self.given_tags = clipped({*self.given_tags, *add} - {*remove})
        self.offer["tags"] = _with_architecture(
            self.given_tags, self.offer["architecture"]
        )
        self.check_at = 0.0

    def on_disk(self, trouble: str, which: str) -> None:
        """Learn how one of this node's disks fails, or that it works again ('')."""
        self._troubles[which] = trouble
        self.offer["stuck"] = max(self._troubles.values())
        self.check_at = 0.0

    def is_full(self) -> bool:
        """Return whether each core has a task that gives way to no other."""
        return len(self.ranges) - len(self._sealed) >= self.offer["cores"]

    def check(self, wanted: Iterable[Condition]) -> None:
        """Measure this machine if the last result is old or lacks a condition."""
        wanted = frozenset(wanted)
        due_at = self.check_at
        if due_at and self.is_full() and not wanted:
            due_at += FULL_S
        is_old = not wanted <= self._checked or self._owner.is_due(due_at)
        if self._asked is None and is_old:
            self._asked = wanted
            self.check_at = self._owner.now + FOUND_S
            self._owner.emit(Check(clipped(wanted)))

    def on_found(
        self,
        holds: Iterable[str],
        memory: int | None,
        disk: int,
        state: int | None = None,
    ) -> None:
        """Learn which conditions hold here, and what is free (None: all memory)."""
        self._checked = self._asked or frozenset()
        self._asked = None
        self.is_measured = True
        self._owner.turn_by(self._owner.now)
        self.offer["holds"] = clipped(holds)
        tasks = filter(None, map(self._queue.records.get, self.mine.values()))
        if memory is not None:  # A leader counts reserved memory until it gets news.
            is_reserved = any(task.needs.memory for task in tasks)
            before = 0 if is_reserved else self.offer["free_memory"] or 0
            memory = _steady(memory, before)
        self.offer["free_memory"] = memory
        self.offer["free_disk"] = _steady(disk, self.offer["free_disk"])
        state = disk if state is None else state  # It is on the same disk.
        self.offer["free_state"] = _steady(state, self.offer["free_state"])

    # --- starting and stopping runs, as the records say -------------------------------

    def look(self) -> None:
        """Act on the records that changed, and on the grants that wait to start."""
        records = self._queue.records
        for digest in self.files.intersection(self._lacked):
            self.stop_awaiting(digest)
        keys = self._take_due()
        gone = {key for key in keys if key not in records}
        for record in filter(None, map(records.get, keys)):
            for run_key, run in sorted(record.runs.items()):
                if run_key in self.mine:
                    self._look_at_own(record, run_key)
                elif run.worker == self.writer and run.phase is Phase.GRANTED:
                    self._look_at_grant(record, run_key)
        if gone:
            purged_runs = [run_key for run_key, key in self.mine.items() if key in gone]
            for run_key in purged_runs:
                self.kill(run_key, SUPERFLUOUS, KILL_GRACE_S)
        if self.offer["paused"] or self.offer["draining"] or self.offer["stuck"]:
            for run_key in self._giving_way():
                self.kill(run_key, rival_runs.WITHDRAWN, 0.0)
        self.hindrance = HANDED_BACK if self.is_stopping else ""

    def _take_due(self) -> list[str]:
        """Return the tasks that have changed, or whose grants need wait no longer."""
        is_closed = self.offer["paused"] or self.offer["stuck"] or self.hindrance
        for key, is_routine in self.unshared.items():
            if is_closed or self._is_shared(key, is_routine):
                self.changed.add(key)
        keys = sorted(self.changed)
        self.changed = set()
        for key in keys:
            self.unshared.pop(key, None)
        return keys

    def stop_awaiting(self, digest: str) -> None:
        """Forget that an input was missing: it has arrived, or is not needed."""
        if self._lacked.pop(digest, None) is not None:
            self.offer["awaits"] = [d for d in self.offer["awaits"] if d != digest]
            self._owner.turn_by(self._owner.now)

    def _look_at_own(self, record: Record, run_key: str) -> None:
        """Refute the loss of a run that is here, or kill it if it is unwanted."""
        run = record.runs[run_key]
        is_given_up = run.phase is Phase.LOST and run.is_in_range
        if run.phase is Phase.LOST and not is_given_up:
            self._advance(record.key, run_key, Phase.STARTED)
        why = unwanted(record, run_key) or (RANGE_LOST if is_given_up else "")
        if rival_runs.is_duplicate(record, run_key):
            why = why or DUPLICATE
        if rival_runs.must_finish(run, why):
            return
        if why and not (why == OUTRUN and run_key in self.failed):
            is_abrupt = rival_runs.ends_unnoticed(record, run_key, why)
            self.kill(run_key, why, 0.0 if is_abrupt else KILL_GRACE_S)
            if is_abrupt and self.killed[run_key] == OUTRUN:
                # The copy counts at once, since a slow machine is slow to clean up too.
                self._queue.change(record.key, "lost_attempt", run_order(run_key)[0])

    def _look_at_grant(self, record: Record, run_key: str) -> None:
        """Start a run, hand its grant back, or leave it for the next turn."""
        attempt, _, leader, _ = run_order(run_key)
        is_follower = record.range_of(run_key) in self.ranges
        copies = [] if record.runs[run_key].is_sealed else self._giving_way()
        why = self._why_outdated(record, run_key)
        if not (why or is_follower or self._has_room(record, without=copies)):
            why = NO_ROOM
        why = why or self.hindrance or self.offer["stuck"] or self.offer["paused"]
        why = why or unwanted(record, run_key) or self._saved.get(run_key) or ""
        lacked = [file for file in record.needs.files if file.digest not in self.files]
        if lacked and way_of(record.runs[run_key].detail) is not Way.PLAIN:
            lacked = [f for f in lacked if f.digest not in record.needs.data.divisible]
        if not node_properties.is_trusted(self.offer):  # It gets no variables.
            lacked = [file for file in lacked if file.name != VARIABLES_NAME]
        source = record.needs.keeper and record.caller_for(run_key)
        if lacked and not why and self._await_files(lacked, source):
            why = NO_FILE
        if why:
            self._saved.pop(run_key, None)
            self._advance(record.key, run_key, Phase.RETURNED, why=why)
        elif self._awaits_disk(record, run_key):
            self.changed.add(record.key)
        elif lacked:
            self.changed.add(record.key)
        elif leader == self.writer and self._awaits_peer(record):
            self.unshared[record.key] = self.is_routine(record)
        elif not is_follower and self._displaces(record, copies):
            self.changed.add(record.key)
        else:
            self._start(record, run_key, attempt)

    def _why_outdated(self, record: Record, run_key: str) -> str:
        """Say what the leader of a grant did not know, or return ''."""
        if run_order(run_key)[1] < self.term:
            return STALE
        is_second = rival_runs.runs_elsewhere(record, run_key)
        is_second = is_second or self._would_repeat_direct(record, run_key)
        return ELSEWHERE if is_second else ""

    def _would_repeat_direct(self, record: Record, run_key: str) -> bool:
        """Return whether a direct run may have used up the attempt of a grant.

        A run of this process that is neither here nor over has never started.
        """
        attempt = run_order(run_key)[0]
        for key, run in record.runs.items():
            if not run.is_direct or run.phase is Phase.RETURNED or key == run_key:
                continue
            if run.phase is Phase.ENDED:
                if run_order(key)[0] >= attempt:
                    return True
            elif key in self.mine or run.worker != self.writer:
                return True
        return False

    def _awaits_disk(self, record: Record, run_key: str) -> bool:
        """Have a direct grant written; return whether that is still under way.

        After a crash, only this disk is sure to know that the run may have begun.
        """

        def on_written(error: str) -> None:
            if run_key in self._saved:
                self._saved[run_key] = error and UNSAVED + error
                self._owner.turn_by(self._owner.now)

        if not record.runs[run_key].is_direct:
            return False
        if run_key not in self._saved:
            self._saved[run_key] = None
            self._save([record.key], on_written)
        return self._saved[run_key] is None

    def direct_tasks(self) -> list[Record]:
        """Return the tasks that run directly here."""
        tasks = (
            (key, self._queue.records.get(task)) for key, task in self.mine.items()
        )
        return [task for key, task in tasks if task and task.runs[key].is_direct]

    def _shares_turn(self, record: Record) -> bool:
        """Return whether a direct run would overlap one that its job must end first."""
        submitter = record.needs.submitter
        if not any([run.is_direct for run in record.runs.values()]):
            return False
        if not record.label or (submitter and submitter.direct == SIDE_BY_SIDE):
            return False
        return any(task.label == record.label for task in self.direct_tasks())

    def _start(self, record: Record, run_key: str, attempt: int) -> None:
        if record.runs[run_key].is_sealed:
            self._sealed[run_key] = None
        self._saved.pop(run_key, None)
        self.mine[run_key] = record.key
        first = self._range_of[run_key] = record.range_of(run_key)
        self.ranges.setdefault(first, set()).add(run_key)
        units = self._take_units(record, run_key)
        self._owner.emit(Start(run_key, record, attempt, units))

    def _giving_way(self) -> list[str]:
        """Return the sealed copies here that are killed if a task needs their room."""
        tasks = ((key, self._queue.records.get(self.mine[key])) for key in self._sealed)
        return [key for key, task in tasks if task and task.gives_way(task.runs[key])]

    def _displaces(self, record: Record, copies: list[str]) -> bool:
        """Kill a sealed copy if a task lacks room; return whether it has to wait."""
        if not copies:
            return False
        tasks = filter(None, map(self._queue.records.get, self.mine.values()))
        memory = self.offer["memory"] - sum([task.needs.memory for task in tasks])
        if self.offer["free_memory"] is not None:
            memory = min(memory, self.offer["free_memory"])
        if self._has_room(record, without=()) and record.needs.memory <= max(memory, 0):
            return False
        if self.killed.keys().isdisjoint(copies):
            self.kill(copies[-1], rival_runs.DISPLACED, 0.0)
        return True

    def _awaits_peer(self, record: Record) -> bool:
        """Return whether a grant has yet to reach another comrade (D2)."""
        return not self._is_shared(record.key, self.is_routine(record))

    def is_routine(self, record: Record) -> bool:
        """Return whether a task's run may go uncounted, should this machine crash.

        It is the first run of a task that may repeat, and writes only to a workspace.
        A task of its job has succeeded here, so it is unlikely to be the cause.
        """
        submitter = record.needs.submitter
        if not (submitter and submitter.may_repeat and record.needs.has_workspace):
            return False
        tried = sum([not run.is_unstarted for run in record.runs.values()])
        is_direct = any([run.is_direct for run in record.runs.values()])
        return tried == 1 and not is_direct and record.label in self._proven_jobs

    def _free_units(self, name: str) -> list[int]:
        indices = range(self.offer["resources"].get(name, 0))
        return [i for i in indices if self._holders.get((name, i)) not in self.mine]

    def _take_units(self, record: Record, run_key: str) -> dict[str, list[int]]:
        units = {name: self._free_units(name)[:n] for name, n in record.needs.resources}
        for name, indices in units.items():
            self._holders.update({(name, index): run_key for index in indices})
        return units

    def _await_files(self, lacked: list[File], source: str) -> bool:
        """Ask for inputs; return whether they are late, and tell the leader if so."""
        for file in lacked:
            if file.digest not in self._lacked:
                self._lacked[file.digest] = self._owner.now
                self._owner.emit(Want(file.digest, file.size, source, True))
        is_due = self._owner.is_due
        late = [file for file in lacked if is_due(self._lacked[file.digest] + FILE_S)]
        if late:
            slowest = max(reversed(late), key=lambda file: file.size)
            self.offer["awaits"] = [slowest.digest, *self.offer["awaits"]][:AWAITED_MAX]
        return bool(late)

    def _has_room(self, record: Record, without: Sequence[str]) -> bool:
        records = self._queue.records
        ranges = (runs for first, runs in self.ranges.items() if first not in without)
        keys = [self.mine[next(iter(runs))] for runs in ranges]
        running = [records[key] for key in keys if key in records]
        if len(running) < len(keys):
            return False  # A purged task is still stopping, and its size is unknown.
        if any(len(self._free_units(name)) < n for name, n in record.needs.resources):
            return False
        if self._shares_turn(record):
            return False
        together = [record, *running]
        if running and any(task.is_alone() for task in together):
            return False
        return sum(task.needs.cores for task in together) <= self.offer["cores"]

    def kill(self, run_key: str, why: str, grace_s: float) -> None:
        """Stop a run. It keeps its first reason, but a stopping node hurries it."""
        earlier = self.killed.get(run_key)
        if earlier is None or (why == HANDED_BACK and earlier != HANDED_BACK):
            self.killed[run_key] = earlier or why
            self._owner.emit(Kill(run_key, why, grace_s))

    def take_back(self, run_keys: Iterable[str]) -> None:
        """Requeue those of these runs that have still done little but wait."""
        for run_key in run_keys:
            if run_key in self.mine and run_key in self.offer["waits"]:
                self.kill(run_key, TAKEN_BACK, 0.0)

    def commit_to(self, run_key: str) -> bool:
        """Let no sealed copy replace a run; return False if it is too late for that."""
        record = self._queue.records.get(self.mine.get(run_key, ""))
        if record is None or self.killed.get(run_key) == OUTRUN:
            return False
        copies = (
            r for r in record.rivals(run_key) if r.is_sealed and r.phase in LIVING
        )
        if not all(map(record.is_reserve, copies)):  # This run was taken for lost.
            return False
        needs = record.needs
        detail = record.runs[run_key].detail
        is_replaceable = needs.allows_copies and way_of(detail) is not Way.LOCAL
        if is_replaceable and not needs.race and "printed" not in detail:
            self._queue.amend(record.key, run_key, printed=True)
            self._owner.turn_by(self._owner.now)
        return True

    def stop(self) -> None:
        """Hand back all runs, and take no more."""
        self.is_stopping = True
        self.hindrance = HANDED_BACK
        self.hand_back()

    def hand_back(self) -> None:
        """Drain, and requeue the tasks that run here."""
        self.offer["draining"] = True
        for run_key in list(self.mine):
            self.kill(run_key, HANDED_BACK, STOP_GRACE_S)

    # --- what the sandbox reports -----------------------------------------------------

    def on_started(self, run_key: str, at: float) -> None:
        """Learn that a run started, at that wall-clock time."""
        self._advance(self.mine[run_key], run_key, Phase.STARTED, at=at)

    def on_refused(self, run_key: str, why: str) -> None:
        """Learn that a run cannot start here, for want of conditions, room or files."""
        self.check_at = 0.0
        why = self.killed.pop(run_key, why)
        self._advance(self._let_go(run_key), run_key, Phase.RETURNED, why=why)

    def on_unstarted(self, run_key: str) -> None:
        """Learn that a range has ended before the turn of one of its runs."""
        if run_key in self.killed:
            self.on_refused(run_key, "")
        else:
            self._advance(self._let_go(run_key), run_key, Phase.RETURNED)

    def _let_go(self, run_key: str) -> str:
        """Forget one of our runs; return the key of its task."""
        self._sealed.pop(run_key, None)
        self.failed.discard(run_key)
        first = self._range_of.pop(run_key)
        self.ranges[first].remove(run_key)
        if not self.ranges[first]:
            del self.ranges[first]
        return self.mine.pop(run_key)

    def on_ended(self, end: Ended) -> None:
        """Learn that a run is over: ENDED, or RETURNED if it is void or was stopped."""
        key = self._let_go(end.run)
        record = self._queue.records.get(key)
        self._on_freed(
            max(record.needs.memory, end.peak or 0) if record else MUCH_MEMORY
        )
        why = self.killed.pop(end.run, "")
        if record and record.cancelled and (end.cause == DELETED or end.void):
            self._queue.change(key, "deleted", True)
        needs = record.needs if record and why != DELETED else NO_NEEDS
        run = record.runs.get(end.run) if record else None
        grant = run.detail if run else Detail()
        has_succeeded = end.exit == 0 and not end.cause  # before TERM reached it
        verdict = verdict_on(end, needs, self.offer, grant)
        if run and run.is_direct and not (has_succeeded or end.void or why == DELETED):
            verdict = _cut_off(end, why)
            why = ""  # It is never requeued.
        evidence = verdict.evidence.stored()
        if record and rival_runs.is_dropped(record, end, why):
            self._advance(key, end.run, Phase.RETURNED, **rival_runs.dropping(end, why))
        elif verdict.is_repeated:
            why = verdict.evidence.reason
            self._advance(key, end.run, Phase.RETURNED, why=why, **evidence)
        elif why and why != DELETED and not (has_succeeded or end.void):
            self._advance(key, end.run, Phase.RETURNED, why=why)
        elif (
            record and run and not has_succeeded and rival_runs.defers(record, end.run)
        ):
            how = verdict.cause or end.cause or f"exit {end.exit}"
            why = why or f"it failed ({how}) while another copy ran"
            self._advance(key, end.run, Phase.RETURNED, why=why)
        elif record and run and not why and _deserves_more_memory(record, run, end):
            why = "it ran out of memory"
            peak = end.peak or 0
            self._advance(
                key, end.run, Phase.RETURNED, why=why, void=why, oom=True, peak=peak
            )
        else:
            if (
                has_succeeded
                and record
                and record.label not in ("", *self._proven_jobs)
            ):
                self._proven_jobs.append(record.label)
            if verdict.cause:
                end = end._replace(cause=verdict.cause, exit=verdict.exit or end.exit)
            detail = self._detail_of(end, record)
            self._advance(key, end.run, Phase.ENDED, **detail, **evidence)

    def _detail_of(self, end: Ended, record: Record | None) -> dict[str, object]:
        fields = zip(end._fields, end)
        detail: dict[str, object] = {
            k: v for k, v in fields if v is not None and k not in UNRECORDED
        }
        if record and record.needs.is_from(self.offer["lasting_id"]):
            detail["home"] = True
        return detail

    def _on_freed(self, memory: int) -> None:
        if self._checked or memory >= MUCH_MEMORY:  # A run may make a condition true.
            self.check_at = 0.0

    def _advance(self, key: str, run_key: str, phase: Phase, **detail: object) -> None:
        """Record the next phase of one of our runs, unless its task is purged."""
        self._owner.turn_by(self._owner.now)
        record = self._queue.records.get(key)
        if record is not None and run_key in record.runs:
            self._queue.advance(key, run_key, phase, **detail)
            if record.cancelled and self._queue.records[key].state in UNFINISHED:
                self._queue.change(key, "deleted", True)


def _first_offer(me: Identity, tags: list[str]) -> Offer:
    return Offer(
        name=me.name,
        address=me.address,
        behind_nat=False,
        version=me.version,
        cores=me.cores,
        memory=me.memory,
        free_memory=None,
        free_disk=0,
        free_state=0,
        disk_faults=[],
        reserve=me.reserve,
        holds=[],
        meets={},
        tags=_with_architecture(tags, me.architecture),
        awaits=[],
        draining=False,
        paused="",
        lease=0,
        diskless=me.is_diskless,
        stuck="",
        whole=me.is_whole,
        lasting_id=me.lasting_id or me.node_id,
        architecture=me.architecture,
        system=me.system,
        user=me.user,
        viewless=me.viewless,
        site=me.site,
        packs={},
        traces=[],
        resources=me.resources,
        fetching=[],
        fetched=0,
        waits={},
        resting=[],
        securing=False,
        attended=[],
        growing=[],
        processor=me.processor,
        round_trip=0.0,
        rates={},
    )


def _with_architecture(tags: list[str], architecture: str) -> list[str]:
    """Return the tags with the architecture added.

    It comes last, so the user's tags are shown where room is short.
    """
    return tags if architecture in ("", *tags) else [*tags, architecture]


def _steady(size: int, before: int) -> int:
    """Return a size to gossip: the former one, unless it has changed notably."""
    is_near = abs(size - before) < SIZE_DRIFT * size
    return before if is_near else size // SIZE_STEP * SIZE_STEP


def _deserves_more_memory(record: Record, run: Run, end: Ended) -> bool:
    may_repeat = not (run.is_direct or end.connected) and record.may_move_for_memory()
    return end.cause == OUT_OF_MEMORY and may_repeat


def _cut_off(end: Ended, why: str) -> RunDecision:
    """Return the verdict on a direct run that has failed; `why` has stopped it."""
    cause = "its node stopped" if why == HANDED_BACK else why
    return RunDecision(cause=cause and cause + HALF_WRITTEN, exit=end.exit or 1)
