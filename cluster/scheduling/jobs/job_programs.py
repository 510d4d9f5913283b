"""Whose programs each job has used so far. Pure (D6).

It follows from the records, so a new leader simply continues.
"""

from __future__ import annotations

from records.record import Phase, Record
from records.ways import way_of


class ProgramsUsed:
    """Whose programs the runs of one job have used: the caller's, or the nodes'."""

    __slots__ = "has_callers", "nodes"

    def __init__(self) -> None:
        self.has_callers = False
        self.nodes: set[str] = set()  # the names of those that have used their own

    def learn(self, record: Record) -> None:
        """Take in the runs of a task that have started."""
        for run in record.runs.values():
            if not way_of(run.detail).has_callers_programs:
                self.nodes.add(run.detail.get("node", ""))
            elif "at" in run.detail or run.phase is Phase.ENDED:
                self.has_callers = True


class JobPrograms:
    """The ProgramsUsed of each job in the queue."""

    def __init__(self) -> None:
        self._by_label: dict[str, ProgramsUsed] = {}

    def learn(self, record: Record) -> None:
        """Follow one change of the queue."""
        if record.runs and record.label and record.needs.submitter is not None:
            self._by_label.setdefault(record.label, ProgramsUsed()).learn(record)

    def forget(self, label: str) -> None:
        """Drop a job that has left the queue."""
        self._by_label.pop(label, None)

    def used_by(self, record: Record) -> ProgramsUsed:
        """Return what a task's job has used. A task without a label is its own job."""
        used = self._by_label.get(record.label)
        if used is None:
            used = ProgramsUsed()
            used.learn(record)
        return used
