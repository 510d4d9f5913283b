"""When a job has ended, for --notify. Pure (D6).

The caller's machine keeps the command, and asks a comrade about its *subject*. That is
stored before the tasks are added, so no crash leaves a job without its notification.
It lists their keys, so a comrade that has only a part of the job does not report early.

A job has ended when all of these hold:

1. No task is being added to it.
2. Each task has finished, or is blocked for good by another task.
3. Each result has been delivered, or its delivery has failed.
4. Each listed key is known. Only the comrade that was to add a task can tell that it
   never did, because it writes a task to its disk before any other node hears of it.

A task or a result that has waited too long for a disk counts as failed.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Callable, Iterable, Iterator

from records.compat import NamedTuple
from records.keys import split_key
from records.record import UNFINISHED, Label, Record, State

if TYPE_CHECKING:
    from cluster.core import Core

# Returns a true value if a task or its result is no longer waited for.
Blocker = Callable[["Core", Record], object]


class KeySpan(NamedTuple):
    """Consecutive task keys, and the id of the comrade that had or was to add them."""

    adder: str
    writer: str
    low: int
    high: int


class NoticeSubject(NamedTuple):
    """The tasks that a notification is about: those of a job, and the listed ones."""

    job: str  # a label; for tasks that have none, the key of the first
    spans: tuple[KeySpan, ...] = ()

    def including(self, spans: Iterable[KeySpan]) -> NoticeSubject:
        """Return it with further keys."""
        whole: list[KeySpan] = []
        for span in sorted([*self.spans, *spans]):
            if whole and span[:2] == whole[-1][:2] and span.low <= whole[-1].high + 1:
                whole[-1] = whole[-1]._replace(high=max(span.high, whole[-1].high))
            else:
                whole.append(span)
        return NoticeSubject(self.job, tuple(whole))

    def listed(self) -> Iterator[tuple[str, str]]:
        """Yield each key with its adder."""
        for adder, writer, low, high in self.spans:
            for number in range(low, high + 1):
                yield f"{number}-{writer}", adder

    @property
    def judges(self) -> list[str]:
        """The comrades to ask, in turn; '' is the caller's own."""
        return ["", *sorted({span.adder for span in self.spans})]


class JobEnd(NamedTuple):
    """How a job has ended. Both counts are 0 if it was never added."""

    done: int  # tasks whose newest try has succeeded and delivered its results
    failed: int  # all others, including those whose outcome has been purged


def spans_of(adder: str, keys: Iterable[str]) -> Iterator[KeySpan]:
    """Yield a span for each key."""
    for number, writer in map(split_key, keys):
        yield KeySpan(adder, writer, number, number)


def end_of(core: Core, subject: NoticeSubject, is_blocked: Blocker) -> JobEnd | None:
    """Return how a job has ended, or None if this comrade cannot say that it has."""
    if core.adder.is_growing(subject.job) or core.is_waiting():
        return None
    if Label(subject.job).name in core.deliveries.growing_jobs():
        return None
    return outcome_of(core, subject, is_blocked)


def outcome_of(
    core: Core, subject: NoticeSubject, is_blocked: Blocker
) -> JobEnd | None:
    """Like `end_of`, but disregard that more tasks or news may be about to arrive."""
    queue = core.queue
    # While a large job runs, this spares listing its keys.
    if _may_run(core, reversed(queue.labels.get(subject.job, [])), is_blocked):
        return None
    keys = set(queue.labels.get(subject.job, ()))
    for key, adder in subject.listed():
        if key in queue.records or queue.purged.covers(key):
            keys.add(key)
        elif adder != core.me.node_id:
            return None
    tries = core.scheduler.tries_of(keys)
    if _may_run(core, tries, is_blocked):
        return None
    for key in core.deliveries.due_among(set(tries)):
        record = queue.records[key]
        if not (record.awaits_disk and is_blocked(core, record)):
            return None
    return _count(core, keys)


def _may_run(core: Core, keys: Iterable[str], is_blocked: Blocker) -> bool:
    blocked: set[tuple[str, ...]] = set()  # The tasks of a map share their --after.
    for record in filter(None, map(core.queue.records.live.get, keys)):
        if record.state not in UNFINISHED:
            continue
        after = record.needs.after
        if record.state is State.RUNNING:
            return True
        if after not in blocked and not is_blocked(core, record):
            return True
        if after and len(after) == len(record.needs.queue_conditions):
            blocked.add(after)
    return False


def _count(core: Core, keys: set[str]) -> JobEnd:
    records = core.queue.records
    retries = core.queue.tries
    origins = {key: root for root in retries for key in retries[root]}
    roots = {origins.get(key, key) for key in keys}
    done = 0
    for root in roots:
        tries = [key for key in (root, *retries.get(root, ())) if key in records]
        if tries:
            _, key, state = max(map(records.head, tries))
            done += state is State.DONE and key not in core.deliveries.away
    return JobEnd(done, len(roots) - done)
