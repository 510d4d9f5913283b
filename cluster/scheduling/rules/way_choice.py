"""Choosing the way in which a task runs on a worker. Pure (D6).

A worker uses the first that it can of a full view, a directory view and a plain
workspace. The caller's own machine needs no full view. Whether that way is good enough
for the task is decided in fallbacks.py.
"""

from __future__ import annotations

from cluster.scheduling.capacity import Worker
from cluster.scheduling.jobs.verdicts import ANY_VIEW, ELSEWHERE, full_view_on, views_on
from records.compat import NamedTuple
from records.needs import Needs
from records.record import UNRESTRICTED, Checking, Restrictions
from records.submitter import Submitter
from records.ways import NO_LISTENER, Way, asks_for_nodes_programs


class WayChoice(NamedTuple):
    """A way, and why not a better one."""

    way: Way
    why: str = ""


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
    if submitter is None or not submitter.serves_views:
        return NO_VIEWS
    lacks_view = worker.viewless and not has_unguarded_view(worker, submitter)
    if lacks_view or not worker.is_trusted:
        return WayChoice(Way.PLAIN, worker.viewless or "it is borrowed")
    is_checking_view = (
        restrictions.check is Checking.DUE and ELSEWHERE in restrictions.doubted
    )
    is_checking_view &= not submitter.lacks_neighbours
    blames = ANY_VIEW, views_on(worker.lasting_id)
    if is_checking_view or not restrictions.avoided.isdisjoint(blames):
        return WayChoice(Way.PLAIN, "the job does not work in a view")
    if not is_served:
        return CALLER_IS_AWAY
    return _choose_view(worker, needs, submitter, restrictions)


def has_unguarded_view(worker: Worker, submitter: Submitter) -> bool:
    """Return whether a task gets a view in which no refused rename is noticed.

    That is done only on its own machine, where a plain workspace would lack files.
    """
    is_at_home = worker.lasting_id == submitter.node
    lacks_files = bool(submitter.above) or submitter.is_unlisted
    return worker.viewless == NO_LISTENER and is_at_home and lacks_files


def _choose_view(
    worker: Worker, needs: Needs, submitter: Submitter, restrictions: Restrictions
) -> WayChoice:
    # A nested task's directory may exist only in its parent's view, and a mount point
    # must not appear among the user's files.
    at_home = IS_NESTED if submitter.is_nested else WayChoice(Way.LOCAL)
    if submitter.is_plain_at_home:
        at_home = WayChoice(Way.PLAIN, "its calls need no view on their own machine")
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
