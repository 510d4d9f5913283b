"""A task's record, its runs, and the state that follows from them.

Pure (D6). docs/developers/queue.md lists the numbered rules that comments cite.
"""

from __future__ import annotations

from collections import deque
from enum import Enum, IntEnum
from itertools import repeat
from operator import attrgetter
from typing import Sequence

from records.compat import NamedTuple, TypedDict
from records.keys import NUMBER_MAX, run_order
from records.needs import NO_NEEDS, File, Needs
from records.noted_disks import Disks
from records.spans import NO_SPANS, Spans
from records.submitter import Submitter

SHOWN_CHARS = 16  # the longest generated id
# The seconds of work in a range of tasks, and the multiple of that after which the
# range is late; see cluster/scheduling/timing/ranges.py.
RANGE_S, LATE = 0.25, 2
LOSSES_ALONE = 2  # after this many lost attempts a task gets a node to itself
CROWDED_ALONE = 2  # and so it does after this many runs that others left no disk space
SMALL_BYTES = 65536  # a content up to this size is copied to every comrade at once


class State(Enum):
    """What users see of a task; docs/developers/queue.md draws the transitions.

    `value` is the word in every listing.
    """

    WAITING = "waiting"
    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"
    DELETED = "deleted"

    __hash__ = object.__hash__  # Enum's own is written in Python, and slow


class Phase(IntEnum):
    """How far a run has got. RETURNED and ENDED are written by its worker alone."""

    GRANTED = 0
    STARTED = 1
    LOST = 2  # its worker is gone
    RETURNED = 3  # handed back, or void; this does not count as an attempt
    ENDED = 4
    UNDONE = 5  # it ended, but its results were lost, or could not be delivered whole


UNFINISHED = (State.WAITING, State.RUNNING)
LIVING = (Phase.GRANTED, Phase.STARTED)
FINAL = Phase.RETURNED  # this phase and the later ones cannot be refuted
HOME = "home"  # Record.brought: the results were delivered, with nothing to report
FILES, DISK = "files", "disk"  # Detail.awaits
# Begins Record.undelivered if the delivery is repeated once a disk is back or has room.
AWAITS_DISK = "they wait, because "


class Content(NamedTuple):
    """A byte string that is stored by its SHA-256. An empty one has the digest ''."""

    size: int
    digest: str


NO_CONTENT = Content(0, "")


class Label(str):
    """The job of a task, as NAME/KEY; '' if it belongs to none."""

    name: str

    def __init__(self, text: str = "") -> None:
        self.name = text.partition("/")[0]

    @property
    def key(self) -> str:
        """The key of the job's first task."""
        return self.partition("/")[2]


class Home(str):
    """Where a task's results go, as NODE:DIRECTORY; '' if they stay where they are."""

    node: str  # a comrade's node id or a ghost's writer
    directory: str

    def __init__(self, text: str = "") -> None:
        self.node, _, self.directory = text.partition(":")


NO_LABEL, NO_HOME = Label(), Home()


class OutputFile(NamedTuple):
    """A file into which a map prints; see commands/tasks/output_files.py."""

    serial: int = 0  # grows with each change, so that the newest value is the greatest
    node: str = ""  # the lasting id of the node on its machine
    path: str = ""  # '' if there is no such file, or it is complete
    start: int = 0  # the bytes that it had before
    is_filtered: bool = False  # another program writes it, as in `map ... | sort >f`
    first: int = 0  # the orders of the oldest and the youngest task that are printed
    last: int = 0
    tasks: int = 0
    seen: int = 0  # the order up to which all tries have been printed
    is_tagged: bool = False  # --tag

    def is_same(self, other: OutputFile) -> bool:
        """Return whether both are about one file."""
        return (self.node, self.path) == (other.node, other.path)


NO_OUTPUT_FILE = OutputFile()


class NewTask(NamedTuple):
    """A task to add. It has been validated, and its files are in the store."""

    command: str
    needs: Needs
    name: str = ""  # the user's own id
    label: str = ""  # NAME starts a job; NAME/KEY joins an existing one
    origin: str = ""  # of a retry: the key of the first try
    home: str = ""  # NODE:DIRECTORY
    value: str = ""  # of a map: the value that this task is for
    key: str = ""  # from Adder.reserve, if it must be known before the task is added
    waits: int = 0  # see Record
    template: str = ""  # of a map's first task: the command with its placeholders


