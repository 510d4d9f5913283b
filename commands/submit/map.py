"""leoronic_map: run a command for each value, as if it ran here."""

from __future__ import annotations

from itertools import islice
from typing import Sequence

from cluster.scheduling.halting import is_halted
from commands.adding.enqueue import add_to_queue
from commands.adding.option_help import lists_options
from commands.adding.options import Options
from commands.following import causes, lookup
from commands.following.printing import BOTH
from commands.following.summary import Summary
from commands.following.task_list import TaskList
from commands.inputs import hints
from commands.inputs.recipe import recipe_of
from commands.port.call import Call
from commands.port.errors import UsageError
from commands.port.wording import counted, listed
from commands.submit import building, growing, pipepart, resuming, values
from commands.submit.building import BuiltTasks
from commands.submit.notifying import Notification
from commands.submit.outside_changes import outlast_tick
from commands.submit.resuming import Continuation
from commands.submit.steps import announce, give_hint, print_dry_run
from commands.tasks import wait
from records.record import Label, Record, State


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
    notification = Notification(call, options)
    read = pipepart.read_pieces if "--pipepart" in options else values.read_values
    sweep = await read(call, options)
    _check_halt(call, options, len(sweep.rows))
    home = building.home_of(call, options)
    prefix = building.name_prefix(sweep.command, home)
    earlier = await _earlier_tasks(call, options, prefix, home)
    may_split = not (earlier or "--no-wait" in options)
    built = await building.build(call, options, sweep, bool(earlier), may_split)
    continuation, label = await _choose_job(
        call, options, sweep, built, earlier, prefix
    )
    del earlier, sweep
    rows = [row for row in range(len(built.tasks)) if row not in continuation.reused]
    if rows:
        await announce(call, built)
        pipepart.announce_pieces(call, built.tasks)
    if "--dry-run" in options:
        await print_dry_run(call, built, rows)
        return 0
    del rows
    try:
        with resuming.attending(call):
            return await _run_job(
                call, options, built, continuation, label, notification
            )
    finally:
        if built.rest is not None:
            built.rest.close()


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
) -> TaskList:
    """Return the tasks of earlier maps that this one may continue."""
    resumes = "--resume" in options
    if not resumes and ("--no-wait" in options or "--dry-run" in options):
        return lookup.listing(call)
    name = options.name or prefix
    return await resuming.earlier_tasks(
        call, name, not options.name, home, only_interrupted=not resumes
    )


async def _choose_job(
    call: Call,
    options: Options,
    sweep: values.Values,
    built: BuiltTasks,
    earlier: TaskList,
    prefix: str,
) -> tuple[Continuation, str]:
    """Decide whether the map continues an earlier job or starts a new one.

    Return how its rows relate to the `earlier` tasks, and the label for new tasks.
    """
    resumes = "--resume" in options
    continuation = afresh = Continuation(lookup.listing(call), {}, {})
    if earlier:
        continuation = await resuming.continue_from(
            call, earlier, built, sweep, reruns_missing=not resumes
        )
    _warn_of_outdated(call, continuation.outdated)
    if continuation.reused or (resumes and continuation.replaced):
        label = continuation.earlier[0].label
        _explain_continuation(call, label.name, continuation, options)
        await resuming.warn_of_regrouping(call, continuation.earlier, sweep)
        return continuation, str(label)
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
    count = len(built.tasks)
    name = Label(label).name
    new = await resuming.new_tasks(call, built.tasks, continuation, label)
    built.tasks.clear()
    waits = "--no-wait" not in options
    added: list[Record] = []
    earlier = continuation.earlier
    reused = continuation.reused
    replaced = continuation.replaced
    with notification:
        kept = (earlier.keys[index] for index in reused.values())
        later = 0 if built.rest is None else built.rest.remaining
        await notification.arrange(new, label, kept, later)
        if built.rest is not None:
            added = await growing.add_while_reading(call, new, built.rest, notification)
            count = len(added)
        if waits and count:
            in_place = built.reply.copies.in_place_bytes or "--pipepart" in options
            _say_on_interrupt(call, name, bool(in_place))
        if built.rest is None and (new or not count):
            added = await add_to_queue(
                call, new, wait_for_files=not waits, is_followed=waits
            )
    if not waits:
        if count:
            call.line(name)
        return 0
    # Earlier successes are silent when resuming. Attaching prints the whole output.
    records = _in_order(call, count, continuation, added, "--resume" in options)
    keys = [record.key for record in added]
    keys += [earlier.keys[index] for index in (*reused.values(), *replaced.values())]
    job = added[0].label if added else Label(label)
    sample = added[0] if added else None
    del added
    code = await _finish_map(call, records, job, count, keys, built)
    if sample is not None:
        await outlast_tick(call, sample)
    await notification.report()
    return code


async def resume_map(call: Call, records: TaskList, name: str, count: int) -> int:
    """Continue waiting for a map after this node has restarted for an update."""
    _say_on_interrupt(call, name, records[0].needs.data.is_large)
    keys = list(call.core.queue.labels.get(records[0].label, ()))
    return await _finish_map(call, records, Label(name), count, keys, None)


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
    job: Label,
    count: int,
    keys: list[str],
    built: BuiltTasks | None,
) -> int:
    """Print the outputs of a map as its tasks finish, and return its exit code.

    Afterwards the tasks in `keys` count as waited for by the shell. `built` is None if
    the call was resumed after an update.
    """
    name = job.name
    missing_files = hints.MissingFileErrors()
    is_resumed = built is None
    summary = Summary(
        call, call.bookmark.start.jobs if is_resumed else [job], is_map=True
    )
    if is_resumed:
        await summary.catch_up(records)
    observers = wait.Observers(missing_files.read, summary)
    call.bookmark.ends_as("map", lambda: {"name": name, "count": count})
    problems = await wait.attend(call, records, BOTH, observers=observers)
    call.forget(keys)
    code = await causes.report_failures(call, problems)
    if built is not None:
        first_key = keys[0] if keys else ""
        await give_hint(call, built, first_key, problems, missing_files)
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
    added: list[Record],
    skips_done: bool,
) -> TaskList:
    """Return the records to wait for, in the order of their rows."""
    earlier = continuation.earlier
    reused = continuation.reused
    if not reused:
        return lookup.listing(call, added)
    new = iter(added)
    records = lookup.listing(call)
    for row in range(count):
        if row not in reused:
            records.append(next(new))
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


def _explain_continuation(
    call: Call, name: str, continuation: Continuation, options: Options
) -> None:
    """Tell the user which earlier tasks the map attaches to or skips."""
    resumes = "--resume" in options
    unit = "task" if "--max-args" in options or "--pipepart" in options else "value"
    reused = continuation.reused.values()
    done = sum(continuation.earlier.head(index)[2] is State.DONE for index in reused)
    if not resumes or done < len(reused):
        unfinished = counted(len(reused) - done)
        call.err(f"attaching to {name}: {done} done, {unfinished} unfinished")
    if resumes and done:
        call.err(
            f"skipping {counted(done, unit)} that succeeded before. "
            f"For the output, see: leoronic_get_output {name}"
        )
    if continuation.missing:
        call.err(
            f"the earlier results {listed(continuation.missing, 3)} are no longer "
            f"here. To fetch them again: leoronic_get {name}"
        )
