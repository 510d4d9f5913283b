"""The verbs with which python/leoronic adds tasks and collects their output.

Users do not type them. `submit` and `results` must keep their behaviour, because copies
of the package that were installed from the last release still call them.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress
from typing import TYPE_CHECKING, Iterable

from commands.adding.enqueue import add_to_queue
from commands.adding.options import Options
from commands.following import lookup, reasons
from commands.following.awaited_disks import DiskAwaited
from commands.following.printing import STDOUT, print_so_far
from commands.following.task_list import TaskList
from commands.inputs.choosing import choose_in_batches
from commands.pool.pool_terms import POOL_TERMS
from commands.pool.staged_inputs import store_staged
from commands.port.call import ANY_NUMBER, Call
from commands.port.errors import IdTaken, Refused, invalid_argument, parse_seconds
from commands.submit import building, values
from commands.tasks import wait
from conditions import ConditionKind
from node.futures import NEVER
from node.terminal import printable
from records.keys import is_name
from records.record import NewTask, Phase, Record, State

if TYPE_CHECKING:
    from cluster.core import Core

CALL_RAISED = 1  # a pool task's exit code when the user's function raised an exception
RIVAL_S = 0.05  # between two looks at ids that another call is adding
LOOKS_PER_S = 100000  # at a pool's tasks; a large pool looks at them less often


async def submit(call: Call) -> None:
    """leoronic_submit [OPTION...] COMMAND... -- VALUE...: add tasks for a Python pool.

    Like leoronic_map, without waiting. With --ids each value is also its task's id,
    and a task that exists is not added again.
    """
    await _add_missing(call, await _make_tasks(call))


async def pool_add(call: Call) -> None:
    """leoronic_pool_add [OPTION...] COMMAND... -- ID[:TEXT]...: add tasks for a pool.

    Like leoronic_submit --ids, but a value may have more text after its id. COMMAND
    must end with the value.
    """
    tasks = []
    for task in await _make_tasks(call):
        name = _last_word(task.command).partition(":")[0]
        if not is_name(name):
            raise invalid_argument("ID", name, "Use letters, digits and dashes")
        tasks.append(task._replace(name=name, value=""))
    await _add_missing(call, tasks)


async def _make_tasks(call: Call) -> list[NewTask]:
    """Make the tasks of a map for a pool. With --ids, each value is also an id."""
    options = Options(call, "submit")
    rows = await values.read_values(call, options)
    choose = store_staged if options.get("--staged") else choose_in_batches
    built = await building.build(call, options, rows, choose=choose)
    if built.summary:
        call.err(built.summary)
    label = building.label_for(call, options.name)
    has_ids = "--ids" in options
    return [
        task._replace(label=label, name=task.value, value="")
        if has_ids
        else task._replace(label=label)
        for task in built.tasks
    ]


def _last_word(command: str) -> str:
    return command.rpartition(" ")[2].strip("'")


def calls_of(record: Record) -> str:
    """Return the text after the id in the value that pool_add was given."""
    return _last_word(record.command).partition(":")[2]


async def _add_missing(call: Call, tasks: list[NewTask]) -> None:
    """Add the tasks whose ids are new, and follow all of them.

    Another run of the same script may be adding some of them at this moment. That is
    settled here, so a pool is refused a taken id only if its own list has it twice.
    """
    core = call.core
    needs = (task.needs._replace(own_failure=CALL_RAISED) for task in tasks)
    new = [task._replace(needs=own) for task, own in zip(tasks, needs)]
    while True:
        new = [task for task in new if task.name not in core.queue.names]
        try:
            if new:
                await add_to_queue(call, list(new), wait_for_files=False)
            break
        except IdTaken:
            ids = [task.name for task in new]
            has_rival = any(
                i in core.queue.names or core.is_being_added(i) for i in ids
            )
            if not has_rival and len(set(ids)) < len(ids):
                raise
            while any(map(core.is_being_added, ids)):
                await call.sleep(RIVAL_S)
    _follow(call, [task.name for task in tasks])


def _follow(call: Call, names: Iterable[str]) -> None:
    """Make the caller's `results` report on these tasks."""
    known = call.core.queue.names
    call.unwaited.update(key for name in names for key in known.get(name, ()))
    call.control.changed.set()


