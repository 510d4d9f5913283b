"""Why a task is waiting, and how it ended: for leoronic_why, and the column REASON.

A waiting task is examined in the scheduler's order: its conditions, needs that no node
can meet, its input files, and then each node. The short reason is the first check that
fails. A condition on another task is about that task's newest try, so a successful
retry unblocks everything behind it.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Iterable, Iterator

from cluster.disk_waits import obstacle_of
from cluster.scheduling.jobs.halting import is_halted
from cluster.scheduling.rules.eligibility import (
    CONDITIONS,
    FAVOUR,
    FIT,
    HARDWARE,
    HISTORY,
    HOME_ONLY,
    OPEN,
    OTHER_PROGRAMS,
    PACING,
    RESOURCES,
    ROOM,
    SIZE,
    SOFTWARE,
    TIMING,
    UNSEEN_FILES,
    disk_needed,
)
from cluster.scheduling.rules.pairing import Pairing
from commands.following import fetches, installing, lookup
from commands.following.awaited_disks import advice_for, job_word
from commands.following.lookup import title
from commands.machines.nodes import node_state
from commands.port.call import Call
from commands.port.wording import amount, counted, listed
from conditions import Condition, ConditionKind
from node.contents.delivery_notes import collisions_in, has_other_name
from records.compat import NamedTuple
from records.ended import HALTED, OUTRUN, CauseKind, classify, is_repairable
from records.keys import run_order
from records.noted_disks import EXCHANGED
from records.record import (
    LIVING,
    UNFINISHED,
    Detail,
    Evidence,
    Label,
    Phase,
    Record,
    State,
    evidence_in,
)
from records.submitter import DIRECTORY_NAME
from records.units import format_duration, format_precisely, format_size
from records.ways import way_of

if TYPE_CHECKING:
    from cluster.core import Core
    from cluster.scheduling.capacity import Worker


UNSUCCESSFUL = (State.FAILED, State.DELETED)
FOR_OLD_PROCESSORS = (
    "get a build for older processors, such as one without -march=native"
)
CALLER = "the caller's machine"  # the subject of a task that waits for it
PROBLEMS_SHOWN = 3  # then the rest are only counted
DEPENDENCIES_MAX = 1000  # tasks examined to find out whether one can ever start


class Requirement(NamedTuple):
    """One thing that a waiting task needs: a condition, a resource or a node."""

    subject: str
    is_met: bool
    text: str
    remedy: str = ""
    is_about_tasks: bool = False  # so its text is clear without the subject


def explain(core: Core, record: Record) -> list[str]:
    """Return the lines that leoronic_why shows on a terminal."""
    lines = ["  " + line for line in explanation(core, record, is_plain=True)]
    return [headline(title(record), record), *lines]


def headline(name: str, record: Record) -> str:
    run = detail(record)
    line = f"{name} is {record.state.value}"
    if "node" in run:
        line += f" on {run['node']}"
    if "exit" in run and record.state not in UNFINISHED:
        line += f", exit {run['exit']}"
    return line


def explanation(core: Core, record: Record, is_plain: bool = False) -> Iterator[str]:
    """Yield the lines below the headline.

    `is_plain` merges the nodes that agree, and uses the guide's words. Otherwise the
    lines have the reference's terms, which scripts may look for.
    """
    yield from _outcome(record)
    fetchers = fetches.fetchers_for(core, [record])
    if fetchers:
        yield fetches.sentence(fetchers)
    failures = len(record.attempts(Phase.ENDED))
    tries = record.needs.retries + 1
    if failures and tries > 1:
        yield f"{failures} of {tries} tries failed"
    losses = len(record.attempts(Phase.LOST))
    if losses:
        yield "lost its node " + counted(losses, "time")
    yield from dict.fromkeys(repeats(record, is_plain))
    yield from dict.fromkeys(races(record))
    yield from _way(core, record, is_plain)
    retry = lookup.retry_of(core, record)
    if retry is not None:
        yield f"retried as {retry.shown}, which is {retry.state.value}"
    if record.state is State.WAITING:
        yield from _requirements(core, record, is_plain)


def _outcome(record: Record) -> Iterator[str]:
    if record.state is State.FAILED and cause(record):
        yield cause(record) + memory_advice(record)
    elif is_halted(record):
        yield f"{HALTED}, because another task had failed"
    if record.delivery_error:
        yield "its results were not delivered: " + record.delivery_error
        advice = delivery_advice(record)
        yield advice[0].lower() + advice[1:]
    elif record.is_away:
        yield f"its results are on their way to {record.adder}"


def _requirements(core: Core, record: Record, is_plain: bool) -> Iterator[str]:
    blocker = hopeless(core, record)
    if blocker:
        yield "can't start as things are: " + blocker
    nodes = [*_node_checks(core, record), *_absent_nodes(core)]
    checks = list(_cluster_checks(core, record))
    if is_plain:
        nodes = list(_grouped([check._replace(remedy="") for check in nodes]))
        checks = [
            c._replace(subject="your files") if c.subject == CALLER else c
            for c in checks
        ]
    for check in [*checks, *nodes]:
        line = f"{'ok' if check.is_met else 'not yet':7}  {check.subject}: {check.text}"
        yield f"{line}; {check.remedy}" if check.remedy else line
    yield from installing.advice(core, record)


def _grouped(checks: list[Requirement]) -> Iterator[Requirement]:
    """Yield one check for all nodes that say the same."""
    groups: dict[Requirement, list[str]] = {}
    for check in checks:
        groups.setdefault(check._replace(subject=""), []).append(check.subject)
    for check, names in groups.items():
        is_all = len(names) == len(checks) > 1
        yield check._replace(subject="every node" if is_all else listed(names, 3))


def measurements(records: list[Record]) -> Iterator[str]:
    """Yield a line on the time and memory of finished tasks, if they were measured."""
    runs = [run for run in map(detail, records) if "took" in run]
    if not runs:
        return
    times = sorted(run["took"] for run in runs)
    ends = dict.fromkeys(map(_precise, (times[0], times[-1])))
    text = "took " + " to ".join(ends) + (" each" if runs[1:] else "")
    waited = max(run.get("waited", 0.0) for run in runs)
    if waited:
        text += f" ({'up to ' if runs[1:] else ''}{_precise(waited)} of it fetching)"
    peak = max(run.get("peak", 0) for run in runs)
    yield f"{text}, peak memory {format_size(peak) if peak else 'not measured'}"


def _precise(seconds: float) -> str:
    return format_precisely(seconds, 2)


def repeats(record: Record, is_plain: bool) -> Iterator[str]:
    """Describe the void runs and the failures that were blamed on their machines."""
    was_void = "did not count" if is_plain else "was void"
    for key in sorted(record.runs, key=run_order):
        run = record.runs[key]
        node = run.detail.get("node", "")
        if run.phase is Phase.RETURNED and run.evidence.lack:
            yield f"a run on {node} {was_void}: that machine lacks {run.evidence.lack}"
        elif run.phase in (Phase.RETURNED, Phase.UNDONE) and run.evidence.void:
            yield f"a run on {node} {was_void}: {run.evidence.void}"
        elif run.is_suspect:
            outcome = "does not count" if record.is_excused(run) else "counts"
            if record.is_excused(run) and record.state in UNFINISHED:
                outcome = f"is checked by running it on {record.adder}"
            elif record.state is State.FAILED and not record.upheld:
                outcome = f"was checked on {record.adder}, where it failed too"
            what = run.detail.get("cause") or f"exit {run.detail.get('exit')}"
            yield f"a failure on {node} {outcome}: {what}"
    voids = (run.evidence.void for run in record.runs.values())
    if CauseKind.TOO_OLD in map(classify, voids):
        yield "to use that machine, " + FOR_OLD_PROCESSORS


def races(record: Record) -> Iterator[str]:
    """Describe the second copies, and the runs that have left a race to another."""
    outrun = [detail(record).get("original")] if record.state is State.DONE else []
    for key in sorted(record.runs, key=run_order):
        run = record.runs[key]
        node = run.detail.get("node", "")
        why = run.detail.get("why")
        if run.original and key in record.living():
            yield f"a second copy runs on {node}"
            if record.gives_way(run):
                yield "the copy has no effect unless it finishes first"
        elif why and run.is_sealed:
            yield f"a second copy on {node} was dropped: {why}"
            if "breach" in run.detail:
                yield "so its job gets no more copies; --race allows them anyway"
        elif (why or key in outrun) and record.rivals(key):
            yield f"the run on {node} does not count: {why or OUTRUN}"
        elif "printed" in run.detail and run.phase in LIVING and node != record.adder:
            yield "it gets no second copy, since its output has gone to a pipe or file"


def _way(core: Core, record: Record, is_plain: bool) -> Iterator[str]:
    """Say in which way a task runs or ran, and why not a better one if that holds."""
    run = record.runs.get(record.telling_run() or "")
    if (
        run is None
        or not detail(record)
        or not (run.is_direct or record.needs.file(DIRECTORY_NAME))
    ):
        return
    way = way_of(run.detail)
    workers = (w for w in core.scheduler.workers.values() if w.writer == run.worker)
    choices = (_pairing(core, worker, record).choice for worker in workers)
    why = next((choice.why for choice in choices if choice.way is way), "")
    verb = "runs" if record.state is State.RUNNING else "ran"
    is_at_home = run.detail.get("node") == record.adder
    if run.is_direct or not (is_plain and is_at_home):
        yield (f"it {verb} {way.plainly}" if is_plain else f"in {way.shown}") + (
            why and f", because {why}"
        )


def detail(record: Record) -> Detail:
    """Return the details of the run that decides a task's state, unless it waits."""
    run = record.runs.get(record.telling_run() or "")
    return run.detail if run is not None and record.state is not State.WAITING else {}


