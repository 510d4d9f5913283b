"""The event loop of a comrade, a ghost or a relay, and threads for work that may block.

Each turn of the loop has three steps:

    timers   call the functions whose time has come
    tick()   let the core decide; it returns when it next wants a turn
    select   wait until then or until a descriptor is ready, and call its function

One thread owns all state. Work that may block, such as anything on a disk, goes to
another thread: `result = await loop.in_thread(work, argument)`. That function receives
what it needs as arguments and returns a result. futures.py explains waiting for it.

This module knows nothing about tasks or the cluster. It is the only reader of the clock
that decisions depend on (D4). With nothing due, the loop sleeps indefinitely (D5). A
bug costs one connection or one turn, not the node, and its traceback goes to the log.
"""

from __future__ import annotations

import contextlib
import selectors
import signal
import socket
import threading
import time
from functools import partial
from queue import SimpleQueue
from typing import Callable, Iterable, TypeVar, cast

from node.errors import last_traceback
from node.futures import NEVER, LoopFuture

SELECT_S_MAX = 1e6  # select() rejects much longer timeouts
RETRY_S = 0.1  # after a turn failed halfway, or a thread could not be started
BUSY_S = 0.5  # in a turn that takes longer, `on_busy` is called this often
STOP_S = 1.9  # a node exits within 2 s of a signal
SPARE_S = 0.5  # for which the threads of `in_thread` await further work
CLOSE_S = 0.5  # a hanging disk delays the exit by no more than this
CLOCK_BOOTTIME = 7  # Pythons built for old systems, such as conda's, lack the name

# A function for a descriptor or for `call_soon` returns this if it has changed nothing
# that `tick` looks at, and has set no timer. The loop then goes on waiting.
NO_NEWS = object()

T = TypeVar("T")
OnReady = Callable[[], object]
Then = Callable[..., object]  # is called with a result and None, or None and an error


def clock() -> float:
    """Return the seconds since boot, including time spent suspended (D4)."""
    return time.clock_gettime(CLOCK_BOOTTIME)


def news_in(results: list[object]) -> object:
    """Return NO_NEWS if some functions have all returned that."""
    return NO_NEWS if all(each is NO_NEWS for each in results) else None


class Thread:
    """Calls functions in order, outside the loop. The thread starts with the first."""

    def __init__(self, call_soon: Callable[[OnReady], object]) -> None:
        self.queued: SimpleQueue[tuple[OnReady, Then | None] | None] = SimpleQueue()
        self._call_soon = call_soon
        self._thread: threading.Thread | None = None

    def do(self, work: OnReady, then: Then | None = None) -> None:
        """Queue a function. `then` is called in the loop with its result and error."""
        self.queued.put((work, then))
        if self._thread is None:
            thread = threading.Thread(target=self._work, daemon=True)
            thread.start()  # If the process limit is reached, the next call retries.
            self._thread = thread

    def submit(self, work: Callable[..., T], *args: object) -> LoopFuture[T]:
        """Queue a function: `result = await thread.submit(work)`."""
        future: LoopFuture[T] = LoopFuture()
        self.do(partial(work, *args), future.settle)
        return future

    def cpu_s(self) -> float:
        """Return its processor time, which stands still while a disk holds it up."""
        ident = self._thread and self._thread.ident
        return time.clock_gettime(time.pthread_getcpuclockid(ident)) if ident else 0.0

    def close(self, wait_s: float) -> None:
        """End the thread after the queued work, waiting for at most `wait_s`."""
        if self._thread is not None:
            self.queued.put(None)
            self._thread.join(wait_s)

    def _work(self) -> None:
        for work, then in iter(self.queued.get, None):
            outcome: tuple[object, Exception | None]
            try:
                outcome = work(), None
            except Exception as error:  # Whoever queued the work handles it.
                outcome = None, error
            if then is not None:
                self._call_soon(partial(then, *outcome))
            del work, then, outcome  # More work may come much later.


