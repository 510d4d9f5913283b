"""Which tasks a user's word means, and what a task is called in messages.

A word is tried in this order: `last` (the task added last), a whole id, the name of a
job, the beginning of an id. A job's name means all tasks of the newest job of that
name, each by its newest try. Each verb decides for itself what `all` means. A job whose
name has come to mean something else is still known by its label, NAME/KEY.

Whatever a message or a table calls a task or a job means it too: `resize[a.jpg]`, the
same with its id in parentheses, and the short forms of short_names.py.
"""

from __future__ import annotations

import re
import shlex
from contextlib import suppress
from typing import TYPE_CHECKING, Iterable, Sequence

from commands.following.task_list import TaskList
from commands.port.call import Call
from commands.port.errors import Refused, UsageError
from commands.port.short_names import ShortNames, is_shown_as
from commands.port.wording import counted, listed, quoted
from node.terminal import printable
from records.compat import NamedTuple
from records.record import UNFINISHED, Label, Record

if TYPE_CHECKING:
    from cluster.core import Core

VALUE_CHARS_MAX = 60  # of a map's value, in a task's title
VALUE_CHARS_MIN = 12  # in a table, beside a job with a long name
_WITH_ID = re.compile(r".* \((\S+)\):?", re.DOTALL)
_WITH_VALUE = re.compile(r"([^[]+)\[(.*)\]", re.DOTALL)


class Match(NamedTuple):
    """The tasks that one of a user's words refers to."""

    records: TaskList
    job: str  # the job's label, or "" if the word means a single task


def find_task(core: Core, word: str) -> Record:
    """Return the one task that `last`, an id or the beginning of an id means."""
    queue = core.queue
    if word == "last":
        newest = max(queue.records.heads(), default=None)
        if newest is None:
            raise Refused("there is no last task, because the queue is empty")
        return queue.records[newest[1]]
    found = queue.find(word) if word else []
    if not found and word in queue.jobs:
        raise Refused(f"{quoted(word)} is a job, not one task. See: leoronic_get_queue")
    if found and len({record.root for record in found}) == 1:
        return min(found)  # `hel` means hello, even beside its retry hello.r1.
    if found:
        candidates = listed(sorted(record.shown for record in found))
        raise Refused(f"{quoted(word)} may mean {candidates}. Type more of the id")
    if queue.is_id_purged(word):
        raise Refused(f"{quoted(word)} has finished and was removed from the queue")
    jobs = sorted(name for name in queue.jobs if word and name.startswith(word))
    advice = f"Did you mean {listed(jobs, 3)}?" if jobs else "See: leoronic_get_queue"
    raise Refused(f"there is no task {quoted(word)}. {advice}")


async def match(call: Call, word: str) -> Match:
    """Return the task, or the tasks of the job, that a word means."""
    if word in ("", "all"):
        raise UsageError(f"{quoted(word)} is not an id. Name one task or one job")
    queue = call.core.queue
    word = await id_or_name(call, word)
    try:
        return Match(listing(call, [find_task(call.core, word)]), "")
    except Refused:
        label = word if word in queue.labels else queue.last_under(word)
        if not label:
            raise
    # The first tries decide the order, so that a map stays in the order of its values.
    tries = listing(call).add_keys(queue.labels[label]).by_age()
    return Match(newest_tries(call, tries.keys), label)


async def job(call: Call, word: str) -> str:
    """Return the label of the job that a word means, or of that task's job."""
    label = call.core.queue.last_under(word)
    try:
        label = label or (await match(call, word)).records[0].label
    except Refused as error:
        raise Refused(str(error).replace("is no task", "is no job", 1)) from None
    if not label:
        raise Refused(f"{quoted(word)} is in no job. See: leoronic_get_queue {word}")
    return label


async def id_or_name(call: Call, word: str) -> str:
    """Turn a printed form into a task's id or a job's name; keep any other word."""
    queue = call.core.queue
    with_id = _WITH_ID.fullmatch(word)
    with_value = _WITH_VALUE.fullmatch(word)
    if with_id:
        return with_id[1]
    job = with_value[1] if with_value else word
    if job not in queue.jobs:
        if not with_value and queue.find(word):
            return word
        names = sorted(name for name in queue.jobs if is_shown_as(name, job))
        if not names:
            return word
        job = _only_one(word, names, "Type the whole name")
    if not with_value:
        return job
    newest = queue.last_under(job)
    older = [label for label in queue.jobs[job] if label != newest]
    for labels in ([newest], older):
        keys = [key for label in labels for key in queue.labels.get(label, ())]
        ids = await _ids_with_value(call, keys, with_value[2])
        if ids:
            return _only_one(word, ids, "Type one of these ids")
    return word


async def _ids_with_value(call: Call, keys: list[str], value: str) -> list[str]:
    exact = []
    similar = []
    for record in newest_tries(call, keys):
        if record.value == value:
            exact.append(record.shown)
        elif is_shown_as(record.value, value):
            similar.append(record.shown)
        await call.checkpoint()
    return exact or similar


