"""The thread of one destination directory, in which deliveries share their syncs.

A delivery is a generator that yields the paths to be synced before it can go on. Those
that arrive while the thread is busy form the next batch, and advance in step. So a
single result waits for no other, and a slow disk makes the batches larger.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import Callable, Collection, Generator, Generic, Sequence, TypeVar

from node.delivery.syncing import sync_all
from node.futures import LoopFuture
from node.loop import Loop

LINGER_S = 1.0  # an idle directory keeps its thread this long

T = TypeVar("T")
Steps = Generator[Collection[str], None, T]


class BatchedDelivery(Generic[T]):
    """One delivery. Two with the same name would share their temporary files."""

    def __init__(self, name: str, steps: Steps[T]) -> None:
        self.name = name
        self.unsynced: Collection[str] = ()
        self.is_finished = False
        self._steps = steps
        self._outcome: T | Exception = RuntimeError("the delivery has not finished")

    def advance(self, failure: OSError | None) -> None:
        """Take the next step, or raise in the generator the failure of its sync."""
        try:
            self.unsynced = self._steps.throw(failure) if failure else next(self._steps)
        except StopIteration as end:
            self._outcome = end.value
            self.is_finished = True
        except Exception as error:  # It must not stop the others.
            self._outcome = error
            self.is_finished = True

    def outcome(self) -> T:
        """Return what the generator has returned, or raise its exception."""
        if isinstance(self._outcome, Exception):
            raise self._outcome
        return self._outcome


def run_batch(batch: Sequence[BatchedDelivery[T]]) -> None:
    """Finish some deliveries. This blocks."""
    while batch:
        failure = None
        try:
            sync_all({path for each in batch for path in each.unsynced})
        except OSError as error:  # Linux reports it only once, so all of them fail.
            failure = error
        for each in batch:
            each.advance(failure)
        batch = [each for each in batch if not each.is_finished]


class DirectoryThread(Generic[T]):
    """The thread of one directory. It ends after a short time without work."""

    def __init__(self, loop: Loop, on_end: Callable[[], object]) -> None:
        self._loop = loop
        self._on_end = on_end
        self._thread = loop.thread()
        self._waiting: deque[tuple[BatchedDelivery[T], LoopFuture[None]]] = deque()
        self._is_busy = False

    async def run(self, name: str, steps: Steps[T]) -> T:
        """Run a delivery. Raises RuntimeError if no thread can be started."""
        self._loop.timers.pop(self._end, None)
        delivery = BatchedDelivery(name, steps)
        done = LoopFuture[None]()
        self._waiting.append((delivery, done))
        if not self._is_busy:  # Those of the same turn of the loop join it.
            self._loop.timers[self._start] = 0.0
        await done
        return delivery.outcome()

    def _start(self) -> None:
        batch: dict[str, tuple[BatchedDelivery[T], LoopFuture[None]]] = {}
        while self._waiting and self._waiting[0][0].name not in batch:
            delivery, done = self._waiting.popleft()
            batch[delivery.name] = delivery, done

        def on_done(*outcome: object) -> None:
            self._is_busy = False
            if self._waiting:
                self._loop.timers[self._start] = 0.0
            else:
                self._loop.timers[self._end] = self._loop.clock() + LINGER_S
            for _, done in batch.values():
                self._loop.call(done.settle)

        deliveries = [each for each, _ in batch.values()]
        self._is_busy = True
        try:
            self._thread.do(partial(run_batch, deliveries), on_done)
        except RuntimeError:  # They have not finished, which `outcome` reports.
            self._thread = self._loop.thread()
            on_done()

    def _end(self) -> None:
        self._on_end()
        self._thread.close(0)
