"""What to install on a machine, so that it can take a task with its own programs."""

from __future__ import annotations

from typing import TYPE_CHECKING, Iterator

from cluster.scheduling.rules.eligibility import (
    CONDITIONS,
    HOME_ONLY,
    OTHER_PROGRAMS,
    unmet,
)
from cluster.scheduling.rules.pairing import Pairing
from commands.port.wording import listed
from records.record import Record
from records.submitter import PROGRAM, split_requirement

if TYPE_CHECKING:
    from cluster.core import Core

LINES_MAX = 2


def advice(core: Core, record: Record) -> Iterator[str]:
    """Yield a line for the machines that lack the same programs."""
    machines: dict[str, list[str]] = {}
    for worker in core.scheduler.workers.values():
        if worker.is_permanent:
            programs = _missing(Pairing(core.scheduler, worker, record, core.now))
            if programs:
                machines.setdefault(listed(programs), []).append(worker.name)
    for names, group in list(machines.items())[:LINES_MAX]:
        yield f"to use {listed(sorted(group), 3)}, install {names} there"


def _missing(pairing: Pairing) -> list[str]:
    """Return the programs that a machine lacks, or none if they would not suffice."""
    requirements = list(map(split_requirement, unmet(pairing)))
    if not pairing.passes((CONDITIONS, HOME_ONLY, OTHER_PROGRAMS)) or any(
        kind != PROGRAM for kind, _ in requirements
    ):
        return []
    return [name for _, name in requirements]
