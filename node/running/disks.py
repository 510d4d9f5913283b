"""Watching the disks that tasks need: the working directory and the state directory.

No run starts without an inspection from the last second, so a broken disk requeues
tasks instead of failing them. Inspections run in a thread, because a disk can hang.
"""

from __future__ import annotations

import errno
import os
import re
from typing import Callable

from node.contents.eviction import FREE_BYTES
from node.disk import free_bytes
from node.futures import NEVER, Event, spawn
from node.kernel import resources
from node.loop import Loop, clock
from records.compat import NamedTuple, Protocol

ANSWER_S = 3.0  # an inspection that stands still for half of this is hanging
MOVING_S = 10.0  # ... and so is one that moves, but takes this much longer
FRESH_S = 1.0  # an inspection is trusted this long
AGAIN_S = 5.0  # between two inspections of a disk that fails, or is being printed to
PROBE_BYTES = 4096
STALE_BYTES = 2 << 20  # of new outputs; then an inspection is trusted no longer
FETCHED_S = 60.0  # a newer result may still be on its way home, and is not evicted
CROWDING_BYTES = 4 << 20  # less in the store is not what a task lacked

HANGS = "a disk doesn't answer"
FULL = os.strerror(errno.ENOSPC), os.strerror(errno.EDQUOT)


class Inspection(NamedTuple):
    """What an inspection found. Sizes are in bytes."""

    free_memory: int = 0
    free_disk: int = 0  # including what the store could evict
    reclaimable: int = 0
    oom_kills: int = 0
    memory: int = 0
    free_state: int | None = None  # if the state directory is on another disk


class Evictor(Protocol):
    """Frees the room of finished tasks' files when it is needed; see eviction.py."""

    removed_bytes: int

    def make_room(self, size: int, age_s: float) -> object: ...
    def reclaimable_bytes(self, directory: str) -> int: ...
    def shares_disk_with(self, directory: str) -> bool: ...
    def stored_bytes(self) -> int: ...


def describe(error: BaseException | str) -> str:
    """Return an error's message without its number."""
    return re.sub(r"^\[Errno \d+\] ", "", str(error))


