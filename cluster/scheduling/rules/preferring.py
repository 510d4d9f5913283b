"""A seven-field task prefers the nodes that have its programs. Pure (D6).

It is only a preference: such a task uses its node's software, and may bring or install
what it calls. So where no suitable node has the programs, any node runs it.

A node that lacks them leaves the task to one that has them, and briefly to one that has
yet to say so. While a node's own answer is due, it takes no younger task instead.
A task that another task has added does not wait for long, because its parent may be
waiting for it on the only core that would do.
"""

from __future__ import annotations

from heapq import heappop, heappush
from typing import Container

from cluster.owner import NEVER
from cluster.scheduling.capacity import Worker
from records.record import Record, State

NESTED_S = 30.0  # for a task that another task has added
LOOKUP_S = 30.0  # for a node to look up a program; its disk may hang
CHECK_S = 2.0  # for a node to say that a condition holds; it never says the opposite


class Preferences:
    """The limits on such waits. Each is counted from the next `step`."""

    def __init__(self) -> None:
        self.overdue: set[str] = set()  # the keys of tasks that prefer no more
        # By a task's key; or by a requirement, a condition or a new worker's writer,
        # while answers may still come.
        self._due: dict[str, float] = {}
        self._begun: list[tuple[str, float]] = []  # each with its seconds
        self._heap: list[tuple[float, str]] = []

    def on_change(
        self,
        record: Record,
        new: State | None,
        looked_up: Container[str],
        checked: Container[str],
    ) -> None:
        """Follow a task's new state, given what the nodes were asked before that."""
        if not record.needs.programs:
            return
        if new is not State.WAITING:
            self._due.pop(record.key, None)
            self.overdue.discard(record.key)
            return
        for text in record.needs.programs:
            if text not in looked_up:
                self._begin(text, LOOKUP_S)
        for condition in record.needs.worker_conditions:
            if condition not in checked:
                self._begin(condition, CHECK_S)

    def on_worker(self, worker: Worker) -> None:
        """Note that a worker has come, and has yet to look up anything."""
        self._begin(worker.writer, LOOKUP_S)

    def on_ready(self, record: Record) -> None:
        """Note that a task waits for nothing but a node."""
        key = record.key
        if record.needs.is_nested and key not in self._due and key not in self.overdue:
            self._begin(key, NESTED_S)

    def _begin(self, name: str, seconds: float) -> None:
        self._due[name] = NEVER
        self._begun.append((name, seconds))

    @property
    def next_at(self) -> float:
        """When `step` may have something to do."""
        return self._heap[0][0] if self._heap else NEVER

    def step(self, now: float, keys: Container[str]) -> list[str]:
        """End the waits that are over; return those that are among some tasks' keys."""
        for name, seconds in self._begun:
            if name in self._due:
                self._due[name] = now + seconds
                heappush(self._heap, (now + seconds, name))
        self._begun.clear()
        ended = []
        while self.next_at <= now:
            due, name = heappop(self._heap)
            if self._due.get(name) == due:
                del self._due[name]
                ended += [name] if name in keys else []
        self.overdue.update(ended)
        return ended

    def is_looking_up(self, worker: Worker, record: Record) -> bool:
        """Return whether a worker may soon say that it has all programs of a task."""
        is_new = worker.writer in self._due
        unmet = [t for t in record.common_needs.programs if not worker.meets.get(t)]
        return bool(unmet) and all(
            text not in worker.meets and (is_new or text in self._due) for text in unmet
        )

    def may_have_programs(self, worker: Worker, record: Record) -> bool:
        """Return whether a worker has a task's programs, or may soon say so."""
        has_all = all(map(worker.meets.get, record.needs.programs))
        return has_all or self.is_looking_up(worker, record)

    def may_meet_conditions(self, worker: Worker, record: Record) -> bool:
        """Return whether a worker meets a task's conditions, or may soon say so."""
        conditions = record.needs.worker_conditions
        return all(each in worker.holds or each in self._due for each in conditions)
