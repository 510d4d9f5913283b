"""Ending the tasks that wait for a machine which does not exist. Pure (D6).

The leader does this. It upholds a suspect failure that will not be checked, and gives
up on a task if every machine that it may use lacks its programs, the view that it
needs, or room for its files. A task that only the submitter's machine can run is not
such a case: it waits.
"""

from __future__ import annotations

from itertools import islice

import conditions
from cluster.owner import Owner
from cluster.replication.membership import Membership
from cluster.scheduling.backlog import SCAN
from cluster.scheduling.capacity import Runs, Worker
from cluster.scheduling.jobs.verdicts import ANY_VIEW, Findings
from cluster.scheduling.rules.eligibility import (
    CONDITIONS,
    FIT,
    HARDWARE,
    MORE_ROOM,
    SOFTWARE,
    UNSEEN_FILES,
)
from cluster.scheduling.rules.pairing import Pairing
from cluster.scheduling.scheduler import Scheduler
from records.encoding import GIVEN_UP_BYTES_MAX
from records.ended import NO_MACHINE
from records.record import Checking, Record, Shape, State

AWAY_S = 20.0  # a check waits this long for a last resort that is off or paused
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
            patience_s = self._patience_s(findings)
            if patience_s is None:
                findings.uncheckable_since = None
                continue
            # This outlasts the present suspects, so a job waits only once.
            if findings.uncheckable_since is None:
                findings.uncheckable_since = self._owner.now
            if self._owner.is_due(findings.uncheckable_since + patience_s):
                for record in sorted(findings.unchecked.values()):
                    if record.state is State.WAITING:
                        self._scheduler.queue.change(record.key, "upheld", True)

    def _patience_s(self, findings: Findings) -> float | None:
        """Return how long to wait for a job's check; None if it is going to happen."""
        if findings.has_own_failure:
            return 0.0
        record = findings.unchecked[findings.checked]
        if record.state is not State.WAITING:
            return None
        resort = next((p for p in self._pairings(record) if p.is_at_home), None)
        if resort is None or resort.worker.paused or resort.worker.stuck:
            return AWAY_S
        if resort.worker.draining:
            return AWAY_S if resort.worker.is_stopping else 0.0
        rule = resort.first_against(FIT)
        if rule is None:
            return None
        return REPORT_S if rule is CONDITIONS or rule in SOFTWARE else 0.0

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
        if resort is None or resort.restrictions.check is not Checking.NONE:
            return ""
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
