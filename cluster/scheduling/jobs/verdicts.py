"""Void and checked runs: what a job has shown about its machines (D20). Pure (D6).

A run is *void* if it lacked something that a local bash would have had. It is handed
back, and runs again in a way that cannot fail for the same reason:

    a program, or a path  the job avoids that machine's programs
    a newer processor     the job avoids the programs that it used there
    a file                the task gets it, from the caller's machine
    the caller's machine  the task waits for it, unless it can do without a view
    a disk of the caller  the job waits for it (disk_rules.py)
    a withheld file, or a change outside the directory    the job runs only there
    what no view can do   the job avoids that machine's views; after the caller's, all
    room for its files    the task goes where there is more, or gets a machine to itself

fallbacks.py decides whether a task can do without a view.

A failure is *suspect* if there is a sign that its machine caused it. It does not count
until the submitter's machine, the *last resort*, has *checked* it by running the task:

    the check succeeds    the job avoids what was blamed; other suspects there run again
    the check fails       the failure is the task's own, and all suspects are *upheld*
    it cannot be checked  the suspect is upheld

A job checks one task at a time. Nothing loops: each blame removes a machine or a way
from the job, and a void run without one counts as a refusal (scheduler.py).

A Python pool repeats calls, not runs. Its script reports what its monitor found, and
keeps the blames of `verdict_on_call` for the function's later calls.

Workers write the evidence into their runs (`verdict_on`), and only `upheld` is the
leader's word. All else is derived from the records, so a new leader simply continues.
"""

from __future__ import annotations

from collections import Counter
from typing import Callable, Hashable, Iterator, Sequence

from cluster.frames import Offer
from records.compat import NamedTuple
from records.ended import TOO_OLD, CauseKind, Ended, Lack, Void, classify
from records.features import is_older
from records.record import (
    DISK,
    FILES,
    NO_EVIDENCE,
    PROGRAMS,
    UNFINISHED,
    UNRESTRICTED,
    Checking,
    Detail,
    Evidence,
    Phase,
    Record,
    Restrictions,
    Run,
    State,
)
from records.submitter import Submitter, demands_of
from records.ways import Way, way_of

QUICK_S = 10.0  # a program that does not suit a machine fails sooner than this
ILLEGAL_INSTRUCTION = 128 + 4  # a shell's exit code after SIGILL
NOT_FOUND = 127  # a shell's exit code for a missing program
DOUBTS_MAX = 3  # a blame is avoided for now after so many unchecked failures
ROOM_BITS = 5  # A size is rounded up to so many digits, so that tasks share groups.


# Besides a node's lasting id and a system, these values can be blamed.
ELSEWHERE = "any machine but the caller's"
ANY_VIEW = "any view"
# The next three are used only for a pool's calls. All five are repeated as Workaround
# in python/leoronic/inputs/call_files.py.
COPY_AT_HOME = "a copy on the caller's machine"
CALLERS_PROGRAMS = "the caller's programs"
MONITOR = "the monitor"


def full_view_on(machine: str) -> str:
    """Return the blame for the caller's programs on the machine with a lasting id."""
    return "a full view on " + machine


def views_on(machine: str) -> str:
    """Return the blame for all views on the machine with a lasting id."""
    return "a view on " + machine


class RunDecision(NamedTuple):
    """What becomes of a run that has ended here."""

    evidence: Evidence = NO_EVIDENCE
    is_repeated: bool = False  # It is handed back, and does not count as an attempt.
    cause: str = ""  # the cause of its failure, if it is void but not repeated
    exit: int = 0  # in that case, an exit code that replaces its own


def verdict_on(
    end: Ended, submitter: Submitter | None, offer: Offer, grant: Detail
) -> RunDecision:
    """Return the verdict on a run."""
    if submitter is None and end.void:
        return RunDecision(cause=end.void.what)
    if submitter is None or not (end.exit or end.void):
        return RunDecision()
    machine = offer["lasting_id"]
    way = way_of(grant)
    if end.void and end.void.kind is Lack.PROCESSOR:
        return _verdict_on_processor(end.void.what, submitter, machine, way)
    if end.void:
        return _verdict_on_void(end.void, submitter, machine, grant)
    if submitter.is_pool:  # It is not run again as a check.
        is_foreign = way is Way.FULL or _is_older(offer, submitter)
        if end.exit != ILLEGAL_INSTRUCTION or not is_foreign:
            return RunDecision()
        why = TOO_OLD + "the script's packages"
        evidence = Evidence(void=why, blame=_programs_in(way, machine))
        return RunDecision(evidence, is_repeated=True)
    is_exempt = submitter.is_for_one_machine or machine == submitter.node
    if is_exempt or not submitter.may_repeat or way is Way.LOCAL:
        return RunDecision()
    return RunDecision(_suspicion(end, submitter, offer, way))


