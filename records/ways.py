"""The ways in which a task with a workspace can run. Pure (D6).

The leader chooses one for each run (cluster/scheduling/rules/way_choice.py), and writes
it into the grant.
"""

from __future__ import annotations

from enum import Enum

from records.needs import Needs
from records.record import Detail, Phase, Record, Run
from records.submitter import ANY, MINE, NODE, Submitter

ADDED_BEFORE_2_0 = (
    "it was added before version 2.0, when a task did not remove your files. "
    "Add it again"
)


class Way(str, Enum):
    """Whose files and programs a run sees. The value is stored in its grant."""

    FULL = "full"  # the caller's, at their real paths
    LOCAL = "local"  # a directory view on the caller's own machine
    DIRECTORY = "directory"  # the caller's at its path; the rest is the node's
    PLAIN = "plain"  # a copy: a workspace, with dummies for what was not sent
    DIRECT = "direct"  # the real directory on the caller's own machine

    @property
    def has_callers_programs(self) -> bool:
        """Whether a run has them, whatever its node has installed."""
        return self is not Way.PLAIN and self is not Way.DIRECTORY

    @property
    def plainly(self) -> str:
        """What it means to a user who has read only the guide."""
        if self is Way.DIRECT:
            return "directly in your directory"
        if self.has_callers_programs:
            return "with your programs and files"
        return "with your directory and the programs installed there"

    @property
    def shown(self) -> str:
        """What the reference calls it."""
        if self is Way.DIRECT:
            return "the real directory"
        if self is Way.PLAIN:
            return "a plain workspace"
        return "a full view" if self is Way.FULL else "a directory view"


def asks_for_nodes_programs(needs: Needs, submitter: Submitter) -> bool:
    """Return whether a task is to use its node's programs, and not its caller's.

    Its options may ask for that, or it may need a program that its caller lacks.
    """
    if submitter.programs in (MINE, NODE):
        return submitter.programs == NODE
    # A device needs the node's drivers.
    is_chosen = bool(needs.worker_conditions) and not submitter.is_pool
    return is_chosen or bool(needs.resources or submitter.foreign)


def needs_callers_programs(needs: Needs, submitter: Submitter) -> bool:
    """Return whether no other programs will do for a task, unless it is released."""
    return submitter.programs != ANY and not asks_for_nodes_programs(needs, submitter)


def obstacle_to_direct(needs: Needs) -> str:
    """Say why a task must not run in the real directory, or return ''."""
    submitter = needs.submitter
    if submitter is None or submitter.is_pool:
        return "it has no directory of its own"
    if submitter.is_nested:
        return "it was added inside a view"
    if needs.results != "*":
        return "it has --results" if needs.results else "it has --no-results"
    if not (submitter.may_remove or (needs.workspace and needs.workspace.mirror)):
        return ADDED_BEFORE_2_0
    return ""


def may_write_outside(run: Run) -> bool:
    """Return whether a run's result can have entries outside its directory."""
    return way_of(run.detail) is Way.FULL and not run.is_untrusted


def runs_writing_outside(record: Record) -> list[Run]:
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
        if not (run.is_sealed or run.is_direct)
    ]


def was_cut_off_at_home(record: Record) -> bool:
    """Return whether such a run may have left a partial result."""
    return any(
        run.phase in (Phase.LOST, Phase.RETURNED)
        for run in runs_writing_outside(record)
    )


def disk_of_run(record: Record, run_key: str, lasting_id: str) -> int:
    """Return the bytes that a run needs on the disk of its node."""
    run = record.runs.get(run_key)
    if run is not None and run.is_direct:
        return record.needs.storage
    return record.needs.disk_on(lasting_id, run is not None and "way" in run.detail)


def way_of(grant: Detail) -> Way:
    """Return the way in which a run was to run."""
    return Way(grant.get("way", "plain"))
