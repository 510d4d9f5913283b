"""The traces of jobs: what their tasks read of the caller's machine. Pure (D6).

A worker makes one after a task has succeeded, and extends it after a task that needs
further programs. It announces that in its offer, and the leader adds it to that run's
record, unless another worker was first. After a partition, the last generation counts.
While the job has unfinished tasks, every comrade but the caller keeps a copy, so that
those tasks can run while the caller's machine is off. No task waits for it.

A job may also have *packs*: the pages of its programs that tasks are expected to touch.
They only save time, so its caller announces them in its offer, and no record has them.
"""

from __future__ import annotations

from collections import Counter
from typing import Callable, Sequence

from cluster.frames import Offer
from records.compat import NamedTuple
from records.ended import MadeTrace
from records.record import FINAL, SMALL_BYTES, UNFINISHED, Content, Record, State
from taskqueue import Queue


class Trace(NamedTuple):
    """A job's trace, and where it comes from."""

    content: Content
    task: str  # the key of the task that made it
    worker: str
    caller: str  # the lasting id of the job's submitter
    rank: tuple[int, float]  # The trace with the greatest rank is the job's.


class Traces:
    """One comrade's index of the traces and packs of all jobs."""

    def __init__(self) -> None:
        # Called when a job begins to need its trace (True), and when that ends.
        self.on_demand: Callable[[Trace, bool], None] = lambda trace, is_needed: None
        # Called with a trace or with packs that may be copied to this node.
        self.on_trace: Callable[[Content], None] = lambda trace: None
        self.on_packs: Callable[[Sequence[Content]], None] = lambda packs: None
        self._made: dict[MadeTrace, bool] = {}  # whether each has been dealt with
        self.amended: dict[str, set[str]] = {}  # by label: tasks traced after their end
        self._traces: dict[str, Trace] = {}  # by label
        self._packs: dict[str, Sequence[Content]] = {}  # by label
        self.outgrown: set[str] = set()  # jobs whose tasks read data beyond the trace
        self._unfinished: Counter[str] = Counter()  # by label
        self._callers: Counter[str] = Counter()  # the same tasks, by submitter

    def on_change(self, record: Record, old: State | None, new: State | None) -> None:
        """Follow one change of the queue."""
        submitter = record.needs.submitter
        label = record.label
        known = self._traces.get(label)
        is_dropped = new is None and known is not None and known.task == record.key
        if submitter is None and not is_dropped:
            return
        before = self._needed(label)
        step = (new in UNFINISHED) - (old in UNFINISHED)
        if submitter is not None:
            self._count(label, submitter.node, step)
        if is_dropped:
            del self._traces[label]
            self.outgrown.discard(label)
            self.amended.pop(label, None)
        elif new is not None and label and submitter is not None:
            self._learn(record, submitter.node)
        after = self._needed(label)
        if after != before:
            for trace in filter(None, (before, after)):
                self.on_demand(trace, trace is after)
            if after is not None:
                self.on_trace(after.content)

    def _count(self, label: str, caller: str, step: int) -> None:
        for counter, key in (self._unfinished, label), (self._callers, caller):
            counter[key] += step
            if not counter[key]:
                del counter[key]

    def _learn(self, record: Record, caller: str) -> None:
        for run in record.runs.values():
            detail = run.detail
            known = self._traces.get(record.label)
            if "untraced" in detail and "trace" in detail:
                self.outgrown.add(record.label)
            if run.inc and ("traced" in detail or "covered" in detail):
                self.amended.setdefault(record.label, set()).add(record.key)
            if "traced" in detail and not run.is_untrusted:
                rank = detail.get("generation", 0), -detail.get("end", 0.0)
                if known is None or rank > known.rank:
                    self._traces[record.label] = Trace(
                        content=detail["traced"],
                        task=record.key,
                        worker=run.worker,
                        caller=caller,
                        rank=rank,
                    )

    def _needed(self, label: str) -> Trace | None:
        return self._traces.get(label) if label in self._unfinished else None

    def of(self, record: Record) -> Content | None:
        """Return the trace of a task's job, if there is one."""
        trace = self._traces.get(record.label)
        return None if trace is None else trace.content

    def maker_of(self, record: Record) -> str:
        """Return the key of the task whose record names that trace, or ''."""
        trace = self._traces.get(record.label)
        return "" if trace is None else trace.task

    def hear(self, offers: Sequence[Offer]) -> None:
        """Learn what the nodes that are present announce."""
        packs = {k: v for offer in offers for k, v in offer["packs"].items()}
        for label in packs.keys() - self._packs.keys():
            self.on_packs(packs[label])
        made = (each for offer in offers for each in offer["traces"])
        self._packs = packs
        self._made = {each: self._made.get(each, False) for each in made}

    def record_made(self, queue: Queue, is_available: Callable[[str], bool]) -> None:
        """As the leader: write the announced traces into the records of their runs."""

        def is_usable(trace: Content) -> bool:
            return trace.size <= SMALL_BYTES or is_available(trace.digest)

        for made in [each for each, is_done in self._made.items() if not is_done]:
            record = queue.records.get(made.task)
            run = record.runs.get(made.run) if record else None
            if not (record and run and run.phase >= FINAL and is_usable(made.content)):
                continue
            self._made[made] = True
            known = self._traces.get(record.label)
            if not run.is_good or run.detail.keys() & {"traced", "covered"}:
                continue
            current = known.content if known and is_usable(known.content) else None
            detail: dict[str, object] = {"trace": made.base} if made.base else {}
            if made.content == current:
                if "untraced" not in run.detail:
                    queue.amend(made.task, made.run, trace=current, covered=True)
            elif made.content == made.base:
                queue.amend(made.task, made.run, covered=True, **detail)
            elif made.base == current and (current or "trace" not in run.detail):
                detail["generation"] = known.rank[0] + 1 if known else 1
                queue.amend(made.task, made.run, traced=made.content, **detail)

    def unfinished(self, record: Record) -> int:
        """Return how many tasks of a task's job are unfinished."""
        return self._unfinished[record.label]

    def packs_of(self, record: Record) -> Sequence[Content]:
        """Return the contents that make a task's start in a full view warm."""
        return self._packs.get(record.label, ())

    def needed(self) -> set[str]:
        """Return the digests of the traces and packs of unfinished jobs."""
        traces = filter(None, map(self._traces.get, self._unfinished))
        packs = (p for label in self._unfinished for p in self._packs.get(label, ()))
        return {trace.content.digest for trace in traces} | {p.digest for p in packs}

    def has_unfinished(self, caller: str) -> bool:
        """Return whether any task may still ask this submitter for a file."""
        return caller in self._callers