def cause(record: Record) -> str:
    """Return why a task failed: our own words, or the last line of its stderr."""
    return record.given_up or detail(record).get("cause", "")


def memory_advice(record: Record) -> str:
    """Suggest a size if a task was killed for lack of memory, or return ""."""
    if classify(cause(record)) is not CauseKind.OUT_OF_MEMORY:
        return ""
    option = "-m" if record.home else "MEMORY"
    peak = detail(record).get("peak", 0)
    if not peak:
        return f". Ask for more with {option}"
    enough = format_size(_enough_memory(record))
    return f" after using {format_size(peak)}. Ask for more, such as {option} {enough}"


def _enough_memory(record: Record) -> int:
    return 2 * max(detail(record).get("peak", 0), record.needs.memory)


def retry_command(word: str, failures: Iterable[Record]) -> str:
    """Return the line that repeats some tasks, with twice the limits they have hit."""
    seconds, memory = 0.0, 0
    for record in failures:
        kind = classify(cause(record))
        if kind is CauseKind.TIMED_OUT:
            seconds = max(seconds, 2 * record.needs.timeout)
        elif kind is CauseKind.OUT_OF_MEMORY:
            memory = max(memory, _enough_memory(record))
    timeout = f" --timeout {format_duration(max(seconds, 2))}" if seconds else ""
    size = f" -m {format_size(memory)}" if memory else ""
    return f"leoronic_retry{timeout}{size} {word}"


