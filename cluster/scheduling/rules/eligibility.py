"""The one table of rules that answers "may this task run on this worker?". Pure (D6).

The scheduler, the prefetch, `why`, `doctor`, `borrow` and pools read it. A rule has a
predicate, which must be cheap, and a message, which is built only for a user. The table
is in sections, so that each reader can ask its own question:

    OPEN      Does the worker take tasks at all?
    FIT       Could it run this task if it were idle? That is HARDWARE, which includes
              the user's conditions, and SOFTWARE.
    HISTORY   Does anything else hold it back for now, such as earlier runs? It begins
              with PACING, which is the same for all workers.
    ROOM      Do its running tasks leave room? If not, the worker may be kept free for
              the task, and `borrow` asks for another.
    FAVOUR    Is it held back, so that it gets only some tasks?
    TIMING    Are its inputs there, and would no other worker be sooner?

To add a rule, add a row. The scheduler gives up on a WaitingGroup as soon as a rule
forbids one of its tasks, so tasks that a rule treats differently must be in different
groups: `asks_of` must return what the rule reads. It does so by itself for a new field
of Needs, but not for a task's job, say. If a rule reads something that differs from
task to task, give it `covers_group=_never`; then the first backlog.SCAN tasks of the
group are tried.
"""

from __future__ import annotations

from math import ceil
from operator import attrgetter
from typing import Sequence

from cluster.scheduling.capacity import Worker
from cluster.scheduling.jobs.findings import Finding
from cluster.scheduling.jobs.verdicts import full_view_on, runs_on
from cluster.scheduling.rules.disk_rules import awaited_disk, lacks_room_for_result
from cluster.scheduling.rules.pairing import Pairing, Rule
from cluster.scheduling.rules.way_choice import NO_VIEWS
from cluster.scheduling.rules.way_rules import (
    awaits_direct_turn,
    barred_from_direct,
    other_programs,
    unseen_files,
    why_home_only,
)
from conditions import CLAIRVOYANT, SELECTING
from records.digests import is_in_place
from records.ended import CauseKind, was_returned
from records.needs import Needs
from records.record import Record
from records.submitter import shown_requirements
from records.units import format_duration, format_size
from records.ways import Way

LEASES_MAX = 2  # after so many expired leases, a task avoids borrowed nodes
ALIKE = 0.9  # machines with the same memory modules report slightly different sizes
LEASE_TOO_SHORT = "it may take longer than this borrowed node stays"
LOOKING_UP = "its programs are being looked up"


# The fields of Needs that no rule reads as they are, or that differ within a job.
_NOT_ASKED = (
    "conditions files keep_names retries results workspace own_failure submitter typed"
    " race start data ticket disks"
)
_asked = attrgetter(
    *(field for field in Needs._fields if field not in _NOT_ASKED.split()),
    *("worker_conditions", "has_workspace"),
)


def asks_of(record: Record) -> tuple[object, ...]:
    """Return the needs that rules read. Tasks that differ in them are in two groups."""
    asks: tuple[object, ...] = _asked(record.needs)
    return (*asks, record.disks)


# --- what the rules look at -----------------------------------------------------------


def _never(pairing: Pairing) -> bool:
    return False


def _unmet_conditions(pairing: Pairing) -> list[str]:
    """Return the `worker:` conditions that do not hold on a worker.

    They are Condition objects, so that `why` can format them itself.
    """
    holds = pairing.worker.holds
    return [c for c in pairing.needs.conditions if c not in holds and c.kind.is_worker]


def _is_selected(pairing: Pairing) -> bool:
    """Return whether a task's conditions choose a node by its name or by a tag.

    The tags that a node gives itself do not show that the user has meant it.
    """
    automatic = pairing.worker.architecture, CLAIRVOYANT
    conditions = pairing.needs.worker_conditions
    return any(c.kind in SELECTING and c.argument not in automatic for c in conditions)


def _awaited_files(pairing: Pairing) -> list[str]:
    awaits = pairing.worker.awaits
    files = pairing.needs.files
    return ["waits for " + file.shown for file in files if file.digest in awaits]


def requirements_for(pairing: Pairing) -> Sequence[str]:
    """Return what a worker must meet. The submitter is known to meet its own part."""
    submitter = pairing.needs.submitter
    if submitter is None:
        return ()
    return submitter.requirements if pairing.uses_other_programs else submitter.foreign