def _suspicion(end: Ended, submitter: Submitter, offer: Offer, way: Way) -> Evidence:
    """Return the evidence, if any, that a failure was caused by its machine."""
    machine = offer["lasting_id"]
    processor = Evidence(sign="an older processor", blame=_programs_in(way, machine))
    is_quick = end.took <= QUICK_S and way is not Way.FULL
    if end.exit == ILLEGAL_INSTRUCTION:
        return processor
    if way is Way.FULL and end.difference:
        return Evidence(sign=end.difference, blame=ELSEWHERE)
    if is_quick and offer["system"] != submitter.system:
        return Evidence(sign=offer["system"], blame=offer["system"])
    if is_quick and end.difference:
        return Evidence(sign=end.difference, blame=machine)
    is_stopped = classify(end.cause) in (CauseKind.OUT_OF_MEMORY, CauseKind.TIMED_OUT)
    return processor if _is_older(offer, submitter) and not is_stopped else NO_EVIDENCE


def _is_older(offer: Offer, submitter: Submitter) -> bool:
    return is_older(offer["processor"].features, submitter.features)


def _programs_in(way: Way, machine: str) -> str:
    """Return the blame for the programs that a run has had on a machine."""
    return full_view_on(machine) if way is Way.FULL else machine


def _verdict_on_processor(
    program: str, submitter: Submitter, machine: str, way: Way
) -> RunDecision:
    why = TOO_OLD + program
    if submitter.is_for_one_machine or not submitter.may_repeat:
        return RunDecision(Evidence(void=why), cause=why, exit=ILLEGAL_INSTRUCTION)
    evidence = Evidence(void=why, blame=_programs_in(way, machine))
    return RunDecision(evidence, is_repeated=True)


