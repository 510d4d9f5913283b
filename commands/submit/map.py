"""leoronic_map: run a command for each value, as if it ran here."""

from __future__ import annotations

from contextlib import contextmanager
from itertools import islice
from typing import Container, Iterable, Iterator, Sequence

from cluster.scheduling.jobs.halting import is_halted
from commands.adding.enqueue import add_to_queue
from commands.adding.option_help import lists_options
from commands.adding.options import Options
from commands.following import causes, lookup, reasons, uncollected
from commands.following.printing import BOTH
from commands.following.summary import Summary
from commands.following.task_list import TaskList
from commands.inputs import stored_successes
from commands.inputs.ended_tasks import ended_tasks
from commands.inputs.recipe import recipe_of
from commands.port.call import Call
from commands.port.errors import UsageError
from commands.port.wording import counted
from commands.submit import (
    asking_receipts,
    building,
    earlier_jobs,
    growing,
    pipepart,
    resuming,
    values,
)
from commands.submit.building import BuiltTasks
from commands.submit.earlier_jobs import EarlierTasks
from commands.submit.notifying import Notification
from commands.submit.preparing import PreparedCall, home_of, prepare
from commands.submit.renewing import Renewals
from commands.submit.result_patterns import check_results
from commands.submit.resuming import Continuation, Continuing
from commands.submit.steps import announce, announce_left_out, print_dry_run
from commands.tasks import wait
from commands.tasks.redelivery import prepare_to_continue
from node.receipts.skipping import RowVerdict
from records.needs import Needs
from records.record import UNFINISHED, Label, NewTask, Record, State

ADVISED_MAX = 1000  # failures that are examined for the limits that a retry needs
IDS_SHOWN = 3  # in advice; beyond that, it names their jobs


@lists_options("map", besides="run")
async def map_(call: Call) -> int:
    """leoronic_map [OPTION...] COMMAND... -- VALUE...: run a command for each value.

    It waits, prints the outputs in the order of the values, and returns 0 if all
    tasks succeeded. After Ctrl-C they continue, and the same line attaches to
    them again. Without --, the values are the lines of standard input.

    In COMMAND, {} is the value, {.} the value without its extension, {/} its last
    part, {//} its directory, {/.} its last part without extension, and {#} its
    number. A value is always taken as text, in or outside quotes.

    COMMAND ::: A B ::: X Y runs every combination, with {1}, {2}, {1.} and so on.
    :::+ pairs a list with the one before it, and :::: FILE reads a list.

    OPTIONS

    The other options are those of leoronic_run.
    For those of GNU parallel, xargs and Slurm: leoronic_help parallel
    """
    options = Options(call, "map")
    call.tags_lines = "--tag" in options
    notification = Notification(call, options)
    read = pipepart.read_pieces if "--pipepart" in options else values.read_values
    sweep = await read(call, options)
    _check_halt(call, options, len(sweep.rows))
    await check_results(call, options, sweep)
    queue = call.core.queue
    if len(queue.records) + len(sweep.rows) > queue.keep:  # It is to forget some tasks.
        await stored_successes.adopt_among(call, queue.records)
    home = home_of(call, options)
    prefix = building.name_prefix(sweep.command, home)
    earlier = await _earlier_tasks(call, options, prefix, home)
    prepared = (await prepare(call, options, sweep)).with_rows(sweep.rows)
    if await earlier_jobs.await_ended_jobs(call, prepared, earlier):
        earlier = await _earlier_tasks(call, options, prefix, home)
    prepared, continuation = await _continue(call, options, prepared, earlier)
    built = await _build(call, options, prepared, continuation)
    try:
        continuation, label = await _choose_job(
            call, options, prepared.values, continuation, prefix
        )
        _warn_of_outdated(call, continuation.outdated, label)
        del earlier, sweep, prepared
        if built.tasks:
            await announce(call, built)
            pipepart.announce_pieces(call, built.tasks)
        if "--dry-run" in options:
            await print_dry_run(call, built)
            return 0
        if built.tasks and "--no-wait" in options:
            announce_left_out(call, built, Label(label).name)
        is_leaving = any(each in options for each in ("--notify", "--no-wait", "--at"))
        with earlier_jobs.attending(call), _staying(call, label, not is_leaving):
            return await _run_job(
                call, options, built, continuation, label, notification
            )
    finally:
        if built.rest is not None:
            built.rest.close()


@contextmanager
def _staying(call: Call, label: str, is_staying: bool) -> Iterator[None]:
    """Tell the scheduler that a job need not be ready for its user's leaving."""
    names = [Label(label).name] if is_staying else []
    call.core.attended += names
    try:
        yield
    finally:
        for name in names:
            call.core.attended.remove(name)


