"""The part that all ways share which give a run a pipe as its standard input."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Sequence

from node.running.interfaces import CollectedRun, FinishedRun, PreparedRun, RunWay


class GivenInput(ABC):
    """A run's way, with a pipe that is open from its start until its end."""

    def __init__(self, way: RunWay) -> None:
        self._way = way
        self.fetching_s = way.fetching_s

    @abstractmethod
    def _open(self) -> int:
        """Make the pipe, and return the end from which the task reads."""

    @abstractmethod
    def _close(self) -> None:
        """Close the pipe, if it is open."""

    async def prepare(self) -> PreparedRun:
        """Prepare the way, and open the pipe."""
        task = await self._way.prepare()
        return task._replace(stdin=self._open())

    def drain(self) -> None:
        """Have the way report what the run has lacked."""
        self._way.drain()

    async def collect(self, runs: Sequence[FinishedRun]) -> Sequence[CollectedRun]:
        """Close the pipe, and have the way keep the results."""
        self._close()
        return await self._way.collect(runs)

    def discard(self) -> None:
        """Close the pipe, and have the way remove what it has placed."""
        self._close()
        self._way.discard()