def _is_way_settled(pairing: Pairing) -> bool:
    """Return whether all tasks of a group would run in the same way on a worker.

    While the caller is away, the way depends on the trace of each task's job.
    """
    if pairing.choice is NO_VIEWS:
        return True
    return pairing.context.caller_of(pairing.record) is not None


def _waits_for_caller(pairing: Pairing) -> bool:
    is_plain = pairing.restrictions.has_missed and pairing.choice.way is Way.PLAIN
    return is_plain and pairing.context.caller_of(pairing.record) is None


def unmet(pairing: Pairing) -> list[str]:
    """Return the requirements that a worker is known to lack."""
    meets = pairing.worker.meets
    return [text for text in requirements_for(pairing) if meets.get(text) is False]


def _is_looking_up(pairing: Pairing) -> bool:
    meets = pairing.worker.meets
    submitter = pairing.remote_submitter
    home = submitter.home if submitter else ""
    if home and pairing.uses_other_programs and home not in meets:
        return True
    return any(text not in meets for text in requirements_for(pairing))


def _preferred_worker(pairing: Pairing) -> Worker | None:
    """Return a worker to which one without a seven-field task's programs leaves it."""
    context = pairing.context
    record = pairing.record
    preferences = context.preferences
    if all(map(pairing.worker.meets.get, pairing.needs.programs)):
        return None
    if record.key in preferences.overdue:
        return None
    for other in context.workers.values():
        if (
            other.is_open
            and other is not pairing.worker
            and preferences.may_have_programs(other, record)
            and preferences.may_meet_conditions(other, record)
            and Pairing(context, other, record, pairing.now).passes(CAPACITY)
        ):
            return other
    return None


def _preference(pairing: Pairing) -> str:
    other = _preferred_worker(pairing)
    programs = pairing.needs.programs
    lacked = [text for text in programs if pairing.worker.meets.get(text) is False]
    if not (lacked and other and all(map(other.meets.get, programs))):
        return LOOKING_UP
    return f"it lacks {', '.join(shown_requirements(lacked))}, which {other.name} has"


def _blamed(pairing: Pairing, blames: frozenset[str]) -> str:
    """Return which of some blames applies to a worker, or ''."""
    if blames and pairing.remote_submitter:
        applicable = [runs_on(pairing.worker.lasting_id)]
        if pairing.uses_other_programs:
            applicable.append(pairing.worker.lasting_id)
        elif pairing.choice.way is Way.FULL:
            applicable.append(full_view_on(pairing.worker.lasting_id))
        for blame in applicable:
            if blame in blames:
                return blame
    return ""


def finding_against(pairing: Pairing) -> Finding | None:
    """Return what an earlier run has shown about a worker that its job avoids."""
    findings = pairing.context.verdicts.findings(pairing.record)
    blame = _blamed(pairing, pairing.restrictions.avoided)
    return findings.avoided[blame] if findings and blame else None


def _finding(pairing: Pairing) -> str:
    finding = finding_against(pairing)
    assert finding is not None
    if finding.lack:
        return f"it lacks {finding.lack}"
    return finding.void or f"the job fails there, but not on {pairing.record.adder}"


def _has_no_files(pairing: Pairing) -> bool:
    """Return whether a task has no files, and so is as large as all in its group."""
    return pairing.needs.disk == pairing.needs.storage


def _is_refused(pairing: Pairing) -> bool:
    refusal = pairing.worker.refused.get(pairing.record.key)
    return refusal is not None and refusal.until > pairing.now


def _refusal(pairing: Pairing) -> str:
    refusal = pairing.worker.refused[pairing.record.key]
    seconds = int(refusal.until - pairing.now) + 1
    return f"refused it ({refusal.why}); asked again in {seconds} s"


def _has_outlasted_pilots(record: Record) -> bool:
    runs = record.runs.values()
    return sum(was_returned(run, CauseKind.LEASE_ENDED) for run in runs) >= LEASES_MAX


def _is_longer_than_lease(pairing: Pairing) -> bool:
    expected = pairing.context.speeds.expected_s(pairing.record, pairing.worker.name)
    return (expected or 0.0) > pairing.worker.stays_s


