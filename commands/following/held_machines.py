"""Telling the user of a wait that a machine gets few of its tasks, or none."""

from __future__ import annotations

from typing import TYPE_CHECKING, Iterator, Sequence

from cluster.scheduling.jobs.streaks import DOUBT_S
from cluster.scheduling.rules.eligibility import FAILING
from cluster.scheduling.rules.pairing import Pairing
from commands.following import reasons
from commands.following.lookup import word_for
from commands.port.wording import listed
from records.record import Record

if TYPE_CHECKING:
    from cluster.core import Core

LASTING_S = 2.0  # A shorter hold has ended with the other machines' next results.


class HeldMachines:
    """The machines that are held back from the tasks of one wait, by name."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._since: dict[str, float] = {}
        self._reported: set[str] = set()
        self._began_at = core.now

    def news(self, waiting: Sequence[Record]) -> Iterator[str]:
        """Yield one message for each machine, given a sample of the waiting tasks."""
        scheduler = self._core.scheduler
        now = self._core.now
        self._since = {
            worker.name: self._since.get(worker.name, now)
            for worker in scheduler.workers.values()
            if worker.is_open
            if any(FAILING.forbids(Pairing(scheduler, worker, r, now)) for r in waiting)
        }
        for name, since in self._since.items():
            if now - since >= LASTING_S and name not in self._reported:
                self._reported.add(name)
                yield (
                    f"{name} gets only one task every {DOUBT_S:.0f} s, because all its "
                    "recent runs failed. See: leoronic_get_queue failed"
                )
        if now - self._began_at >= LASTING_S:  # A shorter job would gain nothing.
            yield from self._left_out(waiting)

    def _left_out(self, waiting: Sequence[Record]) -> Iterator[str]:
        for record in waiting:
            if record.group_shape and not reasons.unequipped(self._core, record):
                names = {worker.name for worker in reasons.left_out(self._core, record)}
                if names - self._reported:
                    self._reported |= names
                    job = word_for(self._core, record.label) or record.shown
                    yield left_out_message(sorted(names), job)


def left_out_message(names: Sequence[str], job: str) -> str:
    """Say that some machines cannot use the caller's programs, and what to type."""
    return (
        f"the job leaves out {listed(names, 3)}, where your programs cannot run. To "
        f"use those installed there, add --programs any, or type: "
        f"leoronic_release {job}"
    )
