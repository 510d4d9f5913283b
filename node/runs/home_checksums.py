"""Checksums of the files in place that runs read on the caller's own machine.

Those reads pass the node by, so it reads the files too: their beginning before the
first run, and the rest in a thread meanwhile. A checksum only saves repeating a task
after a harmless change of its file's status. So it gets a small share of the task's
time, and the file of a task that is quick for its size stays partly unread (D23). The
next run of such a job does not begin them (lent_inputs.py).

Everything here may block.
"""

from __future__ import annotations

import os
import threading
import time
from contextlib import suppress
from functools import partial
from typing import Sequence

from node.contents.reference_checks import ReferenceChecks
from node.contents.references import Reference
from node.contents.seen_bytes import SeenBytes
from node.disk import PIECE_BYTES, PathLocks, open_unblocked

EARLY_BYTES = PIECE_BYTES  # are read before the first run, and spare most a thread
TIME_SHARE = 0.05  # of a core, and afterwards of the time that the run has taken
BYTES_S_MAX = 2e9  # No machine takes these checksums much faster.


class HomeChecksums:
    """Takes the checksums of some files, each while it has its reference's status."""

    def __init__(self, checks: ReferenceChecks) -> None:
        self._checks = checks
        self._references: dict[str, Reference] = {}  # by digest
        self._gaps: dict[str, list[tuple[int, int]]] = {}  # to be read, from the last
        self._deadlines: dict[str, float] = {}  # by digest, once its run has ended
        self._locks = PathLocks()
        self._stopped = threading.Event()

    def add(self, reference: Reference) -> None:
        """Take note of a file, with a status that holds for all that runs have read."""
        gaps = SeenBytes(reference.seen or "").gaps(0, reference.added.size)
        self._references[reference.digest] = reference
        self._gaps[reference.digest] = gaps[::-1]

    def start(self, digests: Sequence[str]) -> None:
        """Begin to read some of the files, in this order."""
        room = EARLY_BYTES
        for digest in digests:
            if room > 0:
                room -= self._read(digest, until=0.0)
        if not all(map(self.is_whole, digests)):
            thread = threading.Thread(target=self._work, args=[digests], daemon=True)
            with suppress(RuntimeError):  # No thread can be started; `finish` reads.
                thread.start()

    def stop(self) -> None:
        """End that reading. Does not block."""
        self._stopped.set()

    def is_whole(self, digest: str) -> bool:
        """Return whether all of a file was read before anything happened to it."""
        return not self._gaps[digest]

    def finish(self, digest: str, until: float) -> None:
        """Read a last piece of a file, or more until a time of the monotonic clock.

        The run's core waits meanwhile, so that time is used only if it may be enough.
        """
        left = sum(stop - start for start, stop in self._gaps[digest][:])
        if time.monotonic() + left / BYTES_S_MAX > until:
            until = 0.0
        self._deadlines[digest] = until
        self._read(digest, until)

    def _work(self, digests: Sequence[str]) -> None:
        for digest in digests:
            while digest not in self._deadlines:
                began_s = time.thread_time()
                if not self._read(digest, until=0.0):
                    break
                self._stopped.wait((time.thread_time() - began_s) / TIME_SHARE)

    def _read(self, digest: str, until: float) -> int:
        """Read at least one piece, if any is left; return how many bytes were read."""
        reference = self._references[digest]
        gaps = self._gaps[digest]
        total = 0
        if reference.seen is None or not gaps or self._stopped.is_set():
            return 0
        note_read = partial(self._checks.note_read, reference)
        with self._locks.held(digest), suppress(OSError):
            with open_unblocked(reference.path) as file:
                while gaps and not self._stopped.is_set():
                    start, stop = gaps[-1]
                    data = os.pread(
                        file.fileno(), min(PIECE_BYTES, stop - start), start
                    )
                    if not (data and note_read(file, start, data)):
                        break
                    start += len(data)
                    total += len(data)
                    gaps[-1:] = [(start, stop)] if start < stop else []
                    if time.monotonic() >= self._deadlines.get(digest, until):
                        break
        return total
