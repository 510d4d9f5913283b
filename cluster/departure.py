"""Whether some tasks would finish if one machine were switched off. Pure (D6).

They would if all of these hold for each of them:

1. A comrade on another machine has its record, its inputs and its job's trace.
2. It waits for no other task, whose needs and results are not known yet.
3. The table of rules lets another machine run it while this one is away. That machine
   takes tasks, and is permanent.
4. If it was added here, it may need files or programs that its command does not name.
   So a task of its job has already succeeded in each way in which it may run, and none
   has needed more than was sent or traced. Programs load other parts for other types of
   files, so that task's value had the same extension. It may also be repeated, since a
   run that is waiting for one of this machine's files becomes void. It does not run
   directly and cannot start to, since no other machine may take over such a run.
5. No ghost of this machine may run it: that would lose the trace with its link.

Of a large job, samples are examined (job_index.py), and its sums tell the rest of 1.

A task that needs more than the earlier ones did cannot be foreseen. It waits.

Comrades that store in memory count for 1 only if no other one stays. The user is told
if they alone would keep or run some task, since a power cut would then undo or stop the
work.
"""

from __future__ import annotations

from collections import Counter
from enum import Enum
from typing import TYPE_CHECKING, Iterable, Iterator, cast

from cluster.contents.inventory import Places
from cluster.scheduling.capacity import Worker
from cluster.scheduling.jobs.job_index import DISK_STEP_BYTES
from cluster.scheduling.jobs.value_types import TYPES_MAX, type_of
from cluster.scheduling.rules.eligibility import CONDITIONS, FIT, SOFTWARE, asks_of
from cluster.scheduling.rules.pairing import Pairing, RuleContext
from cluster.scheduling.scheduler import Scheduler
from records.compat import NamedTuple
from records.record import NO_CONTENT, SMALL_BYTES, Content, Record, Run, State
from records.ways import Way, way_of

if TYPE_CHECKING:
    from cluster.core import Core

UNPACKED_MAX = 50  # finished tasks of a job that are examined in one look: a few ms
ALL_TASKS, ALL_INPUTS = "all tasks and their files", "all input files"


class PowerOffAnswer(Enum):
    """Whether a machine may be switched off, from the worst answer to the best."""

    ALONE = "there is no other machine"
    NO_ROOM = "its inputs do not fit on the other machines"
    NO = "a task needs it, or no other machine holds the queue"
    NOT_YET = "copies or first results are still missing"
    MOSTLY = "the same as YES, except for rare types of files"
    YES = "the other machines can finish"


class _Decision(NamedTuple):
    leave: PowerOffAnswer
    why: str = ""  # the machine must stay on, in the user's words


_YES = _Decision(PowerOffAnswer.YES)
_NO_KEEPER = _Decision(PowerOffAnswer.NO, "no other machine can keep the queue")
_NO_ROOM = _Decision(PowerOffAnswer.NO_ROOM, PowerOffAnswer.NO_ROOM.value)
_ONLY_ONCE = _Decision(
    PowerOffAnswer.NO, "a task without a name or retries cannot be repeated"
)
_ONLY_HERE = _Decision(PowerOffAnswer.NO, "no other machine can take some of the tasks")
_DIRECT = _Decision(PowerOffAnswer.NO, "tasks run directly in your directory")
_RELAYS = _Decision(
    PowerOffAnswer.NO, "a ghost that may run the tasks works through this machine"
)
_UNTRACED = _Decision(
    PowerOffAnswer.NOT_YET, "the others still need your programs or files"
)
_BLOCKED = _Decision(
    PowerOffAnswer.NOT_YET, "some tasks wait for other tasks or for their files"
)
_CHECKING = _Decision(
    PowerOffAnswer.NOT_YET, "a failure on another machine is being checked here"
)
_UNSENT = _Decision(
    PowerOffAnswer.NOT_YET,
    "tasks read files that were not sent. Next time, add --send PATH",
)


class _ContextWithout:
    """The scheduler, as the rules would see it if only some workers remained."""

    def __init__(self, scheduler: Scheduler, staying: dict[str, Worker]) -> None:
        self._scheduler = scheduler
        self._staying = staying

    def __getattr__(self, name: str) -> object:
        return getattr(self._scheduler, name)

    def caller_of(self, record: Record) -> Worker | None:
        caller = self._scheduler.caller_of(record)
        return caller if caller and caller.writer in self._staying else None


