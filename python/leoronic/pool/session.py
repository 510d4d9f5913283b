"""A pool's background thread. router.py makes its decisions.

The thread and the workers last until the pool is shut down or dropped. It is not a
daemon, so a script that ends without waiting still gets its calls run.
"""

from __future__ import annotations

import asyncio
import math
import os
import sys
import threading
import time
from typing import Callable, Collection

from ..calls import Captured, Future, TaskDied
from ..messages import IN_CALL, Setup
from .link import NodeLink
from .open_calls import OpenCalls
from .pool_options import PoolOptions
from .queued import UNSTARTED
from .router import Router, ScriptState
from .status import PoolStatus

TICK_S = 0.05  # how soon timers, and the end of the main thread, are noticed
CALM_S, CALM_TICK_S = 10.0, 0.25  # It is this during calls, or after so long without.
RECONNECT_S, RECONNECTS = 0.5, 120  # a node that was stopped may come back
START_S = 5.0  # a call that has not started by then had no free core


class Session:
    """The part of a pool that lives on after the Cluster has been dropped."""

    def __init__(self, options: PoolOptions, backlog: OpenCalls) -> None:
        self.is_shut = False
        self.is_interrupted = False  # hand everything over, or stop it, at once
        self.idle_s = math.inf  # Then the thread ends, and the next call starts one.
        self.slots = 0  # while the thread is connected
        self._options = options
        self._backlog = backlog
        self._thread: threading.Thread | None = None
        self._pid = 0  # of the process that has the thread
        self._starting: list[Future] = []  # are cancelled unless they start in time
        self._wake: Callable[[], object] | None = None
        self._has_cancelled = False
        backlog.on_withdrawn = self._on_withdrawn
        # A task that waits for its own pool leaves its core free, and must use it:
        # every other core may be held by a task that is waiting in the same way.
        is_in_task = "LEORONIC_TASK_ID" in os.environ and not options.name
        self._lends_core = options.runs_anywhere and (
            is_in_task or IN_CALL in os.environ
        )

    # --- for other threads ------------------------------------------------------------

    def add(
        self, captured: list[Captured], setup: Setup, initializer: Captured | None
    ) -> list[Future]:
        """Take calls, and return their futures."""
        calls = [Future(one, self._backlog.withdraw) for one in captured]
        with self._backlog.lock:
            self.check_open()
            is_awake = bool(self._backlog.incoming)
            self._backlog.add(calls)
            if self._thread is None and calls:
                arguments = setup, initializer
                thread = threading.Thread(target=self._run, args=arguments)
                thread.start()
                self._pid = os.getpid()
                self._thread = thread
        if not is_awake:
            self.wake()
        return calls

    def check_open(self) -> None:
        """Raise an error if the pool takes no more calls."""
        if self._backlog.broken:
            raise self._backlog.broken_error()
        if self.is_shut:
            raise RuntimeError("cannot schedule new futures after shutdown")
        main = threading.main_thread()
        if threading.get_ident() == main.ident and not main.is_alive():  # in atexit
            raise RuntimeError("cannot schedule new futures after interpreter shutdown")
        if self._thread is not None and self._pid != os.getpid():
            remedy = "Create a new Cluster in this process"
            raise RuntimeError(f"this pool was in use before a fork. {remedy}")

    def cancel_waiting(self, running_tasks: Collection[str], slots: int) -> None:
        """Cancel the calls that wait for a core.

        A process pool starts its first calls at once. Here their workers take a moment
        to start, so those calls are spared for that long.
        """
        calls = self._backlog.open_calls()
        busy = {call.task for call in calls if call.task in running_tasks}
        waiting = [call for call in calls if call.task not in busy]
        free = max(0, slots - len(busy))
        for call in waiting[free:]:
            call.cancel()
        self._starting = waiting[:free]

    def shut(self) -> None:
        """Take no more calls. The collector may call this, so it takes no lock."""
        self.is_shut = True
        self.wake()

    def join(self) -> None:
        """Wait until all calls have finished and the workers have ended."""
        with self._backlog.lock:  # A submit may be starting it.
            thread = self._thread
        if thread is not None and thread is not threading.current_thread():
            thread.join()

    def wake(self) -> None:
        """Make the thread look at the calls."""
        wake = self._wake
        try:
            if wake is not None:
                wake()
        except RuntimeError:
            pass  # Its event loop has just been closed.

    def _on_withdrawn(self) -> None:
        if not self._has_cancelled:
            self._has_cancelled = True
            self.wake()

    # --- the thread -------------------------------------------------------------------

    def _run(self, setup: Setup, initializer: Captured | None) -> None:
        backlog = self._backlog
        failures = 0
        while True:
            self.slots = 0
            try:
                asyncio.run(self._serve(setup, initializer))
            except Exception as problem:
                failures = 1 if self.slots else failures + 1
                if failures >= RECONNECTS or not isinstance(problem, ConnectionError):
                    backlog.fail(backlog.open_calls(), problem)
                elif not self._notice_interrupt():
                    time.sleep(RECONNECT_S)
                elif self._options.name:
                    backlog.fail(backlog.open_calls(), problem)
                with backlog.lock:  # The next link starts from the beginning.
                    backlog.pending.clear()
                    backlog.incoming = list(backlog.open.values())
            except BaseException as problem:  # such as sys.exit() in a callback
                error = TaskDied(f"the pool's thread was stopped by {problem!r}")
                backlog.fail(backlog.open_calls(), error)
            self.slots = 0
            with backlog.lock:
                if not backlog.incoming:
                    self._thread = None
                    return

    async def _serve(self, setup: Setup, initializer: Captured | None) -> None:
        loop = asyncio.get_running_loop()
        link = NodeLink(self._options, setup, initializer)
        router = Router(link, self._backlog, self._lends_core)
        self._wake = lambda: loop.call_soon_threadsafe(link.changed.set)
        busy_at = time.monotonic()
        try:
            await link.open()
            while link.error is None:
                link.changed.clear()
                self.slots = link.status.slots
                self._cancel_unstarted(link.status)
                if self._backlog.open:
                    busy_at = time.monotonic()
                idle_s = time.monotonic() - busy_at
                if self._step(router, idle_s > self.idle_s):
                    return
                has_timers = self._options.timeout_s or self._options.name
                is_calm = not has_timers if self._backlog.open else idle_s > CALM_S
                tick_s = CALM_TICK_S if is_calm else TICK_S
                timer = loop.call_later(tick_s, link.changed.set)
                await link.changed.wait()
                timer.cancel()
            raise link.error
        finally:
            self._wake = None
            await link.close()

    def _cancel_unstarted(self, status: PoolStatus) -> None:
        for call in self._starting:
            is_late = time.monotonic() > call.submitted_at + START_S
            if (is_late or not status.nodes) and status.state(call.task) in UNSTARTED:
                call.cancel()

    def _notice_interrupt(self) -> bool:
        """Return whether there was a Ctrl-C, which cancels unnamed calls."""
        if not threading.main_thread().is_alive():
            last = getattr(sys, "last_value", None)
            self.is_interrupted |= isinstance(last, KeyboardInterrupt)
        if self.is_interrupted and not self._options.name:
            for call in self._backlog.open_calls():
                call.cancel()
        return self.is_interrupted

    def _step(self, router: Router, is_expired: bool) -> bool:
        """Make all decisions that are due. Return whether the link may be closed."""
        is_leaving = not threading.main_thread().is_alive()
        is_urgent = self._notice_interrupt() and is_leaving
        has_cancelled = self._has_cancelled
        self._has_cancelled = False
        may_close = self.is_shut or is_leaving or is_expired
        return router.step(ScriptState(may_close, is_leaving, is_urgent, has_cancelled))
