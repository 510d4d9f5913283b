"""Returning memory once a node has finished some work.

Caches that make a series of calls quick are dropped when the series is over. A node
that stays idle does nothing here (D5).
"""

from __future__ import annotations

import gc
import time
from typing import Callable

from node.loop import Loop
from node.running import heap
from records.record import State
from taskqueue import Queue

QUIET_S = 5.0  # without a change of the queue
WORK_S = 2.0  # of processor time; less leaves too little garbage to be worth a search


class IdleMemory:
    """Calls `drop_caches` after work, and gives the free pages to the kernel."""

    def __init__(
        self, loop: Loop, queue: Queue, drop_caches: Callable[[], None]
    ) -> None:
        self._loop, self._queue, self._drop_caches = loop, queue, drop_caches
        self._version, self._cpu_s = queue.version, time.process_time()

    def follow(self) -> None:
        """Notice work. This is called in each turn of the loop."""
        if self._version != self._queue.version:
            self._version = self._queue.version
            if time.process_time() > self._cpu_s + WORK_S:
                self._loop.timers[self._release] = self._loop.clock() + QUIET_S

    def _release(self) -> None:
        if not self._queue.counts[State.RUNNING]:
            self._drop_caches()
            gc.collect()  # This also empties the interpreter's lists of free objects.
            self._cpu_s = time.process_time()
        self._loop.in_thread(heap.trim)
