"""Notices when the disk of the workspaces fills up during a run (D17, D20).

An exit code does not tell: `convert a >b; mv b a` succeeds with half of b, and in
`sort big | head`, sort gives up and removes its temporary files. The kernel keeps no
count of refused writes, so the free space is sampled, more often when there is little.
A user's quota does not show in the free space, so a trial write follows each run.
Temporary files may be on a second disk, which is sampled too.

No error message is read, since it may be in any language. A run that has failed, or has
printed anything to stderr, is *doubtful*, and the disk must then show more room.

The disk may hang, so it is touched only in threads.
"""

from __future__ import annotations

import errno
import os
import sys
import threading
from contextlib import suppress

from node.contents.disk_presence import room_at
from node.contents.filesystem import PART_PREFIX
from node.disk import discard
from node.futures import NEVER
from node.loop import Loop, clock

# With less than this free, a write may have failed between two samples.
FULL_BYTES, FULL_INODES = 10 << 20, 100
DOUBT_FACTOR = 4  # by which those limits rise for a doubtful run
FULL_SHARE = 8  # On a tiny disk, the limit is rather an eighth of what was free.
FILL_BYTES_S, FILL_INODES_S = 4e9, 2e5  # how fast tasks may use up a disk
LOOK_LEAST_S, LOOK_MOST_S = 0.002, 10.0
REMOVAL_S = 1.0  # A large workspace is removed only after its run has ended.
TRIAL_BYTES = 4096  # one block
LARGE_TRIAL_BYTES = 4 << 20  # for a doubtful run; a refused write may leave a rest


class Extremes:
    """How much of something, bytes or inodes, was free during a batch."""

    def __init__(self, full: int) -> None:
        self.last = self.least = sys.maxsize
        self.most = 0
        self.first: int | None = None
        self._full = full

    def note(self, free: int) -> None:
        """Take in a sample."""
        self.first = free if self.first is None else self.first
        self.last = free
        self.least = min(self.least, free)
        self.most = max(self.most, free)

    @property
    def limit(self) -> int:
        """The amount at which the disk counts as full."""
        return min(self._full, self.most // FULL_SHARE)

    def ran_out(self, is_doubtful: bool) -> bool:
        """Return whether it was used up."""
        return self.least <= self.limit * (DOUBT_FACTOR if is_doubtful else 1)

    @property
    def has_filled_up(self) -> bool:
        """Whether it was used up, although there was some at first."""
        return self.least <= self.limit < (self.first or 0)


class RoomLog:
    """What is known about the room that one batch has had."""

    def __init__(self) -> None:
        self.bytes = Extremes(FULL_BYTES)
        self.inodes = Extremes(FULL_INODES)
        self.temporary = Extremes(FULL_BYTES)  # if TMPDIR is on another disk
        self.refusal = 0  # the error number with which a trial write has failed
        self.is_shared = False  # Other runs have had files on the disk meanwhile.
        self.removed_before = 0  # The store had removed so many bytes at the start.

    def was_full(self, is_doubtful: bool) -> bool:
        """Return whether the disk has been full."""
        return self._lacked_other(is_doubtful) or self.bytes.ran_out(is_doubtful)

    def bytes_too_few(self, is_doubtful: bool) -> int:
        """Return free space that has proved too little; 0 if something else ran out."""
        is_other = self._lacked_other(is_doubtful) and not self.bytes.ran_out(False)
        return 0 if is_other else self.bytes.most

    def _lacked_other(self, is_doubtful: bool) -> bool:
        # Most tasks need no temporary files, and can do with a disk that stays full.
        if self.temporary.has_filled_up or (is_doubtful and not self.temporary.least):
            return True
        return bool(self.refusal) or self.inodes.ran_out(is_doubtful)

    @property
    def now_free(self) -> range:
        """About the bytes that are free at the end."""
        last = self.bytes.last
        return range(max(last - self.bytes.limit, 1), last + self.bytes.limit)


class StorageGuard:
    """Keeps the RoomLogs of the batches that run in workspaces within a folder."""

    def __init__(self, loop: Loop, folder: str, temporary: str) -> None:
        self._folder = folder
        self._temporary = temporary
        self._trial = f"{folder}/{PART_PREFIX}00"
        self._logs: tuple[RoomLog, ...] = ()  # It is replaced, since threads read it.
        self._changed = threading.Event()
        self._noting = threading.Lock()
        self._sampler = loop.thread()
        self._examiner = loop.thread()
        self._is_started = False
        self._full_at = -NEVER  # when a batch last ended with a full disk

    def begin(self, log: RoomLog) -> None:
        """Start sampling for a batch that is about to start. Raises OSError."""
        if not self._is_started:  # Later, tasks may use up all processes.
            try:
                self._examiner.do(bool)
                self._sampler.do(self._keep_sampling)
            except RuntimeError:
                raise OSError("no thread can be started") from None
            self._is_started = True
        log.is_shared |= clock() < self._full_at + REMOVAL_S
        self._logs += (log,)
        self._changed.set()

    def end(self, log: RoomLog) -> None:
        """Stop sampling for a batch."""
        self._logs = tuple(each for each in self._logs if each is not log)

    async def examine(self, log: RoomLog, is_doubtful: bool) -> None:
        """Bring a log up to date after some of its runs, before their files go."""
        await self._examiner.submit(self._examine, log, is_doubtful)
        if log.was_full(is_doubtful):
            self._full_at = clock()

    def _examine(self, log: RoomLog, is_doubtful: bool) -> None:
        self._sample((log,))
        try:
            discard(self._trial)  # It may be a link, which must not be followed.
            with open(self._trial, "xb") as file:
                spare = log.bytes.last // FULL_SHARE
                file.write(bytes(min(TRIAL_BYTES, spare)))
                if is_doubtful and spare:
                    os.posix_fallocate(file.fileno(), 0, min(LARGE_TRIAL_BYTES, spare))
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                log.refusal = error.errno
        with suppress(OSError):
            discard(self._trial)

    def _keep_sampling(self) -> None:
        while True:
            self._changed.clear()
            logs = self._logs
            self._changed.wait(self._sample(logs) if logs else None)

    def _sample(self, logs: tuple[RoomLog, ...]) -> float:
        """Note what is free; return for how long that cannot be used up."""
        wait_s = LOOK_MOST_S
        with self._noting, suppress(OSError):  # DiskWatch reports a missing folder.
            disk = os.statvfs(self._folder)
            free = disk.f_bavail * disk.f_frsize
            for log in logs:
                if disk.f_blocks:  # Some file systems do not count one or the other.
                    log.bytes.note(free)
                    wait_s = min(wait_s, free / FILL_BYTES_S)
                if disk.f_files:
                    log.inodes.note(disk.f_favail)
                    wait_s = min(wait_s, disk.f_favail / FILL_INODES_S)
            if os.stat(self._temporary).st_dev != os.stat(self._folder).st_dev:
                room = room_at(self._temporary)
                if room is not None:
                    wait_s = min(wait_s, (room or FILL_BYTES_S) / FILL_BYTES_S)
                    for log in logs:
                        log.temporary.note(room)
        return max(wait_s, LOOK_LEAST_S)
