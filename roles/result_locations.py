"""Tells a comrade's runs and ghosts where the results of earlier tasks are.

All tasks of a map ask the same, and get the same object. Nothing here unpacks the
record of an earlier task.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Sequence
from weakref import WeakKeyDictionary

from node.workspace.earlier_results import ResultLocation
from records.record import Home, Record

if TYPE_CHECKING:
    from cluster.contents.inheritance import Inheritance, InheritedResult
    from cluster.core import Core


class ResultLocator:
    """Remembers an answer for as long as the core remembers the results behind it."""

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
        question = due, heir.home, heir.added
        answered, locations = self._answers.get(earlier, (None, ()))
        if question != answered:
            locations = [_locate(one, heir, one.key in due) for one in earlier.results]
            self._answers[earlier] = question, locations
        return locations


def _locate(result: InheritedResult, heir: Record, is_due: bool) -> ResultLocation:
    within = (
        _subdirectory(result.home, heir.home),
        _subdirectory(heir.home, result.home),
    )
    newer_ns = 0, 0
    if result.home.directory == heir.home.directory or any(within):
        # The run's end is by another machine's clock, so it may only narrow the span.
        ended = heir.added if result.ended is None else result.ended
        newer_ns = int(max(result.added, ended) * 1e9), int(heir.added * 1e9)
    run = result.key, result.run_key, result.worker
    flags = result.is_untrusted, is_due, result.may_write_outside
    return ResultLocation(*run, *result.left, *newer_ns, *within, *flags)


def _subdirectory(inner: Home, outer: Home) -> str:
    """Return where one task was added within the directory of another, or ""."""
    above = outer.rstrip("/") + "/"
    return inner[len(above) :] if inner.startswith(above) else ""
