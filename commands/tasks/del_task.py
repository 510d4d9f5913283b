"""Taking tasks out of the queue: leoronic_del_task and leoronic_clean.

Both answer only once the change is durable (D10). A word that means no task is
reported, and the other words still take effect.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from commands.following import lookup, reasons
from commands.following.lookup import Match, title
from commands.following.unread_outputs import unread_tasks
from commands.port.call import ANY_NUMBER, Call
from commands.port.errors import Refused, UsageError
from commands.port.wording import counted
from node.futures import from_callback
from records.record import UNFINISHED, Record, State

if TYPE_CHECKING:
    from cluster.core import Core
    from cluster.effects import Acked

DELETE_BATCH = 2000  # tasks in one transaction, which takes about 0.1 s


async def del_task(call: Call) -> int:
    """leoronic_del_task [--yes] ID|NAME...|all: delete waiting or running tasks.

    A running task is stopped, wherever it runs. For a job, its unfinished tasks
    are deleted. "all" deletes every unfinished task, after asking.

    --yes   do not ask; needed with "all" where there is no terminal
    """
    options, words = call.parse(1, ANY_NUMBER, "yes")
    problems: list[str] = []
    if "all" in words:
        chosen = list(call.core.scheduler.unfinished)
        if chosen and "yes" not in options:
            await _confirm(call, chosen)
    else:
        chosen = []
        for found in await _matches(call, words, problems):
            chosen += found.records
            if not any(record.state in UNFINISHED for record in found.records):
                problems.append(_already_finished(found))
    keys = list(dict.fromkeys(record.key for record in chosen))
    for start in range(0, len(keys), DELETE_BATCH):
        batch = keys[start : start + DELETE_BATCH]
        # Tasks may have finished while the user or the disk was answering.
        batch = [key for key in batch if lookup.is_open(call.core, key)]
        if batch:
            acked: Acked = await from_callback(partial(call.core.delete, batch))
            problems += _not_durable(acked)
    return reasons.report(call, problems, "all")


async def count_all(call: Call) -> None:
    """leoronic_count_all: describe what `leoronic_del_task all` would delete.

    The first release's functions call this before they ask.
    """
    unfinished = list(call.core.scheduler.unfinished)
    if unfinished:
        call.line(_describe(unfinished))


async def _confirm(call: Call, records: list[Record]) -> None:
    if not call.caller.is_interactive:
        raise UsageError(
            f"this would delete {_describe(records)}. "
            "To confirm, type: leoronic_del_task --yes all"
        )
    if not await call.caller.confirm(f"delete {_describe(records)}?"):
        raise Refused("nothing was deleted")


def _describe(records: list[Record]) -> str:
    running = sum(record.state is State.RUNNING for record in records)
    return f"{counted(len(records))}, {running} of them running"


def _already_finished(found: Match) -> str:
    record = found.records[0]
    if found.job:
        word = record.label.name
        what = f"the job {word} has already finished"
    else:
        word = record.shown
        what = f"{title(record)} is already {record.state.value}"
    return f"{what}. To remove it from the list, type: leoronic_clean {word}"


async def clean(call: Call) -> int:
    """leoronic_clean [--force] [ID|NAME...]: remove finished tasks from the queue.

    Their output and stored files go with them, and their ids become free. Without
    arguments, all finished tasks are removed. A task stays if another task is
    waiting for its success, if its results have not been delivered, or if a
    running command has yet to print its output.

    --force   remove tasks even if their results or output have not arrived
    """
    core = call.core
    options, words = call.parse(0, ANY_NUMBER, "force")
    problems: list[str] = []
    is_all = words in ([], ["all"])
    by_id: set[str] = set()
    if is_all:
        heads = core.queue.records.heads()
        keys = [key for _, key, state in heads if state not in UNFINISHED]
    else:
        keys, by_id = _all_tries(core, await _matches(call, words, problems))
    if "force" not in options:
        keys = await _without_unread(call, keys)
    for key in dict.fromkeys(keys):
        await call.checkpoint()
        record = core.queue.records.get(key)
        if record is None:
            continue
        if record.state in UNFINISHED or record.living():
            if not is_all:
                advice = f"To stop it, type: leoronic_del_task {record.shown}"
                problems.append(f"{title(record)} has not finished. {advice}")
            continue
        objection = _objection(core, record, key in by_id, "force" in options)
        if objection:
            problems.append(f"{title(record)} was kept, because {objection}")
        else:
            core.queue.purge([key])
    problems += _not_durable(await call.sync())
    return reasons.report(call, problems, "all")


def _all_tries(core: Core, matches: list[Match]) -> tuple[list[str], set[str]]:
    """Return the keys that some words mean, and those that were named by id."""
    keys, by_id = [], set()
    for found in matches:
        if found.job:
            for newest in found.records:
                keys += [newest.root, *core.queue.tries.get(newest.root, ())]
        else:
            keys.append(found.records[0].key)
            by_id.add(found.records[0].key)
    return keys, by_id


async def _without_unread(call: Call, keys: list[str]) -> list[str]:
    """Leave out the finished tasks that a command has yet to print, and say so."""
    unread = await unread_tasks(call)
    kept = {
        key for key in unread.intersection(keys) if not lookup.is_open(call.core, key)
    }
    if kept:
        why = "because a running command has yet to print the output"
        call.err(f"kept {counted(len(kept))}, {why}")
    return [key for key in keys if key not in kept]


def _objection(core: Core, record: Record, is_named: bool, is_forced: bool) -> str:
    """Say why a finished task must stay, or return ""."""
    discard = f"discard them with: leoronic_clean --force {record.shown}"
    if record.delivery_error and not is_forced:
        fetch = f"Fetch them with: leoronic_get {record.shown} [DEST]"
        return f"its results were not delivered. {fetch}, or {discard}"
    if record.is_away and not (is_named or is_forced):
        return f"its results are still on their way. Wait, or {discard}"
    if core.scheduler.may_forget(record.key):
        return ""
    if record.state is State.DONE:
        return "unfinished tasks depend on it"
    retry = f"Run it again with: leoronic_retry {record.shown}"
    return f"other tasks are waiting for its success. {retry}"


async def _matches(call: Call, words: list[str], problems: list[str]) -> list[Match]:
    matches = []
    for word in dict.fromkeys(words):
        try:
            matches.append(await lookup.match(call, word))
        except Refused as error:
            problems.append(str(error))
        await call.checkpoint()
    return matches


def _not_durable(acked: Acked) -> list[str]:
    return [f"a restart may undo this: {acked.error}"] if acked.error else []
