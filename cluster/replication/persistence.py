"""What this node's disk lacks, and when it is written. Pure (D6).

Changed tasks collect in `dirty` and are written in batches. A write that somebody waits
for starts at once. Writes finish in the order in which they began.
"""

from __future__ import annotations

import json
from itertools import islice
from typing import Callable, Iterable, Mapping

from cluster.effects import Rows
from cluster.owner import NEVER, Owner
from records.checks import canonical
from records.compat import NamedTuple, Protocol
from taskqueue import Queue

BATCH_S = 0.05  # changes that nobody waits for collect this long
ALONE_S = 0.01  # ... on a lone node, where only the disk knows of its runs after a kill
FIRST_WRITES = 30  # until then a lone node starts only runs that its disk knows of
RETRY_S = 2.0  # after a failed write
STUCK_S = 1.9  # a disk that owes an answer this long hangs; a busy one takes 0.1 s ...
BYTES_PER_S = 400e3  # ... after it had time to write at this rate: a poor USB stick
ROWS_PER_WRITE = 1000  # a few ms to encode
PURGED = "purged/"  # the prefix of meta entries that hold a writer's intervals

OnWritten = Callable[[str], object]  # receives an error, or ''


class DiskOwner(Owner, Protocol):
    """A node that has a disk."""

    def persist(self, number: int, rows: Rows, meta: Mapping[str, str]) -> None:
        """Have rows written; the outcome goes to `on_written`."""

    def on_stuck(self, is_stuck: bool) -> None:
        """Learn that the disk has begun to hang, or has answered."""


class Write(NamedTuple):
    """A write that has not been answered yet."""

    began: float
    rows: Rows
    then: OnWritten
    purged_before: int  # the changes of Queue.purged that the disk had before it


class Persistence:
    """The copy of the queue on this node's disk."""

    def __init__(self, queue: Queue, owner: DiskOwner) -> None:
        self.dirty: dict[str, None] = {}  # tasks whose rows are out of date
        self.error = ""  # of the last write
        self.is_stuck = False
        self._queue = queue
        self._owner = owner
        self._writes = self._failures = 0
        self._under_way: dict[int, Write] = {}  # by number, oldest first
        self._purged = 0  # the changes of Queue.purged that the disk has
        self._batch_at = 0.0  # when the next batch may start; NEVER: one is under way
        self._entries: dict[str, str] = {}  # meta for the next write
        self._size = 0  # bytes of the largest write since the disk was last idle

    def load(self, rows: Iterable[str], meta: Mapping[str, str]) -> None:
        """Fill the queue from the disk: records as JSON texts, and the meta."""
        for name, value in meta.items():
            if name.startswith(PURGED):
                self._queue.cover({name[len(PURGED) :]: json.loads(value)})
        self._queue.load(rows)
        self.dirty.clear()
        self._purged = self._queue.purged.changes

    def write(self, rows: Rows, then: OnWritten, size: int) -> None:
        """Write rows that have about `size` bytes in all."""
        size += 100 * len(rows)
        self._size = max(size, self._size) if self._under_way else size
        self._writes += 1
        self._under_way[self._writes] = Write(self._owner.now, rows, then, self._purged)
        # A purge must be on disk no later than the removal of its rows.
        purged = self._queue.purged
        meta = self._entries
        self._entries = {}
        if self._purged < purged.changes:
            for _, writer in purged.since(self._purged):
                meta[PURGED + writer] = canonical(purged.intervals[writer])
        self._purged = purged.changes
        self._owner.persist(self._writes, rows, meta)

    def note(self, name: str, value: str) -> None:
        """Store a meta entry with the next batch. It is dropped if that fails."""
        self._entries[name] = value

    def save(self, keys: Iterable[str], then: OnWritten) -> None:
        """Write tasks as they are now, and drop the rows of those that are gone."""
        records = self._queue.records
        rows = {key: records.text(key) if key in records else "" for key in keys}
        for key in rows:
            self.dirty.pop(key, None)
        self.write(rows, then, sum(map(len, rows.values())))

    def sync(self, then: OnWritten) -> None:
        """Call `then` once everything known now is on disk, or has failed to be."""
        failures = self._failures

        def on_written(error: str) -> None:
            if not error and self._failures != failures:
                error = "a write before it failed"
            then(error)

        self.save(self.dirty, on_written)

    def on_written(self, number: int, error: str) -> None:
        """Receive the outcome of a write; rows that failed become dirty again."""
        write = self._under_way.pop(number)
        self.error = error
        if error:
            self.dirty.update(dict.fromkeys(write.rows))
            self._purged = min(self._purged, write.purged_before)
            self._failures += 1
        write.then(error)
        if self._is_behind() or self.is_stuck:
            self._owner.turn_by(self._owner.now)

    def flush(self, is_alone: Callable[[], bool]) -> None:
        """Start the next batch if it is due, and notice a disk that hangs."""
        if self._is_behind() and self._owner.is_due(self._batch_at):
            self._batch_at = NEVER
            batch = islice(self.dirty, ROWS_PER_WRITE)
            self.save(batch, lambda error: self._pause(error, is_alone()))
        oldest = next(iter(self._under_way.values()), None)
        is_stuck = oldest is not None and self.is_late(oldest.began)
        if is_stuck != self.is_stuck:
            self.is_stuck = is_stuck
            self._owner.on_stuck(is_stuck)

    def _pause(self, error: str, is_alone: bool) -> None:
        if error:
            pause = RETRY_S
        elif is_alone:
            pause = 0.0 if self.is_new() else ALONE_S
        else:
            pause = BATCH_S
        self._batch_at = self._owner.now + pause

    def _is_behind(self) -> bool:
        has_purged = self._purged < self._queue.purged.changes
        return bool(self.dirty or self._entries) or has_purged

    def is_clean(self) -> bool:
        """Return whether the disk has everything."""
        return not (self._is_behind() or self._under_way)

    def is_new(self) -> bool:
        """Return whether this process has made only a few writes so far."""
        return self._writes < FIRST_WRITES

    def is_late(self, began: float) -> bool:
        """Return whether the disk should have answered a write that began then."""
        return self._owner.is_due(began + STUCK_S + self._size / BYTES_PER_S)
