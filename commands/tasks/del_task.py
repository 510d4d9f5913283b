"""leoronic_del_task: take tasks out of the queue, and stop those that run.

It answers only once the change is durable (D10). A word that means no task is reported,
and the other words still take effect.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from functools import partial
from typing import TYPE_CHECKING, Iterable

from commands.following import lookup, reasons
from commands.following.lookup import Match, title
from commands.port.call import ANY_NUMBER, Call
from commands.port.errors import Refused, UsageError
from commands.port.wording import counted, listed
from node.futures import from_callback
from records.record import UNFINISHED, Record, State

if TYPE_CHECKING:
    from cluster.effects import Acked


DELETE_BATCH = 2000  # tasks in one transaction, which takes about 0.1 s
RANGES_S = 5.0  # for workers to say which tasks of their ranges have finished
LOOK_S = 0.02
OWNERS_SHOWN, JOBS_SHOWN = 4, 3  # the jobs are those of one owner


class Ownership:
    """Counts tasks by owner and job."""

    def __init__(self, call: Call) -> None:
        # Tasks from before version 1.3 name only their node.
        self._caller = call.owner, "?@" + call.owner.partition("@")[2]
        self._jobs: dict[str, Counter[str]] = defaultdict(Counter)

    def add(self, records: Iterable[Record]) -> None:
        """Count some more tasks."""
        for record in records:
            self._jobs[record.owner][record.label.name] += 1

    @property
    def own(self) -> list[str]:
        """The owners that are the caller."""
        return [owner for owner in self._jobs if owner in self._caller]

    @property
    def others(self) -> list[str]:
        """The other owners."""
        return [owner for owner in self._jobs if owner not in self._caller]

    def describe(self, owners: list[str]) -> str:
        """Return "ann@old1 (resize: 48 tasks, 1 unnamed task)", largest jobs first."""
        parts = []
        for owner in owners:
            jobs = [
                f"{name}: {counted(count)}" if name else counted(count, "unnamed task")
                for name, count in self._jobs[owner].most_common()
            ]
            parts.append(f"{owner} ({listed(jobs, JOBS_SHOWN)})")
        return listed(parts, OWNERS_SHOWN)


class _Deletion:
    """Deletes tasks, except those that turn out to have finished."""

    def __init__(self, call: Call) -> None:
        self.owners = Ownership(call)
        self.count = 0
        self.problems: list[str] = []
        self._call = call
        self._core = call.core

    async def carry_out(self, keys: list[str]) -> None:
        """Return once the change is durable."""
        in_ranges: set[str] = set()
        for start in range(0, len(keys), DELETE_BATCH):
            # Tasks may have finished while the user or the disk was answering.
            batch = self._unfinished(keys[start : start + DELETE_BATCH])
            in_ranges.update(self._core.cancel_in_ranges(batch))
            await self._delete([key for key in batch if key not in in_ranges])
        loop = self._call.role.loop
        until = loop.clock() + RANGES_S
        while self._unfinished(in_ranges) and loop.clock() < until:
            await loop.sleep(LOOK_S)
        records = filter(None, map(self._core.queue.records.get, sorted(in_ranges)))
        await self._delete(
            [r.key for r in records if r.deleted or r.state in UNFINISHED]
        )

    def _unfinished(self, keys: Iterable[str]) -> list[str]:
        return [key for key in keys if _is_pending(self._call, key)]

    async def _delete(self, keys: list[str]) -> None:
        if keys:
            self.count += len(keys)
            self.owners.add(self._core.queue.records[key] for key in keys)
            acked: Acked = await from_callback(partial(self._core.delete, keys))
            self.problems += not_durable(acked)


async def del_task(call: Call) -> int:
    """leoronic_del_task [--yes] ID|NAME...|all: delete waiting or running tasks.

    A running task is stopped, wherever it runs. For a job, its unfinished tasks
    are deleted. "all" deletes every unfinished task, after asking. Tasks of other
    owners are deleted too; the question or a message says whose they were.

    --yes   do not ask; needed with "all" where there is no terminal
    """
    options, words = call.parse(1, ANY_NUMBER, "yes")
    problems: list[str] = []
    single: Record | None = None  # the only task that was named
    is_asked = "all" in words and "yes" not in options
    if "all" in words:
        away = await lookup.load(call, list(call.core.deliveries.away))
        chosen = [*call.core.scheduler.unfinished, *(r for r in away if r.awaits_disk)]
        if chosen and is_asked:
            await _confirm(call, chosen)
        keys = [record.key for record in chosen]
    else:
        keys = []
        for found in await matches(call, words, problems):
            keys += found.records.keys
            if not any(_is_pending(call, key) for key in found.records.keys):
                problems.append(_already_finished(call, found))
            if not found.job and len(words) == 1:
                single = found.records[0]
    deletion = _Deletion(call)
    await deletion.carry_out(list(dict.fromkeys(keys)))
    problems += deletion.problems
    if not is_asked:
        _tell(call, deletion.owners, deletion.count)
    code = reasons.report(call, problems, "all")
    if single and (words == ["last"] or call.caller.is_terminal(2)):
        call.err(lookup.rest_of_job(call.core, single, "del_task"))
    return code


def _is_pending(call: Call, key: str) -> bool:
    """Return whether a task is unfinished, or its results wait for a disk."""
    core = call.core
    is_away = key in core.deliveries.away
    return lookup.is_open(core, key) or (
        is_away and core.queue.records[key].awaits_disk
    )


def _tell(call: Call, deleted: Ownership, count: int) -> None:
    if deleted.others:
        call.err(f"deleted the work of {deleted.describe(deleted.others)}")
    elif count > 1 and call.caller.is_terminal(2):
        call.err(f"cancelled {counted(count)}")


async def _confirm(call: Call, records: list[Record]) -> None:
    if not call.caller.is_interactive:
        raise UsageError(
            f"this would delete {_describe(call, records)}. "
            "To confirm, type: leoronic_del_task --yes all"
        )
    if not await call.caller.confirm(f"delete {_describe(call, records)}?"):
        raise Refused("nothing was deleted")


def _describe(call: Call, records: list[Record]) -> str:
    running = sum(record.state is State.RUNNING for record in records)
    ownership = Ownership(call)
    ownership.add(records)
    whose = ownership.describe(ownership.others + ownership.own)
    return f"{counted(len(records))}, {running} of them running, of {whose}"


def _already_finished(call: Call, found: Match) -> str:
    record = found.records[0]
    if found.job:
        word = lookup.word_for(call.core, record.label)
        what = f"the job {record.label.name} has already finished"
    else:
        word = record.shown
        what = f"{title(record)} is already {record.state.value}"
    return f"{what}. To remove it from the list, type: leoronic_clean {word}"


async def matches(call: Call, words: list[str], problems: list[str]) -> list[Match]:
    matches = []
    for word in dict.fromkeys(words):
        try:
            matches.append(await lookup.match(call, word))
        except Refused as error:
            problems.append(str(error))
        await call.checkpoint()
    return matches


def not_durable(acked: Acked) -> list[str]:
    return [f"a restart may undo this: {acked.error}"] if acked.error else []
