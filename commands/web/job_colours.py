"""Which of the page's colours each job has.

A hash of the name would give two running jobs the same colour, and a position in a list
would change with the list. So the node that answers the page remembers its choices:

1. A new job takes the colour with the fewest unfinished jobs, and among those the one
   that has been unused for longest.
2. A job keeps its colour until it is cleaned, unless it begins to run beside another
   job of that colour. That takes a retry, a reused name, or more jobs than colours.
"""

from __future__ import annotations

import time
from collections import Counter
from typing import TYPE_CHECKING, Iterable, Mapping
from weakref import WeakKeyDictionary

from commands.port.call import Call
from records.record import Label

if TYPE_CHECKING:
    from cluster.core import Core

COLOURS = 10  # --job-0 and so on in page.css; more could not be told apart


class Palette:
    """The colours of the jobs, by name. Pure."""

    def __init__(self) -> None:
        self.colours: dict[str, int] = {}
        self._used_until = [0.0] * COLOURS
        self._running: set[str] = set()

    def update(
        self, ends: Mapping[str, float], unfinished: set[str], running: set[str]
    ) -> None:
        """Colour all jobs. `ends` says when each was last active, oldest job first."""
        self.colours = {job: c for job, c in self.colours.items() if job in ends}
        load = Counter(c for job, c in self.colours.items() if job in unfinished)

        def best(colours: Iterable[int]) -> int:
            return min(colours, key=lambda c: (load[c], self._used_until[c]))

        for job, end in ends.items():
            if job not in self.colours:
                self.colours[job] = best(range(COLOURS))
                load[self.colours[job]] += job in unfinished
            colour = self.colours[job]
            self._used_until[colour] = max(self._used_until[colour], end)

        free = set(range(COLOURS)) - {self.colours[job] for job in running}
        taken = {self.colours[job] for job in running & self._running}
        for job in sorted(running - self._running):
            if self.colours[job] in taken and free:
                self.colours[job] = best(free)
                free.remove(self.colours[job])
            taken.add(self.colours[job])
        self._running = running


_palettes: WeakKeyDictionary[Core, Palette] = WeakKeyDictionary()


async def update(call: Call) -> None:
    """Give a colour to each job that has none yet."""
    queue = call.core.queue
    palette = _palettes.setdefault(call.core, Palette())
    ends = {}
    ages = {}
    for job in [job for job in queue.jobs if job not in palette.colours]:
        if job in queue.jobs:
            last = queue.records[queue.labels[queue.jobs[job][-1]][-1]]
            ends[job], ages[job] = last.ended_at(), last.order
        await call.checkpoint()
    jobs = call.core.scheduler.jobs
    unfinished = {Label(label).name for label, _, _ in jobs.open if label}
    running = {record.label.name for record in jobs.running() if record.label}
    ends.update(dict.fromkeys(unfinished, time.time()))
    oldest_first = sorted(queue.jobs, key=lambda job: ages.get(job, 0))
    ends = {job: ends.get(job, 0.0) for job in oldest_first}
    palette.update(ends, unfinished, running)


def colour_of(call: Call, job: str) -> int | None:
    """Return a job's colour as of the last `update`, or None for an unknown job."""
    return _palettes[call.core].colours.get(job)
