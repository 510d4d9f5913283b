"""The ways in which a task with a workspace can run. Pure (D6).

The leader chooses one for each run (cluster/scheduling/rules/way_choice.py), and writes
it into the grant.
"""

from __future__ import annotations

from enum import Enum

from records.ended import CauseKind, classify
from records.needs import Needs
from records.record import Detail, Record, Run
from records.submitter import ANY, KEEP, MINE, NODE, REMOVE, Submitter

ADDED_BEFORE_2_0 = (
    "it was added before version 2.0, when a task did not remove your files. "
    "Add it again"
)


class Way(str, Enum):
    """Whose files and programs a run sees. The value is stored in its grant."""

    FULL = "full"  # the caller's, at their real paths
    LOCAL = "local"  # a view on the caller's own machine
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
    if submitter is None:
        return "it has no directory of its own"
    if submitter.is_nested:
        return "it was added inside a view"
    if needs.results != "*":
        return "it has --results" if needs.results else "it has --no-results"
    if submitter.removals == KEEP:
        return "it has --no-remove"
    if not (submitter.removals or (needs.workspace and needs.workspace.mirror)):
        return ADDED_BEFORE_2_0
    return ""


def is_exact(needs: Needs) -> bool:
    """Return whether a task's changes must arrive as a local bash would make them.

    For --no-send and the tasks of earlier formats, a delivery does what it can, and
    reports the rest.
    """
    return needs.submitter is not None and needs.submitter.removals in (REMOVE, KEEP)


def has_run_whole(needs: Needs, code: int, cause: str) -> bool:
    """Return whether a run's changes count as those of a success.

    They also do if a pool's task has ended well, and some of its calls have raised.
    """
    is_own = code == needs.own_failure and is_exact(needs)
    return not code or (is_own and classify(cause) is not CauseKind.LEFT_WRITING)


def removes_at_home(needs: Needs) -> bool:
    """Return whether a delivery removes the files that a task has removed.

    A task that brings only some of its results may have moved a file into another.
    """
    if needs.workspace is not None and needs.workspace.mirror:
        return True
    is_asked = needs.submitter is not None and needs.submitter.removals == REMOVE
    return is_asked and is_exact(needs) and needs.results == "*"


def has_whole_tree(needs: Needs, run: Run) -> bool:
    """Return whether a run's view collects its writes outside the directory too."""
    way = way_of(run.detail)
    submitter = needs.submitter
    if way is not Way.LOCAL or submitter is None:
        return way is Way.FULL
    is_as_it_is = not is_exact(needs) or asks_for_nodes_programs(needs, submitter)
    return not (is_as_it_is or run.is_sealed)  # The seal allows no such write.


def may_write_outside(run: Run) -> bool:
    """Return whether a run's result can have entries outside its directory."""
    return way_of(run.detail) in (Way.FULL, Way.LOCAL) and not run.is_untrusted


def disk_of_run(record: Record, run_key: str, lasting_id: str) -> int:
    """Return the bytes that a run needs on the disk of its node."""
    run = record.runs.get(run_key)
    if run is not None and run.is_direct:
        return record.needs.storage
    return record.needs.disk_on(lasting_id, run is not None and "way" in run.detail)


def way_of(grant: Detail) -> Way:
    """Return the way in which a run was to run."""
    return Way(grant.get("way", "plain"))
