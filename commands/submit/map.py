"""leoronic_map: run a command for each value, as if it ran here."""

from __future__ import annotations

from contextlib import contextmanager
from itertools import islice
from typing import Iterator, Sequence

from cluster.scheduling.jobs.halting import is_halted
from commands.adding.enqueue import add_to_queue
from commands.adding.option_help import lists_options
from commands.adding.options import Options
from commands.following import causes, lookup, uncollected
from commands.following.printing import BOTH
from commands.following.summary import Summary
from commands.following.task_list import TaskList
from commands.inputs import final_versions
from commands.inputs.recipe import recipe_of
from commands.port.call import Call
from commands.port.errors import UsageError
from commands.port.wording import counted, listed
from commands.submit import building, growing, pipepart, resuming, values
from commands.submit.building import BuiltTasks
from commands.submit.notifying import Notification
from commands.submit.preparing import PreparedCall, home_of, prepare
from commands.submit.resuming import Continuation, EarlierTasks
from commands.submit.steps import announce, announce_left_out, print_dry_run
from commands.tasks import wait
from commands.tasks.redelivery import prepare_to_continue
from node.contents.delivery_notes import backup_in
from records.record import UNFINISHED, Label, Record, State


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
    home = home_of(call, options)
    prefix = building.name_prefix(sweep.command, home)
    earlier = await _earlier_tasks(call, options, prefix, home)
    if "--dry-run" not in options:
        await prepare_to_continue(call, earlier.tasks, sweep.command, sweep.rows)
    prepared = await prepare(call, options, sweep)
    sweep, built, continuation = await _build(call, options, prepared, earlier)
    try:
        continuation, label = await _choose_job(
            call, options, sweep, continuation, prefix
        )
        del earlier, sweep, prepared
        rows = enumerate(built.rows[: len(built.tasks)])
        places = [place for place, row in rows if row not in continuation.reused]
        if places:
            await announce(call, built)
            pipepart.announce_pieces(call, built.tasks)
        if "--dry-run" in options:
            await print_dry_run(call, built, places)
            return 0
        if places and "--no-wait" in options:
            announce_left_out(call, built, Label(label).name)
        del places
        is_leaving = any(each in options for each in ("--notify", "--no-wait", "--at"))
        with resuming.attending(call), _staying(call, label, not is_leaving):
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
    return "--resume" in options or "--remake" in options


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
    return await resuming.earlier_tasks(
        call, name, not options.name, home, only_interrupted=not resumes
    )


async def _build(
    call: Call, options: Options, prepared: PreparedCall, earlier: EarlierTasks
) -> tuple[values.Values, BuiltTasks, Continuation]:
    """Make the tasks, and compare them with earlier ones.

    If groups have converted values among others, do so again without the former.
    """
    sweep = prepared.values
    may_split = "--no-wait" not in options and "--dry-run" not in options
    prepared = prepared._replace(request=prepared.request._replace(may_split=may_split))
    if not earlier.tasks:
        built = await building.build_prepared(call, prepared)
        return sweep, built, Continuation(earlier.tasks, {}, {})
    reruns_missing = "--remake" in options or "--resume" not in options
    built, first = await resuming.continue_from(call, earlier, prepared, reruns_missing)
    if not first.surplus:
        return sweep, built, first
    rows = (
        [value for value in row if value not in first.surplus] for row in sweep.rows
    )
    prepared = prepared.with_rows(list(filter(None, rows)))
    sweep, built, rest = await _build(call, options, prepared, earlier)
    return sweep, built, rest._replace(converted=first.converted, jobs=first.jobs)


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
    afresh = Continuation(lookup.listing(call), {}, {}, jobs=continuation.jobs)
    for job in map(Label, continuation.stale):
        call.err(
            f"the interrupted job {job.name} has ended, so this is a new one. "
            f"For the earlier output, see: leoronic_get_output {job.name}"
        )
    uncollected.set_collected(call, continuation.stale, True)
    _explain_conversions(call, continuation, options)
    _warn_of_outdated(call, continuation.outdated)
    if continuation.reused or (resumes and continuation.replaced):
        label = continuation.earlier[0].label
        _explain_continuation(call, label.name, continuation, options)
        await resuming.warn_of_regrouping(call, continuation.earlier, sweep)
        _count_unknown(call, continuation, options, len(sweep.rows))
        return continuation, str(label)
    if resumes and sweep.rows:
        call.err(
            "there is no earlier job of this line to resume, so all values run. "
            + _forgetting(call)
        )
    name = options.name or building.new_name(call, prefix)
    return afresh, building.label_for(call, name)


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
    count = len(reused) + sum(row not in reused for row in built.rows)
    is_portion = built.is_portion
    name = Label(label).name
    new = await resuming.new_tasks(call, built, continuation, label)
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
        if waits and count:
            whole = built.rest.totals if built.rest and is_portion else built.reply
            in_place = whole.copies.in_place_bytes or "--pipepart" in options
            was_in_place = reused and earlier[0].needs.reads_in_place
            _say_on_interrupt(call, name, bool(in_place or was_in_place))
        if built.rest is None and (new or not (count or "-r" in options)):
            added = lookup.listing(
                call, await add_to_queue(call, new, not waits, is_followed=waits)
            )
    if not waits:
        if count:
            call.line(name)
        if count and call.tags_lines:
            call.err(f"for the tagged output, see: leoronic_get_output --tag {name}")
        return 1 if _spoiled(continuation) else 0
    # Earlier successes are silent when resuming. Attaching prints the whole output.
    records = _in_order(call, count, continuation, added, _resumes(options))
    keys = list(added.keys)
    keys += [earlier.keys[index] for index in (*reused.values(), *replaced.values())]
    job = added[0].label if added else Label(label)
    del added
    if built.rest is not None:
        built.rest.close()
    code = await _finish_map(call, records, [job, *jobs], count, keys, built)
    await final_versions.await_noted(call, job)
    await notification.report()
    return code