def is_unsuccessful(record: Record) -> bool:
    """Say whether a task failed, was deleted, or could not deliver its results."""
    return record.state in UNSUCCESSFUL or bool(record.delivery_error)


def failure(record: Record, machines: str) -> str:
    """Say how a task failed, as in "failed on old1 (exit 3): no such sensor"."""
    text = f"failed on {machines}" if machines else "failed"
    run = detail(record)
    if "exit" in run:
        text += f" (exit {run['exit']})"
    return f"{text}: {cause(record)}{memory_advice(record)}" if cause(record) else text


def ending(record: Record) -> str:
    """Say in one line what state a task is in, or how it ended."""
    name = title(record)
    run = detail(record)
    where = f" on {run['node']}" if "node" in run else ""
    if record.state is State.FAILED:
        text = f"{name} {failure(record, run.get('node', ''))}"
    elif record.state is State.DELETED:
        text = f"{name} was {HALTED if is_halted(record) else 'deleted'}"
    else:
        text = f"{name} is {record.state.value}{where}"
    if record.delivery_error:
        error = record.delivery_error
        start = (
            ", but" if has_other_name(error) else "; its results were not delivered:"
        )
        text += f"{start} {error}. {delivery_advice(record)}"
    return text


def delivering_verb(record: Record) -> str:
    """Return the verb that completes a failed delivery, once its cause is gone.

    A retry would repeat a task whose results have meanwhile arrived by themselves.
    """
    if record.awaits_disk and not record.delivery_error.endswith(EXCHANGED):
        return "wait"
    return "retry" if is_repairable(record.delivery_error) else "get"


