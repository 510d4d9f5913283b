"""Why a machine has finished none of a job's tasks, or is idle now.

The records say what became of a machine's runs, but not why it got none. That must be
watched while the job lasts: pauses end, and nodes forget which programs they lacked.
The obstacle that lasted longest while tasks were waiting is the explanation.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING

from cluster.scheduling.rules import eligibility
from cluster.scheduling.rules.pairing import Pairing, Rule
from commands.following import fetches, reasons
from commands.machines.nodes import node_state
from records.compat import NamedTuple
from records.ended import CauseKind, was_returned
from records.record import Phase, Record, Run, State
from records.submitter import Submitter, shown_requirement, shown_requirements

if TYPE_CHECKING:
    from cluster.core import Core

SLOWER_SHARE = 0.8  # of another machine's speed; a smaller difference explains nothing
# To explain an idle machine, at most so many unfinished tasks and jobs are searched.
SEARCHED_MAX = 2000
JOBS_MAX = 5
_IT_LACKS = "it lacks "  # begins an objection that rests on an earlier run
_PRESENT = {
    "was ": "is ",
    "did ": "does ",
    "could not ": "cannot ",
    "would have finished ": "would finish ",
}


class IdleReason(NamedTuple):
    """Why a machine is idle, in a full wording and a short one."""

    full: str
    brief: str

    @property
    def in_present(self) -> str:
        """Return "idle: it lacks convert"."""
        past = next((start for start in _PRESENT if self.full.startswith(start)), "")
        return f"idle: it {_PRESENT.get(past, '')}{self.full[len(past) :]}"


BUSY = IdleReason("was busy with other work", "busy")
DRAINED = IdleReason("was drained", "drained")
FAILED = IdleReason("had only failed attempts", "failed")
FETCHING = IdleReason("was still fetching", "fetching")
LATER = IdleReason("would have finished later", "not needed")  # It may be just as fast.
LOST = IdleReason("was not connected", "offline")
OUTRUN = IdleReason("was slower than a second copy", "was too slow")
PAUSED = IdleReason("was paused", "paused")
SLOWER = IdleReason("is slower", "slower")
SPARE = IdleReason("was not needed", "not needed")
UNKNOWN = IdleReason("got no task", "idle")


class Idleness:
    """Collects the obstacles of one job, by the names of the machines."""

    def __init__(self, core: Core, label: str) -> None:
        self._core = core
        keys = core.queue.labels.get(label, ())
        live = core.queue.records.live
        # A stack, from whose top the tasks that have started are removed.
        self._waiting = [live[key] for key in keys if key in live]
        self._has_seen_all = len(self._waiting) == len(keys)
        self._of_runs: dict[str, IdleReason] = {}
        self._seconds: dict[str, dict[IdleReason, float]] = {}
        self._current: dict[str, IdleReason] = {}  # while a task waits
        self._watched_at = core.now

    def note(self, record: Record) -> None:
        """Take in the runs of a finished task that came to nothing."""
        for key, run in record.runs.items():
            counts = run.is_good and key == record.telling_run()
            if not (counts or run.is_unstarted or run.is_sealed):
                self._of_runs[run.detail.get("node", "")] = _fate(record, run)

    def watch(self) -> None:
        """Note what keeps each machine from the job now."""
        core = self._core
        waiting = self._waiting
        for name, idle_reason in self._current.items():
            self._seconds[name][idle_reason] += core.now - self._watched_at
        self._current = {}
        self._watched_at = core.now
        while len(waiting) > 1 and (
            waiting[-1].state is not State.WAITING or waiting[-1].living()
        ):
            waiting.pop()
        if waiting:
            self._examine(waiting[-1])

    def _examine(self, record: Record) -> None:
        core = self._core
        for worker in core.scheduler.workers.values():
            pairing = Pairing(core.scheduler, worker, record, core.now)
            idle_reason = _exclusion(core, pairing) or _delay(pairing)
            if idle_reason:
                self._seconds.setdefault(worker.name, {}).setdefault(idle_reason, 0.0)
                if record.group_shape:
                    self._current[worker.name] = idle_reason

    def explain(self, record: Record, active: set[str]) -> dict[IdleReason, list[str]]:
        """Group all but the `active` machines by why they are idle for a job.

        `record` is any task of that job.
        """
        core = self._core
        self.watch()
        idle_reasons = {
            name: LOST
            for node_id, name in core.members.names().items()
            if node_state(core, node_id) in ("lost", "suspect")
        }
        for worker in core.scheduler.workers.values():
            pairing = Pairing(core.scheduler, worker, record, core.now)
            idle_reason = _exclusion(core, pairing) or self._in_hindsight(
                pairing, active
            )
            idle_reasons[worker.name] = idle_reason
        for name, seconds in self._seconds.items():
            idle_reasons[name] = max(seconds, key=seconds.__getitem__)
        groups: dict[IdleReason, list[str]] = {}
        for name, idle_reason in sorted({**idle_reasons, **self._of_runs}.items()):
            if name and name not in active:
                groups.setdefault(idle_reason, []).append(name)
        return groups

    def _in_hindsight(self, pairing: Pairing, active: set[str]) -> IdleReason:
        """Say what is known of a machine for which no obstacle was seen."""
        scheduler = self._core.scheduler
        worker = pairing.worker
        now = pairing.now
        for text in eligibility.requirements_for(pairing):
            if text not in worker.meets:  # A node remembers only what it has.
                doubt = "may lack " + shown_requirement(text)
                return IdleReason(doubt, doubt)
        if self._has_seen_all:
            return SPARE
        others = (other for other in scheduler.workers.values() if other.name in active)
        least = min((scheduler.speed_of(other, now) for other in others), default=0.0)
        is_slower = scheduler.speed_of(worker, now) < SLOWER_SHARE * least
        return SLOWER if is_slower else UNKNOWN


def idle_reasons_now(core: Core) -> dict[str, IdleReason]:
    """Say by node id why the ready machines without a task have none, if work is left.

    One task stands for each of the oldest jobs: one that could start, if there is one.
    """
    examples: dict[str, Record] = {}
    for record in islice(core.scheduler.unfinished, SEARCHED_MAX):
        if record.group_shape or record.label not in examples:
            examples[record.label] = record
    tasks = sorted(examples.values(), key=lambda record: not record.group_shape)[
        :JOBS_MAX
    ]
    idle_reasons = {}
    for worker in core.scheduler.workers.values() if tasks else ():
        is_ready = node_state(core, worker.node_id) == "ready"
        if is_ready and not (worker.runs.each() or fetches.is_fetching(worker)):
            pairings = (Pairing(core.scheduler, worker, x, core.now) for x in tasks)
            found = (_exclusion(core, each) or _delay(each) for each in pairings)
            idle_reasons[worker.node_id] = next(filter(None, found), SPARE)
    return idle_reasons


def _lacks(what: list[str]) -> IdleReason:
    return IdleReason("lacks " + ", ".join(what), "lacks " + what[0])


def _unable(why: str) -> IdleReason:
    return IdleReason(f"could not run it ({why})", "could not run it")


def _fate(record: Record, run: Run) -> IdleReason:
    """Say why a run did not count."""
    if run.evidence.lack:
        return _lacks([run.evidence.lack])
    if run.evidence.void:
        return _unable(run.evidence.void)
    if record.state is State.DELETED:
        return IdleReason("was stopped", "stopped")
    if was_returned(run, CauseKind.TAKEN_BACK):
        return FETCHING
    if run.phase is Phase.LOST:
        return LOST
    if run.phase is Phase.ENDED and not run.is_good:
        return FAILED
    if "why" in run.detail and not record.is_raced:
        return IdleReason(f"returned a task ({run.detail['why']})", "returned a task")
    return OUTRUN


def _exclusion(core: Core, pairing: Pairing) -> IdleReason | None:
    """Say why a machine would not get a task even if it were idle and fast."""
    worker = pairing.worker
    rule = pairing.first_against(eligibility.FIT)
    if worker.paused or worker.draining:
        return PAUSED if worker.paused else DRAINED
    if worker.stuck:
        return IdleReason(f"was stuck ({worker.stuck})", "stuck")
    if rule is None:
        return None
    if rule is eligibility.REQUIREMENTS:
        return _lacks(shown_requirements(eligibility.unmet(pairing)))
    if rule is eligibility.RESOURCES:
        return _lacks([name for name, _ in worker.lacking(pairing.needs)])
    for resource, size_rule in eligibility.SIZE.items():
        if rule is size_rule:
            return _lacks(["the " + resource])
    return _objection(core, pairing, rule)


def _objection(core: Core, pairing: Pairing, rule: Rule) -> IdleReason:
    text = reasons.shown_objection(core, rule.explain(pairing)[0])
    submitter = pairing.needs.submitter or Submitter()
    if rule is eligibility.OTHER_PROGRAMS:
        return IdleReason("could not use your programs", "lacks your programs")
    if rule is eligibility.UNSEEN_FILES:
        return IdleReason(f"lacks your files ({text})", "lacks your files")
    if rule is eligibility.CONDITIONS and not submitter.is_pool:
        return IdleReason(f"was ruled out ({text})", "ruled out")
    if text.startswith(_IT_LACKS):
        return _lacks([text[len(_IT_LACKS) :]])
    return _unable(text)


def _delay(pairing: Pairing) -> IdleReason | None:
    """Say why a suitable machine does not get a task that is ready to start."""
    worker = pairing.worker
    record = pairing.record
    if not record.group_shape or not pairing.passes(
        (*eligibility.PACING, eligibility.LOOKUP)
    ):
        return None
    if not pairing.passes(eligibility.ROOM):
        return BUSY
    if not pairing.passes(eligibility.TIMING) and fetches.is_fetching(worker):
        return FETCHING
    if eligibility.SPEED.forbids(pairing):
        return LATER
    if eligibility.INPUTS.forbids(pairing):
        return IdleReason("did not have the inputs yet", "had no inputs")
    rule = pairing.first_against((*eligibility.HISTORY, *eligibility.FAVOUR))
    if rule is None:  # It is about to get a task.
        return None
    return IdleReason(f"was held back ({rule.explain(pairing)[0]})", "held back")
