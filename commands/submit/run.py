"""leoronic_run, leoronic_map and leoronic_add: as if the command ran here."""

from __future__ import annotations

from typing import Iterable, Sequence

from cluster.scheduling.verdicts import NOT_FOUND
from commands.adding.enqueue import add_and_print_ids, add_to_queue
from commands.adding.option_help import lists_options
from commands.adding.options import Options
from commands.following import causes, reasons
from commands.following.printing import BOTH
from commands.inputs import hints, report
from commands.port.call import Call
from commands.port.errors import NoSuchProgram, Refused, UsageError
from commands.port.wording import counted, listed
from commands.submit import building, growing, machine_check, resuming, values
from commands.submit.building import Built
from commands.submit.everywhere import run_everywhere
from commands.submit.resuming import Continuation
from commands.tasks import wait
from node.futures import Cancelled
from records.record import Label, NewTask, Record, State
from records.submitter import MINE

CAUSES_MAX = 20  # failed tasks whose last error message is searched for file names


@lists_options("run")
async def run(call: Call) -> int:
    """leoronic_run [OPTION...] COMMAND...: run a command on a node that has room.

    It behaves as if it ran here: you see its output and get its exit code, the
    files that it needs are sent, and what it writes comes back. Ctrl-C stops it.
    One word is a line for bash; several are a program and its arguments.

    OPTIONS
    """
    options = Options(call, "run")
    if "--everywhere" in options and "--on" in options:
        raise UsageError("--everywhere and --on exclude each other. Give only one")
    if "--everywhere" in options and options.get("--programs") == MINE:
        raise UsageError("--everywhere uses each machine's programs. Drop --programs")
    try:
        built = await _build_single(call, options)
    except NoSuchProgram as error:
        call.err(str(error))
        return NOT_FOUND  # as in bash
    if built is None:
        return 0
    if "--everywhere" in options:
        return await run_everywhere(call, built.tasks[0])
    records = await add_to_queue(call, built.tasks, wait_for_files=False, is_tied=True)
    return await finish_run(call, records, built)


async def finish_run(
    call: Call, records: list[Record], built: Built | None = None
) -> int:
    """Wait for the task of a run. After an update, `built` is no longer known."""
    (record,), complaints = records, hints.Complaints()
    call.bookmark.ends_as("run", dict)
    try:
        problems = await wait.attend(call, [record], BOTH, on_stderr=complaints.read)
    except (Cancelled, Refused):  # The caller has left, or the task can never start.
        call.core.delete([record.key])
        raise
    call.forget([record.key])
    if problems:
        _end_run(call, problems[0])
    if built is not None:
        await _hint(call, built, record.key, problems, complaints)
    return (reasons.detail(problems[0]).get("exit") or 1) if problems else 0


def _end_run(call: Call, record: Record) -> None:
    """Say why the task of a run was unsuccessful, unless its own message says all."""
    detail, advice = reasons.detail(record), causes.next_step(call.core, [record])
    has_message = detail.get("err", (0, ""))[0] and record.state is State.FAILED
    if not has_message or advice or record.delivery_error:
        call.err(causes.describe(call.core, [record]))


async def add(call: Call) -> None:
    """leoronic_add [OPTION...] COMMAND...: add a command to the queue; print its id.

    Like leoronic_run, but it does not wait: the results come back on their own,
    even if you log out. The options are those of leoronic_run.
    """
    built = await _build_single(call, Options(call, "add"))
    if built is not None:
        await add_and_print_ids(call, built.tasks)


