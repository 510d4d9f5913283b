"""The state of each job, as counts that follow each change of the queue. Pure (D6).

Screens and progress lines ask again and again, so no answer here needs a look at all
tasks. Whatever must hold for each unfinished task is checked on `OpenTasks.samples`.
"""

from __future__ import annotations

from collections import Counter
from itertools import islice
from typing import Hashable, Iterator, Tuple

from cluster.scheduling.jobs.value_types import type_of
from records.compat import NamedTuple
from records.record import UNFINISHED, Record, State
from taskqueue import Queue

FEW = 50  # Up to so many unfinished tasks of a job are all samples.
DISK_STEP_BYTES = 64 << 20  # tasks whose inputs differ by less fit on the same disks
_STATES = {state: number for number, state in enumerate(State)}

JobId = Tuple[str, str, str]  # a label; or '', an owner and a home


def job_id(record: Record) -> JobId:
    """The tasks without a label form one job for each owner and directory."""
    return (record.label, "", "") if record.label else ("", record.owner, record.home)


def shown_state(record: Record) -> State:
    """Return a task's state; one whose results could not be delivered has failed."""
    return State.FAILED if record.delivery_error else record.state


def _kind_of(record: Record) -> Hashable:
    """Return a key that is equal for tasks which differ only in their own files."""
    needs = record.needs
    data = needs.disk // DISK_STEP_BYTES, bool(needs.data.unlisted_bytes)
    added = record.added if needs.submitter else 0.0  # It decides what a view shows.
    return needs.common, data, type_of(record), record.account, added


class _Kind:
    """The tasks of one kind that have no run. The list may still have former ones."""

    __slots__ = "keys", "start", "count"

    def __init__(self) -> None:
        self.keys: list[str] = []
        self.start = 0  # No key before this index counts.
        self.count = 0


class OpenTasks:
    """The unfinished tasks of one job."""

    def __init__(self, queue: Queue) -> None:
        self.count = 0
        self.with_runs: dict[str, Record] = {}  # by key
        self.types: Counter[str] = Counter()  # of all that it has had
        self._live = queue.records.live
        self._kinds: dict[Hashable, _Kind] = {}  # the others

    def on_change(self, record: Record, was_open: bool, is_open: bool) -> None:
        """Follow one change of a task."""
        self.count += is_open - was_open
        if not was_open:
            self.types[type_of(record)] += 1
        had_runs = self.with_runs.pop(record.key, None) is not None
        if is_open and record.runs:
            self.with_runs[record.key] = record
        step = (is_open and not record.runs) - (was_open and not had_runs)
        if step:
            key = _kind_of(record)
            kind = self._kinds.get(key) or self._kinds.setdefault(key, _Kind())
            kind.keys += [record.key] * (step > 0)
            kind.count += step
            if not kind.count:
                del self._kinds[key]

    def samples(self, few: int = FEW) -> list[Record]:
        """Return all tasks with runs and one of each other kind, or all of a `few`.

        The oldest is first.
        """
        most = self.count if self.count <= few else 1
        kinds = (islice(self._members(kind), most) for kind in self._kinds.values())
        return sorted({*self.with_runs.values(), *(r for each in kinds for r in each)})

    def _members(self, kind: _Kind) -> Iterator[Record]:
        left = kind.count
        for index in range(kind.start, len(kind.keys)):
            record = self._live.get(kind.keys[index])
            if record is not None and record.state in UNFINISHED and not record.runs:
                yield record
                left -= 1
            elif left == kind.count:
                kind.start = index + 1
            if not left:
                return


class JobCounts:
    """The tasks of one label, each by its newest try and by `shown_state`."""

    __slots__ = "first end noted_end changes failed undelivered ended _counts".split()

    def __init__(self, first: tuple[int, str]) -> None:
        self.first: tuple[int, str] | None = first  # see `JobIndex.first_of`
        self.end = 0.0  # the latest `Record.ended_at`
        self.noted_end = 0.0  # the latest `Record.job_end`
        self.changes = 0  # of any of its records
        self.failed: dict[str, bool] = {}  # by key: whether only its delivery has
        self.undelivered = 0  # how many of those
        self.ended: list[str] = []  # keys by their ends; some may have been purged
        self._counts = [0] * len(State)

    def count(self, state: State) -> int:
        """Return the number of its tasks in a state."""
        return self._counts[_STATES[state]]

    @property
    def total(self) -> int:
        """The number of its tasks."""
        return sum(self._counts)

    def add(self, record: Record) -> None:
        """Count a task as it is now."""
        state = shown_state(record)
        self._counts[_STATES[state]] += 1
        if state is State.FAILED:
            self.failed[record.key] = bool(record.delivery_error)
            self.undelivered += self.failed[record.key]

    def remove(self, key: str, state: State) -> None:
        """Undo `add`, given the task's state at that time."""
        state = State.FAILED if key in self.failed else state
        self._counts[_STATES[state]] -= 1
        self.undelivered -= self.failed.pop(key, False)


class _NewestTry(NamedTuple):
    """How a task with retries is counted."""

    key: str
    state: State
    label: str


