"""The last line of a job on a terminal: who did what, and why a machine did nothing.

    24 done in 20s: laptop 12, old2 12; old3 lacks convert

It is wrapped, and never cut. With many machines, names give way to counts.
"""

from __future__ import annotations

from collections import Counter
from typing import Iterable, Mapping

from commands.following import lookup, reasons
from commands.following.idleness import Idleness, IdleReason
from commands.following.job_period import period_of
from commands.following.task_list import TaskList
from commands.port.call import Call
from commands.port.wording import counted
from records.record import Label, Record, State

# The machines are examined this often. In the first interval they are also examined
# whenever one reports news, so that a short job is explained too.
WATCH_S = 0.5
SHARES_NAMED, IDLE_NAMED = 6, 3  # machines that worked; idle ones with one reason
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
        if self.jobs:
            await call.wait_for_room()  # The node notes a job's end between two turns.
        for label, job in self.jobs.items():
            name = f"{Label(label).name}: " if len(self.jobs) > 1 else ""
            line = job.line()
            if line:
                call.err(name + line)


class JobShares:
    """The finished tasks of one job, by outcome and by machine."""

    def __init__(self, call: Call, label: str) -> None:
        self.idleness = Idleness(call.core, label)
        self._core = call.core
        self._label = label
        self._outcomes = dict.fromkeys(("done", "failed", "undelivered", "deleted"), 0)
        self._shares: Counter[str] = Counter()
        self._first: Record | None = None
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

    def line(self) -> str:
        """Return the summary, or "" if no task has run to its end."""
        if self._first is None or not self._shares:
            return ""
        period = period_of(self._core, self._label)
        counts = ", ".join(f"{n} {word}" for word, n in self._outcomes.items() if n)
        idle = self.idleness.explain(self._first, set(self._shares))
        head = f"{counts} in {period.text}"
        if self._first.added > period.start:  # It has continued the job.
            head = f"{counts}, {period.text} after the job was added"
        if self._copies:
            how = "a second copy" if self._copies == 1 else "second copies"
            head += f" ({self._copies} by {how})"
        return f"{head}: {account_of(self._shares, idle)}"


def account_of(shares: Mapping[str, int], idle: Mapping[IdleReason, list[str]]) -> str:
    """Say what each machine has done, or why it has done nothing."""
    ranked = sorted(shares, key=lambda name: (-shares[name], name))
    shown = len(ranked) if len(ranked) <= SHARES_NAMED else SHARES_NAMED - 1
    cells = [f"{name} {shares[name]}" for name in ranked[:shown]]
    if ranked[shown:]:
        rest = [shares[name] for name in ranked[shown:]]
        cells.append(f"{len(rest)} others {sum(rest)}")
    groups = sorted(idle.items(), key=lambda group: -len(group[1]))
    clauses = (_clause(reason.full, names) for reason, names in groups)
    return "; ".join([", ".join(cells), *clauses])


def _clause(reason: str, names: list[str]) -> str:
    verb, blank, rest = reason.partition(" ")
    who = counted(len(names), "machine") if names[IDLE_NAMED:] else ", ".join(names)
    return f"{who} {PLURALS.get(verb, verb) if names[1:] else verb}{blank}{rest}"
