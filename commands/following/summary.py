"""The last line of a job on a terminal: who did what, and why a machine did nothing.

    24 done in 20s: laptop 12, old2 12; old3 lacks convert

To fit the terminal, reasons are shortened first, and then names give way to counts.
"""

from __future__ import annotations

import time
from collections import Counter
from itertools import product
from typing import Iterable, Iterator, Mapping

from commands.following import lookup, reasons
from commands.following.idleness import Idleness, IdleReason
from commands.following.task_list import TaskList
from commands.port.call import MESSAGE_PREFIX, Call
from commands.port.columns import cut, width_of
from commands.port.wording import counted
from node.terminal import printable
from records.record import Label, Record, State
from records.units import format_duration

# The machines are examined this often. In the first interval they are also examined
# whenever one reports news, so that a short job is explained too.
WATCH_S = 0.5
ABSENCE_S = 60.0  # A caller that learns of the end this late was probably asleep.
PLURALS = {"has": "have", "is": "are", "lacks": "lack", "was": "were"}


class Summary:
    """Follows the jobs of one call. It does nothing unless stderr is a terminal.

    A resumed map may include tasks of earlier jobs; `is_map` counts them as its own.
    """

    def __init__(
        self, call: Call, labels: Iterable[str] = (), is_map: bool = False
    ) -> None:
        self._call = call
        self.is_map = is_map
        shown = labels if call.caller.is_terminal(2) else ()
        self.jobs = {label: JobShares(call, label) for label in shown}
        self._map = next(iter(self.jobs.values()), None) if is_map else None
        self._began_at = self._watch_at = call.core.now
        self._members_version = -1

    async def catch_up(self, remaining: TaskList) -> None:
        """Take in the tasks that the call had followed before an update."""
        call = self._call
        later = set(remaining.keys)
        for label in self.jobs:
            keys = call.core.queue.labels.get(label, ())
            for record in lookup.newest_tries(call, keys):
                if record.key not in later:
                    self.note(record)
                await call.checkpoint()

    def watch(self) -> None:
        """Examine the machines, unless that was done a moment ago."""
        now = self._call.core.now
        version = self._call.core.members.version
        has_news = version != self._members_version and now < self._began_at + WATCH_S
        if has_news or now >= self._watch_at:
            self._watch_at = now + WATCH_S
            self._members_version = version
            for job in self.jobs.values():
                job.idleness.watch()

    def note(self, record: Record) -> None:
        """Take in a finished task. A failure may be retried, so it is counted last."""
        job = self.jobs.get(record.label, self._map)
        if job:
            job.idleness.note(record)
            if record.state is State.DONE and not record.delivery_error:
                job.count(record)

    async def report(self, failures: TaskList) -> None:
        """Print a line for each job, given the tasks that were unsuccessful."""
        call = self._call
        for record in failures if self.jobs else ():
            job = self.jobs.get(record.label, self._map)
            if job:
                job.count(record)
            await call.checkpoint()
        for label, job in self.jobs.items():
            name = f"{Label(label).name}: " if len(self.jobs) > 1 else ""
            line = job.line(call.caller.columns - width_of(MESSAGE_PREFIX + name))
            if line:
                call.err(name + line)


class JobShares:
    """The finished tasks of one job, by outcome and by machine."""

    def __init__(self, call: Call, label: str) -> None:
        core = call.core
        self.idleness = Idleness(core, label)
        keys = core.queue.labels.get(label, ())
        self._was_open = any(lookup.is_open(core, key) for key in keys)
        self._outcomes = dict.fromkeys(("done", "failed", "undelivered", "deleted"), 0)
        self._shares: Counter[str] = Counter()
        self._first: Record | None = None
        self._end = 0.0
        self._copies = 0  # sealed copies that have finished first

    def count(self, record: Record) -> None:
        """Add a task whose outcome is final."""
        run = reasons.detail(record)
        outcome = record.state.value
        if record.state is State.DONE and record.delivery_error:
            outcome = "undelivered"
        self._outcomes[outcome] += 1
        if "exit" in run and "node" in run:
            self._shares[run["node"]] += 1
            if "original" in run:
                self._copies += 1
        self._first = min(self._first or record, record)
        self._end = max(self._end, run.get("end", 0.0))

    def line(self, width: int) -> str:
        """Return the summary, or "" if no task has run to its end."""
        if self._first is None or not self._shares:
            return ""
        # A worker's clock may differ from the one that dated the add.
        added = self._first.added
        now = time.time()
        has_seen_end = self._was_open and not added < self._end < now - ABSENCE_S
        seconds = max((now if has_seen_end else self._end) - added, 0.0)
        took = f"{seconds:.1f}s" if seconds < 1 else format_duration(round(seconds))
        counts = ", ".join(f"{n} {word}" for word, n in self._outcomes.items() if n)
        idle = self.idleness.explain(self._first, set(self._shares))
        if self._copies:
            how = "a second copy" if self._copies == 1 else "second copies"
            took += f" ({self._copies} by {how})"
        return fitted(f"{counts} in {took}", self._shares, idle, width)


def fitted(
    head: str,
    shares: Mapping[str, int],
    idle: Mapping[IdleReason, list[str]],
    width: int,
) -> str:
    """Return the most detailed summary that fits a width."""
    for wording in _wordings(shares, idle):
        line = printable(head + wording)
        if width_of(line) <= width:
            break
    return cut(line, width)


def _wordings(
    shares: Mapping[str, int], idle: Mapping[IdleReason, list[str]]
) -> Iterator[str]:
    """Yield the rest of the line, with less and less detail."""
    *named, nameless = _shares(shares)
    full = _grouped((reason.full, names) for reason, names in idle.items())
    brief = _grouped((reason.brief, names) for reason, names in idle.items())
    sizes = sorted({1, *(len(names) for _, names in full + brief)}, reverse=True)
    for work, most, groups in product([*named, nameless], sizes, (full, brief)):
        yield work + "".join(_clause(*group, most) for group in groups)
    for shown in range(len(brief), -1, -1):
        clauses = "".join(_clause(*group, 0) for group in brief[:shown])
        rest = sum(len(names) for _, names in brief[shown:])
        if rest:
            clauses += (
                f"; {rest} more idle" if shown else f"; {counted(rest, 'machine')} idle"
            )
        yield from (work + clauses for work in (*named, nameless))


def _grouped(pairs: Iterable[tuple[str, list[str]]]) -> list[tuple[str, list[str]]]:
    """Join the machines whose reasons read the same. The largest group is first."""
    groups: dict[str, list[str]] = {}
    for text, names in pairs:
        groups[text] = sorted([*groups.get(text, ()), *names])
    return sorted(groups.items(), key=lambda group: -len(group[1]))


def _shares(shares: Mapping[str, int]) -> Iterator[str]:
    ranked = sorted(shares, key=lambda name: (-shares[name], name))
    cells = [f"{name} {shares[name]}" for name in ranked]
    yield ": " + ", ".join(cells)
    for shown in range(len(ranked) - 2, 0, -1):
        rest = [shares[name] for name in ranked[shown:]]
        yield f": {', '.join(cells[:shown])}, {len(rest)} others {sum(rest)}"
    yield " on " + counted(len(ranked), "machine")


def _clause(reason: str, names: list[str], names_max: int) -> str:
    verb, blank, rest = reason.partition(" ")
    who = counted(len(names), "machine") if names[names_max:] else ", ".join(names)
    return f"; {who} {PLURALS.get(verb, verb) if names[1:] else verb}{blank}{rest}"