def _only_one(word: str, meanings: list[str], remedy: str) -> str:
    if meanings[1:]:
        raise Refused(f"{quoted(word)} may mean {listed(meanings)}. {remedy}")
    return meanings[0]


def word_for(core: Core, job: Label) -> str:
    """Return what advice calls a job: its name, unless a task or a newer job has it."""
    is_clear = core.queue.last_under(job.name) == job and not core.queue.find(job.name)
    return job.name if is_clear or job not in core.queue.labels else job


def rest_of_job(core: Core, record: Record, verb: str) -> str:
    """Say that a verb has left out the other open tasks of a job, or return ""."""
    keys = core.queue.labels.get(record.label, ()) if record.label else ()
    count = sum(key != record.key and is_open(core, key) for key in keys)
    if not count:
        return ""
    return (
        f"that was only {title(record)}; its job goes on with {counted(count)}. "
        f"For the whole job: leoronic_{verb} {word_for(core, record.label)}"
    )


async def select(call: Call, word: str) -> TaskList:
    """Return the tasks that a word means."""
    return (await match(call, word)).records


def listing(call: Call, records: Iterable[Record] = ()) -> TaskList:
    """Return a new list of tasks."""
    return TaskList(call.core.queue.records, records)


async def load(call: Call, keys: Iterable[str]) -> list[Record]:
    """Return the records that still exist. For many of them, use a TaskList."""
    records = []
    for key in keys:
        record = call.core.queue.records.get(key)
        if record is not None:
            records.append(record)
        await call.checkpoint()
    return records


def newest_tries(call: Call, keys: Iterable[str]) -> TaskList:
    """Return the newest try of each of these tasks, each once."""
    queue = call.core.queue
    roots = origins(call.core)
    newest = listing(call)
    retried = set()
    for key in filter(queue.records.__contains__, keys):
        root = roots.get(key, key)
        if root not in queue.tries:
            newest.add_keys([key])
        elif root not in retried:
            retried.add(root)
            tries = listing(call).add_keys([root, *queue.tries[root]])
            newest.add_from(tries, [max(range(len(tries)), key=tries.head)])
    return newest


def origins(core: Core) -> dict[str, str]:
    """Map the key of each retry to that of its first try."""
    return {key: root for root, retries in core.queue.tries.items() for key in retries}


def retry_of(core: Core, record: Record) -> Record | None:
    """Return the newest try of a task, if that is another record."""
    queue = core.queue
    newest = queue.newest(record.root) if record.root in queue.tries else None
    return newest if newest is not None and newest.key != record.key else None


def is_open(core: Core, key: str) -> bool:
    """Say whether a task is waiting or running."""
    record = core.queue.records.live.get(key)
    return record is not None and record.state in UNFINISHED


def is_awaited(core: Core, record: Record) -> bool:
    """Say whether a task is unfinished, or its results are on their way here."""
    return is_open(core, record.key) or core.is_coming(record)


def awaited(core: Core, tasks: TaskList) -> list[Record]:
    """Return those of some tasks for which `is_awaited` holds."""
    possible = tasks.among(core.queue.records.live, core.deliveries.away)
    return [record for record in possible if is_awaited(core, record)]


class ShortTitles:
    """Names the tasks of a table, given the jobs and values of a sample."""

    def __init__(self, sample: Sequence[tuple[str, str]]) -> None:
        self._jobs = ShortNames(job for job, _ in sample)
        values: dict[str, list[str]] = {}
        for job, value in sample:
            values.setdefault(job, []).append(printable(value))
        self._values = {job: ShortNames(texts) for job, texts in values.items()}

    def fit(self, job: str, value: str, width: int) -> str:
        """Return "resize[a.jpg]" within a width."""
        if not value:
            return self._jobs.fit(job, width)
        room = width - len("[]")
        value = printable(value)
        name = self._jobs.fit(job, room - min(len(value), VALUE_CHARS_MIN, room // 2))
        values = self._values.get(job) or ShortNames()
        return f"{name}[{values.fit(value, room - len(name))}]"


def short_title(job: str, value: str) -> str:
    """Return "resize[a.jpg]"."""
    return f"{job}[{ShortNames().fit(value, VALUE_CHARS_MAX)}]" if value else job


def title(record: Record) -> str:
    """Return what messages call a task: its job and value if any, then its id."""
    name = short_title(record.label.name, record.value)
    return f"{name} ({record.shown})" if name else record.shown


def values_of(record: Record) -> list[str]:
    """Return the values of a map's task, as far as its record has them."""
    workspace = record.needs.workspace
    if workspace is not None and "grouped" in workspace.recipe:
        with suppress(ValueError):  # It was cut off within quotes.
            return shlex.split(record.value)
    return [record.value]
