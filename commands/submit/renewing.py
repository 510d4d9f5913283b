"""Giving a waiting map's tasks the new version of a file that was read in place.

A loop reads each file when its turn comes. So a task that has failed because such a
file has changed since the add is retried once, with its inputs as they are now.
"""

from __future__ import annotations

from commands.adding import enqueue
from commands.following import lookup, reasons
from commands.following.task_list import TaskList
from commands.port.call import Call
from commands.port.errors import Refused
from records.ended import INPUT_CHANGED
from records.record import Record, State


def is_outdated(record: Record) -> bool:
    """Return whether a task has failed only for that reason, and has had no effect."""
    needs = record.needs
    if record.state is not State.FAILED or not needs.reads_in_place:
        return False
    if needs.piece or needs.halt:  # The others would not fit it, or are cancelled.
        return False
    if not reasons.cause(record).endswith(INPUT_CHANGED.format("")):
        return False
    may_repeat = needs.submitter is not None and needs.submitter.may_repeat
    runs = record.runs.values()
    return all(may_repeat and "connected" not in run.detail for run in runs)


class Renewals:
    """Retries the outdated tasks of one call."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self._tried: set[str] = set()  # by root
        self._retries: dict[str, str] = {}  # keys, by those of the outdated tasks

    async def replacement(self, record: Record, remaining: TaskList) -> Record | None:
        """Return the retry of a finished task, if it is outdated and can have one."""
        if record.root not in self._tried and is_outdated(record):
            await self._retry_among(remaining)
        return self._call.core.queue.records.get(self._retries.pop(record.key, ""))

    async def _retry_among(self, remaining: TaskList) -> None:
        """Retry all that have failed so far, since they can then run side by side."""
        from commands.submit.retry import with_present_inputs

        call = self._call
        table = call.core.queue.records
        keys = (key for key in reversed(remaining.keys) if key in table)
        failed = [key for key in keys if table.head(key)[2] is State.FAILED]
        records = [
            record
            for record in await lookup.load(call, failed)
            if is_outdated(record) and record.root not in self._tried
            if lookup.retry_of(call.core, record) is None
        ]
        self._tried.update(record.root for record in records)
        try:
            tasks = await with_present_inputs(call, records)
        except Refused:  # A disk is away. The tasks' own cause is reported.
            return
        if tasks:
            new = list(tasks.values())
            added = await enqueue.add_to_queue(call, new, False, is_continuation=True)
            self._retries.update(zip(tasks, (each.key for each in added)))