def disk_needed(pairing: Pairing) -> int:
    """Return the room for a task, and for its files in place that are yet to come."""
    if not pairing.needs.data.is_large or pairing.is_at_home:
        return pairing.disk
    places = pairing.context.inventory.places
    writer = pairing.worker.writer
    absent = (f for f in pairing.whole_inputs if writer not in places(f.digest).all)
    return pairing.disk + sum([f.size for f in absent if is_in_place(f.digest)])


def _has_no_more_room(pairing: Pairing) -> bool:
    """Return whether a worker is no better than one whose disk a task has filled."""
    if pairing.worker.lasting_id in pairing.restrictions.filled:
        return True
    return pairing.worker.free_disk - pairing.disk <= pairing.restrictions.room


def _lacks_unlisted(pairing: Pairing) -> bool:
    if not pairing.worker.is_trusted:
        return True
    return pairing.context.caller_of(pairing.record) is None


def _absent_inputs(pairing: Pairing) -> str:
    incoming = pairing.context.inventory.incoming
    writer = pairing.worker.writer
    if any((writer, file.digest) in incoming for file in pairing.whole_inputs):
        return "its input files are on their way there"
    return "its input files are not there yet"


def _held(pairing: Pairing) -> str:
    left_s = pairing.context.held_s(pairing.record)
    start = pairing.needs.start
    assert left_s is not None and start is not None
    return f"it starts in {format_duration(ceil(left_s))} (--at {start.text})"


def _at_limit(pairing: Pairing) -> str:
    running = pairing.context.groups.running(pairing.record)
    most = pairing.needs.at_most
    return f"--at-most {most}: its job has {running} running"


def _lacking_units(pairing: Pairing) -> list[str]:
    has = pairing.worker.resources
    lacking = pairing.worker.lacking(pairing.needs)
    return [f"{name}: needs {n}, {has.get(name, 0)} there" for name, n in lacking]


def _busy_units(pairing: Pairing) -> list[str]:
    free = pairing.worker.free_units
    return [
        f"{name}: needs {count}, {max(free(name), 0)} free"
        for name, count in pairing.needs.resources
        if count > free(name)
    ]


def _kept_units(pairing: Pairing) -> list[str]:
    heir = pairing.context.heir_of_units(pairing.worker, pairing.now)
    needs = pairing.needs
    if heir is None or needs.priority > heir.needs.priority:
        return []
    # A task for which the whole worker is kept must start first, or both would wait.
    if heir.group_shape == pairing.record.group_shape or pairing.worker.kept_for:
        return []
    names = [name for name, _ in needs.resources if name in dict(heir.needs.resources)]
    return [f"{name}: reserved for a task that has waited longer" for name in names]


def _suits_a_larger_node(pairing: Pairing) -> bool:
    context = pairing.context
    record = pairing.record
    memory = pairing.worker.memory
    if context.peaks.learned(record) <= memory:
        return False
    return memory < ALIKE * context.most_memory_for(record)


def _lacks_learned_memory(pairing: Pairing) -> bool:
    """Return whether a worker has less free memory than a task is expected to use.

    An idle machine takes the task in any case, since the size is only a guess.
    """
    learned = pairing.context.peaks.learned(pairing.record)
    worker = pairing.worker
    if not learned or not any(each.runs for each in worker.machine):
        return False
    return learned > worker.free().memory


def _short_of_learned(pairing: Pairing, available: int, where: str) -> str:
    record = pairing.record
    size = pairing.context.peaks.learned(pairing.record)
    what = "it may need" if record.has_run_out_of_memory() else "its job's peak is"
    return f"memory: {what} {format_size(size)}, {format_size(available)} {where}"


def _short_of(what: str, needed: int, available: int, where: str) -> str:
    if what == "cores":
        unit = ""
        scale = 1
    elif needed < 1 << 20:
        unit = "K"
        scale = 1 << 10
    elif needed < 1 << 30:
        unit = "M"
        scale = 1 << 20
    else:
        unit = "G"
        scale = 1 << 30
    sizes = ["%g%s" % (round(n / scale, 1), unit) for n in (needed, max(available, 0))]
    return "%s: needs %s, %s %s" % (what, *sizes, where)


# --- the table ------------------------------------------------------------------------

