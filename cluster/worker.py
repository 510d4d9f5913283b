"""What one process, a comrade or a ghost, offers to tasks, and what it runs.

Rules. Pure (D6). The only author of STARTED, RETURNED and ENDED, and of nobody's runs
but its own. What is to be done about it leaves as effects: values that the role
performs.

How it works. `look` compares what the records say of this process's runs with what runs
here. A run that is GRANTED is started once its files are here, or handed back; one that
somebody called LOST is refuted (its incarnation is raised, as in SWIM: Das, Gupta and
Motivala, 2002); one that isn't wanted any more is killed. What the sandbox tells
becomes the next step of the run.

D2   A run starts from GRANTED, once, at the worker that it was granted to. One that
     this process granted itself starts when another comrade knows of it.
D3   Who sees a smaller run of its task STARTED stops its own. So the smallest lives on.
D4   A grant of an older term is handed back; so is one of a task that runs elsewhere,
     and one for which no core is free: its leader didn't know what we know.
D13  RETURNED and ENDED are written when the run is gone, not when it is told to go.
"""

from __future__ import annotations

from collections import namedtuple
from itertools import accumulate, takewhile
from typing import Any, Iterable, NamedTuple, Sequence

from taskqueue import File, Phase, Queue, Record, State, canonical, run_order

KILL_GRACE_S = 5.0  # between TERM and KILL (D13)
STOP_GRACE_S = 1.0  # the same when the node stops: all is over within 2 s
FILE_S = 5.0  # grants wait for a file so long, all in all: 150 MiB on a LAN
AWAITED_MAX = 100  # files that take longer, and that the leader is told of
FOUND_S = 1.0  # what was seen free here is believed this long, while tasks wait
MUCH = 64 << 20  # bytes of memory: whoever leaves as much is noticed at once
STEP = 1 << 20  # bytes: what is free is told in steps, for it changes all the time
TEXTS_BYTES_MAX = 190 << 10  # of tags, or of conditions; others take a little more
SMALL_OUTPUT_BYTES = 65536  # outputs up to here are kept by every comrade
CLAIRVOYANT = "clairvoyant"  # the tag of a comrade that has ghosts

HANDED_BACK = "handed back"
DELETED = "deleted"
DUPLICATE = "a duplicate: the same task runs elsewhere, and began earlier"
SUPERFLUOUS = "the task is finished already"
PAUSED = "this process was stopped for a while"
STALE = "granted by a leader of an older term"
ELSEWHERE = "granted by a leader that didn't know of another run"
NO_ROOM = "granted by a leader that didn't see what runs there"
NO_FILE = "a file that it needs isn't here yet"

# --- effects: what the role of a node is to do, and -> what the core is told then -----

Effect = Any  # one of these; core.py and ghostcore.py have some of their own
Send = namedtuple("Send", "peer kind fields")  # a frame; BYE ends its link
# Write rows and meta as one transaction -> on_written. Of a row its `str` is written:
# it is a text ('' drops it), or a record that stays as it is meanwhile.
Persist = namedtuple("Persist", "number rows meta")
# Find out which conditions hold here, and what is free -> on_found.
Check = namedtuple("Check", "conditions")
# Run a task here -> on_started, on_refused, on_ended.
Start = namedtuple("Start", "run record attempt")
# Stop a run: TERM, and after the grace KILL -> on_ended with this cause.
Kill = namedtuple("Kill", "run cause grace_s")
# Get a content, from this peer first: a necessary file, which is in `files` once it is
# here, or a small output of a run that ended elsewhere.
Want = namedtuple("Want", "digest size peer is_file")
# Bring the files that a run has left to this node, or a ghost of it -> on_brought.
Bring = namedtuple("Bring", "record run node")
Log = namedtuple("Log", "text")  # a line
Stopped = namedtuple("Stopped", "")  # all is handed back and on disk: end the process


class Identity(NamedTuple):
    """Who a process is. `node_id` lasts, `writer` is drawn anew at every start."""

    node_id: str
    writer: str
    name: str
    address: str
    starts: int = 1  # of this node
    cores: int = 1  # that it offers
    memory: int = 0  # bytes
    tags: Sequence[str] = ()
    is_whole: bool = False  # all that the machine has: nodes at one address share it


def clipped(texts: Iterable[str]) -> list[str]:
    """Give texts in order, about as many as may be told.

    Of conditions the rest doesn't hold for now: its turn comes when the tasks that
    wanted those before it have ended.
    """
    told = sorted(texts)
    sizes = accumulate(len(canonical(text)) + 1 for text in told)
    return told[: sum(1 for _ in takewhile(TEXTS_BYTES_MAX.__gt__, sizes))]


