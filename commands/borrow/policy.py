"""When to ask Slurm for pilots, when to take requests back, and when to give up.

This module does no I/O. Every decision not to ask comes with a reason for the user.
"""

from __future__ import annotations

import math
from typing import AbstractSet, Mapping, Sequence

from commands.borrow.borrow_options import BorrowOptions
from commands.borrow.slurm import PENDING
from commands.port.wording import counted
from records.compat import NamedTuple

FAILURES_MAX = 3  # pilots in a row that were of no use


class Demand(NamedTuple):
    """The waiting tasks that a pilot could run now."""

    tasks: int
    cores: int  # that they need together
    why_none: str  # if there are no such tasks


class BorrowStep(NamedTuple):
    """What to do next."""

    submit: int = 0  # pilots
    cancel: Sequence[str] = ()  # job ids
    why_none: str = ""  # if no pilot is submitted


class SeenPilots(NamedTuple):
    """What the gateway has seen of pilots, by job id."""

    arrived: AbstractSet[str]
    worked: AbstractSet[str]  # were given a task


class Pilots:
    """The jobs that were submitted and have not ended."""

    def __init__(self, options: BorrowOptions) -> None:
        self.states: dict[str, str] = {}  # by job id, as Slurm names them
        self.never_arrived = 0  # in a row
        self.never_worked = 0  # in a row, although tasks were waiting for them
        self._options = options
        self._cancelled: set[str] = set()

    def on_submitted(self, job: str) -> None:
        """Count a new job."""
        self.states[job] = PENDING

    def on_cancelled(self, jobs: Sequence[str]) -> None:
        """Note that these jobs will end through no fault of theirs."""
        self._cancelled.update(jobs)

    def on_listing(
        self, states: Mapping[str, str], seen: SeenPilots, demand: Demand
    ) -> list[str]:
        """Take Slurm's list of jobs, and return those that have ended since."""
        ended = [job for job in self.states if job not in states]
        self.states = dict(states)
        for job in ended:
            if job in seen.worked:
                self.never_arrived = self.never_worked = 0
            elif job in seen.arrived:
                self.never_arrived = 0
                self.never_worked += bool(demand.tasks)
            elif job not in self._cancelled:
                self.never_arrived += 1
        return [job for job in ended if job not in self._cancelled]

    def failure(self) -> str:
        """Return why borrowing should stop, or ''."""
        if self.never_arrived >= FAILURES_MAX:
            return f"{self.never_arrived} pilots in a row ended without arriving here"
        if self.never_worked >= FAILURES_MAX:
            return f"{self.never_worked} pilots in a row could run none of the tasks"
        return ""

    def plan(self, demand: Demand, seen: SeenPilots) -> BorrowStep:
        """Ask for as many pilots as the waiting tasks would fill, within the limit."""
        if not demand.tasks:
            pending = [job for job, state in self.states.items() if state == PENDING]
            # Slurm's last listing may be older than a pilot's arrival.
            settled = {*self._cancelled, *seen.arrived}
            cancel = [job for job in pending if job not in settled]
            return BorrowStep(cancel=cancel, why_none=demand.why_none)
        coming = len(self.states.keys() - seen.arrived - self._cancelled)
        wanted = math.ceil(demand.cores / self._options.cores) - coming
        if wanted <= 0:
            return BorrowStep(
                why_none=f"waiting for {counted(coming, 'pilot')} to start"
            )
        room = self._options.at_most - len(self.states)
        if room <= 0:
            return BorrowStep(why_none=f"--at-most {self._options.at_most} is reached")
        if self.never_arrived or self.never_worked:  # Find out with one at a time.
            if coming:
                return BorrowStep(
                    why_none="waiting to see whether the next pilot works"
                )
            return BorrowStep(submit=1)
        return BorrowStep(submit=min(wanted, room))