class JobIndex:
    """One comrade's counts for all jobs in its queue."""

    def __init__(self, queue: Queue) -> None:
        self.counts: dict[str, JobCounts] = {}  # by label
        self.open: dict[JobId, OpenTasks] = {}  # only jobs that have unfinished tasks
        self._queue = queue
        self._newest: dict[str, _NewestTry] = {}  # by root, if it has retries
        self._arriving: dict[str, set[str]] = {}  # keys, by label

    def open_of(self, label: str) -> OpenTasks | None:
        """Return the unfinished tasks with a label, if there are any."""
        return self.open.get((label, "", ""))

    def is_over(self, label: str) -> bool:
        """Return whether all tasks of a job have finished, and no result is due."""
        return label not in self._arriving and self.open_of(label) is None

    def end_of(self, label: str) -> float:
        """Return when a job ended. Unless that was noted, its workers' clocks tell."""
        job = self.counts[label]
        return job.noted_end if job.noted_end and self.is_over(label) else job.end

    def is_changing_files(self, label: str) -> bool:
        """Return whether a task of a job is running, or has results on their way."""
        tasks = self.open_of(label)
        started = tasks.with_runs.values() if tasks else ()
        return label in self._arriving or any(task.living() for task in started)

    def samples(self) -> Iterator[Record]:
        """Yield the samples of all jobs."""
        for tasks in list(self.open.values()):
            yield from tasks.samples()

    def running(self) -> list[Record]:
        """Return the running tasks of all jobs, oldest first."""
        tasks = (r for each in self.open.values() for r in each.with_runs.values())
        return sorted(record for record in tasks if record.state is State.RUNNING)

    def first_of(self, label: str) -> tuple[int, str]:
        """Return the order and the key of a job's oldest task."""
        job = self.counts[label]
        if job.first is None:  # It has been purged.
            heads = map(self._queue.records.head, self._queue.labels[label])
            job.first = min(heads)[:2]
        return job.first

    def sort_by_end(self) -> None:
        """Put the finished tasks in order, which the disk does not keep."""
        ended_at = self._queue.records.ended_at
        for job in self.counts.values():
            job.ended.sort(key=ended_at)
            job.failed = {k: job.failed[k] for k in sorted(job.failed, key=ended_at)}

    def _follow_results(self, record: Record, is_gone: bool) -> None:
        if not is_gone and record.may_arrive:
            self._arriving.setdefault(record.label, set()).add(record.key)
        elif record.key in self._arriving.get(record.label, ()):
            self._arriving[record.label].remove(record.key)
            if not self._arriving[record.label]:
                del self._arriving[record.label]

    def on_change(self, record: Record, old: State | None, new: State | None) -> None:
        """Follow one change of the queue."""
        self._follow_results(record, is_gone=new is None)
        if old in UNFINISHED or new in UNFINISHED:
            job = job_id(record)
            tasks = self.open.get(job) or self.open.setdefault(
                job, OpenTasks(self._queue)
            )
            tasks.on_change(record, old in UNFINISHED, new in UNFINISHED)
            if not tasks.count:
                del self.open[job]
        label = record.label
        if label:
            self._note(record, old, new)
        if record.root in self._queue.tries or record.root in self._newest:
            self._count_newest(record)
        elif label:
            if old is not None:
                self.counts[label].remove(record.key, old)
            if new is not None:
                self.counts[label].add(record)
        if label and label not in self._queue.labels:
            del self.counts[label]

    def _note(self, record: Record, old: State | None, new: State | None) -> None:
        head = record.order, record.key
        job = self.counts.get(record.label)
        if job is None:
            job = self.counts[record.label] = JobCounts(head)
        job.changes += 1
        if new is None:
            job.first = None if job.first == head else job.first
            keys = self._queue.labels.get(record.label, ())
            if len(job.ended) > 2 * len(keys) + FEW:
                job.ended = list(filter(self._queue.records.__contains__, job.ended))
            return
        job.noted_end = max(job.noted_end, record.job_end)
        if old is None and job.first is not None:
            job.first = min(job.first, head)
        if new not in UNFINISHED and (old is None or old in UNFINISHED):
            job.ended.append(record.key)
            job.end = max(job.end, record.ended_at())

    def _count_newest(self, changed: Record) -> None:
        """Count the newest try of a task in place of the one that was counted."""
        records = self._queue.records
        root = changed.root
        former = self._newest.pop(root, None)
        first = None if former else records.get(root)
        if first is not None:
            former = _NewestTry(root, first.state, first.label)
        if former and former.label in self.counts:
            self.counts[former.label].remove(former.key, former.state)
        tries = filter(records.__contains__, (root, *self._queue.tries.get(root, ())))
        key = max(tries, key=lambda each: records.head(each)[:2], default=None)
        if key is None:
            return
        newest = changed if key == changed.key else records[key]
        if newest.label in self._queue.labels:
            job = self.counts[newest.label]
            job.add(newest)
            job.end = max(job.end, newest.ended_at())
        if root in self._queue.tries:
            self._newest[root] = _NewestTry(key, newest.state, newest.label)
