"""Waiting without blocking: what `async def` and `await` need on our event loop.

    result = await loop.in_thread(work)     a LoopFuture: a later result
    activity = spawn(serve(client))         an Activity: a coroutine in progress
    activity.cancel()                       raises Cancelled where it is waiting

This module has no loop of its own and does no I/O, and only the event loop's thread may
use it. A coroutine resumes inside the call that resolves its LoopFuture, so it sees the
state that woke it and costs no extra turn of the loop.
"""

from __future__ import annotations

from typing import (
    Awaitable,
    Callable,
    Coroutine,
    Generator,
    Generic,
    Sequence,
    TypeVar,
    cast,
)

NEVER = float("inf")  # a deadline that does not expire

T = TypeVar("T")
Callback = Callable[[], object]


class Cancelled(BaseException):
    """Raised in a coroutine whose result is no longer wanted.

    It is not an Exception, so that handlers for ordinary errors let it pass.
    """


class LoopFuture(Generic[T]):
    """A result or an error that arrives later. The first outcome is final."""

    __slots__ = ("is_done", "_result", "_error", "_callbacks")

    def __init__(self) -> None:
        self.is_done = False
        self._result: T | None = None
        self._error: BaseException | None = None
        self._callbacks: list[Callback] = []

    def resolve(self, result: T) -> None:
        """Supply the result and resume whatever is waiting for it."""
        self.settle(result, None)

    def fail(self, error: BaseException) -> None:
        """Raise an error in whatever is waiting."""
        self.settle(None, error)

    def settle(
        self, result: T | None = None, error: BaseException | None = None
    ) -> None:
        """Supply either outcome. Without arguments, the result is None."""
        if self.is_done:
            return
        self.is_done = True
        self._result = result
        self._error = error
        callbacks = self._callbacks
        self._callbacks = []
        for callback in callbacks:
            callback()

    def when_done(self, callback: Callback) -> None:
        """Call a function once there is an outcome, which may be immediately."""
        if self.is_done:
            callback()
        else:
            self._callbacks.append(callback)

    def result(self) -> T:
        """Return the result of a finished LoopFuture, or raise its error."""
        if self._error is not None:
            raise self._error
        return cast(T, self._result)

    def __await__(self) -> Generator[LoopFuture[T], None, T]:
        if not self.is_done:
            yield self
        return self.result()


def from_callback(start: Callable[[Callable[[T], None]], object]) -> LoopFuture[T]:
    """Start an operation that reports to a callback, and return its future result."""
    future: LoopFuture[T] = LoopFuture()
    start(future.resolve)
    return future


class Activity:
    """A coroutine in progress. Create one with `spawn`.

    An exception that escapes the coroutine propagates to whoever resumed it. That is
    ultimately the event loop, which logs it.
    """

    def __init__(self, coroutine: Coroutine[object, None, object]) -> None:
        self.is_done = False
        self._coroutine = coroutine
        self._awaited: LoopFuture[object] | None = None  # None while it is executing
        self._interruption: BaseException | None = None

    def cancel(self, error: BaseException | None = None) -> None:
        """Raise Cancelled, or another error, at the point where it is waiting.

        If it is executing now, the error is raised when it next has to wait.
        """
        if self.is_done:
            return
        self._interruption = Cancelled() if error is None else error
        if self._awaited is not None:
            self._advance()

    def _on_outcome(self) -> None:
        # After a cancellation, a LoopFuture that it no longer awaits may still finish.
        if self._awaited is not None and self._awaited.is_done:
            self._advance()

    def _advance(self) -> None:
        self._awaited = None
        while True:
            error = self._interruption
            self._interruption = None
            try:
                if error is None:
                    awaited = self._coroutine.send(None)
                else:
                    awaited = self._coroutine.throw(error)
            except (StopIteration, Cancelled):
                self.is_done = True
                return
            except BaseException:
                self.is_done = True
                raise
            if self._interruption is None:
                break
        self._awaited = cast("LoopFuture[object]", awaited)
        self._awaited.when_done(self._on_outcome)


def spawn(coroutine: Coroutine[object, None, object]) -> Activity:
    """Run a coroutine now, up to its first wait, and continue it in the background."""
    activity = Activity(coroutine)
    activity._advance()
    return activity


async def gather(works: Sequence[Awaitable[T]]) -> list[T]:
    """Await several things side by side. They go on even if this is cancelled."""

    async def run(work: Awaitable[T], done: LoopFuture[T]) -> None:
        try:
            done.resolve(await work)
        except Exception as error:
            done.fail(error)

    outcomes: list[LoopFuture[T]] = [LoopFuture() for _ in works]
    for each in zip(works, outcomes):
        spawn(run(*each))
    return [await outcome for outcome in outcomes]


class Event:
    """Something that happens repeatedly, and that coroutines can wait for.

    `timers` is the event loop's table of timers.
    """

    def __init__(self, timers: dict[Callback, float]) -> None:
        self._timers = timers
        self._waiters: dict[LoopFuture[None], None] = {}  # an ordered set

    async def wait(self, until: float = NEVER) -> None:
        """Wait for the next `set`, or until a deadline."""
        woken: LoopFuture[None] = LoopFuture()
        self._waiters[woken] = None
        if until != NEVER:
            self._timers[woken.settle] = until
        try:
            await woken
        finally:
            del self._waiters[woken]
            self._timers.pop(woken.settle, None)

    def set(self) -> None:
        """Resume all coroutines that are waiting now."""
        for woken in list(self._waiters):
            woken.settle()