def _resumes(options: Options) -> bool:
    return any(each in options for each in ("--resume", "--remake", "--skip-missing"))


def _check_halt(call: Call, options: Options, count: int) -> None:
    """Refuse --halt for more tasks than the queue remembers.

    The queue would forget cancelled tasks at once, and a retry would miss them.
    """
    if "--halt" in options and count > call.core.queue.keep:
        raise UsageError(
            f"--halt takes at most {call.core.queue.keep:,} tasks. "
            "Give each several values, with --max-args N"
        )


async def _earlier_tasks(
    call: Call, options: Options, prefix: str, home: str
) -> EarlierTasks:
    """Return the tasks of earlier maps that this one may continue."""
    resumes = _resumes(options)
    if not resumes and ("--no-wait" in options or "--dry-run" in options):
        return EarlierTasks(lookup.listing(call))
    name = options.name or prefix
    return await earlier_jobs.earlier_tasks(
        call, name, not options.name, home, only_interrupted=not resumes
    )


async def _continue(
    call: Call, options: Options, prepared: PreparedCall, earlier: EarlierTasks
) -> tuple[PreparedCall, Continuation]:
    """Decide which rows run. Converted values leave the groups that have others."""
    earlier = await earlier_jobs.without_other_cuts(call, earlier, prepared.values)
    if not (earlier.tasks or _resumes(options)):
        return prepared, Continuation(earlier.tasks, outdated=earlier.outdated)
    how = Continuing(
        _resumes(options), "--skip-missing" in options, "--no-wait" not in options
    )
    if "--dry-run" not in options:
        left = await prepare_to_continue(call, earlier.tasks, prepared.request)
        how = how._replace(left_disks=left)
    first = await resuming.continue_from(call, earlier, prepared, how)
    mixed = [finding for finding in first.judgement.findings if finding.surplus]
    if not mixed:
        return prepared, first
    surplus = {value for finding in mixed for value in finding.surplus}
    rows = ([v for v in row if v not in surplus] for row in prepared.values.rows)
    prepared = prepared.with_rows(list(filter(None, rows)))
    rest = await resuming.continue_from(call, earlier, prepared, how)
    rest.judgement.findings.extend(mixed)  # for the messages
    return prepared, rest._replace(jobs={*first.jobs, *rest.jobs})


async def _build(
    call: Call, options: Options, prepared: PreparedCall, continuation: Continuation
) -> BuiltTasks:
    """Make the tasks of the rows that run; of a long map, only the first."""
    is_whole = "--no-wait" in options or "--dry-run" in options or continuation.replaced
    runs = continuation.runs
    request = prepared.request._replace(
        may_split=not is_whole,
        only=None if runs is None or len(runs) == len(prepared.values.rows) else runs,
        receipts=prepared.terms._replace(checked_ns=continuation.judgement.checked_ns),
    )
    return await building.build_prepared(call, prepared._replace(request=request))


async def _choose_job(
    call: Call,
    options: Options,
    sweep: values.Values,
    continuation: Continuation,
    prefix: str,
) -> tuple[Continuation, str]:
    """Decide whether the map continues an earlier job or starts a new one.

    Return how its rows relate to the earlier tasks, and the label for new tasks.
    """
    resumes = _resumes(options)
    for job in map(Label, continuation.stale):
        word = job if options.name else job.name  # The new job takes a given name.
        call.err(
            f"the interrupted job {job.name} has ended, so this is a new one. "
            f"For the earlier output, see: leoronic_get_output {word}"
        )
    uncollected.set_collected(call, continuation.stale, True)
    findings = continuation.judgement.findings
    asking_receipts.tell_damage(call, continuation.judgement)
    remedy = "repeat it after its end, without --resume"
    asking_receipts.tell_conversions(call, findings, remedy)
    is_known = any(each.verdict is not RowVerdict.UNKNOWN for each in findings)
    if continuation.reused or (resumes and continuation.replaced):
        label = continuation.earlier[0].label
        name = lookup.word_for(call.core, label)
        _explain_continuation(call, name, continuation, options)
        await earlier_jobs.warn_of_regrouping(call, continuation.earlier, sweep)
        return continuation, str(label)
    if is_known and resumes:
        _explain_continuation(call, "", continuation, options)
    elif resumes and sweep.rows:
        call.err("there is no earlier job of this line to resume, so all values run")
    name = options.name or building.new_name(call, prefix)
    return continuation._replace(replaced={}), building.label_for(call, name)