async def _build_single(call: Call, options: Options) -> Built | None:
    """Make the task of run or add; for --dry-run, print it and return None."""
    built = await building.build(call, options, values.single(options))
    _announce(call, built)
    if "--dry-run" in options:
        await _print_dry_run(call, built, [0])
        return None
    label = building.label_for(call, options.name)
    return built._replace(tasks=[built.tasks[0]._replace(label=label)])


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
    """
    options = Options(call, "map")
    sweep = await values.read_values(call, options)
    home = building.home_of(call, options)
    prefix = building.name_prefix(sweep.command, home)
    resumes = "--resume" in options
    earlier = await _earlier_tasks(call, options, prefix, home)
    may_split = not (earlier or "--no-wait" in options)
    built = await building.build(call, options, sweep, bool(earlier), may_split)
    continuation = Continuation({}, {})
    if earlier:
        continuation = await resuming.continue_from(
            call, earlier, built, sweep, reruns_missing=not resumes
        )
    _warn_of_outdated(call, continuation.outdated)
    if continuation.reused or (resumes and continuation.replaced):
        label = str(earlier[0].label)
        _explain(call, earlier[0].label.name, continuation, resumes)
    else:
        name = options.name or building.new_name(call, prefix)
        label, continuation = building.label_for(call, name), Continuation({}, {})
    del earlier, sweep
    rows = [row for row in range(len(built.tasks)) if row not in continuation.reused]
    if rows:
        _announce(call, built)
    if "--dry-run" in options:
        await _print_dry_run(call, built, rows)
        return 0
    try:
        with resuming.attending(call):
            return await _run_job(call, options, built, continuation, label)
    finally:
        if built.rest is not None:
            built.rest.close()


async def _earlier_tasks(
    call: Call, options: Options, prefix: str, home: str
) -> list[Record]:
    """Return the tasks of earlier maps that this one may continue."""
    resumes = "--resume" in options
    if not resumes and ("--no-wait" in options or "--dry-run" in options):
        return []
    name = options.name or prefix
    return await resuming.earlier_tasks(
        call, name, not options.name, home, only_interrupted=not resumes
    )


async def _run_job(
    call: Call, options: Options, built: Built, continuation: Continuation, label: str
) -> int:
    """Add the tasks that are needed, and wait for the whole job."""
    count, name = len(built.tasks), Label(label).name
    new = resuming.new_tasks(call, built.tasks, continuation, label)
    built.tasks.clear()
    waits = "--no-wait" not in options
    added: list[Record] = []
    if built.rest is not None:
        added = await growing.add_while_reading(call, new, built.rest)
        count = len(added)
    if waits and count:
        _say_on_interrupt(call, name)
    if built.rest is None and (new or not count):
        added = await add_to_queue(call, new, not waits)
    if not waits:
        if count:
            call.line(name)
        return 0
    # Earlier successes are silent when resuming. Attaching prints the whole output.
    records = _in_order(count, continuation.reused, added, "--resume" in options)
    keys = [record.key for record in (*added, *continuation.reused.values())]
    keys += [record.key for record in continuation.replaced.values()]
    del added
    return await _finish_map(call, records, name, count, keys, built)


async def resume_map(call: Call, records: list[Record], name: str, count: int) -> int:
    """Continue a map after an update."""
    _say_on_interrupt(call, name)
    keys = list(call.core.queue.labels.get(records[0].label, ()))
    return await _finish_map(call, records, name, count, keys, None)


def _say_on_interrupt(call: Call, name: str) -> None:
    call.on_interrupt(
        f"the tasks of {name} continue. Repeat the command to attach to them, or "
        f"stop them with: leoronic_del_task {name}"
    )


async def _finish_map(
    call: Call,
    records: list[Record],
    name: str,
    count: int,
    keys: list[str],
    built: Built | None,
) -> int:
    """Wait for the tasks of a map. `keys` are those that the shell then knows about."""
    complaints = hints.Complaints()
    call.bookmark.ends_as("map", lambda: {"name": name, "count": count})
    problems = await wait.attend(call, records, BOTH, on_stderr=complaints.read)
    call.forget(keys)
    code = await causes.report_failures(call, problems)
    if built is not None:
        await _hint(call, built, "".join(keys[:1]), problems, complaints)
    failed = sum(record.state is State.FAILED for record in problems)
    if failed:
        call.err(
            f"{failed} of {counted(count)} failed. "
            f"To try {'it' if failed == 1 else 'them'} again: leoronic_retry {name}"
        )
    return code


def _in_order(
    count: int, reused: dict[int, Record], added: list[Record], skips_done: bool
) -> list[Record]:
    """Return the records to wait for, in the order of their rows."""
    if not reused:
        return list(added)
    new = iter(added)
    records = []
    for row in range(count):
        record = reused.get(row)
        if record is None:
            records.append(next(new))
        elif not (skips_done and record.state is State.DONE and not record.is_away):
            records.append(record)
    return records


def _warn_of_outdated(call: Call, records: Sequence[Record]) -> None:
    if records:
        ids = " ".join(record.shown for record in records[:3])
        target = records[0].label.name if records[3:] else ids
        tasks = counted(len(records), "unfinished task")
        call.err(
            f"an earlier map of this command has {tasks} with other inputs or options. "
            f"To stop that: leoronic_del_task {target}"
        )


def _explain(call: Call, name: str, continuation: Continuation, resumes: bool) -> None:
    reused = continuation.reused.values()
    done = sum(record.state is State.DONE for record in reused)
    if not resumes or done < len(reused):
        unfinished = counted(len(reused) - done)
        call.err(f"attaching to {name}: {done} done, {unfinished} unfinished")
    if resumes and done:
        call.err(
            f"skipping {counted(done, 'value')} that succeeded before. "
            f"For the output, see: leoronic_get_output {name}"
        )
    if continuation.missing:
        call.err(
            f"the earlier results {listed(continuation.missing, 3)} are no longer "
            f"here. To fetch them again: leoronic_get {name}"
        )


async def make_tasks(call: Call) -> list[NewTask]:
    """Make the tasks of a map for a program. With --ids, each value is also an id."""
    options = Options(call, "submit")
    built = await building.build(call, options, await values.read_values(call, options))
    _say(call, built.summary)
    label, has_ids = building.label_for(call, options.name), "--ids" in options
    return [
        task._replace(label=label, name=task.value, value="")
        if has_ids
        else task._replace(label=label)
        for task in built.tasks
    ]


def _announce(call: Call, built: Built) -> None:
    """Say what is sent, and what would not come back from another machine."""
    _say(call, built.summary)
    if built.reply.outside and built.shell is not None and built.tasks:
        home = machine_check.home_unless_alone(call.core, built.tasks[0].needs)
        _say(call, home and report.outside_warning(built.reply, home))


def _say(call: Call, message: str) -> None:
    if message:
        call.err(message)


async def _print_dry_run(call: Call, built: Built, rows: Iterable[int]) -> None:
    commands = ((row, built.tasks[row].command) for row in rows)
    await call.print_all(report.dry_run(built.reply, commands))


async def _hint(
    call: Call,
    built: Built,
    key: str,
    problems: list[Record],
    complaints: hints.Complaints,
) -> None:
    """Say what the tasks seem to have lacked. `key` is that of any of them."""
    record = call.core.queue.records.get(key) if complaints.lines else None
    hint = record and await hints.program_hint(call, built.shell, record, complaints)
    failed = [record for record in problems if record.state is State.FAILED]
    if not hint and failed:
        errors = [reasons.detail(each).get("cause", "") for each in failed[:CAUSES_MAX]]
        hint = await hints.failure_hint(call, call.cwd, built.reply, errors)
    elif not hint and not problems:
        hint = await hints.success_hint(call, built.reply, complaints)
    _say(call, hint or "")
