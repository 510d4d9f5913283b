"""The ways in which a task with a workspace can run. Pure (D6).

The leader chooses one for each run (cluster/scheduling/rules/way_choice.py), and writes
it into the grant.
"""

from __future__ import annotations

from enum import Enum

from records.needs import Needs
from records.record import Detail, Phase, Record, Run
from records.submitter import NODE, Submitter

# Why a node offers no views, although it can mount one as its own tasks' last resort.
NO_LISTENER = "it may not create a seccomp listener"


class Way(str, Enum):
    """Whose files and programs a run sees. The value is stored in its grant."""

    FULL = "full"  # the caller's, at their real paths
    LOCAL = "local"  # a directory view on the caller's own machine
    DIRECTORY = "directory"  # the caller's at its path; the rest is the node's
    PLAIN = "plain"  # a workspace, with dummies for what was not sent

    @property
    def has_callers_programs(self) -> bool:
        """Whether a run has them, whatever its node has installed."""
        return self is Way.FULL or self is Way.LOCAL

    @property
    def plainly(self) -> str:
        """What it means to a user who has read only the guide."""
        if self.has_callers_programs:
            return "with your programs and files"
        return "with your directory and the programs installed there"

    @property
    def shown(self) -> str:
        """What the reference calls it."""
        if self is Way.PLAIN:
            return "a plain workspace"
        return "a full view" if self is Way.FULL else "a directory view"


def asks_for_nodes_programs(needs: Needs, submitter: Submitter) -> bool:
    """Return whether a task is to use its node's programs, and not its caller's.

    Its options may ask for that, or it may need a program that its caller lacks.
    """
    if submitter.programs:
        return submitter.programs == NODE
    # A device needs the node's drivers.
    is_chosen = bool(needs.worker_conditions) and not submitter.is_pool
    return is_chosen or bool(needs.resources or submitter.foreign)


def may_write_outside(run: Run) -> bool:
    """Return whether a run's result can have entries outside its directory."""
    return way_of(run.detail) is Way.FULL and not run.is_untrusted


def direct_runs(record: Record) -> list[Run]:
    """Return the runs that may have written outside their directory at home.

    Unlike all other writes, these stay even if the run does not count.
    """
    submitter = record.needs.submitter
    if submitter is None or submitter.is_pool:
        return []
    if not (
        record.needs.targets or submitter.above or submitter.home or submitter.paths
    ):
        return []
    return [
        run
        for run in record.runs.values()
        if way_of(run.detail) is Way.LOCAL or run.detail.get("node") == record.adder
        if run.phase is not Phase.RETURNED or "at" in run.detail or "void" in run.detail
        if not run.is_sealed
    ]


def was_cut_off_at_home(record: Record) -> bool:
    """Return whether such a run may have left a partial result."""
    return any(run.phase in (Phase.LOST, Phase.RETURNED) for run in direct_runs(record))


def disk_of_run(record: Record, run_key: str, lasting_id: str) -> int:
    """Return the bytes that a run needs on the disk of its node."""
    run = record.runs.get(run_key)
    return record.needs.disk_on(lasting_id, run is not None and "way" in run.detail)


def way_of(grant: Detail) -> Way:
    """Return the way in which a run was to run."""
    return Way(grant.get("way", "plain"))