class Detail(TypedDict, total=False):
    """What is known about a run. `at` and `end` are wall-clock times, for display."""

    node: str  # the name of its worker
    at: float
    why: str  # why its worker handed it back
    original: str  # from the grant of a second copy: the key of the first run
    sealed: bool  # from that grant: the copy may affect nothing but its own results
    breach: bool  # this sealed copy became void, so its job gets no further copies
    printed: bool  # some of its output is in a pipe or a file, so no copy replaces it
    inherits: int  # from the grant: how many results of earlier tasks it receives
    leads: float  # from the grant of a range's first run: the seconds of work in it
    behind: str  # from the grant of a range's other runs: the key of the first
    exit: int
    cause: str  # why it failed
    end: float
    took: float  # seconds
    out: Content
    err: Content
    left: Content  # the manifest of its results
    large: tuple[File, ...]  # the contents that this manifest refers to, by path
    home: bool  # it has ended on its caller's node
    borrowed: bool  # its worker is a pilot; the gateway sets this, not the pilot
    cpu: float  # seconds of processor time
    peak: int  # bytes of memory
    oom: bool  # it ran out of memory, and was handed back to be repeated alone
    # The next four fields come from the grant. `way` is the value of a Way (ways.py).
    way: str
    caller: str  # the node id of the submitter, if it was connected
    trace: Content  # the job's trace at the time of the grant
    safety: bool  # the job should be prepared for its caller's absence
    budget: int  # ... but only if a trace takes at most so many bytes of programs
    traced: Content  # the trace that was made after this run
    generation: int  # of that trace: 1 for the job's first
    waited: float  # seconds of `took` in which it waited for the caller's files
    untraced: bool  # its view has served data files that are not in the job's trace
    covered: bool  # the trace of its grant has all that its view has served
    whole: tuple[str, ...]  # digests of inputs that it read in parts, but almost fully
    nospace: bool  # a disk may have been full; today such a run is void instead
    connected: bool  # it has connected to a server, so it is not repeated
    # The remaining fields are described in Evidence, and are read through it.
    lack: str
    void: str
    missed: str
    beyond: bool
    awaits: str
    sign: str
    blame: str
    filled: str
    room: int
    crowded: bool


def is_untrusted(detail: Detail) -> bool:
    """Return whether other people administer the worker of a run."""
    return detail.get("borrowed", False)


class Evidence(NamedTuple):
    """Why a run is void, or its failure suspect; see verdicts.py.

    Only the fields that are not empty are stored in the run's Detail.
    """

    lack: str = ""  # the path outside its directory that its machine lacked
    void: str = ""  # any other reason why it does not count
    missed: str = ""  # the path that it needed, and had not been sent
    beyond: bool = False  # it needed more than the trace, while the submitter was away
    awaits: str = ""  # FILES of the absent submitter, or a DISK there
    sign: str = ""  # why its failure is to be checked at home
    blame: str = ""  # what the job is to avoid: a machine, a way, or both
    filled: str = ""  # the lasting id of its node, if the disk there has filled up
    room: int = 0  # the free bytes that were too few; 0 if inodes or a quota ran out
    crowded: bool = False  # other runs or stored files had taken a part of that disk

    @property
    def reason(self) -> str:
        """Why the run is void, as a clause; '' if it is not."""
        if self.void:
            return self.void
        return f"it lacks {self.lack}" if self.lack else ""

    def stored(self) -> dict[str, object]:
        """Return it as fields of a Detail."""
        return {name: value for name, value in self._asdict().items() if value}


NO_EVIDENCE = Evidence()
_EVIDENCE_NAMES = frozenset(Evidence._fields)


def evidence_in(detail: Detail) -> Evidence:
    """Return the evidence among a run's details."""
    if _EVIDENCE_NAMES.isdisjoint(detail):
        return NO_EVIDENCE
    return Evidence._make(map(detail.get, Evidence._fields, NO_EVIDENCE))


