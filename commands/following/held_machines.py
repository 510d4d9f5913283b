"""Telling the user of a wait that a machine gets few tasks, because they fail there."""

from __future__ import annotations

from typing import TYPE_CHECKING, Iterator, Sequence

from cluster.scheduling.jobs.streaks import DOUBT_S
from cluster.scheduling.rules.eligibility import FAILING
from cluster.scheduling.rules.pairing import Pairing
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