def delivery_advice(record: Record) -> str:
    """Say how to get the results of a task whose delivery has failed."""
    fetch = f"leoronic_get {record.shown}"
    if record.awaits_disk:
        return advice_for(record, record.delivery_error)
    if collisions_in(record.delivery_error):
        return "Give each task its own name for that, or put a scratch file in $TMPDIR"
    if has_other_name(record.delivery_error):
        return "Both versions are kept; choose one"
    if delivering_verb(record) == "retry":
        again = f"leoronic_retry {job_word(record)}"
        return f"Fetch them with: {fetch}, or fix that and type: {again}"
    return f"Fetch them with: {fetch}"


def report(call: Call, problems: list[str], state: str = "failed") -> int:
    """Print the first few problems, point to the rest, and return the exit code."""
    for problem in problems[:PROBLEMS_SHOWN]:
        call.err(problem)
    hidden = len(problems) - PROBLEMS_SHOWN
    if hidden > 0:
        call.err(f"... and {hidden} more. See: leoronic_get_queue {state}")
    return 1 if problems else 0


def evidence(record: Record) -> Evidence:
    """Return why the run that represents a task is void, or its failure suspect."""
    return evidence_in(detail(record))


def reason(core: Core, record: Record, is_plain: bool = False) -> str:
    """Say in a few words why a task is waiting, failed, or was not delivered."""
    if record.state is State.FAILED:
        return cause(record) or f"exit {detail(record).get('exit')}"
    if record.delivery_error:
        return "not delivered: " + record.delivery_error
    if record.state is State.RUNNING:
        return "; ".join(_running_notes(core, record))
    if record.state is not State.WAITING:
        return ""
    for check in _cluster_checks(core, record):
        if not check.is_met:
            is_clear = check.is_about_tasks or (is_plain and check.subject == CALLER)
            return check.text if is_clear else f"{check.subject}: {check.text}"
    for check in _node_checks(core, record):
        return f"fits on {check.subject}" if check.is_met else check.text
    return ""


def _running_notes(core: Core, record: Record) -> Iterator[str]:
    fetcher = fetches.fetcher_of(core, record)
    if fetcher is not None:
        yield fetches.activity([fetcher])
    others = (record.runs[key] for key in record.living()[1:])
    nodes = [run.detail.get("node", "") for run in others if run.original]
    if nodes:
        yield f"a second copy runs on {listed(nodes)}"


def shown_condition(core: Core, condition: Condition) -> str:
    """Return a stored condition as the user wrote it."""
    kind = condition.kind
    argument = condition.argument
    if kind is ConditionKind.MAY_PLACE:
        return f"{condition.placed_name} is free or has the same content (--keep-names)"
    if kind is ConditionKind.ON:
        return f"--on {argument}"
    if condition.is_on_job:
        name = Label(argument).name
        return f"--after {name}" if kind is ConditionKind.AFTER else kind.of(name)
    record = core.queue.records.get(argument) or core.queue.newest(argument)
    return kind.of(record.shown) if record is not None else condition


def shown_objection(core: Core, objection: str) -> str:
    """Return what a rule says, which is a message or a condition that is not met."""
    if isinstance(objection, Condition):
        return shown_condition(core, objection)
    return objection


def _cluster_checks(core: Core, record: Record) -> Iterator[Requirement]:
    for run in record.runs.values():
        if run.is_queued:
            text = f"it starts on {run.detail.get('node')} in a moment"
            yield Requirement("its turn", False, text, is_about_tasks=True)
    for condition in record.needs.conditions:
        check = _condition_check(core, record, condition)
        yield check._replace(is_about_tasks=not condition.kind.is_worker)
    if record.lost_direct_runs() and core.scheduler.caller_of(record) is None:
        text = f"it was running directly on {record.adder}, and waits for that machine"
        yield Requirement("its run", False, text, is_about_tasks=True)
    obstacle = obstacle_of(core, record)
    if obstacle:
        yield Requirement("your disks", False, obstacle, is_about_tasks=True)
    yield from _oversized(core, record)
    for worker in islice(core.scheduler.workers.values(), 1):
        for text in _pairing(core, worker, record).objections(PACING):
            yield Requirement("its job", False, text, is_about_tasks=True)
    missing = [file.shown for file in core.missing_files(record)]
    if missing:
        text = f"no reachable node has {listed(missing)} yet; added at {record.adder}"
        yield Requirement("FILES", False, text)
    missing_software = unequipped(core, record)
    if missing_software:
        restrictions = core.scheduler.verdicts.restrictions(record)
        pairings = [_pairing(core, w, record) for w in core.scheduler.workers.values()]
        is_tied = any(not each.passes((HOME_ONLY, UNSEEN_FILES)) for each in pairings)
        needs_caller = is_tied or restrictions.has_missed
        subject = CALLER if needs_caller else "programs"
        yield Requirement(
            subject, False, missing_software, release_advice(core, record)
        )


