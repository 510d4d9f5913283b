"""What has become of a finished job's tasks, from one pass over its records."""

from __future__ import annotations

import os
from collections import Counter

from cluster.scheduling.jobs.halting import is_halted
from commands.following import causes, lookup, reasons
from commands.following.causes import peak_of
from commands.following.job_period import period_of
from commands.following.lookup import values_of
from commands.overview.job_explanation import notes_on
from commands.overview.job_times import JobTimes
from commands.port.call import Call
from commands.port.errors import Refused
from node.contents.delivery_notes import backup_in, split_outside, split_report
from records.record import Record, State

KINDS_MAX = 200  # of causes, commands and notes that are told apart
EXTREMES_MAX = 16  # successes that are held before the unremarkable ones are dropped
DONE, FAILED, DELETED = State.DONE.value, State.FAILED.value, State.DELETED.value
UNDELIVERED, COMING = "not delivered", "not yet arrived"


class LikeTasks:
    """A count of tasks that ended alike, with the largest one of each machine."""

    def __init__(self) -> None:
        self.count = 0
        self._examples: dict[str, Record] = {}

    def add(self, record: Record) -> None:
        """Count one more."""
        self.count += 1
        node = reasons.detail(record).get("node", "")
        self._examples[node] = max(
            self._examples.get(node, record), record, key=peak_of
        )

    @property
    def examples(self) -> list[Record]:
        """One task for each machine."""
        return list(self._examples.values())


class JobOutcome:
    """The facts of a job's report. Each task counts once, by its newest try."""

    def __init__(self, call: Call, first: Record) -> None:
        self.first = first
        self.times = JobTimes(call.core, first)
        self.when = self.gain = ""  # what `times` says in the end
        self.templates: dict[str, None] = {}  # Several maps may share a --name.
        self.counts = dict.fromkeys((DONE, FAILED, UNDELIVERED, COMING, DELETED), 0)
        self.halted = 0  # These are among the deleted.
        self.shares: Counter[str] = Counter()  # by machine
        self.groups: dict[str, dict[object, LikeTasks]] = {FAILED: {}, UNDELIVERED: {}}
        self.remarks: dict[str, None] = {}  # about files that were renamed or kept
        self.notes: dict[str, None] = {}  # about runs that did not count
        self.spoiled: dict[
            str, str
        ] = {}  # values that failed tasks replaced -> backups
        self.extremes: list[Record] = []  # of the successes, for their measurements

    @classmethod
    async def read(cls, call: Call, label: str) -> JobOutcome:
        """Examine all tasks of a job."""
        keys = call.core.queue.labels.get(label)
        if not keys:
            raise Refused("the job has just been cleaned")
        newest = lookup.newest_tries(call, keys)
        tries = lookup.listing(call).add_keys(keys).add_from(newest).distinct().by_age()
        counting = set(newest.keys)
        outcome = cls(call, tries[0])
        for record in tries:
            outcome.times.note(record)
            _remember(outcome.templates, record.template)
            if record.key in counting:
                outcome._count(record)
            await call.checkpoint()
        period = period_of(call.core, label)
        outcome.when = outcome.times.when(period)
        outcome.gain = await call.in_thread(outcome.times.gain, period)
        return outcome

    def _count(self, record: Record) -> None:
        word = record.state.value
        if record.state is State.DONE:
            self._measure(record)
            if record.is_away:
                word = UNDELIVERED if record.delivery_error else COMING
        self.counts[word] = self.counts.get(word, 0) + 1
        self.halted += is_halted(record)
        if word != DELETED and "exit" in reasons.detail(record):
            self.shares[self.times.machine_of(record)] += 1
        groups = self.groups.get(word)
        if groups is not None:
            cause = causes.cause_of(record)
            if cause in groups or len(groups) < KINDS_MAX:
                groups.setdefault(cause, LikeTasks()).add(record)
        remark = split_outside(split_report(record.brought)[0])[0]
        _remember(self.remarks, remark)
        for value in values_of(record) if remark and word == FAILED else ():
            directory = record.home.directory
            path = os.path.relpath(os.path.join(directory, value), directory)
            if backup_in(remark, path) in remark:
                self.spoiled[path] = backup_in(remark, path)
        for note in notes_on(record):
            _remember(self.notes, note)

    def _measure(self, record: Record) -> None:
        self.extremes.append(record)
        if len(self.extremes) > EXTREMES_MAX:
            by_time = sorted(
                self.extremes, key=lambda x: reasons.detail(x).get("took", 0)
            )
            waiter = max(by_time, key=lambda x: reasons.detail(x).get("waited", 0))
            self.extremes = [by_time[0], by_time[-1], waiter, max(by_time, key=peak_of)]


def _remember(texts: dict[str, None], text: str) -> None:
    if text and len(texts) < KINDS_MAX:
        texts[text] = None
