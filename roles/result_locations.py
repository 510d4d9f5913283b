"""Tells a comrade's runs and ghosts where the results of earlier tasks are.

All tasks of a map ask the same, and get the same object. Nothing here unpacks the
record of an earlier task.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Sequence
from weakref import WeakKeyDictionary

from node.contents.manifest import NUMBER_MAX
from node.workspace.earlier_results import ResultLocation
from records.record import Home, Record

if TYPE_CHECKING:
    from cluster.contents.inheritance import Inheritance, InheritedResult
    from cluster.core import Core


class ResultLocator:
    """Finds the results of the tasks that a task runs after.

    It remembers an answer for as long as the core remembers the results behind it.
    """

    def __init__(self, core: Core) -> None:
        self._core = core
        self._answers: WeakKeyDictionary[
            Inheritance, tuple[object, Sequence[ResultLocation]]
        ] = WeakKeyDictionary()

    def is_behind(self, key: str) -> bool:
        """Return whether a running task is to receive results that are unknown here."""
        heir = self._core.queue.records.get(key)
        chains = self._core.chains
        return bool(heir and any(chains.is_behind(heir, run) for run in heir.living()))

    def locate(self, key: str) -> Sequence[ResultLocation]:
        """Return the results that a task receives. Raises OSError if it is unknown."""
        heir = self._core.queue.records.get(key)
        if heir is None:
            raise OSError("the task has been forgotten")
        earlier = self._core.handed_on(heir)
        due = self._core.deliveries.due_among(earlier.keys)
        workers = self._core.scheduler.by_lasting_id
        homes = {home: workers[home].node_id for home in earlier.homes & workers.keys()}
        question = due, heir.home, heir.added, homes
        answered, locations = self._answers.get(earlier, (None, ()))
        if question != answered:
            locations = [
                _locate(one, heir, one.key in due, homes.get(one.stays_at, one.worker))
                for one in earlier.results
            ]
            self._answers[earlier] = question, locations
        return locations


def _locate(
    result: InheritedResult, heir: Record, is_due: bool, holder: str
) -> ResultLocation:
    earlier_within = _subdirectory(result.home, heir.home)
    later_within = _subdirectory(heir.home, result.home)
    newer_from_ns = NUMBER_MAX
    if result.home.directory == heir.home.directory or earlier_within or later_within:
        # The run's end is by another machine's clock, so it may only make this later.
        ended = heir.added if result.ended is None else result.ended
        newer_from_ns = int(max(result.added, ended) * 1e9)
    size, digest = result.left
    return ResultLocation(
        key=result.key,
        run=result.run_key,
        worker=holder,
        size=size,
        digest=digest,
        newer_from_ns=newer_from_ns,
        earlier_within=earlier_within,
        later_within=later_within,
        is_untrusted=result.is_untrusted,
        is_due=is_due,
        may_write_outside=result.may_write_outside,
    )


def _subdirectory(inner: Home, outer: Home) -> str:
    """Return where one task was added within the directory of another, or ""."""
    above = outer.rstrip("/") + "/"
    return inner[len(above) :] if inner.startswith(above) else ""
