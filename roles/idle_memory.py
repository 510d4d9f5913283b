"""Returning memory once a node has finished some work.

Caches that make a series of calls quick are dropped when the series is over. A node
that stays idle does nothing here (D5).
"""

from __future__ import annotations

import gc
import time
from typing import Callable

from node.kernel import heap
from node.loop import Loop
from records import folding
from records.record import State
from taskqueue import Queue

QUIET_S = 5.0  # without a change of the queue
WORK_S = 2.0  # of processor time; less leaves too little garbage to be worth a search
# Python searches old objects for garbage only after hundreds of calls, and keeps the
# memory of that peak. With few unfinished tasks, a search is cheap enough to do sooner.
COLLECT_S = 4.0
FEW_TASKS = 100


class IdleMemory:
    """Calls `drop_caches` after work, and gives the free pages to the kernel."""

    def __init__(
        self, loop: Loop, queue: Queue, drop_caches: Callable[[], None]
    ) -> None:
        self._loop = loop
        self._queue = queue
        self._drop_caches = drop_caches
        self._version = queue.version
        self._cpu_s = time.process_time()
        self._collected_cpu_s = self._cpu_s

    def follow(self) -> None:
        """Notice work. This is called in each turn of the loop."""
        if self._version == self._queue.version:
            return
        self._version = self._queue.version
        cpu_s = time.process_time()
        if cpu_s > self._cpu_s + WORK_S:
            self._loop.timers[self._release] = self._loop.clock() + QUIET_S
        if cpu_s > self._collected_cpu_s + COLLECT_S:
            self._collect()

    def _collect(self) -> None:
        if self._queue.counts[State.WAITING] <= FEW_TASKS:
            gc.collect()
            self._collected_cpu_s = time.process_time()

    def _release(self) -> None:
        if not self._queue.counts[State.RUNNING]:
            self._drop_caches()
            folding.forget_read()
            self._collect()
            self._cpu_s = time.process_time()
        self._loop.in_thread(heap.trim)