class _Precedents:
    """The ways, nodes and file types with which one job's tasks have succeeded."""

    def __init__(self) -> None:
        self._ended: list[str] = []  # as in JobCounts ...
        self._examined = 0  # ... of which so many have been examined
        self._amended: set[str] = set()  # tasks that got a trace after their end
        self._types: Counter[str] = Counter()
        # A way, a worker's name and the trace that was enough -> the types.
        self._successes: dict[tuple[Way, str, Content], set[str]] = {}
        # A trace -> the earlier trace that it includes.
        self._extended: dict[Content, Content] = {}
        self._has_missed = False  # a plain workspace was not enough for one of them

    def learn(self, core: Core, label: str) -> bool:
        """Examine some more finished tasks. Return whether there were any."""
        jobs = core.scheduler.jobs
        unfinished = jobs.open_of(label)
        if unfinished is None:
            return False
        self._types = unfinished.types
        if self._ended is not jobs.counts[label].ended:
            self._ended = jobs.counts[label].ended
            self._examined = 0
        amended = core.scheduler.traces.amended.get(label, set()) - self._amended
        self._amended |= amended
        batch = self._ended[self._examined : self._examined + UNPACKED_MAX]
        self._examined += len(batch)
        for record in filter(None, map(core.queue.records.get, [*amended, *batch])):
            for run in record.runs.values():
                self._learn_run(run, type_of(record))
        return bool(batch)

    def _learn_run(self, run: Run, file_type: str) -> None:
        detail = run.detail
        way = way_of(run.detail)
        self._has_missed |= bool(run.evidence.missed)
        trace = detail.get("trace", NO_CONTENT)
        if "traced" in detail:
            self._extended[detail["traced"]] = trace
            trace = detail["traced"]
        is_enough = way is Way.PLAIN or "traced" in detail or "covered" in detail
        if run.is_good and is_enough and "untraced" not in detail:
            # A full view is the same on every machine.
            node = "" if way is Way.FULL else detail.get("node", "")
            self._successes.setdefault((way, node, trace), set()).add(file_type)

    def cover(self, pairing: Pairing, types: set[str]) -> _Decision:
        """Return whether tasks of some types are known to succeed in such a pairing."""
        way = pairing.choice.way
        trace = NO_CONTENT
        if way is not Way.PLAIN:
            trace = pairing.context.trace_of(pairing.record) or trace
        elif self._has_missed:
            return _UNSENT
        included = set()
        while trace not in included:
            included.add(trace)
            trace = self._extended.get(trace, trace)
        node = "" if way is Way.FULL else pairing.worker.name
        tried = {
            t for each in included for t in self._successes.get((way, node, each), ())
        }
        commonest = {each for each, _ in self._types.most_common(TYPES_MAX)}
        untried = commonest & types - tried
        if tried and not untried:
            return _Decision(PowerOffAnswer.MOSTLY) if types - tried else _YES
        task = "task"
        if tried:
            extension = min(untried)
            task += f" for a .{extension} file" if extension else " without a file type"
        why = f"no {task} has succeeded on {node or 'another machine'} yet"
        if way is not Way.PLAIN:
            why += " with only the files and programs that were copied"
        return _Decision(PowerOffAnswer.NOT_YET, why)