async def resume_map(
    call: Call, records: TaskList, name: str, count: int, is_tagged: bool = False
) -> int:
    """Continue waiting for a map after this node has restarted for an update."""
    call.tags_lines = is_tagged
    _say_on_interrupt(call, name, records[0].needs.data.is_large)
    label = records[0].label
    keys = list(call.core.queue.labels.get(label, ()))
    return await _finish_map(call, records, [name, label], count, keys, None)


def _say_on_interrupt(call: Call, name: str, reads_in_place: bool) -> None:
    warning = (
        ", so leave their input files alone until they end" if reads_in_place else ""
    )
    call.on_interrupt(
        f"the tasks of {name} continue{warning}. Repeat the command to attach to them, "
        f"or stop them with: leoronic_del_task {name}"
    )


async def _finish_map(
    call: Call,
    records: TaskList,
    labels: Sequence[str],
    count: int,
    keys: list[str],
    built: BuiltTasks | None,
) -> int:
    """Print the outputs of a map as its tasks finish, and return its exit code.

    Afterwards the tasks in `keys` count as waited for by the shell, and the jobs with
    these `labels` as collected. The first is the map's own. `built` is None if the call
    was resumed after an update.
    """
    job = Label(labels[0])
    name = job.name
    is_resumed = built is None
    summary = Summary(
        call, call.bookmark.start.jobs if is_resumed else [job], is_map=True
    )
    if is_resumed:
        await summary.catch_up(records)
    facts = {"name": name, "count": count, "is_tagged": call.tags_lines}
    call.bookmark.ends_as("map", lambda: facts)
    problems = await wait.attend(call, records, BOTH, summary=summary)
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
        call.err(f"{failed} of {counted(count)} failed. {again}: leoronic_retry {name}")
    await summary.report(problems)
    return code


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
    call: Call,
    count: int,
    continuation: Continuation,
    added: TaskList,
    skips_done: bool,
) -> TaskList:
    """Return the records to wait for, in the order of their rows."""
    earlier = continuation.earlier
    reused = continuation.reused
    if not reused:
        return added
    new = iter(range(len(added)))
    records = lookup.listing(call)
    for row in range(count):
        if row not in reused:
            records.add_from(added, [next(new)])
            continue
        _, key, state = earlier.head(reused[row])
        is_delivered = state is State.DONE and key not in call.core.deliveries.away
        if not (skips_done and is_delivered):
            records.add_from(earlier, [reused[row]])
    return records