async def pool_follow(call: Call) -> None:
    """leoronic_pool_follow ID...: have leoronic_results report on existing tasks.

    Prints the ids that are not in the queue.
    """
    _, names = call.parse(1, ANY_NUMBER)
    _follow(call, names)
    for name in names:
        if name not in call.core.queue.names:
            call.line(name)


async def pool_seconds(call: Call) -> None:
    """leoronic_pool_seconds T: print a duration such as 1h30m in seconds."""
    _, (text,) = call.parse(1, 1)
    call.line(str(parse_seconds("--timeout", text)))


async def pool_move(call: Call) -> None:
    """leoronic_pool_move ID NODE: add a task again, for any node but this one.

    A pool's task calls this when its node lacks a package. Prints the new id.
    """
    _, (name, node) = call.parse(2, 2)
    record = lookup.find_task(call.core, name)
    if node.split() != [node]:
        raise invalid_argument("NODE", node, "Give a node's name")
    exclusion = ConditionKind.IS_NOT.of(node)
    if exclusion in record.needs.conditions:
        raise Refused(f"{record.shown} already avoids {node}")
    wanted = (*record.needs.conditions, exclusion)
    first = call.core.queue.records.get(record.root, record)
    suffix = hashlib.sha256(repr(wanted).encode()).hexdigest()[:6]
    task = NewTask(
        command=record.command,
        needs=record.needs._replace(conditions=wanted),
        name=f"{first.name[:56]}.m{suffix}",
        label=record.label,
        origin=record.root,
        home=record.home,
    )
    if task.name not in call.core.queue.names:
        await add_to_queue(call, [task], wait_for_files=False)
    call.line(task.name)


async def results(call: Call) -> None:
    """leoronic_results [NAME]: print the output of a pool's tasks as they finish.

    Each output is followed by the line K ID STATE DESCRIPTION, and before that by
    U REASON if the task's files could not be delivered, or V REASON if its last run
    was void. The state "lost" means that the task runs again. When the caller
    leaves, the job NAME is stopped.
    """
    core = call.core
    name = "".join(call.parse(0, 1)[1])
    awaited: dict[str, Record] = {}
    call.terms = POOL_TERMS
    try:
        while True:
            version = core.queue.version
            added = map(core.queue.records.get, call.unwaited)
            awaited.update((record.key, record) for record in added if record)
            call.unwaited.clear()
            next_look = core.now + len(awaited) / LOOKS_PER_S
            for record in list(awaited.values()):
                if not lookup.is_awaited(core, record) and await _report(call, record):
                    del awaited[record.key]
            while core.now < next_look:
                await call.wait_for_change(next_look)
            while version == core.queue.version and not call.unwaited:
                await call.wait_for_change(NEVER)
    finally:  # After the sync, tasks that were being added are in the queue too.
        core.sync(lambda acked: _stop(core, name))


async def _report(call: Call, record: Record) -> bool:
    """Print a finished task's output and ending. Return False if it must run again."""
    core = call.core
    record = core.queue.records.get(record.key, record)
    run_key = record.telling_run() or ""
    has_output = run_key in record.runs and record.runs[run_key].phase is Phase.ENDED
    missing = await print_so_far(call, record, STDOUT) if has_output else []
    if missing:
        core.on_result_lost(record.key, run_key)
        call.put("K", printable(f"{record.name} lost {missing[0]}"))
        return False
    with suppress(DiskAwaited):
        await wait.attend(call, TaskList(call.core.queue.records, [record]), ())
    record = core.queue.records.get(record.key, record)
    ending = printable(reasons.ending(record))
    if record.delivery_error:
        call.put("U", ending)
    if record.state is State.FAILED and reasons.evidence(record).void:
        call.put("V", ending)
    call.put("K", f"{record.name} {record.state.value} {ending}")
    return True


def _stop(core: Core, name: str) -> None:
    labels = core.queue.jobs.get(name, ())
    keys = [key for label in labels for key in core.queue.labels[label]]
    core.delete([key for key in keys if lookup.is_open(core, key)])
