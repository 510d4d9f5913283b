"""Which tasks of a job have failed, and when it ended, with few records unpacked."""

from __future__ import annotations

from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary

from commands.port.call import Call
from commands.tasks import get_queue
from records.record import Record, State

if TYPE_CHECKING:
    from cluster.core import Core

# A finished job's label -> its number of records, which a retry changes, and its end.
_ends: WeakKeyDictionary[Core, dict[str, tuple[int, float]]] = WeakKeyDictionary()


class Outcomes:
    """A snapshot of how the tasks in the queue have ended."""

    def __init__(self, call: Call, undelivered: list[Record]) -> None:
        queue = call.core.queue
        heads = list(queue.records.heads())
        self._call = call
        self._labels = queue.labels
        self._ages = {key: order for order, key, _ in heads}
        self._failed = {key for _, key, state in heads if state is State.FAILED}
        self._failed.update(record.key for record in undelivered)
        self._failed.difference_update(get_queue.superseded(call.core, self._ages))
        self._ends = _ends.setdefault(call.core, {})
        for cleaned in self._ends.keys() - queue.labels.keys():
            del self._ends[cleaned]

    @classmethod
    async def read(cls, call: Call) -> Outcomes:
        """Take the snapshot."""
        return cls(call, await get_queue.load_undelivered(call))

    def keys(self, label: str) -> list[str]:
        """Return a job's tasks, oldest first. A restart shuffles the queue's list."""
        keys = filter(self._ages.__contains__, self._labels.get(label, ()))
        return sorted(keys, key=self._ages.__getitem__)

    def failed_keys(self, label: str) -> list[str]:
        """Return a job's tasks that failed or were not delivered, and have no retry."""
        return [key for key in self._labels.get(label, ()) if key in self._failed]

    async def end(self, label: str) -> float:
        """Return when a finished job's last run ended, or else when it was added."""
        size, end = self._ends.get(label, (0, 0.0))
        if size != len(self._labels.get(label, ())):
            keys = self._labels.get(label, [])
            end = max(map(self._call.core.queue.records.ended_at, keys), default=0.0)
            self._ends[label] = len(keys), end
            await self._call.checkpoint()
        return end