OPEN = (
    Rule(lambda p: p.worker.stuck, lambda p: p.worker.stuck),
    Rule(lambda p: p.worker.paused, lambda p: f"it is paused ({p.worker.paused})"),
    Rule(lambda p: p.worker.draining, "the node is draining"),
)

CONDITIONS = Rule(
    lambda p: p.needs.conditions and _unmet_conditions(p),
    _unmet_conditions,
    for_borrow="needing {}",
)
SIZE = {  # by attribute of Needs
    "cores": Rule(
        lambda p: p.needs.cores > p.worker.cores,
        lambda p: _short_of("cores", p.needs.cores, p.worker.cores, "there"),
        for_borrow="needing more cores than -c",
    ),
    "memory": Rule(
        lambda p: p.needs.memory > p.worker.memory,
        lambda p: _short_of("memory", p.needs.memory, p.worker.memory, "there"),
        for_borrow="needing more memory than -m",
    ),
    "disk": Rule(
        lambda p: disk_needed(p) > p.worker.free_disk,
        lambda p: _short_of("disk", disk_needed(p), p.worker.free_disk, "free"),
        covers_group=_has_no_files,
    ),
}
RESOURCES = Rule(
    lambda p: p.needs.resources and p.worker.lacking(p.needs),
    _lacking_units,
    for_borrow="with --needs",
)
MORE_ROOM = Rule(
    lambda p: p.restrictions.filled and _has_no_more_room(p),
    "the task has run out of room on a disk with as much free space",
    covers_group=lambda p: p.worker.lasting_id in p.restrictions.filled,
)
CAPACITY = (
    RESOURCES,
    Rule(
        lambda p: not (p.worker.is_permanent or p.needs.has_workspace),
        "it runs in a node's own working directory",
        for_borrow="needing a node's own working directory",
    ),
    Rule(
        lambda p: (
            not (
                p.worker.has_durable_storage or p.needs.has_workspace or _is_selected(p)
            )
        ),
        "it has no disk for the task's files; select it with worker:is or worker:tag",
    ),
    Rule(
        lambda p: 0 < p.worker.stays_s < p.needs.timeout,
        LEASE_TOO_SHORT,
        for_borrow="with a timeout that does not fit into --time",
    ),
    *SIZE.values(),
    MORE_ROOM,
)
HARDWARE = (CONDITIONS, *CAPACITY)
UNSEEN_FILES = Rule(unseen_files, unseen_files, covers_group=_is_way_settled)
HOME_ONLY = Rule(
    lambda p: p.remote_submitter and why_home_only(p),
    lambda p: f"only {p.record.adder} may run it: {why_home_only(p)}",
    for_borrow="that only this machine may run",
)
OTHER_PROGRAMS = Rule(
    other_programs,
    other_programs,
    covers_group=_is_way_settled,
    for_borrow="needing your programs (add --programs any, or: leoronic_release JOB)",
)
REQUIREMENTS = Rule(
    unmet,
    lambda p: "it lacks " + ", ".join(shown_requirements(unmet(p))),
    covers_group=_is_way_settled,
)
SOFTWARE = (
    HOME_ONLY,
    Rule(lambda p: p.is_at_home and barred_from_direct(p), barred_from_direct),
    OTHER_PROGRAMS,
    Rule(
        lambda p: (
            not p.worker.is_trusted
            and p.remote_submitter
            and p.remote_submitter.variables_read
        ),
        "a borrowed node gets only the variables of --env",
        for_borrow="needing variables that --env does not name",
    ),
    Rule(
        lambda p: not p.worker.is_trusted and p.restrictions.has_missed,
        "a borrowed node gets only the files that were sent",
        for_borrow="needing files that were not sent",
    ),
    REQUIREMENTS,
    Rule(
        lambda p: p.needs.programs and _preferred_worker(p),
        _preference,
        covers_group=_has_no_files,
    ),
    Rule(
        lambda p: _blamed(p, p.restrictions.avoided),
        _finding,
        covers_group=_is_way_settled,
    ),
    Rule(
        _waits_for_caller,
        lambda p: f"it needs a file that only {p.record.adder} has",
        covers_group=_is_way_settled,
    ),
    Rule(
        lambda p: p.needs.data.unlisted_bytes and _lacks_unlisted(p),
        lambda p: f"its inputs are too many to be sent ahead from {p.record.adder}",
        covers_group=_never,
        for_borrow="with too many files that are read in place",
    ),
    UNSEEN_FILES,
    Rule(
        lambda p: p.remote_submitter and p.restrictions.is_checked,
        lambda p: f"{p.record.adder} is to check its failure",
    ),
)
FIT = (*HARDWARE, *SOFTWARE)

