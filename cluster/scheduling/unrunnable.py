"""Ending the tasks that wait for a machine which does not exist. Pure (D6).

The leader does this. It upholds a suspect failure that will not be checked. It gives up
on a task if every machine that it may use lacks its programs, its files or room for
them, or if only the caller's machine may run it and is too small. While that machine
is merely off or drained, the task waits.
"""

from __future__ import annotations

from itertools import islice

import conditions
from cluster.owner import Owner
from cluster.replication.membership import Membership
from cluster.scheduling.backlog import SCAN
from cluster.scheduling.capacity import Runs, Worker
from cluster.scheduling.jobs.findings import Findings
from cluster.scheduling.jobs.verdicts import ANY_VIEW
from cluster.scheduling.rules.eligibility import (
    CONDITIONS,
    FIT,
    HARDWARE,
    MORE_ROOM,
    RESOURCES,
    ROOM,
    SIZE,
    SOFTWARE,
    UNSEEN_FILES,
)
from cluster.scheduling.rules.pairing import Pairing
from cluster.scheduling.rules.way_rules import why_home_only
from cluster.scheduling.scheduler import Scheduler
from records.encoding import GIVEN_UP_BYTES_MAX
from records.ended import NO_MACHINE
from records.record import Record, Shape

AWAY_S = 20.0  # a check waits this long for a home that restarts, or has other work
REPORT_S = 2.0  # for all nodes to report which conditions hold there
REVIEW_S = 0.5  # between two looks at all groups
NAMED_MAX = 3  # machines in a cause


