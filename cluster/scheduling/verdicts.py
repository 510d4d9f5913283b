"""Void and checked runs: what a job has shown about its machines (D20). Pure (D6).

A run is *void* if it lacked a program that the submitter has. It is handed back, and
the job avoids that machine from then on.

A failure is *suspect* if there is a sign that its machine caused it. It does not count
until the submitter's machine, the *last resort*, has *checked* it by running the task:

    the check succeeds    the job avoids what was blamed; other suspects there run again
    the check fails       the failure is the task's own, and all suspects are *upheld*
    it cannot be checked  the suspect is upheld

A job checks one task at a time. Nothing loops: each void run and each successful check
removes a machine from the job, and the last resort is never void, suspect or avoided.

Workers write the evidence into their runs (`verdict_on`), and only `upheld` is the
leader's word. All else is derived from the records, so a new leader simply continues.
"""

from __future__ import annotations

from collections import Counter
from typing import Callable, Hashable, Iterator

from cluster.frames import Offer
from records.compat import NamedTuple
from records.ended import Ended
from records.record import (
    UNFINISHED,
    UNRESTRICTED,
    Checking,
    Detail,
    Phase,
    Record,
    Run,
    Standing,
    State,
)
from records.submitter import Submitter

QUICK_S = 10.0  # a program that does not suit a machine fails sooner than this
ILLEGAL_INSTRUCTION = 128 + 4  # a shell's exit code after SIGILL
NOT_FOUND = 127  # a shell's exit code for a missing program
DOUBTS_MAX = 3  # unchecked failures, after which a job waits before it uses their cause


def verdict_on(
    end: Ended, submitter: Submitter | None, offer: Offer
) -> tuple[Phase, Detail]:
    """Return the phase for a run that has ended here, and the evidence to record."""
    if submitter is None:
        return Phase.ENDED, {}
    machine = offer["lasting_id"]
    if end.lack and submitter.may_repeat:
        return Phase.RETURNED, {"lack": end.lack, "blame": machine}
    if end.lack:
        cause = f"the machine lacks {end.lack}"
        evidence = Detail(lack=end.lack, blame=machine, exit=NOT_FOUND, cause=cause)
        return Phase.ENDED, evidence
    is_exempt = submitter.is_for_one_machine or machine == submitter.node
    if not end.exit or is_exempt or not submitter.may_repeat:
        return Phase.ENDED, {}
    if end.exit == ILLEGAL_INSTRUCTION:
        return Phase.ENDED, {"sign": "an older processor", "blame": machine}
    if end.took <= QUICK_S and offer["system"] != submitter.system:
        return Phase.ENDED, {"sign": offer["system"], "blame": offer["system"]}
    if end.took <= QUICK_S and end.difference:
        return Phase.ENDED, {"sign": end.difference, "blame": machine}
    return Phase.ENDED, {}


class Finding(NamedTuple):
    """Why a job avoids a machine or a system. Either `lack` or `sign` is set."""

    node: str  # the name of the worker that showed it
    lack: str
    sign: str
    cause: str  # of the failure that was checked