def left_out(core: Core, record: Record) -> list[Worker]:
    """Return the machines that would take a task if it could use their programs."""
    submitter = record.needs.submitter
    if submitter is None or submitter.is_pool:
        return []
    others = [rule for rule in FIT if rule is not OTHER_PROGRAMS]
    pairings = (_pairing(core, w, record) for w in core.scheduler.workers.values())
    return [
        pairing.worker
        for pairing in pairings
        if pairing.worker.is_open and OTHER_PROGRAMS.forbids(pairing)
        if pairing.passes(others)
    ]


def release_advice(core: Core, record: Record) -> str:
    """Say how other machines could take a task with their own programs, or ""."""
    name = lookup.word_for(core, record.label) or record.shown
    advice = f"use the other machines' own programs with: leoronic_release {name}"
    return advice if left_out(core, record) else ""


def unequipped(core: Core, record: Record) -> str:
    """Say why none of the nodes that take tasks has a task's software, or return ""."""
    submitter = record.needs.submitter
    if submitter is None or core.scheduler.verdicts.restrictions(record).is_checked:
        return ""
    machines: dict[str, list[str]] = {}  # by what the rules say about them
    home = f"{record.adder}, where it was added, is not connected"
    for worker in sorted(core.scheduler.workers.values(), key=lambda w: w.name):
        pairing = _pairing(core, worker, record)
        closed = next(pairing.objections((*OPEN, *HARDWARE)), "")
        objection = next(pairing.objections(SOFTWARE), "")
        if not (closed or objection):
            return ""
        if not closed:
            machines.setdefault(objection, []).append(worker.name)
        if pairing.is_at_home:
            home = f"{worker.name}: {shown_objection(core, closed)}" if closed else ""
    clauses = [f"{listed(names, 3)}: {text}" for text, names in machines.items()]
    return "; ".join(filter(None, [*clauses[:PROBLEMS_SHOWN], home])) if clauses else ""


def too_large(core: Core, record: Record) -> str:
    """Say what a task needs more of than any node that takes tasks has, or ""."""
    workers = [worker for worker in core.scheduler.workers.values() if worker.is_open]
    checks = _oversized_for(workers, core, record) if workers else ()
    return "; ".join(f"{check.subject}: {check.text}" for check in checks)


def _oversized(core: Core, record: Record) -> Iterator[Requirement]:
    """Yield the needs of a task that exceed what any present node has."""
    return _oversized_for(list(core.scheduler.workers.values()), core, record)


def _oversized_for(
    workers: list[Worker], core: Core, record: Record
) -> Iterator[Requirement]:
    pairings = [_pairing(core, worker, record) for worker in workers]
    for resource, rule in SIZE.items():
        is_measured = resource != "disk" or any(w.free_disk for w in workers)
        if not (is_measured and all(map(rule.forbids, pairings))):
            continue
        if resource == "disk" and record.needs.data.is_large:
            yield Requirement(resource, False, _shortage(pairings))
        else:
            needed = getattr(record.needs, resource)
            shown = str(needed) if resource == "cores" else format_size(needed)
            yield Requirement(resource, False, f"no node has {shown}")
    if record.needs.resources and all(map(RESOURCES.forbids, pairings)):
        shown = " ".join(f"{name}={count}" for name, count in record.needs.resources)
        yield Requirement(
            "--needs", False, f"no node has {shown} in LEORONIC_RESOURCES"
        )


def _shortage(pairings: list[Pairing]) -> str:
    """Name the disk that comes closest to holding a task's files."""
    size, name = min(
        (disk_needed(each) - each.worker.free_disk, each.worker.name)
        for each in pairings
    )
    return (
        f"the working directory of {name} lacks {amount(size)} for the task's files. "
        "Free that much, or start that node in a folder on a larger disk"
    )


def _pairing(core: Core, worker: Worker, record: Record) -> Pairing:
    return Pairing(core.scheduler, worker, record, core.now)


