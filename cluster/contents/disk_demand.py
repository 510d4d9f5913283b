"""Which of their callers' disks the tasks need, and which results wait for one (D25).

Pure (D6). All of it follows from the records. A node reports the faults of those disks
in its offer, and cluster/scheduling/rules/disk_rules.py decides what has to wait.
"""

from __future__ import annotations

from collections import Counter
from functools import lru_cache

from records.compat import NamedTuple
from records.noted_disks import Disks, NotedDisk
from records.record import DISK, UNFINISHED, Record, State

WATCHED_MAX = 100  # disks of one machine


class _Claim(NamedTuple):
    """The disks of a task, and its submitter's lasting id and site."""

    disks: Disks
    node: str
    site: str


_shared_claim = lru_cache(maxsize=64)(_Claim)


class WaitingResults:
    """The results of one job that wait for a disk."""

    def __init__(self) -> None:
        self.by_task: dict[str, tuple[str, int]] = {}  # the worker, and the bytes
        self.largest = 0


class DiskDemand:
    """An index of the disks of unfinished tasks, and of the results that wait."""

    def __init__(self) -> None:
        self.results: dict[str, WaitingResults] = {}  # by job
        self.waiting_bytes: Counter[str] = Counter()  # of those, by worker
        self._by_task: dict[str, _Claim] = {}
        self._claims: Counter[_Claim] = Counter()
        self._missed: set[_Claim] = set()

    def on_change(self, record: Record, new: State | None) -> None:
        """Follow one change of the queue."""
        if record.setbacks or (new is None and record.label in self.results):
            self._follow_result(record, is_gone=new is None)
        submitter = record.needs.submitter
        if not (submitter and record.needs.disks):
            return
        former = self._by_task.pop(record.key, None)
        if new in UNFINISHED:
            claim = _shared_claim(record.disks, submitter.node, submitter.site)
            self._by_task[record.key] = claim
            self._claims[claim] += 1
            if any(run.evidence.awaits == DISK for run in record.runs.values()):
                self._missed.add(claim)
        if former is not None:
            self._claims[former] -= 1
            if not self._claims[former]:
                del self._claims[former]
                self._missed.discard(former)

    def _follow_result(self, record: Record, is_gone: bool) -> None:
        results = self.results.setdefault(record.label, WaitingResults())
        worker, size = results.by_task.pop(record.key, ("", 0))
        self.waiting_bytes -= Counter({worker: size})
        if not is_gone and record.awaits_disk:
            run = record.runs[record.telling_run() or ""]
            size = sum(content.size for content in run.results)
            results.by_task[record.key] = run.worker, size
            results.largest = max(results.largest, size)
            self.waiting_bytes[run.worker] += size
        if not results.by_task:
            del self.results[record.label]

    def was_missed(self, record: Record) -> bool:
        """Return whether a run with the same disks has been void for want of one."""
        return self._by_task.get(record.key) in self._missed

    def at(self, lasting_id: str, site: str) -> Disks:
        """Return the disks that a node should watch."""
        disks: set[NotedDisk] = set()
        for claim in self._claims:
            if claim.node == lasting_id or (site and claim.site == site):
                disks.update(claim.disks)
        return tuple(sorted(disks)[:WATCHED_MAX])
