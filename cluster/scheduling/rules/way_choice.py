"""Choosing the way in which a task runs on a worker. Pure (D6).

A worker uses the first that it can of a full view, a directory view and a plain
workspace. The caller's own machine needs no full view, and runs the task directly if
nothing else would give the local result. Whether another machine's way is good enough
is decided in way_rules.py.
"""

from __future__ import annotations

from cluster.scheduling.capacity import Worker
from cluster.scheduling.jobs.verdicts import (
    ANY_VIEW,
    COPY_AT_HOME,
    INDIRECT,
    full_view_on,
    views_on,
)
from records.compat import NamedTuple
from records.needs import Needs
from records.record import UNRESTRICTED, Restrictions
from records.submitter import Submitter
from records.ways import Way, asks_for_nodes_programs, obstacle_to_direct

UNLISTED = "the whole directory"


class WayChoice(NamedTuple):
    """A way, and why not a better one."""

    way: Way
    why: str = ""


DIRECT = WayChoice(Way.DIRECT)
# A pool's task takes its program from the copy, and then changes to the real directory.
FOR_DIRECT_CALLS = WayChoice(Way.PLAIN, "its calls run directly in your directory")
NO_VIEWS = WayChoice(Way.PLAIN)
CALLER_IS_AWAY = WayChoice(Way.PLAIN, "the machine that added it is not connected")
IS_NESTED = WayChoice(Way.PLAIN, "the task was added inside a view")


def choose_way(
    worker: Worker,
    needs: Needs,
    restrictions: Restrictions = UNRESTRICTED,
    is_served: bool = True,
) -> WayChoice:
    """Choose the way in which a task would run on a worker.

    `is_served` says that the caller is connected, or that the job's trace may suffice.
    """
    submitter = needs.submitter
    if submitter is None:
        return NO_VIEWS
    choice = _choose_indirect(worker, needs, submitter, restrictions, is_served)
    if worker.lasting_id != submitter.node or obstacle_to_direct(needs):
        return choice
    if INDIRECT in restrictions.avoided:
        return FOR_DIRECT_CALLS if submitter.is_pool else DIRECT
    if choice.way is not Way.PLAIN or submitter.is_pool:
        return choice
    lacked = lacked_by_copy(submitter, restrictions)
    if lacked:
        return WayChoice(Way.DIRECT, f"a copy would lack {lacked}")
    if submitter.outside and not asks_for_nodes_programs(needs, submitter):
        return WayChoice(Way.DIRECT, "it may write outside the directory")
    return choice


def lacked_by_copy(submitter: Submitter, restrictions: Restrictions) -> str:
    """Name what a task would miss in a plain workspace, where no dummy notices it."""
    if submitter.lacks_neighbours:
        return "your compiler with its headers"
    if COPY_AT_HOME in restrictions.avoided:
        return "the directory's own path"
    return submitter.above or (UNLISTED if submitter.is_unlisted else "")


def _choose_indirect(
    worker: Worker,
    needs: Needs,
    submitter: Submitter,
    restrictions: Restrictions,
    is_served: bool,
) -> WayChoice:
    if not submitter.serves_views:
        return NO_VIEWS
    if worker.viewless or not worker.is_trusted:
        return WayChoice(Way.PLAIN, worker.viewless or "it is borrowed")
    if not restrictions.avoided.isdisjoint((ANY_VIEW, views_on(worker.lasting_id))):
        return WayChoice(Way.PLAIN, "the job does not work in a view")
    if not is_served:
        return CALLER_IS_AWAY
    return _choose_view(worker, needs, submitter, restrictions)


def _choose_view(
    worker: Worker, needs: Needs, submitter: Submitter, restrictions: Restrictions
) -> WayChoice:
    # A nested task's directory may exist only in its parent's view, and a mount point
    # must not appear among the user's files.
    at_home = IS_NESTED if submitter.is_nested else WayChoice(Way.LOCAL)
    if submitter.is_plain_at_home:
        at_home = FOR_DIRECT_CALLS
    if worker.lasting_id == submitter.node:
        return at_home
    if asks_for_nodes_programs(needs, submitter):
        if submitter.is_plain_at_home and worker.site == submitter.site:
            return at_home
        return WayChoice(Way.DIRECTORY, "the task asks for the node's programs")
    if worker.site == submitter.site:
        return at_home
    if not submitter.has_architecture(worker.architecture):
        return WayChoice(Way.DIRECTORY, "it has another architecture")
    if full_view_on(worker.lasting_id) in restrictions.avoided:
        return WayChoice(Way.DIRECTORY, "the job's programs need a newer processor")
    return WayChoice(Way.FULL)