def _condition_check(core: Core, record: Record, condition: Condition) -> Requirement:
    subject = shown_condition(core, condition)
    scheduler = core.scheduler
    if condition.kind.is_worker:
        workers = scheduler.workers.values()
        names = sorted(worker.name for worker in workers if condition in worker.holds)
        return Requirement(subject, bool(names), "on " + (listed(names) or "no node"))
    if scheduler.is_met(condition, record):
        return Requirement(subject, True, "met")
    others = _awaited_by(core, condition, record)
    if not others and scheduler.missing_before(record):
        remedy = f"if {record.adder} is off, start it"
        return Requirement(subject, False, "earlier tasks have yet to arrive", remedy)
    if not others:
        return Requirement(subject, False, "that task is not known here yet")
    first = min(others, key=lambda other: (other.state not in UNSUCCESSFUL, other))
    if first.state in UNSUCCESSFUL:
        remedy = f"run it again with: leoronic_retry {first.shown}"
        return Requirement(
            subject, False, f"{title(first)} {first.state.value}", remedy
        )
    more = f", and {len(others) - 1} more" if len(others) > 1 else ""
    return Requirement(subject, False, ending(first) + more)


def _awaited_by(core: Core, condition: Condition, record: Record) -> list[Record]:
    """Return the newest tries of the tasks that one condition still waits for."""
    if condition.kind is ConditionKind.IS_FIRST:
        oldest = islice(core.scheduler.unfinished, 1)
        return [other for other in oldest if other is not record]
    search = core.scheduler.search_of(condition)
    roots = search.roots if search is not None else {condition.argument}
    tries = (core.queue.newest(root) for root in sorted(roots - {record.root}))
    return [other for other in tries if other is not None]


def waits_for(core: Core, record: Record) -> list[Record]:
    """Return all tasks that a task still waits for."""
    if record.state is not State.WAITING:
        return []
    return [
        other
        for condition in record.needs.queue_conditions
        if not core.scheduler.is_met(condition, record)
        for other in _awaited_by(core, condition, record)
    ]


def hopeless(core: Core, record: Record) -> str:
    """Say why other tasks block this one for good, or return "".

    A depth-first search of what it waits for looks for a failure or a cycle.
    """
    path = [(record, iter(waits_for(core, record)))]
    is_on_path = {record.key: True}  # False: visited and left again
    while path:
        current, dependencies = path[-1]
        other = next(dependencies, None)
        if other is None:
            is_on_path[current.key] = False
            path.pop()
        elif other.state in UNSUCCESSFUL:
            return ending(other)
        elif is_on_path.get(other.key):
            return f"{title(other)} waits for a task that waits for it"
        elif other.key not in is_on_path and len(is_on_path) < DEPENDENCIES_MAX:
            is_on_path[other.key] = True
            path.append((other, iter(waits_for(core, other))))
    return ""


def impossible(core: Core, record: Record) -> str:
    """Say why a task cannot start without the user's help, or return ""."""
    if record.state is not State.WAITING:
        return ""
    oversized = (f"{c.subject}: {c.text}" for c in _oversized(core, record))
    return hopeless(core, record) or "; ".join(oversized) or unequipped(core, record)


def _node_checks(core: Core, record: Record) -> list[Requirement]:
    """Return a check for each present node, the most promising first."""
    checks = []
    unfit = set()
    for worker in core.scheduler.workers.values():
        text = "; ".join(_obstacles(core, worker, record))
        way, why = _pairing(core, worker, record).choice
        remedy = f"in {way.shown}, because {why}" if why else ""
        checks.append(Requirement(worker.name, not text, text or "fits", remedy))
        if not _pairing(core, worker, record).passes((CONDITIONS, *SOFTWARE)):
            unfit.add(worker.name)
    # A node that is merely busy says more than one that could never run the task.
    checks.sort(key=lambda c: (not c.is_met, c.subject in unfit, c.subject))
    return checks


def _obstacles(core: Core, worker: Worker, record: Record) -> Iterator[str]:
    """Yield what the rules say, but nothing that follows from an earlier objection."""
    pairing = _pairing(core, worker, record)
    yield from pairing.objections(OPEN)
    unfit = [shown_objection(core, text) for text in pairing.objections(FIT)]
    own = (rule for rule in (*ROOM, *HISTORY) if rule not in PACING)
    texts = unfit or list(pairing.objections(own))
    yield from texts or islice(pairing.objections(TIMING), 1)
    yield from pairing.objections(FAVOUR)


def _absent_nodes(core: Core) -> Iterator[Requirement]:
    for node_id, name in core.members.names().items():
        state = node_state(core, node_id)
        if state in ("lost", "suspect"):
            yield Requirement(name, False, f"it is {state}")