class DiskWatch:
    """Knows whether tasks can run here, and how much room there is.

    `directory` is the working directory, and `work` is where tasks write. `on_trouble`
    is called with the reason when that changes; "" means all is well.
    """

    def __init__(
        self,
        loop: Loop,
        directory: str,
        work: str,
        state: str,
        store: Evictor,
        on_trouble: Callable[[str], None],
    ) -> None:
        self.trouble = ""
        self.latest = Inspection()
        # Called in the thread; it raises OSError if the store has no room for a task.
        self.check_room: Callable[[], None] = lambda: None
        self._printed_bytes = 0  # since the last inspection began
        self._loop = loop
        self._on_trouble = on_trouble
        self._directory = directory
        self._work = work
        self._state = state
        self._store = store
        self._thread = loop.thread()
        self._inspected = Event(loop.timers)
        self._inspected_at = self._counted_at = -NEVER
        self._is_inspecting = self._has_returned = False
        self._cpu_s = -1.0  # of the thread, at the last look
        self._give_up_at = NEVER
        self._was_read_only: dict[str, bool] = {}  # by directory, the first time

    @property
    def is_broken(self) -> bool:
        """Whether there is trouble other than a full disk."""
        return bool(self.trouble) and not any(full in self.trouble for full in FULL)

    async def refresh(self) -> None:
        """Wait until `trouble` and `latest` are at most a second old."""
        if clock() >= self._inspected_at + FRESH_S and self.trouble != HANGS:
            self._start()
            await self._inspected.wait()

    async def make_room(self, size: int) -> None:
        """Evict stored files, if a task that needs this many bytes is short of room."""
        latest = self.latest
        wanted = size + FREE_BYTES
        if latest.reclaimable and latest.free_disk - latest.reclaimable < wanted:
            await self._thread.submit(self._store.make_room, wanted, 0.0)
            self._inspected_at = self._counted_at = -NEVER

    async def yield_room(self, own_bytes: int, removed_before: int) -> bool:
        """After a task ran out of room: evict, and return if the store is to blame.

        `own_bytes` of the store are that task's inputs. What has left the store since
        the task began counts too: its `removed_bytes` were `removed_before` then.
        """

        def evict() -> bool:
            store = self._store
            size = store.stored_bytes() + store.removed_bytes - removed_before
            is_large = size >= own_bytes + CROWDING_BYTES
            if not (is_large and store.shares_disk_with(self._work)):
                return False
            store.make_room(free_bytes(self._work) + store.stored_bytes(), FETCHED_S)
            return True

        try:
            return await self._thread.submit(evict)
        except OSError:
            return False
        finally:
            self._inspected_at = self._counted_at = -NEVER

    def expire(self) -> None:
        """Make the next `refresh` inspect again."""
        self._inspected_at = -NEVER

    def on_printed(self, size: int) -> None:
        """Count the outputs of a run that has ended."""
        self._printed_bytes += size
        if self._printed_bytes >= STALE_BYTES:
            self.expire()

    def inspect_later(self) -> None:
        """Inspect within AGAIN_S, even if nobody asks."""
        self._loop.timers.setdefault(self._start, clock() + AGAIN_S)

    def close(self, wait_s: float) -> None:
        """Wait at most this long for an inspection in progress."""
        self._thread.close(wait_s)

    def _start(self) -> None:
        if not self._is_inspecting:
            spawn(self._inspect_in_thread())

    async def _inspect_in_thread(self) -> None:
        self._has_returned = False
        inspection = self._thread.submit(self._inspect_and_note)
        self._is_inspecting = True
        self._printed_bytes = 0
        self._cpu_s = -1.0
        self._give_up_at = clock() + ANSWER_S + MOVING_S
        self._loop.timers[self._on_hang] = clock() + ANSWER_S / 2
        try:
            self.latest = await inspection
            trouble = ""
        except Exception as error:
            trouble = describe(error)
        self._loop.timers.pop(self._on_hang, None)
        self._is_inspecting = False
        self._inspected_at = clock()
        self._conclude(trouble)

    def _on_hang(self) -> None:
        """Report a late inspection as a hang, unless its thread is still computing."""
        before = self._cpu_s
        self._cpu_s = self._thread.cpu_s()
        is_stalled = before == self._cpu_s or clock() > self._give_up_at
        if is_stalled and not self._has_returned:
            self._conclude(HANGS)
        else:
            self._loop.timers[self._on_hang] = clock() + ANSWER_S / 2

    def _inspect_and_note(self) -> Inspection:
        try:
            return self._inspect()
        finally:
            self._has_returned = True  # The loop may be slow to hear of it.

    def _conclude(self, trouble: str) -> None:
        if trouble:  # It may recover.
            self.inspect_later()
        if trouble != self.trouble:
            self.trouble = trouble
            self._on_trouble(trouble)
        self._inspected.set()

    def _inspect(self) -> Inspection:
        """In a thread: try both disks. Raise OSError if tasks cannot use one."""
        os.chdir(self._directory)  # It may have been replaced.
        self._store.make_room(FREE_BYTES, FETCHED_S)  # so that a full node recovers
        self.check_room()
        for directory in (self._work, self._state):
            status = os.statvfs(directory)
            if status.f_files and status.f_bavail and not status.f_favail:
                raise OSError("the disk of %s has no inodes left" % directory)
            is_read_only = bool(status.f_flag & os.ST_RDONLY)
            was_read_only = self._was_read_only.setdefault(directory, is_read_only)
            if is_read_only and not was_read_only:
                raise OSError("the disk of %s has become read-only" % directory)
        with open(f"{self._state}/probe-{os.getpid()}", "wb", 0) as probe:
            probe.write(bytes(PROBE_BYTES))  # Only this shows that outputs can be kept.
        os.unlink(probe.name)
        _, memory, free_memory = resources.measure()
        reclaimable = self.latest.reclaimable
        if clock() >= self._counted_at + AGAIN_S:  # Counting scans the whole queue.
            reclaimable = self._store.reclaimable_bytes(self._work)
            self._counted_at = clock()
        free_disk = free_bytes(self._work) + reclaimable
        oom_kills = resources.oom_kills()
        is_shared = os.stat(self._work).st_dev == os.stat(self._state).st_dev
        state = None if is_shared else free_bytes(self._state)
        return Inspection(free_memory, free_disk, reclaimable, oom_kills, memory, state)
