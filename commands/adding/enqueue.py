"""Handing new tasks to the core, and resolving the ids in their conditions."""

from __future__ import annotations

import re
import time
from itertools import chain, count
from typing import TYPE_CHECKING, Mapping

from commands.following import lookup, reasons
from commands.port.call import Call
from commands.port.errors import CommandError, IdTaken, Refused, UsageError
from commands.port.wording import amount
from conditions import ON_COMMANDS, ON_ONE_TASK, Condition
from node import patterns
from node.futures import LoopFuture, spawn
from records.encoding import string_field
from records.keys import is_name
from records.record import NewTask, Record

if TYPE_CHECKING:
    from cluster.core import Core
    from cluster.effects import Acked
    from cluster.replication.acknowledging import AddProgress

CHECKED_MAX = 10  # of the tasks just added, how many are checked for being impossible
PATTERNS_MAX = 100  # of one add, which are each compared with the whole queue
PROGRESS_S = 0.5


def names_a_task(condition: Condition) -> bool:
    """Return whether a condition holds an id that must be resolved."""
    return condition.kind in ON_ONE_TASK


def resolve_condition(
    core: Core, condition: Condition, keys: Mapping[str, str]
) -> Condition | None:
    """Replace the id in a condition by a key. `keys` has ids not yet in the queue.

    Returns None if the task has been cleaned away, which only finished tasks are.
    """
    if not names_a_task(condition):
        return condition
    kind = condition.kind
    name = condition.argument
    try:
        return kind.of(keys.get(name) or lookup.find_task(core, name).root)
    except CommandError as error:
        label = core.queue.last_under(name)
        if label and _is_growing(core, name):
            raise Refused(
                f"the tasks of {name} are still being added. Try again when all are"
            ) from None
        if label:
            return kind.of(label)
        if core.queue.is_id_purged(name):
            return None
        raise UsageError(f"CONDITIONS has {condition}: {error}") from None


def _is_growing(core: Core, name: str) -> bool:
    """Return whether any comrade is still adding tasks to a job with this name."""
    present = map(core.members.facts_of, core.members.present.values())
    elsewhere = (name in facts["growing"] for facts in present)
    return name in core.deliveries.growing_jobs() or any(elsewhere)


def as_retry(core: Core, task: NewTask, previous: Record) -> NewTask:
    """Make a task the next try of a finished one: hello.r1, then hello.r2."""
    base = re.sub(r"\.r[0-9]+$", "", previous.name or previous.shown)
    names = (f"{base}.r{number}" for number in count(1))
    name = next(name for name in names if name not in core.queue.names)
    if not is_name(name):  # It has become too long, so an id is generated.
        name = ""
    task = task._replace(needs=task.needs._replace(start=None, keeper=""))
    return task._replace(name=name, label=previous.label, origin=previous.root)


async def add_to_queue(
    call: Call,
    tasks: list[NewTask],
    wait_for_files: bool = True,
    is_tied: bool = False,
    is_continuation: bool = False,
    is_followed: bool = False,
) -> list[Record]:
    """Add tasks, all or none, and return their records. The list is used up.

    With `wait_for_files`, it returns once their inputs are on a second machine. With
    `is_tied`, the tasks are deleted if the caller leaves before that. `is_followed`
    omits the warning about tasks that cannot start, because the wait that follows will
    give it. A continuation of a map's first tasks says nothing, and does not wait for
    another comrade, which may be slow.
    """
    core = call.core
    if not tasks:
        call.err("there is nothing to add")
        return []
    unmatched = [] if is_continuation else await _unmatched(call, tasks)
    outcome: LoopFuture[Acked] = LoopFuture()

    def on_added(acked: Acked) -> None:
        if is_tied and call.is_over:
            core.delete(acked.keys)
        outcome.resolve(acked)

    adding = core.add(
        on_added, tasks, time.time(), wait_for_files, call.owner, not is_continuation
    )

    progress = spawn(_show_progress(call, adding))
    try:
        acked = await outcome
    finally:
        progress.cancel()
    if acked.error:
        error_class = IdTaken if acked.is_id_taken else Refused
        raise error_class(acked.error, nothing_added=True)
    if acked.note:
        call.err(acked.note)
    for condition in unmatched[:CHECKED_MAX]:
        call.err(f"no other task's command matches, so this holds at once: {condition}")
    call.unwaited.update(acked.keys)
    added = [record for record in map(core.queue.records.get, acked.keys) if record]
    if is_tied or is_continuation or is_followed:
        return added
    said = {""}  # A task that can start has '' as its obstacle.
    for record in added[-CHECKED_MAX:]:
        obstacle = reasons.impossible(core, record)
        if obstacle not in said:
            said.add(obstacle)
            name = lookup.title(record)
            call.err(f"{name} was added, but can't start as things are: {obstacle}")
    return added


async def _unmatched(call: Call, tasks: list[NewTask]) -> list[Condition]:
    """Return the new tasks' conditions on commands that no other task matches."""
    holders: dict[Condition, NewTask] = {}
    for task in tasks:
        for condition in task.needs.conditions:
            if condition.kind in ON_COMMANDS and len(holders) < PATTERNS_MAX:
                holders.setdefault(condition, task)
    records = call.core.queue.records
    keys = filter(records.__contains__, records.by_age()[::-1] if holders else [])
    # Unpacking a record would take ten times as long.
    stored = ((None, string_field(records.text(key), "c")) for key in keys)
    for other, command in chain(((task, task.command) for task in tasks), stored):
        if not holders:
            break
        for condition, holder in list(holders.items()):
            if other is not holder and _matches(condition, command):
                del holders[condition]
        await call.checkpoint()
    return list(holders)


def _matches(condition: Condition, command: str) -> bool:
    try:
        return patterns.search(condition.argument, command)
    except TimeoutError:  # The scheduler takes that for a match too.
        return True


async def _show_progress(call: Call, adding: AddProgress) -> None:
    while True:
        await call.sleep(PROGRESS_S)
        if adding.total_bytes:
            done = f"{amount(adding.copied_bytes)} of {amount(adding.total_bytes)}"
            call.progress(f"copying the input files to a second machine: {done}")


async def add_and_print_ids(call: Call, tasks: list[NewTask]) -> list[Record]:
    """Add tasks, all or none, print their ids, and return their records."""
    added = await add_to_queue(call, tasks)
    # The shell reads a line byte by byte, so all ids but the last go as one block. The
    # last is a line of its own, which the shell keeps in LEORONIC_ID.
    await call.print_all(record.shown + "\n" for record in added[:-1])
    for record in added[-1:]:
        call.line(record.shown)
    return added
