"""--at: when held tasks may start. Pure (D6).

Nodes do not compare wall clocks (D4). The add turns the time into a delay, and each
comrade counts it down on its own monotonic clock. Each of these can only overstate what
remains, so a comrade takes the least:

1. The whole delay, from when it first sees the task.
2. What another comrade has reported in its facts, however old the report is.
3. What it has stored on its disk, every SAVE_S.
4. Nothing, once any task with that start time has been granted.

A count is *exact* if it goes back to the add without a break. If all comrades have been
off, none is. Only then does the comrade that added the task read its own wall clock,
against what that same clock showed at the add.
"""

from __future__ import annotations

import json
from collections import Counter
from functools import lru_cache
from typing import Callable, Iterable, Mapping

from cluster.frames import COUNTS_MAX, Facts, StartCount
from cluster.owner import NEVER, Owner
from records.checks import canonical
from records.needs import StartTime
from records.record import Record, State

SAVE_S = 600.0  # a power cut delays a task by this much more than it lasts
REPORT_S = 0.5  # the least time between two reports
NEWS_S = 1.0  # a smaller correction is not reported


@lru_cache(maxsize=1)
def _shared(start: StartTime) -> StartTime:
    return start


class Countdown:
    """The countdown to one start time, and the tasks that wait for it."""

    def __init__(self, start: StartTime, due: float, is_exact: bool) -> None:
        self.start = start
        self.due = due
        self.is_exact = is_exact
        self.waiting: set[str] = set()  # the keys of its tasks


class Countdowns:
    """One comrade's countdowns. `release` receives the tasks whose time has come."""

    def __init__(
        self, writer: str, release: Callable[[Iterable[str]], None], owner: Owner
    ) -> None:
        self._writer = writer
        self._release = release
        self._owner = owner
        self._counts: dict[str, Countdown] = {}  # of waiting tasks, by StartTime.name
        self._reached: set[str] = set()
        self._tasks: Counter[str] = Counter()  # how many in the queue have each
        self._start_of: dict[str, StartTime] = {}  # by key
        self._by_wall: dict[str, float] = {}  # when the wall clock says that it is due
        # By writer: its report, and when that arrived.
        self._heard: dict[str, tuple[Mapping[str, StartCount], float]] = {}
        self._has_news = False
        self._next_due = NEVER
        self._report_at = 0.0
        self._save_at = NEVER

    def left_s(self, start: StartTime) -> float | None:
        """Return how far away a start time is; None if it has come."""
        if start.name in self._reached:
            return None
        count = self._counts.get(start.name)
        return start.delay_s if count is None else max(count.due - self._owner.now, 0.0)

    def on_change(self, record: Record, old: State | None, new: State | None) -> None:
        """Follow one change of the queue."""
        start = record.needs.start or self._start_of.get(record.key)
        if start is None:
            return
        if new is None:
            del self._start_of[record.key]
        else:
            self._start_of.setdefault(record.key, _shared(start))
        name = start.name
        self._tasks[name] += (old is None) - (new is None)
        if record.runs:
            self._reach(name)
        if new is State.WAITING and not record.runs:
            (self._counts.get(name) or self._begin(start)).waiting.add(record.key)
        elif name in self._counts:
            self._counts[name].waiting.discard(record.key)
            if not self._counts[name].waiting:
                del self._counts[name]
        if not self._tasks[name]:
            del self._tasks[name]
            self._reached.discard(name)

    def _begin(self, start: StartTime) -> Countdown:
        now = self._owner.now
        is_own = start.writer == self._writer
        count = self._counts[start.name] = Countdown(start, NEVER, is_own)
        self._shorten(start.name, start.due if is_own else now + start.delay_s)
        for report, heard_at in self._heard.values():
            if start.name in report:
                left_s, is_exact = report[start.name]
                self._shorten(start.name, heard_at + left_s, is_exact)
        self._save_at = min(self._save_at, now + SAVE_S)
        return count

    def _shorten(self, name: str, due: float, is_exact: bool = False) -> None:
        count = self._counts.get(name)
        if count is not None:
            self._has_news |= due < count.due - NEWS_S or is_exact > count.is_exact
            count.due = min(count.due, due)
            count.is_exact = count.is_exact or is_exact
            self._next_due = min(self._next_due, due)
            self._owner.turn_by(self._owner.now)

    def _reach(self, name: str) -> None:
        if name not in self._reached:
            self._reached.add(name)
            if name in self._counts:
                self._release(self._counts[name].waiting)

    # --- the disk and the other comrades ----------------------------------------------

    def resume(self, stored: str, node_id: str, wall: float) -> None:
        """Continue the counts of the tasks that were loaded from the disk."""
        now = self._owner.now
        left = json.loads(stored or "{}")
        for name, count in self._counts.items():
            count.due = NEVER  # It was loaded before the time was known.
            self._shorten(name, now + left.get(name, count.start.delay_s))
            if count.start.node == node_id:
                self._by_wall[name] = now + count.start.wall - wall

    def hear(self, others: Iterable[Facts]) -> None:
        """Take the facts of all nodes that are present."""
        former = self._heard
        self._heard = {}
        now = self._owner.now
        for facts in others:
            report = facts["countdowns"]
            known = former.get(facts["writer"])
            self._has_news |= known is None  # A newcomer needs a fresh report.
            if known is None or known[0] != report:
                known = report, now
                for name, (left_s, is_exact) in report.items():
                    self._shorten(name, now + left_s, is_exact)
            self._heard[facts["writer"]] = known

    def step(self, has_met_others: bool) -> None:
        """Release the tasks that are due."""
        while has_met_others and self._by_wall:
            name, due = self._by_wall.popitem()
            if name in self._counts and not self._counts[name].is_exact:
                self._shorten(name, due)
        if not self._owner.is_due(self._next_due):
            return
        self._next_due = NEVER
        for name, count in self._counts.items():
            if self._owner.is_due(count.due):
                self._reach(name)
            else:
                self._next_due = min(self._next_due, count.due)

    def report(self) -> dict[str, StartCount] | None:
        """Return what to tell the other comrades now, if anything."""
        if not (self._has_news and self._owner.is_due(self._report_at)):
            return None
        self._has_news = False
        self._report_at = self._owner.now + REPORT_S
        return self._soonest()

    def entry_to_store(self, is_stopping: bool) -> str:
        """Return what to write to the disk now, or ''."""
        if self._save_at == NEVER:
            return ""
        if not (is_stopping or self._owner.is_due(self._save_at)):
            return ""
        left = {name: count.left_s for name, count in self._soonest().items()}
        goes_on = any(left.values()) and not is_stopping
        self._save_at = self._owner.now + SAVE_S if goes_on else NEVER
        self._owner.turn_by(self._save_at)
        return canonical(left)

    def _soonest(self) -> dict[str, StartCount]:
        counts = sorted(self._counts.values(), key=lambda count: count.due)
        return {
            count.start.name: StartCount(
                self.left_s(count.start) or 0.0, count.is_exact
            )
            for count in counts[:COUNTS_MAX]
        }