class Departure:
    """Decides whether the machine of this comrade, or of its ghost, may be off.

    `writer` names that node. One object is asked repeatedly, and caches what it learns.
    """

    def __init__(self, core: Core, writer: str) -> None:
        self._core = core
        self._writer = writer
        self._staying: dict[str, Worker] = {}  # by writer
        self._keepers: set[str] = set()  # the comrades among them
        self._in_memory = False  # The keepers have no durable storage.
        self.relies_on_memory = False  # The last answer depends on such nodes.
        self.why = ""  # why the machine must stay on, by the last answer
        # The tasks that a keeper has. Their later changes may still be on the way.
        self._copied: set[str] = set()
        self._precedents: dict[str, _Precedents] = {}  # by label

    def decide(
        self, unfinished: Iterable[Record], are_samples: bool = False
    ) -> PowerOffAnswer:
        """Return whether the machine may be switched off, as far as these tasks go.

        If they `are_samples`, they stand for all unfinished tasks of their jobs.
        """
        leave, self.why = self._answer(unfinished, are_samples)
        return leave

    def learn(self, label: str) -> bool:
        """Examine more of a job's finished tasks. Return whether there were any."""
        precedents = self._precedents.setdefault(label, _Precedents())
        return precedents.learn(self._core, label)

    def _answer(self, unfinished: Iterable[Record], are_samples: bool) -> _Decision:
        self._find_keepers()
        self.relies_on_memory = self._in_memory
        if not self._keepers:
            return _NO_KEEPER if self._staying else _Decision(PowerOffAnswer.ALONE)
        uncopied = ""
        of_job: dict[str, str] = {}  # by label: what `_uncopied_in` returns
        kinds: dict[object, tuple[Record, set[str]]] = {}  # each with its types
        for record in unfinished:
            label = record.label
            if label not in of_job:
                self.learn(label)
                of_job[label] = self._uncopied_in(label) if are_samples else ""
            lacking = self._uncopied(record) or of_job[label]
            if lacking and self._core.scheduler.room.lacks(record, self._core.now):
                return _NO_ROOM
            uncopied = uncopied or lacking
            _, types = kinds.setdefault(_kind_of(record), (record, set()))
            types.add(type_of(record))
        answers = [self._could_run(*kind) for kind in kinds.values()]
        if uncopied:
            why = f"no other machine has a copy of {uncopied} yet"
            answers.insert(0, _Decision(PowerOffAnswer.NOT_YET, why))
        return _worst(answers)

    def _find_keepers(self) -> None:
        workers = self._core.scheduler.workers
        own = workers.get(self._writer)
        self._staying = {
            writer: worker
            for writer, worker in workers.items()
            if own and not (worker.is_stopping or _share_machine(own, worker))
        }
        staying = self._staying.values()
        keepers = {w.writer for w in staying if not (w.clairvoyant or w.stuck)}
        with_disks = {
            writer for writer in keepers if workers[writer].has_durable_storage
        }
        keepers = with_disks or keepers
        self._in_memory = not with_disks
        if not keepers >= self._keepers:
            self._copied.clear()
        self._keepers = keepers

    def _uncopied_in(self, label: str) -> str:
        """Like `_uncopied`, for the records and the inputs of all tasks of a job."""
        core = self._core
        is_here = core.me.writer in self._keepers
        if not is_here and core.acknowledger.unsent_count(self._in_memory):
            return ALL_TASKS
        inputs = core.inputs.jobs.get(label)
        return ALL_INPUTS if inputs and inputs.uncopied_uses(self._are_kept) else ""

    def _uncopied(self, record: Record) -> str:
        """Name something of a task that no comrade which stays has, or return ""."""
        core = self._core
        if record.key not in self._copied and not self._has_keeper(record):
            return ALL_TASKS
        self._copied.add(record.key)
        for file in core.inputs.large_of(record):
            if not self._is_kept(Content(file.size, file.digest)):
                return ALL_INPUTS
        trace = core.scheduler.traces.of(record)
        if trace is None:
            return ""
        # Without the record that names it, the next leader may choose another trace.
        is_named = self._is_current(core.scheduler.traces.maker_of(record))
        return "" if is_named and self._is_kept(trace) else "your programs"

    def _is_kept(self, content: Content) -> bool:
        places = self._core.inventory.places(content.digest)
        return content.size <= SMALL_BYTES or self._are_kept(places)

    def _are_kept(self, places: Places) -> bool:
        return not self._keepers.isdisjoint(places.holders)

    def _has_keeper(self, record: Record) -> bool:
        """Return whether a comrade that stays has a record and its small inputs."""
        core = self._core
        if core.me.writer in self._keepers:
            return not core.missing_files(record)
        has_record = self._is_current(record.key)
        return has_record and core.acknowledger.is_safe(record, self._in_memory)

    def _is_current(self, key: str) -> bool:
        """Return whether a comrade that stays has this version of a record."""
        core = self._core
        if core.me.writer in self._keepers:
            return True
        ids = (self._staying[writer].node_id for writer in self._keepers)
        boxes = filter(None, map(core.replicas.boxes.get, ids))
        return any(box.was_equal and not box.lacks(key) for box in boxes)

    def _could_run(self, record: Record, types: set[str]) -> _Decision:
        scheduler = self._core.scheduler
        submitter = record.needs.submitter
        context = cast(RuleContext, _ContextWithout(scheduler, self._staying))
        loses_caller = submitter is not None and context.caller_of(record) is None
        if submitter and loses_caller and not (submitter.may_repeat and record.label):
            return _ONLY_ONCE
        if loses_caller and _may_run_directly(scheduler, record):
            return _DIRECT
        fitting = self._fitting(context, record)
        if not fitting:  # With a trace, they may fit as they do while the caller is on.
            return _UNTRACED if self._fitting(scheduler, record) else _ONLY_HERE
        self.relies_on_memory |= not any(p.worker.has_durable_storage for p in fitting)
        if (
            record.group_shape is None
            and record.state is State.WAITING
            and not record.living()
        ):
            return _BLOCKED
        if not loses_caller:
            return _YES
        if any(pairing.worker.clairvoyant == self._writer for pairing in fitting):
            return _RELAYS
        if fitting[0].restrictions.is_checked:
            return _CHECKING
        if any(_outgrows_trace(scheduler, pairing) for pairing in fitting):
            return _UNSENT
        return _worst(self._precedents[record.label].cover(p, types) for p in fitting)

    def _fitting(self, context: RuleContext, record: Record) -> list[Pairing]:
        """Return a task's pairings with the staying workers that could run it."""
        running = {record.runs[key].worker for key in record.living()}
        fitting = []
        for worker in self._staying.values():
            if worker.is_open and worker.is_permanent:
                pairing = Pairing(context, worker, record, self._core.now)
                # A worker stops reporting the conditions of a task once that runs.
                if pairing.passes(SOFTWARE if worker.writer in running else FIT):
                    fitting.append(pairing)
        return fitting