def _verdict_on_void(
    void: Void, submitter: Submitter, machine: str, grant: Detail
) -> RunDecision:
    kind, what, *_ = void
    if kind in (Lack.PROGRAM, Lack.PATH):
        evidence = Evidence(lack=what, blame=_blame_for(kind, machine))
        if submitter.may_repeat or kind is Lack.PATH:
            return RunDecision(evidence, is_repeated=True)
        return RunDecision(evidence, cause=f"the machine lacks {what}", exit=NOT_FOUND)
    evidence = Evidence(void=what)
    if kind is Lack.FILE:
        evidence = Evidence(void=f"it needs {what}, which was not sent", missed=what)
    elif kind in (Lack.CALLER, Lack.CALLERS_FILE, Lack.CALLERS_PROGRAM):
        evidence = _evidence_of_absence(void, grant)
    elif kind is Lack.DISK:
        evidence = Evidence(void=what, awaits=DISK)
    elif kind is Lack.NO_VIEW and way_of(grant) is not Way.LOCAL:
        evidence = Evidence(void=what, blame=views_on(machine))
    elif kind in (Lack.HOME, Lack.NO_VIEW):
        blame = _blame_for(kind, machine, is_at_home=machine == submitter.node)
        evidence = Evidence(void=what, blame=blame)
    elif kind is Lack.ROOM:
        unit = 1 << max(void.room.bit_length() - ROOM_BITS, 0)
        room = -(-void.room // unit) * unit
        evidence = evidence._replace(filled=machine, room=room, crowded=void.is_crowded)
    is_stranded = kind is Lack.ROOM and submitter.is_for_one_machine
    is_stranded &= not void.is_crowded
    if kind is Lack.VERSION or is_stranded or not submitter.may_repeat:
        return RunDecision(Evidence(void=evidence.void), cause=evidence.void)
    return RunDecision(evidence, is_repeated=True)


def _blame_for(kind: Lack, machine: str, is_at_home: bool = False) -> str:
    """Return what the next run must avoid, so that it cannot lack the same."""
    if kind in (Lack.PROGRAM, Lack.PATH):
        return machine
    return ELSEWHERE if kind is Lack.HOME and not is_at_home else ANY_VIEW


class CallCase(NamedTuple):
    """A pool's call that has lacked something. Machines go by their names."""

    lack: Lack
    is_certain: bool  # Otherwise its result may be right all the same.
    machine: str
    is_at_home: bool  # It has run on the machine of its script.
    machines: Sequence[str]  # all machines that the pool may use
    home: str  # the script's machine, if it is one of them
    avoided: Sequence[str]  # the blames with which it has run
    may_run_in_place: bool  # It may run in the script's directory itself.


class CallDecision(NamedTuple):
    """What becomes of a pool's call that has lacked something.

    With `blames`, the call runs again. Otherwise it fails, or gets a warning.
    """

    blames: Sequence[str] = ()
    is_failure: bool = False


def verdict_on_call(case: CallCase) -> CallDecision:
    """Return the verdict on a call. It is repeated only with a new blame."""
    blames = sorted(set(_blames_of(case)).difference(case.avoided))
    avoided = {*case.avoided, *blames}
    if ELSEWHERE in avoided and case.home:
        has_machine = case.home not in avoided
    else:
        has_machine = not avoided.issuperset(case.machines)
    if blames and has_machine:
        return CallDecision(blames)
    return CallDecision(is_failure=case.is_certain)


def _blames_of(case: CallCase) -> list[str]:
    at_home = [ELSEWHERE] if case.home else []
    in_place = [COPY_AT_HOME] if case.may_run_in_place else []
    if case.lack is Lack.CALLERS_PROGRAM:  # The node itself may have it.
        return [CALLERS_PROGRAMS]
    if case.lack is Lack.RIGHTS:
        return [MONITOR, ANY_VIEW, *in_place, *at_home]
    if case.lack is Lack.ROOM:
        is_in_copy = case.machine == case.home and in_place
        return [ANY_VIEW, *in_place, *at_home] if is_in_copy else [case.machine]
    if case.lack is Lack.SHARING:
        return [ANY_VIEW, *in_place, *at_home] if at_home and in_place else []
    if case.lack is Lack.PATH and case.is_at_home and in_place:
        return in_place
    blame = _blame_for(case.lack, case.machine, case.is_at_home)
    return at_home if blame == ELSEWHERE else [blame]


def _evidence_of_absence(void: Void, grant: Detail) -> Evidence:
    """Return the evidence for a run that needed its absent caller.

    Only a run that began without the caller is sure to have had the last trace.
    """
    has_trace = "trace" in grant
    awaits = ""
    if void.kind is Lack.CALLERS_FILE:
        awaits = FILES
    elif void.kind is Lack.CALLERS_PROGRAM and has_trace:
        awaits = PROGRAMS
    is_beyond = has_trace and "caller" not in grant
    return Evidence(void=void.what, beyond=is_beyond, awaits=awaits)


class Finding(NamedTuple):
    """Why a job avoids something. One of `lack`, `void` and `sign` is set."""

    node: str  # the name of the worker that showed it
    lack: str
    void: str
    sign: str
    cause: str  # of the failure that was checked


class Findings:
    """What the runs of one job have shown. Its tasks have the same submitter."""

    def __init__(self) -> None:
        self.avoided: dict[str, Finding] = {}  # by blame: a lasting id or a system
        self.unchecked: dict[str, Record] = {}  # the tasks with open suspects, by key
        self.has_own_failure = False
        self.task_keys: set[str] = set()  # the keys of the tasks whose runs are in it
        self.restrictions = UNRESTRICTED  # for the tasks that have no open suspect
        self.checked = ""  # the key of the task that the last resort is to run
        # Since when a leader sees no way to check.
        self.uncheckable_since: float | None = None

    def learn(self, record: Record) -> None:
        """Take in the runs of one task."""
        suspects = _suspects(record)
        has_failed = any(map(_is_plain_failure, record.runs.values()))
        self.has_own_failure |= has_failed and bool(suspects)
        is_cleared = record.state is State.DONE and not (has_failed or record.upheld)
        for run in record.runs.values():
            is_void = run.evidence.blame and not run.evidence.sign
            if is_void or (is_cleared and run.is_suspect):
                self.avoided.setdefault(run.evidence.blame, _finding(run))
        self.task_keys.add(record.key)
        self.unchecked[record.key] = record

    def conclude(self) -> None:
        """Derive what follows for the waiting tasks."""
        blames = {key: self._open_blames(task) for key, task in self.unchecked.items()}
        self.unchecked = {k: task for k, task in self.unchecked.items() if blames[k]}
        doubts = Counter(blame for each in blames.values() for blame in each)
        doubted = (blame for blame, count in doubts.items() if count >= DOUBTS_MAX)
        self.restrictions = Restrictions(frozenset(self.avoided), frozenset(doubted))
        # One that is running is the check, whichever leader granted it.
        ranked = [(not task.living(), task) for task in self.unchecked.values()]
        self.checked = min(ranked)[1].key if ranked and not self.has_own_failure else ""

    def _open_blames(self, record: Record) -> set[str]:
        if record.upheld or record.state not in UNFINISHED:
            return set()
        blames = {run.evidence.blame for run in _suspects(record)}
        return blames - self.avoided.keys()


class Verdicts:
    """The findings of all jobs that have any.

    `on_news` is called with a task of a job and the keys of the tasks whose
    restrictions may have changed, or None if that is the whole job.
    """

    def __init__(self, on_news: Callable[[Record, list[str] | None], None]) -> None:
        self._jobs: dict[Hashable, Findings] = {}
        self._job_of_task: dict[str, Hashable] = {}  # by key, if it has findings
        # The findings that have unchecked tasks.
        self._checking: dict[Findings, None] = {}
        self._on_news = on_news

    def on_change(self, record: Record, is_gone: bool) -> None:
        """Follow one change of the queue."""
        has_blame = any(run.evidence.blame for run in record.runs.values())
        if has_blame and record.needs.submitter is not None:
            self._job_of_task[record.key] = _job_of(record)
        elif not (is_gone and record.key in self._job_of_task):
            return
        job = self._job_of_task[record.key]
        findings = self._jobs.setdefault(job, Findings())
        before = findings.restrictions
        affected = list(findings.unchecked)
        if is_gone:
            del self._job_of_task[record.key]
            findings.task_keys.discard(record.key)
            findings.unchecked.pop(record.key, None)
        else:
            findings.learn(record)
        findings.conclude()
        self._checking.pop(findings, None)
        if findings.unchecked:
            self._checking[findings] = None
        if not findings.task_keys:
            del self._jobs[job]
        is_general = findings.restrictions != before or not findings.task_keys
        self._on_news(record, None if is_general else affected)

    def findings(self, record: Record) -> Findings | None:
        """Return what a task's job has shown, if anything."""
        if not self._jobs or record.needs.submitter is None:
            return None
        return self._jobs.get(_job_of(record))

    def restrictions(self, record: Record) -> Restrictions:
        """Return what its runs and the findings of its job mean for a waiting task."""
        restrictions = self._restrictions_in_job(record)
        for evidence in (run.evidence for run in record.runs.values()):
            if evidence.missed:
                restrictions = restrictions._replace(has_missed=True)
            if evidence.beyond:
                restrictions = restrictions._replace(is_beyond_trace=True)
            if evidence.awaits:
                awaits = restrictions.awaits | {evidence.awaits}
                restrictions = restrictions._replace(awaits=awaits)
            if evidence.filled and not evidence.crowded:
                restrictions = restrictions._replace(
                    filled=restrictions.filled | {evidence.filled},
                    room=max(restrictions.room, evidence.room),
                )
        return (
            restrictions._replace(is_released=True) if record.released else restrictions
        )

    def _restrictions_in_job(self, record: Record) -> Restrictions:
        findings = self.findings(record)
        if findings is None:
            return UNRESTRICTED
        if record.key not in findings.unchecked:
            return findings.restrictions
        blames = frozenset(run.evidence.blame for run in _suspects(record))
        check = Checking.DUE if record.key == findings.checked else Checking.AWAITED
        views = findings.restrictions.avoided & {ANY_VIEW}
        return Restrictions(views, blames & {ELSEWHERE}, check)

    def checking(self) -> Iterator[Findings]:
        """Yield the findings of the jobs that have unchecked failures."""
        yield from list(self._checking)


def _job_of(record: Record) -> Hashable:
    """Return the key under which the findings of a task's job are kept.

    A retry starts afresh, because the user may have installed what was missing.
    """
    retried_at = record.added if record.origin else 0.0
    return record.label or record.key, demands_of(record.needs.submitter), retried_at


def _suspects(record: Record) -> list[Run]:
    return [run for run in record.runs.values() if run.is_suspect]


def _is_plain_failure(run: Run) -> bool:
    return run.phase is Phase.ENDED and not (run.is_good or run.is_suspect)


def _finding(run: Run) -> Finding:
    detail = run.detail
    evidence = run.evidence
    cause = detail.get("cause") or f"exit {detail.get('exit')}"
    return Finding(
        node=detail.get("node", ""),
        lack=evidence.lack,
        void=evidence.void,
        sign=evidence.sign,
        cause=cause,
    )