class Loop:
    """A selector with timers, signals and threads.

    `timers` maps each function to the time at which it is called, once. Setting an
    entry again moves the timer, and removing it cancels the timer.
    """

    clock = staticmethod(clock)

    def __init__(
        self, tick: Callable[[], float | None], log: Callable[[str], None]
    ) -> None:
        self.is_over = False
        self.log = log
        self.on_wake: OnReady = lambda: None  # called first after each wait
        self.on_busy: OnReady = lambda: None  # see `end_step`
        self._busy_at = NEVER
        self.timers: dict[OnReady, float] = {}
        self._tick = tick
        self._selector = selectors.DefaultSelector()
        self._watched: dict[int, tuple[OnReady, OnReady | None]] = {}  # by descriptor
        self._soon: SimpleQueue[OnReady] = SimpleQueue()
        self._spare: list[Thread] = []  # Starting a thread costs more than most work.
        self._wake_in, self._wake_out = socket.socketpair()
        self._wake_out.setblocking(False)
        self.watch(self._wake_in.fileno(), self._call_pending)

    def run(self) -> None:
        """Run turns until `is_over` is set."""
        while not self.is_over:
            self.turn()

    def turn(self, until: float = NEVER) -> None:
        """Do what is due, then wait for the next event or `until`, and handle it."""
        self._call_timers()
        try:
            next_tick = self._tick()
        except Exception:
            self.log(last_traceback())
            next_tick = self.clock() + RETRY_S
        if self.is_over:
            return
        now = self.clock()
        deadline = min(until, now + SELECT_S_MAX, *self.timers.values())
        if next_tick is not None:
            deadline = min(deadline, next_tick)
        while not self._select(max(deadline - now, 0)):
            now = self.clock()
            if now >= deadline:
                break

    def _select(self, wait_s: float) -> bool:
        """Wait for descriptors, call their functions, and return if any had news."""
        ready = self._selector.select(wait_s)
        has_news = False
        self._busy_at = self.clock() + BUSY_S
        self.on_wake()
        for key, events in ready:
            if key.fd not in self._watched:
                continue  # An earlier handler has unwatched it.
            on_read, on_write = self._watched[key.fd]
            if events & selectors.EVENT_READ:
                has_news |= self.call(on_read) is not NO_NEWS
            if events & selectors.EVENT_WRITE and on_write is not None:
                has_news |= self.call(on_write) is not NO_NEWS
        return has_news or not ready

    def _call_timers(self) -> None:
        now = self.clock()
        due = [function for function, at in self.timers.items() if at <= now]
        for function in due:
            if self.timers.get(function, NEVER) <= now:  # An earlier one may move it.
                del self.timers[function]
                self.call(function)

    def call(self, function: OnReady) -> object:
        """Call a function. If it fails, close the connection that it belongs to."""
        try:
            return function()
        except Exception:
            self.log(last_traceback())
            owner = getattr(function, "__self__", None)
            if owner is not None and getattr(owner, "is_expendable", False):
                owner.close()
            return None
        finally:
            self.end_step()

    def end_step(self) -> None:
        """Mark the end of one step of a turn, and call `on_busy` if the turn is long.

        On an overloaded machine, many short steps can add up to several seconds.
        """
        now = self.clock()
        if now >= self._busy_at:
            self._busy_at = now + BUSY_S
            self.call(self.on_busy)

    def watch(self, fd: int, on_read: OnReady, on_write: OnReady | None = None) -> None:
        """Call functions when a descriptor is ready. Watching again replaces them."""
        events = selectors.EVENT_READ | (selectors.EVENT_WRITE if on_write else 0)
        if fd not in self._watched:
            self._selector.register(fd, events)
        elif self._watched[fd][1] != on_write:
            self._selector.modify(fd, events)
        self._watched[fd] = on_read, on_write

    def unwatch(self, fd: int) -> None:
        """Stop watching a descriptor."""
        if self._watched.pop(fd, None):
            self._selector.unregister(fd)

    def thread(self) -> Thread:
        """Return a new thread whose results are delivered in this loop."""
        return Thread(self.call_soon)

    def in_thread(self, work: Callable[..., T], *args: object) -> LoopFuture[T]:
        """Call a function in a thread of its own, so that a hang delays no other."""
        future: LoopFuture[T] = LoopFuture()
        self._start_thread(partial(work, *args), future.settle)
        return future

    def _start_thread(self, work: OnReady, then: Then) -> None:
        thread = self._spare.pop() if self._spare else self.thread()

        def on_done(*outcome: object) -> None:
            self._spare.append(thread)
            self.timers.setdefault(self._end_spare, self.clock() + SPARE_S)
            then(*outcome)

        try:
            thread.do(work, on_done)
        except RuntimeError:  # Tasks have reached the user's process limit.
            retry = partial(self._start_thread, work, then)
            self.timers[retry] = self.clock() + RETRY_S

    def _end_spare(self) -> None:
        while self._spare:
            self._spare.pop().close(0)

    def sleep(self, seconds: float) -> LoopFuture[None]:
        """Wait for some time: `await loop.sleep(2)`."""
        future: LoopFuture[None] = LoopFuture()
        self.timers[future.settle] = self.clock() + seconds
        return future

    def wait(self, start: Callable[[Callable[[T], None]], object]) -> T:
        """From another thread: call `start(reply)` in the loop, and await the reply."""
        replies: SimpleQueue[T] = SimpleQueue()

        def reply(value: T | None = None) -> None:
            replies.put(cast(T, value))

        self.call_soon(partial(start, reply))
        return replies.get()

    def call_soon(self, function: OnReady) -> None:
        """Call a function in the loop. Any thread may use this."""
        self._soon.put(function)
        with contextlib.suppress(OSError):  # Full: the loop is awake. Closed: it ended.
            self._wake_out.send(b"\0")

    def on_signals(self, numbers: Iterable[int], function: OnReady) -> None:
        """Call a function, in the loop, after any of these signals."""
        signal.set_wakeup_fd(self._wake_out.fileno(), warn_on_full_buffer=False)
        for number in numbers:
            signal.signal(number, lambda number, frame: self._soon.put(function))

    def _call_pending(self) -> object:
        self._wake_in.recv(4096)
        return news_in([self.call(self._soon.get()) for _ in range(self._soon.qsize())])