def without_dependents(core: Core, records: Iterable[Record]) -> Iterator[Record]:
    """Leave out the unfinished tasks that are known to need their submitters."""
    known: dict[object, bool] = {}
    for record in records:
        kind = _kind_of(record), record.needs.submitter
        if kind not in known:
            known[kind] = _needs_caller(core.scheduler, record)
        if not known[kind]:
            yield record


def _needs_caller(scheduler: Scheduler, record: Record) -> bool:
    if record.needs.submitter is None:
        return False
    if _runs_directly(record):
        return True
    caller = scheduler.caller_of(record)
    rules = list(SOFTWARE)
    if caller and Pairing(scheduler, caller, record, 0.0).passes([CONDITIONS]):
        rules.append(CONDITIONS)  # They may hold nowhere else.
    others = {w.writer: w for w in scheduler.workers.values() if w is not caller}
    context = cast(RuleContext, _ContextWithout(scheduler, others))
    pairings = (
        Pairing(context, w, record, 0.0) for w in others.values() if w.is_permanent
    )
    return not any(
        p.passes(rules) and not _outgrows_trace(scheduler, p) for p in pairings
    )


def _runs_directly(record: Record) -> bool:
    return any(record.runs[key].is_direct for key in record.living())


def _may_run_directly(scheduler: Scheduler, record: Record) -> bool:
    """Return whether a task runs directly, or its caller could start it so."""
    caller = scheduler.caller_of(record)
    if record.living() or caller is None or not caller.is_open:
        return _runs_directly(record)
    return Pairing(scheduler, caller, record, 0.0).choice.way is Way.DIRECT


def _outgrows_trace(scheduler: Scheduler, pairing: Pairing) -> bool:
    is_outgrown = pairing.record.label in scheduler.traces.outgrown
    return is_outgrown and pairing.choice.way is not Way.PLAIN


def _worst(answers: Iterable[_Decision]) -> _Decision:
    return min(
        answers, key=lambda each: list(PowerOffAnswer).index(each.leave), default=_YES
    )


def _share_machine(one: Worker, other: Worker) -> bool:
    return other in one.machine or bool(one.site and one.site == other.site)


def _kind_of(record: Record) -> object:
    """Return a key that is equal for tasks which the same workers could run."""
    needs = record.needs
    asks: object = record.group_shape
    if record.state is State.RUNNING:
        is_usual = len(record.runs) == 1 and not needs.worker_conditions
        asks = (asks_of(record), needs.submitter) if is_usual else record.key
    may_repeat = needs.submitter and needs.submitter.may_repeat
    files = needs.disk // DISK_STEP_BYTES, bool(needs.data.unlisted_bytes)
    return record.label, asks, files, may_repeat, _runs_directly(record)