PACING = (
    Rule(
        lambda p: p.needs.start and p.context.held_s(p.record) is not None,
        _held,
        for_borrow="held by --at",
    ),
    Rule(
        lambda p: p.needs.at_most and p.context.groups.is_at_limit(p.record),
        _at_limit,
        for_borrow="held by --at-most",
    ),
)
LOOKUP = Rule(_is_looking_up, LOOKING_UP)
HISTORY = (
    *PACING,
    Rule(lambda p: p.needs.disks and awaited_disk(p), awaited_disk),
    Rule(
        lambda p: p.context.disks.results and lacks_room_for_result(p),
        "it has no room for more results until they can be delivered",
        covers_group=_never,
        covers_job=True,
    ),
    Rule(
        _suits_a_larger_node,
        lambda p: _short_of_learned(p, p.worker.memory, "there"),
        for_borrow="of a job that has used more memory than -m",
    ),
    LOOKUP,
    Rule(
        lambda p: _blamed(p, p.restrictions.doubted),
        lambda p: f"{p.record.adder} is checking this machine's failures",
    ),
    Rule(awaits_direct_turn, awaits_direct_turn, covers_group=_never, covers_job=True),
    Rule(
        lambda p: p.worker.awaits and _awaited_files(p),
        _awaited_files,
        covers_group=_never,
    ),
    Rule(_is_refused, _refusal, covers_group=_never),
    Rule(
        lambda p: p.worker.stays_s and _has_outlasted_pilots(p.record),
        LEASE_TOO_SHORT,
        covers_group=_never,
        for_borrow=f"having outlasted {LEASES_MAX} pilots",
    ),
    Rule(
        lambda p: p.worker.stays_s and _is_longer_than_lease(p),
        LEASE_TOO_SHORT,
        covers_group=_never,
        for_borrow="likely to take longer than --time",
    ),
    Rule(
        lambda p: p.context.should_try_another(p.worker, p.record, p.now),
        "it failed there; another node is to try it",
        covers_group=_never,
    ),
)

UNITS = (
    Rule(lambda p: p.needs.resources and _busy_units(p), _busy_units),
    Rule(lambda p: p.needs.resources and _kept_units(p), _kept_units),
)
SPACE = (
    Rule(
        lambda p: p.worker.runs and p.record.is_alone(),
        lambda p: "wants the node for itself: %d there" % len(p.worker.runs),
    ),
    Rule(lambda p: p.worker.is_taken(), "a task has the node for itself"),
    Rule(
        lambda p: p.needs.cores > p.worker.free().cores,
        lambda p: _short_of("cores", p.needs.cores, p.worker.free().cores, "free"),
    ),
    Rule(
        lambda p: p.needs.memory and p.needs.memory > p.worker.free().memory,
        lambda p: _short_of("memory", p.needs.memory, p.worker.free().memory, "free"),
    ),
    Rule(
        _lacks_learned_memory,
        lambda p: _short_of_learned(p, p.worker.free().memory, "free"),
    ),
    Rule(
        lambda p: p.disk and p.disk > p.worker.free().disk,
        lambda p: _short_of("disk", p.disk, p.worker.free().disk, "free"),
        covers_group=_has_no_files,
    ),
)
ROOM = (*UNITS, *SPACE)

FAILING = Rule(
    lambda p: p.context.is_failing(p.worker, p.record) and not p.is_at_home,
    "all its recent runs failed",
)
# The scheduler makes exceptions to these two (its policies 1 and 7).
FAVOUR = (
    Rule(
        lambda p: p.worker.kept_for not in ("", p.record.key),
        "it is reserved for a bigger task that has waited longer",
    ),
    FAILING,
)

INPUTS = Rule(
    lambda p: not p.context.inventory.has_all(p.worker.writer, p.whole_inputs),
    _absent_inputs,
    covers_group=_never,
)
SPEED = Rule(
    lambda p: p.context.is_outpaced(p),
    "other nodes will finish it sooner",
    covers_group=_never,
    covers_job=True,
)
TIMING = (SPEED, INPUTS)
