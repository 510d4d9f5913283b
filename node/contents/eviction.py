"""Making room on the disk of a content store. Its methods may block.

Contents are evicted in this order: outputs that have been printed here, then inputs,
delivered results and other outputs, each in the order of their last use. The first kind
goes early, since the user's file takes the same space again (D23). Outputs that a
command has yet to print are left to output_store.py.

What is in use (content_use.py) always stays. So does everything while something in the
state directory is set aside as damaged, since that may name any content.
"""

from __future__ import annotations

import os
import time
from typing import Callable

from node.contents.content_use import ContentUse
from node.loop import clock
from records.compat import Protocol

FREE_BYTES = 64 << 20  # eviction tries to keep this much of the disk free, for tasks
RESERVED_BYTES = 12 << 20  # the journal calls the disk full at 8 MiB
UNREAD_S = 60.0  # an output this young may not have been shown to its user yet


class EvictingStore(Protocol):
    """What eviction needs of a ContentStore."""

    folder: str
    held: dict[str, int]
    is_frozen: Callable[[], bool]

    def available(self) -> int: ...

    def spare_reserve(self) -> int: ...

    def last_use(self, digest: str) -> float: ...

    def drop_to_outline(self, digest: str, unused_since: float) -> None: ...


class Eviction:
    """Frees space in a store and the caches beside it, and says how much it could."""

    def __init__(self, store: EvictingStore, use: ContentUse) -> None:
        self._store = store
        self._use = use
        self.lost_outputs = 0  # how many were evicted, for the doctor
        self.removed_bytes = 0  # of all contents that have left the store, in any way
        # Set by the owners of the caches, and called in threads.
        self.make_more_room: Callable[[int, float], None] = lambda size, age_s: None
        self.shed_cache: Callable[[int], None] = lambda size: None  # that of views
        self.shed_packed: Callable[[], None] = lambda: None  # see packed_copies.py
        self.archived_bytes: Callable[[], int] = int  # what that could free

    def make_room(self, size: int, age_s: float = UNREAD_S) -> None:
        """Evict contents until so many bytes are free, as far as that is possible.

        An output younger than `age_s` stays.
        """
        if self._store.available() >= size:
            return
        self.shed_packed()
        self.shed_cache(size)
        if not self.stored_bytes() or self._store.is_frozen():
            return
        began = clock()
        self.evict(self._unneeded(), size, age_s, began)
        if self._store.available() < size:
            self.make_more_room(size, age_s)

    def evict_printed(self) -> None:
        """Evict printed outputs, as far as they take the room of `spare_reserve`."""
        size = self._store.spare_reserve()
        if self._store.available() < size and not self._store.is_frozen():
            began = clock()
            self.evict(self._use.unneeded(self._use.printed.copy()), size, 0.0, began)

    def evict(self, digests: set[str], size: int, age_s: float, began: float) -> None:
        """Do `make_room` with these contents, unless used since `began`."""
        ranked = sorted(
            (
                digest in self._use.unseen,
                digest not in self._use.printed,
                digest in self._use.produced,
                self._store.last_use(digest),
                digest,
            )
            for digest in digests
            if digest in self._store.held
        )
        for is_output, _, _, used_at, digest in ranked:
            if self._store.available() >= size:
                break
            is_young = is_output and abs(time.time() - used_at) < age_s
            if not is_young and self._use.may_evict(digest):
                self._store.drop_to_outline(digest, began)
                self.lost_outputs += is_output and digest not in self._store.held

    def reclaimable_bytes(self, directory: str) -> int:
        """Return how much more would be free in a directory after all evictions."""
        archived = self.archived_bytes()
        is_useful = (self._store.held or archived) and self.shares_disk_with(directory)
        if not is_useful or self._store.is_frozen():
            return 0
        size = sum(
            self._store.held.get(d, 0)
            for d in self._unneeded()
            if self._use.may_evict(d)
        )
        return size if not archived or self._use.unread() else size + archived

    def lacks(self, size: int) -> int:
        """Return by how much so many more bytes would not fit, after all evictions."""
        lacking = size + RESERVED_BYTES - self._store.available()
        return (
            max(lacking - self.reclaimable_bytes(self._store.folder), 0)
            if lacking > 0
            else 0
        )

    def shares_disk_with(self, directory: str) -> bool:
        """Return whether evictions free space in that directory."""
        return os.stat(directory).st_dev == os.stat(self._store.folder).st_dev

    def stored_bytes(self) -> int:
        """Return the size of all contents and archived outputs together."""
        return sum(self._store.held.copy().values()) + self.archived_bytes()

    def _unneeded(self) -> set[str]:
        return self._use.unneeded(set(self._store.held))
