"""The memory that is reserved for a task that did not ask for any. Pure (D6).

It is the largest peak that a task of the same job has had. All of it follows from the
records, so a new leader simply continues.
"""

from __future__ import annotations

from records.record import Record

NOTABLE_BYTES = 32 << 20  # any shell and its parent process come close to this
CLASS_BITS = 3  # sizes with the same leading bits wait in one group
GROWTH = 2  # a task that was killed at some size is expected to need this much more


def size_class(size: int) -> int:
    """Round a size down, so that a job seldom changes groups as its peak creeps up."""
    shift = max(size.bit_length() - CLASS_BITS, 0)
    return size >> shift << shift


class Peaks:
    """The largest peak of each job in the queue."""

    def __init__(self) -> None:
        self._by_label: dict[str, int] = {}

    def learn(self, record: Record) -> bool:
        """Take in a task's runs; return whether its job has a new `size_class`."""
        peak = _peak_of(record)
        known = self._by_label.get(record.label, 0)
        if not record.label or peak < max(known, NOTABLE_BYTES):
            return False
        self._by_label[record.label] = peak
        return size_class(peak) != size_class(known)

    def forget(self, label: str) -> None:
        """Drop a job that has left the queue."""
        self._by_label.pop(label, None)

    def learned(self, record: Record) -> int:
        """Return the bytes that a task is expected to use; 0 if it has said so."""
        if record.needs.memory or not record.needs.has_workspace:
            return 0
        of_job = self._by_label.get(record.label, 0)
        if record.runs and record.has_run_out_of_memory():
            return max(of_job, GROWTH * _peak_of(record))
        return of_job

    def reserved(self, record: Record) -> int:
        """Return the bytes that are reserved for a run of a task."""
        return record.needs.memory or self.learned(record)


def _peak_of(record: Record) -> int:
    return max([run.detail.get("peak", 0) for run in record.runs.values()], default=0)