class Run(NamedTuple):
    """One attempt at a task."""

    worker: str  # the writer of the process that runs it
    inc: int  # the incarnation: how often the worker has refuted LOST
    phase: Phase
    detail: Detail

    @property
    def is_good(self) -> bool:
        """Whether it ended with exit code 0."""
        return self.phase is Phase.ENDED and self.detail.get("exit") == 0

    @property
    def evidence(self) -> Evidence:
        """Why it is void, or its failure suspect."""
        return evidence_in(self.detail)

    @property
    def is_suspect(self) -> bool:
        """Whether it failed on another machine, which may have been the cause."""
        return "sign" in self.detail and self.phase is Phase.ENDED and not self.is_good

    @property
    def is_in_range(self) -> bool:
        """Whether it was granted in a range, and its start has not been announced."""
        detail = self.detail
        return ("behind" in detail or "leads" in detail) and "at" not in detail

    @property
    def late_s(self) -> float:
        """How long a range may take that begins with this run."""
        return LATE * self.detail.get("leads", RANGE_S)

    @property
    def is_queued(self) -> bool:
        """Whether it waits for its turn in a range, as far as anyone knows."""
        return self.phase is Phase.GRANTED and "behind" in self.detail

    @property
    def is_unstarted(self) -> bool:
        """Whether it was handed back merely because its range ended before its turn."""
        is_returned = self.phase is Phase.RETURNED and "why" not in self.detail
        return is_returned and self.is_in_range

    @property
    def original(self) -> str:
        """The key of the run of which it is a second copy, or ''."""
        return self.detail.get("original", "")

    @property
    def is_sealed(self) -> bool:
        """Whether it is a copy that has no effect unless it wins, and is no attempt."""
        return "sealed" in self.detail

    @property
    def is_direct(self) -> bool:
        """Whether it works in the caller's real directory, and so cannot be undone."""
        return self.detail.get("way") == "direct"

    @property
    def is_untrusted(self) -> bool:
        """Whether its results come from a machine that other people administer."""
        return is_untrusted(self.detail)

    @property
    def results(self) -> list[Content]:
        """Its result manifest, if it has one, and the contents that this refers to."""
        manifest = self.detail.get("left", NO_CONTENT)
        if not manifest.digest:
            return []
        large = self.detail.get("large", ())
        return [manifest, *(Content(file.size, file.digest) for file in large)]

    @property
    def outputs(self) -> list[Content]:
        """All contents that it produced: what it printed, and its results."""
        printed = self.detail.get("out", NO_CONTENT), self.detail.get("err", NO_CONTENT)
        return [content for content in printed if content.digest] + self.results

    @property
    def is_at_home(self) -> bool:
        """Whether its outputs leave its node only when they are read elsewhere.

        It may have used a secret or a private file there (D26).
        """
        return "home" in self.detail

    @property
    def spread_outputs(self) -> list[Content]:
        """Those of its outputs that are copied to every comrade at once."""
        outputs = () if self.is_at_home else self.outputs
        return [content for content in outputs if content.size <= SMALL_BYTES]


class Restrictions(NamedTuple):
    """The limits that earlier runs put on where a waiting task may run.

    verdicts.py derives them. A *blame* is a string that names something to avoid: a
    machine, a way of running, or that way on that machine.
    """

    avoided: frozenset[str] = frozenset()  # the blames that its job avoids
    doubted: frozenset[str] = frozenset()  # the blames that are avoided until a check
    is_checked: bool = False  # it has failed elsewhere, and its home is to try it
    # These follow from the task's own record.
    has_missed: bool = False  # a run needed a file that was not sent
    is_beyond_trace: bool = False  # a run needed more than the job's trace
    awaits: frozenset[str] = frozenset()  # see Evidence
    is_released: bool = False  # it may use other programs than its submitter's
    filled: frozenset[str] = frozenset()  # the nodes whose disks it has filled alone
    room: int = 0  # free bytes that are too few for it


UNRESTRICTED = Restrictions()


class Shape(NamedTuple):
    """What a waiting task asks of a worker. Each shape has one WaitingGroup."""

    owner: str  # see waiting_groups.owner_for_turns
    learned_memory: int  # the memory that it is expected to use; see peaks.py
    asks: tuple[object, ...]  # the fields of Needs that rules read; see `asks_of`
    is_alone: bool  # it gets a node to itself
    is_foreign: bool  # it is in the share of another side of a partition
    is_bulky: bool  # it has large inputs, and runs only where they are
    demands: Submitter | None  # the relevant fields of its Submitter; see `demands_of`
    restrictions: Restrictions
    is_overdue: bool = False  # it no longer prefers nodes with its programs


