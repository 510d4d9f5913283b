"""leoronic_get: fetch the results of tasks into a directory.

A task that fails is reported, the others go on, and the call returns 1.
"""

from __future__ import annotations

import os

from commands.following import lookup, reasons
from commands.following.task_list import TaskList
from commands.port.call import Call
from commands.port.errors import Refused
from commands.tasks.redelivery import deliver_again
from node.contents.delivery_notes import DELIVERED
from node.delivery.delivery import DeliveryStatus
from node.futures import gather
from records.record import SMALL_BYTES, Record, State

STOPPING_S = 15.0  # a deleted task has stopped by then, if its node is alive
TOGETHER_MAX, GROWTH = 64, 1 / 8  # of small results; and their share of those so far


async def get(call: Call) -> int:
    """leoronic_get ID|NAME [DEST]: fetch the files that tasks have written.

    They go into DEST, or else into this directory. Nothing there is overwritten: a
    file that differs becomes NAME.1. Use it for results that could not be
    delivered, and for those of a task that was stopped or deleted.
    """
    name, *given = call.parse(1, 2)[1]
    directory = os.path.abspath(call.path("".join(given) or "."))
    chosen = await lookup.select(call, name)
    delivered = await _deliver_waiting(call, chosen, directory)
    fetched = len(delivered)
    failed = 0
    group: list[Record] = []
    for number, record in enumerate(chosen, 1):
        call.progress(f"fetching the files of task {number} of {len(chosen)}")
        record = await _settled(call, record, directory)
        await call.checkpoint()
        if record.result_manifest()[1] and record.key not in delivered:
            fetched += 1
            group.append(record)
            if _is_large(record) or len(group) >= min(fetched * GROWTH, TOGETHER_MAX):
                failed += await _fetch_together(call, group, directory)
                group = []
    failed += await _fetch_together(call, group, directory)
    if not fetched:
        raise Refused(f"{reasons.ending(chosen[0])}, and has left no files")
    return 1 if failed else 0


async def _deliver_waiting(call: Call, chosen: TaskList, directory: str) -> set[str]:
    """Let results arrive that would do so in a moment, and not become NAME.1."""
    core = call.core
    away = chosen.among(core.deliveries.away)
    due = (r for r in away if r.home.directory == directory and core.is_coming(r))
    tried = await deliver_again(call, [record.key for record in due])
    return {record.key for record in tried if record.brought}


async def _settled(call: Call, record: Record, directory: str) -> Record:
    """Wait until a deleted task has stopped, or a delivery to here is finished."""
    core = call.core
    deadline = core.now + STOPPING_S
    while True:
        record = core.queue.records.get(record.key, record)
        if record.state is State.DELETED and record.living() and core.now < deadline:
            await call.wait_for_change(deadline)
        elif record.awaits_disk:
            return record
        elif core.is_coming(record) and record.home.directory == directory:
            await call.wait_for_change(core.now + STOPPING_S)
        else:
            return record


def _is_large(record: Record) -> bool:
    results = record.runs[record.telling_run() or ""].results
    return sum(content.size for content in results) > SMALL_BYTES


async def _fetch_together(call: Call, group: list[Record], directory: str) -> int:
    """Fetch some tasks' files, which then share their syncs; count the failures."""
    outcomes = await gather([_fetch(call, record, directory) for record in group])
    return outcomes.count(False)


async def _fetch(call: Call, record: Record, directory: str) -> bool:
    """Fetch one task's files; return whether all of them arrived."""
    node = call.ghost or call.core.me.node_id
    status, text = await call.role.task_files.fetch(record, node, directory)
    if status is DeliveryStatus.LOST:
        again = f"leoronic_retry {record.shown}"
        text = f"no node that is up has its files. To run it again, type: {again}"
    elif status is DeliveryStatus.UNREACHABLE:
        text = "the connection broke before all its files arrived. Try again"
    elif status is DeliveryStatus.FAILED:
        text = f"not all its files could be written: {text}"
    if text != DELIVERED:
        call.err(f"{lookup.title(record)}: {text}")
    return status is DeliveryStatus.DELIVERED