class UnrunnableTasks:
    """Upholds uncheckable failures, and gives up tasks that no machine can run."""

    def __init__(self, scheduler: Scheduler, members: Membership, owner: Owner) -> None:
        self._scheduler = scheduler
        self._members = members
        self._owner = owner
        self._stuck_since: dict[Shape, float] = {}
        self._review_at = 0.0

    def close(self) -> None:
        """Uphold and give up what is due."""
        self._uphold()
        if not self._scheduler.is_settled:  # A group may hold tasks that could run.
            self._owner.turn_by(self._owner.now)
        elif not self._scheduler.ready:
            self._stuck_since = {}
        elif self._owner.now >= self._review_at:
            self._review_at = self._owner.now + REVIEW_S
            self._give_up()

    # --- failures that will not be checked --------------------------------------------

    def _uphold(self) -> None:
        for findings in self._scheduler.verdicts.checking():
            waiting = [r for r in findings.unchecked.values() if not r.living()]
            due = sorted(filter(findings.is_to_check, waiting))
            is_hopeless = bool(due) and self._is_uncheckable(findings, due[0])
            for record in sorted(waiting):
                if is_hopeless or not findings.is_to_check(record):
                    self._scheduler.queue.change(record.key, "upheld", True)

    def _is_uncheckable(self, findings: Findings, record: Record) -> bool:
        patience_s = self._patience_s(record)
        if patience_s is None:
            findings.uncheckable_since = None
            return False
        # This outlasts the present suspects, so a job waits only once.
        if findings.uncheckable_since is None:
            findings.uncheckable_since = self._owner.now
        return self._owner.is_due(findings.uncheckable_since + patience_s)

    def _patience_s(self, record: Record) -> float | None:
        """Return how long to wait for a task's check; None if it is going to happen."""
        home = next((p for p in self._pairings(record) if p.is_at_home), None)
        if home is None or home.worker.is_stopping:
            return AWAY_S
        if not home.worker.is_open:
            return 0.0
        rule = home.first_against(FIT)
        if rule is not None:
            return REPORT_S if rule is CONDITIONS or rule in SOFTWARE else 0.0
        # Another job's task may even be waiting for this one.
        labels = {task.label for task in home.worker.runs.values()} - {""}
        return None if record.label in labels or home.passes(ROOM) else AWAY_S

    # --- programs that no permitted machine has ---------------------------------------

    def _give_up(self) -> None:
        scheduler = self._scheduler
        now = self._owner.now
        former = self._stuck_since
        self._stuck_since = {}
        for group in scheduler.groups.in_turn():
            shape = group.shape
            if not (group.open and shape.demands):
                continue
            cause = self._why_unrunnable(group.first)
            if not cause:
                continue
            since = self._stuck_since[shape] = former.get(shape, now)
            if self._owner.is_due(since + REPORT_S):
                for record in list(islice(group.upcoming(), SCAN)):
                    # Each task's own cause may name another path.
                    own = self._why_unrunnable(record)
                    if own or not shape.restrictions.filled:  # Their sizes may differ.
                        scheduler.queue.change(record.key, "given_up", own or cause)
                self._review_at = now
                self._owner.turn_by(now)

    def _why_unrunnable(self, record: Record) -> str:
        """Return why no machine will ever run a task, or ''."""
        pairings = self._pairings(record)
        resort = next((p for p in pairings if p.is_at_home), None)
        if resort is None or resort.restrictions.is_checked:
            return ""
        too_small = next(
            resort.objections((SIZE["cores"], SIZE["memory"], RESOURCES)), ""
        )
        if too_small and why_home_only(resort):
            only = f"only {record.adder} may run it ({too_small})"
            return _shortened(f"{NO_MACHINE}{only}: {why_home_only(resort)}")
        if resort.restrictions.filled and not any(map(_may_have_room, pairings)):
            void = record.shortages()[-1].void
            return _shortened(f"{void}, and no machine has more")
        # Without a void run, a machine with the foreign program may still join.
        if resort.passes((*HARDWARE, UNSEEN_FILES)) and not resort.restrictions.avoided:
            return ""
        permitted = [pairing for pairing in pairings if pairing.passes(HARDWARE)]
        reasons = {p.worker.name: next(p.objections(SOFTWARE), "") for p in permitted}
        if not all(reasons.values()) or not any(p.worker.is_open for p in permitted):
            return ""
        if self._may_be_away(record):
            return ""
        each = (f"{name}: {reasons[name]}" for name in sorted(reasons)[:NAMED_MAX])
        return _shortened(
            NO_MACHINE + "; ".join([*self._limit_of_views(record), *each])
        )

    def _limit_of_views(self, record: Record) -> list[str]:
        findings = self._scheduler.verdicts.findings(record)
        finding = findings.avoided.get(ANY_VIEW) if findings else None
        return [finding.void] if finding else []

    def _may_be_away(self, record: Record) -> bool:
        """Return whether a node that is not connected may be able to run a task."""
        scheduler = self._scheduler
        wanted = record.needs.conditions
        for facts in self._members.everyone().values():
            if facts["writer"] in scheduler.workers:
                continue
            worker = Worker(facts["writer"], Runs(), facts, facts["name"])
            worker.holds = frozenset(c for c in wanted if conditions.may_hold(c, facts))
            if scheduler.fits(worker, record):
                return True
        return False

    def _pairings(self, record: Record) -> list[Pairing]:
        scheduler = self._scheduler
        now = self._owner.now
        return [Pairing(scheduler, w, record, now) for w in scheduler.workers.values()]


def _may_have_room(pairing: Pairing) -> bool:
    """Return whether a task that has filled a disk should wait for a worker."""
    worker = pairing.worker
    if worker.lasting_id in pairing.restrictions.filled:
        return False
    if (worker.draining or worker.stuck) and not pairing.is_at_home:
        return False
    # The other tasks of its job will give their space back.
    job = pairing.record.label
    is_freeing = bool(job) and any(task.label == job for task in worker.runs.values())
    return pairing.passes(r for r in FIT if not (is_freeing and r is MORE_ROOM))


def _shortened(cause: str) -> str:
    cut = cause.encode("utf-8", "replace")[:GIVEN_UP_BYTES_MAX]
    return cut.decode("utf-8", "ignore")
