"""Keeps a named pool's calls and results when they are on warm workers.

Workers end with their script, so two kinds of task make up for that:

- A *standby* has calls that are still open, and starts when a worker ends. While the
  script lives, it is deleted before that happens, and renewed as calls finish.
- A *receipt* only prints results, so that a later run of the script finds them.
"""

from __future__ import annotations

import itertools
import time
from typing import NamedTuple, Sequence

from ..calls import Future, show_notes
from ..messages import PROGRAM, Report, encode
from .batches import CALLS_MAX, RECEIPT, STANDBY, hints_of
from .link import NodeLink
from .open_calls import OpenCalls
from .queued import QueuedCalls
from .worker_record import WorkerRecord

INSURE_S = 2.0  # calls that have been open for this long get a standby
RENEW_S = 5.0  # how often results are saved, and finished calls leave their standby
LOOK_S = 0.25  # between two searches for calls without a standby


class Standby(NamedTuple):
    """A task that starts when a worker ends."""

    task: str
    worker: WorkerRecord
    calls: Sequence[Future]


class Standbys:
    """The standbys and receipts of one link."""

    def __init__(self, link: NodeLink, backlog: OpenCalls, queued: QueuedCalls) -> None:
        self._link = link
        self._backlog = backlog
        self._queued = queued
        self._standbys: list[Standby] = []
        self._look_at = self._renew_at = self._save_at = 0.0
        self._unsaved: list[tuple[str, Report]] = []  # with the function's name
        self._saving = 0  # receipts that are being added

    # --- standbys ---------------------------------------------------------------------

    def cover(
        self, workers: Sequence[WorkerRecord], has_pending: bool, is_urgent: bool
    ) -> None:
        """See that calls have standbys. `has_pending`: pending ones are for workers."""
        now = time.monotonic()
        for standby in list(self._standbys):
            if not any(call.is_open for call in standby.calls):
                self._delete(standby)
        if not has_pending:  # A call that becomes a task must not be in another too.
            running = {call for worker in workers for call in worker.unfinished()}
            for standby in list(self._standbys):
                if any(c.is_open and c not in running for c in standby.calls):
                    self._delete(standby)
        if self._queued.adding or (now < self._look_at and not is_urgent):
            return
        self._look_at = now + LOOK_S
        shares = self._share_out(workers, has_pending)
        covered = self._covered()
        limit = now if is_urgent else now - INSURE_S
        calls = itertools.chain(*shares.values())
        is_due = any(c.submitted_at < limit and c not in covered for c in calls)
        is_stale = now > self._renew_at and not all(c.is_open for c in covered)
        if is_due or is_stale:
            self._renew(shares)

    def covers(self, workers: Sequence[WorkerRecord]) -> bool:
        """Return whether all that these workers have would go on without the script."""
        return self._covered().issuperset(c for w in workers for c in w.unfinished())

    def release(self, worker: WorkerRecord) -> None:
        """Delete the standbys that the end of a worker would start."""
        for standby in list(self._standbys):
            if standby.worker is worker:
                self._delete(standby)

    def _covered(self) -> set[Future]:
        return {call for standby in self._standbys for call in standby.calls}

    def _share_out(
        self, workers: Sequence[WorkerRecord], has_pending: bool
    ) -> dict[WorkerRecord, list[Future]]:
        staying = [worker for worker in workers if worker.is_serving]
        pending = [c for c in self._backlog.pending if c.is_open] if has_pending else []
        return {
            worker: worker.unfinished() + pending[index :: len(staying)]
            for index, worker in enumerate(staying)
        }

    def _renew(self, shares: dict[WorkerRecord, list[Future]]) -> None:
        old = list(self._standbys)
        self._renew_at = time.monotonic() + RENEW_S
        for worker, calls in shares.items():
            for group in self._queued.split(calls):
                task = self._queued.new_id([call.id for call in group], STANDBY)
                self._standbys.append(Standby(task, worker, group))
                self._queued.send({task: group}, after=[worker.task])
        for standby in old:
            self._delete(standby)

    def _delete(self, standby: Standby) -> None:
        self._standbys.remove(standby)
        self._link.delete(standby.task, forgets=True)

    # --- receipts ---------------------------------------------------------------------

    def has_unsaved(self) -> bool:
        """Return whether results would be lost if the script ended now."""
        return bool(self._unsaved or self._saving)

    def note(self, function: str, report: Report) -> None:
        """Take results from a warm worker."""
        if not self._unsaved:
            self._save_at = time.monotonic() + RENEW_S
        self._unsaved.append((function, report))

    def save(self, is_closing: bool) -> None:
        """Add receipts if it is time."""
        while self._unsaved and (is_closing or time.monotonic() > self._save_at):
            function = self._unsaved[0][0]
            ids: list[str] = []
            pieces = []
            written: set[int] = set()  # the workers whose looks it has
            while self._unsaved and len(ids) < CALLS_MAX:
                _, report = self._unsaved.pop(0)
                ids += [result.id for result in report.results]
                assert report.seen is not None  # with its worker's own, growing list
                is_known = id(report.seen.looks) in written
                written.add(id(report.seen.looks))
                pieces.append(
                    encode(report._replace(seen=None) if is_known else report)
                )
            value = f"{self._queued.new_id(ids, RECEIPT)}:{hints_of(ids)}"
            self._saving += 1
            self._link.spawn(self._add_receipt(function, value, b"".join(pieces)))

    async def _add_receipt(self, function: str, value: str, output: bytes) -> None:
        program = {"start": f"exec cat {PROGRAM}/results\n".encode(), "results": output}
        job = self._link.options.name
        options = ["--no-results"]
        try:
            await self._link.add(job, function, [value], options, program, None)
        except ValueError as problem:
            show_notes([f"some results were not saved for later runs: {problem}"])
        finally:
            self._saving -= 1
