"""leoronic_clean: forget finished tasks, with their outputs and files.

It answers only once the change is durable (D10). A word that means no task is reported,
and the other words still take effect.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from commands.following import lookup, reasons
from commands.following.lookup import Match, title
from commands.following.unread_outputs import unread_tasks
from commands.inputs import stored_successes
from commands.inputs.continued_rows import remove_receipts
from commands.inputs.ended_tasks import ended_tasks
from commands.inputs.version_sweeps import sweep
from commands.port import remote_work
from commands.port.call import ANY_NUMBER, Call
from commands.port.errors import UsageError
from commands.port.wording import counted
from commands.tasks.del_task import matches, not_durable
from node.futures import spawn
from node.links.services import Service
from records.record import UNFINISHED, Record, State

if TYPE_CHECKING:
    from cluster.core import Core

ANSWER_S = 2.0  # for each comrade
TOGETHER = 100  # tasks that are removed in one step


async def clean(call: Call) -> int:
    """leoronic_clean [--force] [ID|NAME...]: remove finished tasks from the queue.

    Their output and stored files go with them, and their ids become free. Without
    arguments, all finished tasks are removed. A task stays if another task is
    waiting for its success, if its results have not been delivered, or if a
    running command has yet to print its output.

    The receipts by which --resume skips values stay.

    --force      remove tasks even if their results or output have not arrived
    --receipts   remove no task, but this machine's receipts whose files are gone
    """
    core = call.core
    options, words = call.parse(0, ANY_NUMBER, "force", "receipts")
    await ended_tasks(call.control).flush()
    if "receipts" in options:
        return await _clean_receipts(call, words)
    problems: list[str] = []
    is_all = words in ([], ["all"])
    by_id: set[str] = set()
    if is_all:
        heads = sorted(core.queue.records.heads())
        keys = [key for _, key, state in heads if state not in UNFINISHED]
    else:
        keys, by_id = _all_tries(core, await matches(call, words, problems))
    if "force" not in options:
        keys = await _without_watched(call, await _without_unread(call, keys))
    keys = list(dict.fromkeys(keys))
    await stored_successes.adopt_among(call, set(keys))
    for start in range(0, len(keys), TOGETHER):
        await call.checkpoint()
        removed = []
        some = keys[start : start + TOGETHER]
        for key in filter(core.queue.records.__contains__, some):
            problem = _problem(core, key, key in by_id, "force" in options)
            if not problem:
                removed.append(key)
            elif not (is_all and key in core.queue.records.live):
                problems.append(problem)
        core.queue.purge(removed)
    problems += not_durable(await call.sync())
    for ghost in list(core.ghosts.values()):  # A ghost may be slow to answer.
        spawn(sweep(call.control, ghost.writer))
    await sweep(call.control, core.me.node_id)
    return reasons.report(call, problems, "all")


async def _clean_receipts(call: Call, words: list[str]) -> int:
    if words:
        raise UsageError("--receipts takes no task or job")
    core = call.core
    is_busy = bool(core.scheduler.unfinished or core.deliveries.away)
    count = await remote_work.run_on(call, call.ghost, remove_receipts, is_busy)
    call.err(f"removed the receipts of {counted(count)}")
    return 0


def _all_tries(core: Core, matches: list[Match]) -> tuple[list[str], set[str]]:
    """Return the keys that some words mean, and those that were named by id."""
    keys = []
    by_id = set()
    origins = lookup.origins(core)
    for found in matches:
        if found.job:
            for newest in found.records.keys:
                root = origins.get(newest, newest)
                keys += [root, *core.queue.tries.get(root, ())]
        else:
            keys.append(found.records[0].key)
            by_id.add(found.records[0].key)
    return keys, by_id


async def _without_unread(call: Call, keys: list[str]) -> list[str]:
    """Leave out the finished tasks that a command has yet to print, and say so."""
    why = "a running command has yet to print the output"
    return _without(call, keys, await unread_tasks(call), why)


async def _without_watched(call: Call, keys: list[str]) -> list[str]:
    """Leave out the finished tasks that a --notify has yet to count, and say so."""
    core = call.core
    watched = set()
    for comrade in sorted(core.members.component):
        answer = await call.role.streams.ask(comrade, Service.WATCHED, ANSWER_S)
        for job in answer.get("jobs", ()):
            watched.update(core.queue.labels.get(job) or core.scheduler.tries_of([job]))
    return _without(call, keys, watched, "a --notify command is still to run")


def _without(call: Call, keys: list[str], needed: set[str], why: str) -> list[str]:
    kept = {k for k in needed.intersection(keys) if not lookup.is_open(call.core, k)}
    if kept:
        call.err(f"kept {counted(len(kept))}, because {why}")
    return [key for key in keys if key not in kept]


def _problem(core: Core, key: str, is_named: bool, is_forced: bool) -> str:
    """Say why a task must stay, or return "". Most need not be unpacked for that."""
    records = core.queue.records
    is_over = key in records.packed and key not in core.deliveries.away
    if is_over and core.scheduler.may_forget(key):
        return ""
    record = records[key]
    if record.state not in UNFINISHED and record.living():
        return f"{title(record)} has not finished stopping. Try again in a moment"
    if record.state in UNFINISHED:
        advice = f"To stop it, type: leoronic_del_task {record.shown}"
        return f"{title(record)} has not finished. {advice}"
    objection = _objection(core, record, is_named, is_forced)
    return objection and f"{title(record)} was kept, because {objection}"


def _objection(core: Core, record: Record, is_named: bool, is_forced: bool) -> str:
    """Say why a finished task must stay, or return ""."""
    discard = f"discard them with: leoronic_clean --force {record.shown}"
    if record.awaits_disk and not is_forced:
        return f"its results wait for a disk. Bring that back, or {discard}"
    if record.delivery_error and not is_forced:
        fetch = f"Fetch them with: leoronic_get {record.shown}"
        return f"its results were not delivered. {fetch}, or {discard}"
    if record.is_away and not (is_named or is_forced):
        return f"its results are still on their way. Wait, or {discard}"
    if core.scheduler.may_forget(record.key):
        return ""
    if record.state is State.DONE:
        return "unfinished tasks depend on it"
    retry = f"Run it again with: leoronic_retry {record.shown}"
    return f"other tasks are waiting for its success. {retry}"