_TOLD_BY_A_RUN = State.DONE, State.RUNNING
NO_RUNS: dict[str, Run] = {}  # shared by all tasks that never ran; never modified


class Record:
    """One task as this copy of the queue knows it. Only Queue changes one."""

    __slots__ = (
        "key order adder added name label origin home command needs value "
        "account deleted given_up upheld brought undelivered lost_attempt winner runs "
        "released cancelled waits template output setbacks accepted "
        "serial aliases siblings awaited job_end "
        "state digest text same group_shape"
    ).split()

    def __init__(self, key: str = "", order: int = 0) -> None:
        # Fixed when the task is added; see NewTask.
        self.key = key
        self.order = order  # a Lamport counter; with the key, it orders tasks by age
        self.adder = ""  # the name of the node that added it
        self.account = ""  # see `owner`
        self.added = 0.0  # wall clock, for display
        self.name = self.origin = self.command = self.value = self.template = ""
        self.label = NO_LABEL
        self.home = NO_HOME
        self.needs = NO_NEEDS
        self.serial = ""  # of a task with an own id; see keys.py
        # The list with which it was added to its job, and the tasks that its conditions
        # wait for (None if it has none, or before format 8); see coverage.py.
        self.siblings = NO_SPANS
        self.awaited: Spans | None = None
        # These fields only ever increase, so merging two copies takes the maximum.
        self.deleted = False
        self.aliases = ""  # all its serials, if several nodes have added it; a union
        self.cancelled = False  # its worker deletes it, unless it has already finished
        self.given_up = ""  # why the leader gave up on it
        self.upheld = False  # its suspect failures count like any others
        self.released = False  # it does not wait for its submitter's programs
        self.brought = ""  # set once its results are delivered: HOME, or a remark
        self.undelivered = ""  # why delivery failed; ignored once `brought` is set
        self.setbacks = 0  # counts the changes of `undelivered`, so that the last wins
        # How often a retry has accepted other disks than those of the add, and which.
        self.accepted: tuple[int, Disks] = (0, ())
        self.waits = 0  # of a job's first task: odd while the job is uncollected
        self.job_end = 0.0  # of a job's first task; see roles/job_clock.py
        self.output = NO_OUTPUT_FILE  # of the oldest task that a map prints
        # These two are set only for tasks with second copies of a run; see `is_reserve`
        # and `telling_run`.
        self.lost_attempt = 0  # the last attempt whose original run was lost or gave up
        self.winner = ""  # the key of the successful run that its home has taken
        self.runs: dict[str, Run] = NO_RUNS
        # Local to this copy; never stored or sent.
        self.state = State.WAITING
        self.digest = 0  # the hash of its JSON text
        self.text = ""  # that text, cached while it runs and is sent often
        self.same: Sequence[str] = ()  # the keys of all tasks that have the same `name`
        # The key of its WaitingGroup in the scheduler; None if it is in no group.
        self.group_shape: Shape | None = None

    def __lt__(self, other: Record) -> bool:
        return (self.order, self.key) < (other.order, other.key)

    def copy(self) -> Record:
        """Return an equal record. They share `runs`, which is only ever replaced."""
        local_copy = Record.__new__(Record)
        # A plain loop would take a twentieth of a short task's cost.
        deque(map(setattr, repeat(local_copy), Record.__slots__, _all_fields(self)), 0)
        return local_copy

    @property
    def common_needs(self) -> Needs:
        """At least the `common` part of its needs, which is cheap even if folded."""
        return self.needs

    @property
    def root(self) -> str:
        """The key of the first try."""
        return self.origin or self.key

    @property
    def own_serial(self) -> str:
        """The serial from its add. Before format 8, a task with an own id had none."""
        return self.serial if self.name else self.key

    @property
    def serials(self) -> list[str]:
        """That serial and its aliases."""
        return f"{self.own_serial} {self.aliases}".split()

    @property
    def owner(self) -> str:
        """Who added it, as USER@NODE. Versions before 1.3 did not store the user."""
        return self.account or "?@" + self.adder

    @property
    def shown(self) -> str:
        """The id that users see: their own, or a prefix of the key."""
        if not self.name:
            return self.key[: min(self.key.index("-") + 9, SHOWN_CHARS)]
        if len(self.same) > 1:  # Each side of a partition added a task with this id.
            return f"{self.name}-{self.key[-8:]}"
        return self.name

    def living(self) -> list[str]:
        """Return the keys of the runs that are GRANTED or STARTED, smallest first."""
        if not self.runs:
            return []
        keys = [key for key, run in self.runs.items() if run.phase in LIVING]
        return sorted(keys, key=run_order) if len(keys) > 1 else keys

    def range_of(self, run_key: str) -> str:
        """Return the key of the first run in a run's range, or else its own."""
        return self.runs[run_key].detail.get("behind", run_key)

    def caller_for(self, run_key: str) -> str:
        """Return the id of the node that has its inputs; a ghost's changes at a start.

        The caller in a nested task's grant is that of its parent.
        """
        if self.needs.submitter is not None and self.needs.submitter.is_nested:
            return self.home.node
        return self.runs[run_key].detail.get("caller", self.home.node)

    def rivals(self, run_key: str) -> list[Run]:
        """Return the second copies of a run, or the original of a second copy."""
        original = self.runs[run_key].original
        runs = self.runs.items()
        return [run for key, run in runs if key == original or run.original == run_key]

    @property
    def is_raced(self) -> bool:
        """Whether it has --race, or has had a sealed copy."""
        return self.needs.race or any([run.is_sealed for run in self.runs.values()])

    def gives_way(self, run: Run) -> bool:
        """Return whether a run is stopped as soon as a task needs its room."""
        return run.is_sealed and self.is_reserve(run)

    def is_reserve(self, run: Run) -> bool:
        """Return whether a run is a second copy whose outcome does not count so far.

        Nodes may hear of two ends in either order, so a race is decided in one place:
        by the worker of the original. A copy takes over once that worker has given its
        own run up, or has been declared lost.
        """
        original = run.original
        if original not in self.runs or self.runs[original].phase is Phase.RETURNED:
            return False
        return run_order(original)[0] > self.lost_attempt

    def counts(self, run: Run) -> bool:
        """Return whether a run is a success that makes the task done."""
        return run.is_good and not self.is_reserve(run)

    def is_excused(self, run: Run) -> bool:
        """Return whether a run has failed, but that does not count, or not yet."""
        return run.is_suspect and not self.upheld

    def attempts(self, phase: Phase) -> set[int]:
        """Return the attempts that are LOST (or UNDONE), or that ENDED and failed."""
        attempts = set()
        for key, run in self.runs.items():
            counts_as = Phase.LOST if run.phase is Phase.UNDONE else run.phase
            if run.phase is Phase.UNDONE and "void" in run.detail:
                continue
            if counts_as is phase and not (run.is_good or self.is_excused(run)):
                if not (run.is_in_range or run.is_sealed and run.phase is Phase.LOST):
                    attempts.add(run_order(key)[0])
        return attempts

    def next_attempt(self) -> int:
        """Return the number after the highest attempt that was lost or failed."""
        used = self.attempts(Phase.LOST) | self.attempts(Phase.ENDED)
        return min(max(used, default=0) + 1, NUMBER_MAX)

    def telling_run(self) -> str | None:
        """Return the key of the run that represents the task's state, if any does.

        For a done task it is the smallest successful run, for a running one the
        smallest live run, and otherwise the latest one that counts as an attempt.

        Both runs of a race count only if the original was lost and has come back. Then
        the one that the task's home has taken stays, and otherwise the copy. A direct
        run comes before its duplicates, since its results are in place.
        """
        if len(self.runs) == 1 and self.state in _TOLD_BY_A_RUN:
            (only,) = self.runs
            return only
        runs = self.runs.items()
        if self.winner in self.runs and self.counts(self.runs[self.winner]):
            return self.winner
        if self.state is State.DONE:
            good = [key for key, run in runs if self.counts(run)]
            copies = [key for key in good if self.runs[key].original]
            direct = [key for key in good if self.runs[key].is_direct]
            return min(direct or copies or good, key=run_order)
        if self.state is State.RUNNING:
            return next(key for key in self.living() if not self.runs[key].is_queued)
        kept = (
            key
            for key, run in runs
            if run.phase is not Phase.RETURNED
            and not (run.is_in_range or self.is_excused(run) or self.is_reserve(run))
            and (run.phase >= Phase.ENDED or not run.is_sealed)
        )
        return max(kept, key=run_order, default=None)

    def ended_at(self) -> float:
        """Return when it ended, or else when it was added. It is only for display."""
        run = self.runs.get(self.telling_run() or "")
        return max(self.added, run.detail.get("end", 0.0) if run else 0.0)

    def result_manifest(self) -> Content:
        """Return the manifest of its results; NO_CONTENT if there are none."""
        run = self.runs.get(self.telling_run() or "")
        if run is None or run.phase is Phase.UNDONE:
            return NO_CONTENT
        return run.detail.get("left", NO_CONTENT)

    @property
    def is_later_try(self) -> bool:
        """Whether it repeats an earlier task, as after `retry` or --resume."""
        return self.root != self.key

    @property
    def is_away(self) -> bool:
        """Whether it has results that belong at home and have not been delivered.

        The results of a deleted task are delivered only on request.
        """
        if self.brought or self.state not in (State.DONE, State.FAILED):
            return False
        return bool(self.result_manifest().digest)

    @property
    def delivery_error(self) -> str:
        """Why its results could not be delivered; '' if no attempt has failed."""
        return self.undelivered if self.undelivered and self.is_away else ""

    @property
    def awaits_disk(self) -> bool:
        """Whether its results will be delivered once a disk is back or has room."""
        return self.delivery_error.startswith(AWAITS_DISK)

    @property
    def may_arrive(self) -> bool:
        """Whether it has results that will be delivered without the user's help."""
        is_due = bool(self.home) and self.is_away
        return is_due and (self.awaits_disk or not self.undelivered)

    @property
    def disks(self) -> Disks:
        """The disks that it expects on its caller's machine."""
        return self.accepted[1] or self.needs.disks

    def lost_direct_runs(self) -> list[Run]:
        """Return the direct runs of which nobody knows how far they have got."""
        return [r for r in self.runs.values() if r.phase is Phase.LOST and r.is_direct]

    def may_move_for_memory(self) -> bool:
        """Return whether a run that runs out of memory is repeated, alone."""
        submitter = self.needs.submitter
        if submitter is None or submitter.is_pool or not submitter.may_repeat:
            return False
        return not self.has_run_out_of_memory()

    def has_run_out_of_memory(self) -> bool:
        """Return whether it has been handed back for that reason."""
        return bool(self.runs) and any(["oom" in r.detail for r in self.runs.values()])

    def shortages(self) -> list[Evidence]:
        """Return the evidence of its runs during which a disk has filled up."""
        return [run.evidence for run in self.runs.values() if "filled" in run.detail]

    def needs_whole_disk(self) -> bool:
        """Return whether others have left it no room at home, or repeatedly."""
        nodes = [each.filled for each in self.shortages() if each.crowded]
        submitter = self.needs.submitter
        is_at_home = submitter is not None and submitter.node in nodes
        return is_at_home or len(nodes) >= CROWDED_ALONE

    def is_alone(self) -> bool:
        """Return whether it gets a node to itself: on request, or after trouble."""
        if not self.needs.concurrency or self.has_run_out_of_memory():
            return True
        if self.runs and self.needs_whole_disk():
            return True
        if len(self.runs) < LOSSES_ALONE:
            return False
        return len(self.attempts(Phase.LOST)) >= LOSSES_ALONE


_all_fields = attrgetter(*Record.__slots__)


def derive(record: Record) -> State:
    """Compute a task's state from its record.

    The first that applies wins: deleted, done, failed, running, waiting.
    """
    if record.deleted:
        return State.DELETED
    state = State.WAITING
    failures = 0
    for run in record.runs.values():
        if run.phase in LIVING:
            state = state if run.is_queued else State.RUNNING
        elif record.counts(run):
            return State.DONE
        elif run.phase is Phase.ENDED and not failures:
            failures = len(record.attempts(Phase.ENDED))
    return State.FAILED if record.given_up or failures > record.needs.retries else state