class Findings:
    """What the runs of one job have shown. Its tasks have the same submitter."""

    def __init__(self) -> None:
        self.avoided: dict[str, Finding] = {}  # by blame: a lasting id or a system
        self.unchecked: dict[str, Record] = {}  # the tasks with open suspects, by key
        self.has_own_failure = False
        self.witnesses: set[str] = set()  # the keys of the tasks that showed all this
        self.standing = UNRESTRICTED  # of the tasks that have no open suspect
        self.checked = ""  # the key of the task that the last resort is to run
        self.uncheckable_since: float | None = None  # as a leader has seen it

    def learn(self, record: Record) -> None:
        """Take in the runs of one task."""
        suspects = _suspects(record)
        has_failed = any(map(_is_plain_failure, record.runs.values()))
        self.has_own_failure |= has_failed and bool(suspects)
        is_cleared = record.state is State.DONE and not (has_failed or record.upheld)
        for run in record.runs.values():
            if "lack" in run.detail or (is_cleared and run.is_suspect):
                self.avoided.setdefault(run.detail.get("blame", ""), _finding(run))
        self.witnesses.add(record.key)
        self.unchecked[record.key] = record

    def conclude(self) -> None:
        """Derive what follows for the waiting tasks."""
        blames = {key: self._open_blames(task) for key, task in self.unchecked.items()}
        self.unchecked = {k: task for k, task in self.unchecked.items() if blames[k]}
        doubts = Counter(blame for each in blames.values() for blame in each)
        doubted = (blame for blame, count in doubts.items() if count >= DOUBTS_MAX)
        self.standing = Standing(frozenset(self.avoided), frozenset(doubted))
        # One that is running is the check, whichever leader granted it.
        ranked = [(not task.living(), task) for task in self.unchecked.values()]
        self.checked = min(ranked)[1].key if ranked and not self.has_own_failure else ""

    def _open_blames(self, record: Record) -> set[str]:
        if record.upheld or record.state not in UNFINISHED:
            return set()
        blames = {run.detail.get("blame", "") for run in _suspects(record)}
        return blames - self.avoided.keys()


class Verdicts:
    """The findings of all jobs that have any.

    `on_news` is called with a task of a job and the keys of the tasks whose standing
    may have changed, or None if that is the whole job.
    """

    def __init__(self, on_news: Callable[[Record, list[str] | None], None]) -> None:
        self._jobs: dict[Hashable, Findings] = {}
        self._checking: dict[Findings, None] = {}  # those with unchecked tasks
        self._on_news = on_news

    def on_change(self, record: Record, is_gone: bool) -> None:
        """Follow one change of the queue."""
        if record.needs.submitter is None:
            return
        if not any("blame" in run.detail for run in record.runs.values()):
            return
        findings = self._jobs.setdefault(_job_of(record), Findings())
        before, affected = findings.standing, list(findings.unchecked)
        if is_gone:
            findings.witnesses.discard(record.key)
            findings.unchecked.pop(record.key, None)
        else:
            findings.learn(record)
        findings.conclude()
        self._checking.pop(findings, None)
        if findings.unchecked:
            self._checking[findings] = None
        if not findings.witnesses:
            del self._jobs[_job_of(record)]
        is_general = findings.standing != before or not findings.witnesses
        self._on_news(record, None if is_general else affected)

    def findings(self, record: Record) -> Findings | None:
        """Return what a task's job has shown, if anything."""
        if not self._jobs or record.needs.submitter is None:
            return None
        return self._jobs.get(_job_of(record))

    def standing(self, record: Record) -> Standing:
        """Return what the findings of its job mean for a waiting task."""
        findings = self.findings(record)
        if findings is None:
            return UNRESTRICTED
        if record.key not in findings.unchecked:
            return findings.standing
        is_its_turn = record.key == findings.checked
        return Standing(check=Checking.DUE if is_its_turn else Checking.AWAITED)

    def checking(self) -> Iterator[Findings]:
        """Yield the findings of the jobs that have unchecked failures."""
        yield from list(self._checking)


def _job_of(record: Record) -> Hashable:
    """A retry starts afresh, because the user may have installed what was missing."""
    retried_at = record.added if record.origin else 0.0
    return record.label or record.key, record.needs.submitter, retried_at


def _suspects(record: Record) -> list[Run]:
    return [run for run in record.runs.values() if run.is_suspect]


def _is_plain_failure(run: Run) -> bool:
    return run.phase is Phase.ENDED and not (run.is_good or run.is_suspect)


def _finding(run: Run) -> Finding:
    detail = run.detail
    cause = detail.get("cause") or f"exit {detail.get('exit')}"
    lack, sign = detail.get("lack", ""), detail.get("sign", "")
    return Finding(detail.get("node", ""), lack, sign, cause)