class Executor:
    """What one process offers to tasks, and its runs."""

    def __init__(self, queue: Queue, me: Identity, node: Any) -> None:
        self.queue = queue
        self.writer = me.writer
        self.node = node  # node.Node: what time it is
        self.emit, self.is_due = node.emit, node.is_due
        self.offer: dict[str, Any] = dict(name=me.name, address=me.address)
        self.offer.update(cores=me.cores, memory=me.memory, tags=clipped(me.tags))
        self.offer.update(free_memory=None, free_disk=0, holds=[], draining=False)
        self.offer.update(stuck="", whole=me.is_whole, awaits=[])
        self.files: set[str] = set()  # digests in this node's store
        self.mine: dict[str, str] = {}  # run key -> task: what runs here
        self.killed: dict[str, str] = {}  # run key -> why, on its way out
        self.term = 0  # grants of lower terms are stale
        self.is_stopping = False
        self.hindrance = ""  # why no grant begins that is here by now
        self._troubles: dict[str, str] = {}  # disks that fail -> how
        self.changed: set[str] = set()  # tasks to look at, also what waits to start
        self._lacked: dict[str, float] = {}  # digest -> when a grant first needed it
        self._asked: frozenset[str] | None = None  # conditions, while Check is out
        self._checked: frozenset[str] = frozenset()
        self.check_at = 0.0  # then what is known of this machine is old

    # --- this machine -----------------------------------------------------------------

    def tag(self, add: Iterable[str] = (), remove: Iterable[str] = ()) -> None:
        """Give this node tags, and take others away; as many as may be told."""
        self.offer["tags"] = clipped({*self.offer["tags"], *add} - {*remove})
        self.check_at = 0.0

    def on_disk(self, trouble: str, which: str) -> None:
        """A disk of this node fails, in words, or works again ('')."""
        self._troubles[which] = trouble
        self.offer["stuck"] = max(self._troubles.values())
        self.check_at = 0.0

    def check(self, wanted: Iterable[str]) -> None:
        """Look at this machine, if what is known is old or isn't enough."""
        wanted = frozenset(wanted)
        is_old = wanted - self._checked or self.is_due(self.check_at)
        if self._asked is None and is_old:
            self._asked, self.check_at = wanted, self.node.now + FOUND_S
            self.emit(Check(clipped(wanted)))

    def on_found(self, holds: Iterable[str], memory: int | None, disk: int) -> None:
        """Learn which conditions hold here, and what is free (None: all memory)."""
        self._checked, self._asked = self._asked or frozenset(), None
        self.node.turn_by(self.node.now)
        free = None if memory is None else memory // STEP * STEP
        self.offer.update(holds=clipped(holds), free_memory=free)
        self.offer["free_disk"] = disk // STEP * STEP

    # --- starting and stopping runs, as the records say -------------------------------

    def look(self) -> None:
        """Act on all records that changed, and on what waits to start."""
        records, offer = self.queue.records, self.offer
        for digest in self.files.intersection(self._lacked):  # It has come.
            del self._lacked[digest]
            offer["awaits"] = [other for other in offer["awaits"] if other != digest]
            self.node.turn_by(self.node.now)
        keys, self.changed = sorted(self.changed), set()
        for record in filter(None, map(records.get, keys)):
            for run_key, run in sorted(record.runs.items()):
                if run_key in self.mine:
                    self._look_at_own(record, run_key)
                elif run.worker == self.writer and run.phase is Phase.GRANTED:
                    self._look_at_grant(record, run_key)
        for run_key, key in self.mine.items():
            if key not in records:
                self.kill(run_key, SUPERFLUOUS, KILL_GRACE_S)
        self.hindrance = HANDED_BACK * self.is_stopping

    def _look_at_own(self, record: Record, run_key: str) -> None:
        if record.runs[run_key].phase is Phase.LOST:
            self._advance(record.key, run_key, Phase.STARTED)
        why = unwanted(record, run_key)
        started = (key for key, r in record.runs.items() if r.phase is Phase.STARTED)
        if any(run_order(key) < run_order(run_key) for key in started):
            why = why or DUPLICATE
        if why:
            self.kill(run_key, why, KILL_GRACE_S)

    def _look_at_grant(self, record: Record, run: str) -> None:
        """Start a run, or hand its grant back, or look at it again in the next turn."""
        attempt, term, leader, _ = run_order(run)
        is_shared = self.node.replicas.is_shared
        why = self.hindrance or self.offer["stuck"] or unwanted(record, run)
        if term < self.term:
            why = STALE
        elif _runs_elsewhere(record, run):
            why = ELSEWHERE
        elif not self._has_room(record):
            why = NO_ROOM
        lacked = [file for file in record.needs.files if file.digest not in self.files]
        if lacked and self._is_late(lacked):
            why = why or NO_FILE
        if why:
            self._advance(record.key, run, Phase.RETURNED, why=why)
        elif lacked or (leader == self.writer and not is_shared(record.key)):
            self.changed.add(record.key)
        else:
            self.mine[run] = record.key
            self.emit(Start(run, record, attempt))

    def _is_late(self, lacked: list[File]) -> bool:
        """Ask for files; if they take long, the leader is told which one is awaited."""
        for file in lacked:
            if file.digest not in self._lacked:
                self._lacked[file.digest] = self.node.now
                self.emit(Want(file.digest, file.size, "", True))
        late = [f for f in lacked if self.is_due(self._lacked[f.digest] + FILE_S)]
        if late:
            last = max(reversed(late), key=lambda file: file.size).digest  # to come
            self.offer["awaits"] = [last, *self.offer["awaits"]][:AWAITED_MAX]
        return bool(late)

    def _has_room(self, record: Record) -> bool:
        records, keys = self.queue.records, self.mine.values()
        here = [records[key] for key in keys if key in records]
        if len(here) < len(keys):
            return False  # purged: on its way out, and nobody knows its size
        every = [record, *here]
        has_cores = sum(one.needs.cores for one in every) <= self.offer["cores"]
        return has_cores and (not here or not any(one.is_alone() for one in every))

    def kill(self, run_key: str, why: str, grace_s: float) -> None:
        """Stop a run of this process; a second reason only hurries it."""
        known = self.killed.get(run_key)
        if known is None or why == HANDED_BACK != known:
            self.killed[run_key] = known or why
            self.emit(Kill(run_key, why, grace_s))

    def stop(self) -> None:
        """Hand everything back."""
        self.is_stopping = self.offer["draining"] = True
        self.hindrance = HANDED_BACK
        for run_key in list(self.mine):
            self.kill(run_key, HANDED_BACK, STOP_GRACE_S)

    # --- what the sandbox tells -------------------------------------------------------

    def on_started(self, run_key: str, at: float) -> None:
        """A run runs since that time of the wall clock."""
        self._advance(self.mine[run_key], run_key, Phase.STARTED, at=at)

    def on_refused(self, run_key: str, why: str) -> None:
        """A run can't start here: conditions, room or files fail."""
        self.check_at = 0.0
        why = self.killed.pop(run_key, why)
        self._advance(self.mine.pop(run_key), run_key, Phase.RETURNED, why=why)

    def on_ended(self, end: Any) -> None:
        """Take the end of a run (sandbox.Ended).

        It is ENDED, or RETURNED if it was stopped through no fault of its own.
        """
        key = self.mine.pop(end.run)
        record = self.queue.records.get(key)
        if self._checked or record is None or record.needs.memory >= MUCH:
            self.check_at = 0.0  # it may have made what another waits for, or left room
        why = self.killed.pop(end.run, "")
        is_good = end.exit == 0 and not end.cause  # it was quicker than TERM
        if why and why != DELETED and not is_good:
            self._advance(key, end.run, Phase.RETURNED, why=why)
        else:
            detail = {k: v for k, v in end._asdict().items() if v is not None}
            del detail["run"]
            self._advance(key, end.run, Phase.ENDED, **detail)

    def _advance(self, key: str, run_key: str, phase: Phase, **detail: Any) -> None:
        """Write what happened to a run of ours, unless its task is purged."""
        self.node.turn_by(self.node.now)
        record = self.queue.records.get(key)
        if record is not None and run_key in record.runs:
            self.queue.advance(key, run_key, phase, **detail)


def unwanted(record: Record, run_key: str) -> str:
    """Say why a run of this task should stop, or not begin; '': it is wanted."""
    if record.state is State.DELETED:
        return DELETED
    is_done = record.state is State.DONE and record.telling_run() != run_key
    has_failed = record.state is State.FAILED and not record.given_up
    return SUPERFLUOUS if is_done or has_failed else ""


def _runs_elsewhere(record: Record, run_key: str) -> bool:
    """Say whether another run of this task has begun, or may before this one."""
    living = record.living()  # the smallest first
    others = (record.runs[key].phase for key in living if key != run_key)
    return Phase.STARTED in others or living[0] != run_key
