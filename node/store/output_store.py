"""How long a node keeps what tasks printed, and what happens when its disk fills up.

A small output begins in the queue's database, and later moves to the archive. A ghost
drops it instead, since its clairvoyant has a copy, until it has run a task of its own
user (D26). A large output is a content. An output is *unread* while a command at this
comrade has yet to print it (awaited_outputs.py).

As the free space shrinks, this happens in turn:

1. Below FREE_BYTES, contents are evicted (eviction.py), but no unread output.
2. Below TIGHT_BYTES, the oldest small outputs go, but no unread one. They also go
   whenever the archive takes more than half of the space that it could have.
3. If unread outputs still fill the disk, the node starts no task until they are read.
4. Below LAST_BYTES, unread outputs go too, so that the queue can still be written.
   That takes tasks that were already running, or that run on other nodes.
"""

from __future__ import annotations

import errno
import os
from typing import Callable

from node.contents.content_store import ContentStore
from node.contents.eviction import FREE_BYTES
from node.disk import free_bytes
from node.futures import NEVER, spawn
from node.loop import Loop, clock
from node.state.archive import Archive
from node.state.writer import BALLAST_BYTES, DatabaseWriter, Surplus
from records.units import format_size

TIGHT_BYTES = 40 << 20
LAST_BYTES = 16 << 20
ARCHIVE_BYTES_MIN = 64 << 20  # up to this size, it may take more than half
CROWDING_BYTES = 4 << 20  # fewer unread bytes are not what fills a disk
CROWDED = f"{os.strerror(errno.ENOSPC)}, until a command has printed its tasks' output"


class Outputs:
    """One node's archive, and the rules above."""

    def __init__(
        self, home: str, loop: Loop, journal: DatabaseWriter, contents: ContentStore
    ) -> None:
        self.archive = Archive(home)
        self.archive.measure()
        # Set by the owner, and called in threads.
        self.is_worker_needed: Callable[[], bool] = lambda: False
        self._home = home
        self._loop = loop
        self._journal = journal
        self._contents = contents
        self._is_moving = False
        journal.on_many_outputs = self._start_moving
        contents.eviction.make_more_room = self._make_room
        contents.eviction.archived_bytes = lambda: self.archive.size

    # --- moving to the archive --------------------------------------------------------

    def _start_moving(self) -> None:
        if not self._is_moving:
            spawn(self._move())

    async def _move(self) -> None:
        journal = self._journal
        self._is_moving = True
        try:
            while True:
                surplus = await journal.thread.submit(journal.surplus_outputs)
                if surplus is None:
                    return
                is_kept = await self._loop.in_thread(self._archive, surplus)
                if not (is_kept or surplus.must_go):
                    return
                if not await journal.thread.submit(journal.remove_outputs, surplus):
                    return
                self._contents.eviction.lost_outputs += (
                    0 if is_kept else len(surplus.rows)
                )
        finally:
            self._is_moving = False

    def _archive(self, surplus: Surplus) -> bool:
        """In a thread: take outputs from the journal, if room can be made for them."""
        contents = self._contents
        if contents.use.is_ghosts and not self.archive.size:
            return True
        size = sum(len(data) for _, data in surplus.rows)
        try:
            contents.eviction.make_room(FREE_BYTES)
            self._leave_half()
            has_room = free_bytes(self._home) >= size + 2 * BALLAST_BYTES
        except OSError:  # The journal reports a disk that fails.
            return False
        return has_room and self.archive.put(surplus.rows)

    def _leave_half(self) -> None:
        contents = self._contents
        size = self.archive.size
        half = max((size + free_bytes(self._home)) // 2, ARCHIVE_BYTES_MIN)
        if size > half and not contents.is_frozen():
            kept = contents.use.needed(contents.held.copy()) | contents.use.unread()
            contents.eviction.lost_outputs += self.archive.shed(size - half, kept)

    # --- a disk that fills up ---------------------------------------------------------

    def _make_room(self, size: int, age_s: float) -> None:
        """In a thread: go on where the eviction of contents has not freed enough."""
        if age_s == NEVER:
            return
        contents = self._contents
        began = clock()
        needed = contents.use.needed(contents.held.copy())
        unread = contents.use.unread()
        wanted = max(min(size, TIGHT_BYTES), size - (FREE_BYTES - TIGHT_BYTES))
        self._shed(wanted, needed | unread)
        if unread:
            contents.eviction.evict(
                unread - needed, min(size, LAST_BYTES), age_s, began
            )
            self._shed(min(size, LAST_BYTES), needed)

    def _shed(self, wanted: int, kept: set[str]) -> None:
        lacking = wanted - free_bytes(self._home)
        self._contents.eviction.lost_outputs += self.archive.shed(lacking, kept)

    def check_room(self) -> None:
        """In a thread: raise OSError if another task could displace unread outputs.

        A command that waits for a task to start would wait for ever, so it lifts this.
        """
        if free_bytes(self._home) >= TIGHT_BYTES:
            return
        unread = self._contents.use.unread()
        held = self._contents.held
        size = self.archive.size + sum(held.get(digest, 0) for digest in unread)
        if unread and size >= CROWDING_BYTES and not self.is_worker_needed():
            raise OSError(CROWDED)

    def problems(self, free: int) -> list[tuple[str, str]]:
        """Tell the doctor about dropped outputs, for as long as space is short."""
        if free >= 2 * max(FREE_BYTES, self.archive.size):
            self._contents.eviction.lost_outputs = 0
        count = self._contents.eviction.lost_outputs
        if not count:
            return []
        what = (
            f"it has dropped {count} of the tasks' outputs, because the disk of "
            f"{self._home} is short of space: {format_size(free)} is free"
        )
        return [(what, "free some space there, or run: leoronic_clean")]
