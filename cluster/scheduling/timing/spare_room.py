"""Whether the other comrades have room for the rest of a large job (D23). Pure (D6).

Copies of a part of it would not let the caller's machine be switched off. They would
only fill the disks on which its tasks are to run.
"""

from __future__ import annotations

from collections import Counter

from cluster.scheduling.backlog import Backlog
from records.compat import NamedTuple
from records.record import Record

REVIEW_S = 0.5  # An answer holds this long.
JOBS_MAX = 100  # whose answers are remembered


class RoomForJob(NamedTuple):
    """Where the inputs of a job's unfinished tasks fit."""

    total_bytes: int
    uncopied_bytes: int  # the bytes that no other comrade has or is getting
    is_enough: bool  # Those bytes fit on the other comrades together.
    is_known: bool  # All have measured their disks.
    for_all: frozenset[str]  # the writers of the comrades that could hold all inputs
    until: float  # when this answer expires


class SpareRoom:
    """Computes and caches each job's RoomForJob. Only a large job can lack room."""

    def __init__(self, backlog: Backlog) -> None:
        self._backlog = backlog
        self._answers: dict[str, RoomForJob] = {}  # by job

    def allows_spare_copy(self, record: Record, now: float) -> bool:
        """Return whether a task's inputs should be on some other comrade."""
        return not record.needs.data.is_large or self.of(record, now).is_enough

    def allows_spreading(self, record: Record, writer: str, now: float) -> bool:
        """Return whether one comrade should have the inputs of a task's whole job."""
        return not record.needs.data.is_large or writer in self.of(record, now).for_all

    def lacks(self, record: Record, now: float) -> bool:
        """Return whether a task's job is known not to fit."""
        if self.allows_spare_copy(record, now):
            return False
        return self.of(record, now).is_known

    def of(self, record: Record, now: float) -> RoomForJob:
        """Return a recent answer for a task's job."""
        job = record.label or record.key
        if job not in self._answers or self._answers[job].until <= now:
            if len(self._answers) >= JOBS_MAX:
                self._answers.clear()
            self._answers[job] = self._examine(record, now)
        return self._answers[job]

    def _examine(self, record: Record, now: float) -> RoomForJob:
        backlog = self._backlog
        submitter = record.needs.submitter
        inputs = backlog.inputs.of_job(record)
        total = sum(inputs.sizes.values())
        largest = inputs.largest
        home = submitter.node if submitter else record.home.node
        comrades = (w for w in backlog.workers.values() if not w.clairvoyant)
        others = [w for w in comrades if w.lasting_id != home and not w.stuck]
        writers = {worker.writer for worker in others}
        held: Counter[str] = Counter()  # bytes by writer, with those on their way
        uncopied_bytes = 0
        for places, size in inputs.sizes.items():
            held.update(dict.fromkeys(places.all, size))
            uncopied_bytes += size * writers.isdisjoint(places.all)
        spare_bytes = 0
        for_all = set()
        for worker in others:
            # A task needs room for its inputs once more when it runs.
            room = max(worker.free_disk - max(worker.reserve, largest), 0)
            held_bytes = held[worker.writer]
            if room + held_bytes >= largest:
                spare_bytes += room
            if room + held_bytes >= total:
                for_all.add(worker.writer)
        return RoomForJob(
            total,
            uncopied_bytes,
            is_enough=spare_bytes >= uncopied_bytes,
            is_known=all(worker.free_disk for worker in others),
            for_all=frozenset(for_all),
            until=now + REVIEW_S,
        )