def _warn_of_outdated(call: Call, records: Sequence[Record]) -> None:
    if records:
        ids = " ".join(record.shown for record in records[:3])
        target = records[0].label.name if len(records) > 3 else ids
        tasks = counted(len(records), "unfinished task")
        call.err(
            f"an earlier map of this command has {tasks} with other inputs or options. "
            f"To stop that: leoronic_del_task {target}"
        )


def _count_unknown(
    call: Call, continuation: Continuation, options: Options, count: int
) -> None:
    """Say how many rows have no earlier task. Any of them may have had one once."""
    known = len(continuation.reused) + len(continuation.replaced)
    unknown = count - known - len(continuation.outdated)
    if unknown > 0:
        why = f". {_forgetting(call)}" if call.core.queue.purged.intervals else ""
        rows = counted(unknown, _unit(options))
        call.err(f"running {rows} with no earlier run on record{why}")


def _unit(options: Options) -> str:
    return "task" if "--max-args" in options or "--pipepart" in options else "value"


def _forgetting(call: Call) -> str:
    return (
        "Finished tasks are forgotten after leoronic_clean, "
        f"and beyond the latest {call.core.queue.keep:,}"
    )


def _spoiled(continuation: Continuation) -> list[str]:
    """Return the files of values that are the results of failed tasks."""
    head = continuation.earlier.head
    return [p for p, i in continuation.converted.items() if head(i)[2] is State.FAILED]


def _explain_conversions(
    call: Call, continuation: Continuation, options: Options
) -> None:
    """Tell the user which files the line is not run on a second time."""
    spoiled = _spoiled(continuation)
    whole = sorted(continuation.converted.keys() - spoiled)
    if whole:
        given = [each for each in ("--resume", "--remake") if each in options]
        call.err(
            f"this line has already replaced {listed(whole, 3)}, and does not run on "
            "its own results. For that, repeat it after its end, without "
            + (" and ".join(given) or "--resume")
        )
    for path in spoiled[: causes.CAUSES_SHOWN]:
        record = continuation.earlier[continuation.converted[path]]
        backup = backup_in(record.brought, path)
        is_direct = path[0] == "/" or record.touched()
        if is_direct and backup not in record.brought:
            backup = "your own backup"
        call.err(
            f"{path} is the partial result of a failed task, so it is not run again. "
            f"Restore it from {backup}, also before a retry"
        )
    if len(spoiled) > causes.CAUSES_SHOWN:
        call.err(f"the same holds for {listed(spoiled[causes.CAUSES_SHOWN :], 3)}")


def _explain_continuation(
    call: Call, name: str, continuation: Continuation, options: Options
) -> None:
    """Tell the user which earlier tasks the map attaches to or skips."""
    resumes = _resumes(options)
    unit = _unit(options)
    reused = continuation.reused.values()
    states = [continuation.earlier.head(index)[2] for index in reused]
    done = states.count(State.DONE)
    running = sum(state in UNFINISHED for state in states)
    if not resumes or running:
        unfinished = counted(running)
        call.err(f"attaching to {name}: {done} done, {unfinished} unfinished")
    if resumes and done:
        call.err(
            f"skipping {counted(done, unit)} that succeeded before. "
            f"For the output, see: leoronic_get_output {name}"
        )
    if continuation.repeated:
        path = next(filter(None, continuation.repeated), "")
        why = f"{path} changed" if path else "an option, variable or input may differ"
        count = counted(len(continuation.repeated), unit)
        call.err(f"running {count} again, because {why}")
    _explain_missing(call, continuation)


def _explain_missing(call: Call, continuation: Continuation) -> None:
    """Name the earlier results that are gone, and say what becomes of them."""
    if continuation.remade:
        call.err(f"making again what is missing: {listed(continuation.remade, 3)}")
    if continuation.missing:
        them = "them" if continuation.missing[1:] else "it"
        call.err(f"{_gone(continuation.missing)}. To make {them} again, add: --remake")
    if continuation.irreplaceable:
        call.err(
            f"{_gone(continuation.irreplaceable)}. A value whose file was replaced "
            "runs again only if you restore that file"
        )


def _gone(names: Sequence[str]) -> str:
    return f"{listed(names, 3)} {'are' if names[1:] else 'is'} no longer here"