async def _run_job(
    call: Call,
    options: Options,
    built: BuiltTasks,
    continuation: Continuation,
    label: str,
    notification: Notification,
) -> int:
    """Add the tasks that are needed, and wait for the whole job."""
    reused = continuation.reused
    count = len(continuation.judgement.findings) or len(built.rows)
    is_portion = built.is_portion
    name = Label(label).name
    new = await resuming.new_tasks(call, built, continuation, label)
    new = new or _stand_in(options, continuation, label)
    built.tasks.clear()
    waits = "--no-wait" not in options
    added = lookup.listing(call)
    earlier = continuation.earlier
    replaced = continuation.replaced
    jobs = {*continuation.jobs, label}
    if waits:
        uncollected.set_collected(call, jobs, False)
        new[:1] = [task._replace(waits=1) for task in new[:1]]
    with notification:
        kept = (earlier.keys[index] for index in reused.values())
        later = 0 if built.rest is None else built.rest.remaining
        await notification.arrange(new, label, kept, later)
        if built.rest is not None:
            added = await growing.add_while_reading(call, new, built.rest, notification)
            if is_portion:
                growing.announce_totals(call, built.rest.totals, built.stdin_bytes)
        if waits and (new or reused):
            whole = built.rest.totals if built.rest and is_portion else built.reply
            in_place = whole.copies.in_place_bytes or "--pipepart" in options
            was_in_place = reused and earlier[0].needs.reads_in_place
            others = _jobs_with(call, jobs - {label}, call.core.queue.records.live)
            _say_on_interrupt(call, label, bool(in_place or was_in_place), others)
        if built.rest is None and (new or not (count or "-r" in options)):
            added = lookup.listing(
                call, await add_to_queue(call, new, not waits, is_followed=waits)
            )
    if not waits:
        if count:
            call.line(name)
        if count and call.tags_lines:
            word = lookup.word_for(call.core, added[0].label if added else Label(label))
            call.err(f"for the tagged output, see: leoronic_get_output --tag {word}")
        return 1 if continuation.is_refused else 0
    # Earlier successes are silent when resuming. Attaching prints the whole output.
    records = _in_order(call, continuation, added, _resumes(options))
    keys = list(added.keys)
    keys += [earlier.keys[index] for index in (*reused.values(), *replaced.values())]
    job = added[0].label if added else Label(label)
    del added
    if built.rest is not None:
        built.rest.close()
    code = await _finish_map(call, records, [job, *jobs], count, keys)
    await notification.report()
    return code or int(continuation.is_refused)


def _stand_in(
    options: Options, continuation: Continuation, label: str
) -> list[NewTask]:
    """Return an empty task if all rows are skipped, and a script may need the job."""
    is_named = bool(options.name) or "--no-wait" in options
    is_skipped = continuation.judgement.findings and not continuation.is_refused
    has_no_task = is_skipped and not continuation.reused
    return [NewTask(":", Needs(), label=label)] if is_named and has_no_task else []


async def resume_map(
    call: Call, records: TaskList, name: str, count: int, is_tagged: bool = False
) -> int:
    """Continue waiting for a map after this node has restarted for an update."""
    call.tags_lines = is_tagged
    label = records[0].label
    _say_on_interrupt(call, label, records[0].needs.data.is_large)
    keys = list(call.core.queue.labels.get(label, ()))
    return await _finish_map(call, records, [name, label], count, keys, is_resumed=True)


def _say_on_interrupt(
    call: Call, label: str, reads_in_place: bool, others: str = ""
) -> None:
    name = Label(label).name
    words = f"{lookup.word_for(call.core, Label(label))} {others}".rstrip()
    warning = (
        ", so leave their input files alone until they end" if reads_in_place else ""
    )
    call.on_interrupt(
        f"the tasks of {name} continue{warning}. Repeat the command to attach to them, "
        f"or stop them with: leoronic_del_task {words}"
    )


