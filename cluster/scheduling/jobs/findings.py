"""What the void and the suspect runs of a job mean for its other tasks. Pure (D6).

The job avoids whatever a void run has blamed (verdicts.py). A task with a suspect
failure is tried at home, and that run counts:

    it fails there too     the failure is *confirmed*. After CONFIRMED_MAX of those,
                           only time-outs and runs that waited for files are checked.
    it succeeds            the failure is *cleared*. The job avoids a machine that has
                           DOUBTS_MAX of those, unless they are rare among its runs.
    home cannot take it    the leader upholds the failure (unrunnable.py).

Workers write the evidence into their runs, and only `upheld` is the leader's word. All
else is derived from the records, so a new leader simply continues.
"""

from __future__ import annotations

from collections import Counter
from typing import Callable, Hashable, Iterator

from cluster.contents.inheritance import Chains
from cluster.scheduling.jobs.verdicts import INDIRECT
from records.compat import NamedTuple
from records.ended import CauseKind, classify
from records.record import (
    UNFINISHED,
    UNRESTRICTED,
    Phase,
    Record,
    Restrictions,
    Run,
    State,
)
from records.submitter import demands_of

CONFIRMED_MAX = 3
DOUBTS_MAX = 3  # A machine also gets no task while so many of its failures are open.
RARE_SHARE = 0.25  # of a machine's successes; fewer cleared failures may be chance


class Finding(NamedTuple):
    """Why a job avoids something. Without `lack` and `void`, tasks failed there."""

    node: str  # the name of the worker that showed it
    lack: str
    void: str
    cause: str  # of a failure that was cleared


class Findings:
    """What the runs of one job have shown. Its tasks have the same submitter."""

    def __init__(self) -> None:
        self.avoided: dict[str, Finding] = {}  # by blame
        self.unchecked: dict[str, Record] = {}  # the tasks with open suspects, by key
        self.confirmed: set[str] = set()  # the keys of tasks
        self.task_keys: set[str] = set()  # the keys of the tasks whose runs are in it
        self.successes: Counter[str] = Counter()  # by node, since the first finding
        self.restrictions = UNRESTRICTED  # for the tasks that have no open suspect
        # Since when a leader sees no way to check.
        self.uncheckable_since: float | None = None
        self._cleared: dict[str, set[str]] = {}  # the keys of tasks, by blame

    def learn(self, record: Record) -> None:
        """Take in the runs of one task."""
        has_failed = any(map(_is_plain_failure, record.runs.values()))
        is_cleared = record.state is State.DONE and not (has_failed or record.upheld)
        for run in record.runs.values():
            if run.is_suspect and has_failed:
                self.confirmed.add(record.key)
            elif run.is_suspect and is_cleared:
                self._clear(record.key, run)
            elif run.evidence.blame and not run.evidence.sign:
                self.avoided.setdefault(run.evidence.blame, _finding(run))
        self.task_keys.add(record.key)
        self.unchecked[record.key] = record

    def _clear(self, key: str, run: Run) -> None:
        finding = _finding(run)
        keys = self._cleared.setdefault(run.evidence.blame, set())
        keys.add(key)
        if len(keys) >= max(DOUBTS_MAX, RARE_SHARE * self.successes[finding.node]):
            self.avoided.setdefault(run.evidence.blame, finding)

    def conclude(self) -> None:
        """Derive what follows for the waiting tasks."""
        blames = {key: self._open_blames(task) for key, task in self.unchecked.items()}
        self.unchecked = {k: task for k, task in self.unchecked.items() if blames[k]}
        checked = (k for k, task in self.unchecked.items() if self.is_to_check(task))
        doubts = Counter(blame for key in checked for blame in blames[key])
        doubted = (blame for blame, count in doubts.items() if count >= DOUBTS_MAX)
        self.restrictions = Restrictions(frozenset(self.avoided), frozenset(doubted))

    def is_to_check(self, record: Record) -> bool:
        """Return whether a task's suspect failure is still worth a run at home."""
        if record.key in self.confirmed:  # It has --retries.
            return False
        return len(self.confirmed) < CONFIRMED_MAX or any(
            "waited" in run.detail
            or classify(run.detail.get("cause", "")) is CauseKind.TIMED_OUT
            for run in _suspects(record)
        )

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

    def __init__(
        self, chains: Chains, on_news: Callable[[Record, list[str] | None], None]
    ) -> None:
        self._chains = chains
        self._jobs: dict[Hashable, Findings] = {}
        self._job_of_task: dict[str, Hashable] = {}  # by key, if it has findings
        # The findings that have unchecked tasks.
        self._checking: dict[Findings, None] = {}
        self._on_news = on_news

    def on_change(self, record: Record, old: State | None, new: State | None) -> None:
        """Follow one change of the queue."""
        is_gone = new is None
        if new is State.DONE and old is not new:
            self._count_success(record)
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

    def _count_success(self, record: Record) -> None:
        findings = self.findings(record)
        if findings is not None:
            run = record.runs[record.telling_run() or ""]
            findings.successes[run.detail.get("node", "")] += 1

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
        if self._must_be_direct(record):
            restrictions = restrictions._replace(
                avoided=restrictions.avoided | {INDIRECT}
            )
        return (
            restrictions._replace(is_released=True) if record.released else restrictions
        )

    def _must_be_direct(self, record: Record) -> bool:
        submitter = record.needs.submitter
        if submitter is None:
            return False
        if submitter.direct or (record.runs and record.lost_direct_runs()):
            return True
        return bool(record.needs.conditions) and self._chains.follows_direct(record)

    def _restrictions_in_job(self, record: Record) -> Restrictions:
        findings = self.findings(record)
        if findings is None:
            return UNRESTRICTED
        if record.key in findings.unchecked:
            return Restrictions(findings.restrictions.avoided, is_checked=True)
        return findings.restrictions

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
        node=detail.get("node", ""), lack=evidence.lack, void=evidence.void, cause=cause
    )