async def _finish_map(
    call: Call,
    records: TaskList,
    labels: Sequence[str],
    count: int,
    keys: list[str],
    is_resumed: bool = False,
) -> int:
    """Print the outputs of a map as its tasks finish, and return its exit code.

    Afterwards the tasks in `keys` count as waited for by the shell, and the jobs with
    these `labels` as collected. The first is the map's own. A call `is_resumed` after
    an update.
    """
    job = Label(labels[0])
    summary = Summary(
        call, call.bookmark.start.jobs if is_resumed else [job], is_map=True
    )
    if is_resumed:
        await summary.catch_up(records)
    facts = {"name": job.name, "count": count, "is_tagged": call.tags_lines}
    call.bookmark.ends_as("map", lambda: facts)
    manner = wait.Manner(replacer=Renewals(call).replacement)
    problems = await wait.attend(call, records, BOTH, summary=summary, manner=manner)
    await ended_tasks(call.control).flush(call.cwd)
    call.forget(keys)
    uncollected.set_collected(call, labels, True)
    code = await causes.report_failures(call, problems)
    failed = sum(state is State.FAILED for state in problems.states())
    if failed == count == 1 and "*" in problems[0].value:
        call.err(f"the value was {problems[0].value} itself. Does any file match it?")
    if failed:
        _name_groups(call, problems, failed)
        again = f"To try {'it' if failed == 1 else 'them'} again"
        if State.DELETED in problems.states() and any(map(is_halted, problems)):
            again += " and run the rest"
        word = _jobs_with(call, labels, set(problems.keys)) or job.name
        command = reasons.retry_command(word, islice(problems, ADVISED_MAX))
        call.err(f"{failed} of {counted(count)} failed. {again}: {command}")
    await summary.report(problems)
    return code


def _jobs_with(call: Call, labels: Iterable[str], keys: Container[str]) -> str:
    """Name the jobs that have some tasks, since a map may attach to several."""
    members = call.core.queue.labels
    jobs = {x for x in labels if any(key in keys for key in members.get(x, ()))}
    return " ".join(lookup.word_for(call.core, Label(job)) for job in sorted(jobs))


def _name_groups(call: Call, problems: TaskList, count: int) -> None:
    """Print the values of failed tasks that have several, unless already shown."""
    states = enumerate(problems.states())
    failed = (problems[index] for index, state in states if state is State.FAILED)
    for record in islice(failed, causes.CAUSES_SHOWN):
        is_shown = count == 1 and len(record.value) <= lookup.VALUE_CHARS_MAX
        recipe = recipe_of(record.needs)
        if recipe and recipe.is_grouped and not is_shown:
            call.err(f"{record.shown} failed with the values {record.value}")


def _in_order(
    call: Call, continuation: Continuation, added: TaskList, skips_done: bool
) -> TaskList:
    """Return the records to wait for, in the order of their rows."""
    earlier = continuation.earlier
    reused = continuation.reused
    if not reused:
        return added
    new = iter(range(len(added)))
    records = lookup.listing(call)
    for row in sorted([*reused, *(continuation.runs or ())]):
        if row not in reused:
            records.add_from(added, [next(new)])
            continue
        _, key, state = earlier.head(reused[row])
        is_delivered = state is State.DONE and key not in call.core.deliveries.away
        if not (skips_done and is_delivered):
            records.add_from(earlier, [reused[row]])
    return records


def _warn_of_outdated(call: Call, records: Sequence[Record], label: str) -> None:
    if records:
        aim, words = "To stop that", [record.shown for record in records]
        if len(words) > IDS_SHOWN:
            jobs = sorted({record.label for record in records})
            words = [lookup.word_for(call.core, job) for job in jobs]
            if label in jobs:
                aim = "To stop both maps, before you repeat this one"
        tasks = counted(len(records), "unfinished task")
        call.err(
            f"an earlier map of this command has {tasks} with other inputs or options. "
            f"{aim}: leoronic_del_task {' '.join(words)}"
        )


def _unit(options: Options) -> str:
    return "task" if "--max-args" in options or "--pipepart" in options else "value"


def _explain_continuation(
    call: Call, name: str, continuation: Continuation, options: Options
) -> None:
    """Tell the user which earlier tasks the map attaches to or skips."""
    resumes = _resumes(options)
    unit = _unit(options)
    findings = continuation.judgement.findings
    reused = continuation.reused.values()
    running = sum(continuation.earlier.head(i)[2] in UNFINISHED for i in reused)
    skipped = RowVerdict.CURRENT, RowVerdict.CONVERTED
    done = (
        sum(each.verdict in skipped and not each.surplus for each in findings) - running
    )
    if not resumes or running:
        call.err(f"attaching to {name}: {done} done, {counted(running)} unfinished")
    if resumes and done:
        output = f". For the output, see: leoronic_get_output {name}" if reused else ""
        call.err(f"skipping {counted(done, unit)} that succeeded before{output}")
    asking_receipts.tell_repeats(call, findings, unit)
    unknown = sum(
        findings[row].verdict is RowVerdict.UNKNOWN and row not in continuation.replaced
        for row in continuation.runs or ()
    )
    if unknown:
        call.err(f"running {counted(unknown, unit)} with no earlier run on record")
