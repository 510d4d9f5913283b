"""What each of our processes stands on: one loop, threads for what may block, a log.

Comrade, ghost and relay turn in the same way, so that a reader learns it once:

    timers   functions whose time has come are called
    tick()   the core decides; gives the time when it wants to be asked again
    select   waits until then, or for a file that is ready, and calls its function

Whatever may block (a disk, a directory of the user's) is a job for a `Thread`:
`thread.do(job, then)`. `then(result, error)` is called back in the loop. What waits
several times is written as `Steps`, a generator: `result = yield loop.aside(job)`.

Rules. One thread owns all state: jobs get what they need as arguments and give a
result. Knows nothing of tasks or the cluster. The only place that reads the clock that
decides (D4): CLOCK_BOOTTIME, which goes on through a suspend.

Invariants. D5: with nothing due the loop sleeps for ever. A bug of ours costs the
connection or the turn that it shows in, not the node; its traceback is in the log. The
log never stops its process: a disk that is full or hangs costs lines, nothing else.
"""

from __future__ import annotations

import contextlib
import os
import re
import select
import selectors
import signal
import socket
import sys
import threading
import time
from _queue import SimpleQueue  # the module queue: 0.1 MiB more
from functools import partial
from typing import Any, Callable, Generator, Iterable, TypeVar

NEVER = float("inf")
NAP_S = 1e6  # no select takes much more
RETRY_S = 0.1  # after a bug of ours stopped a turn halfway
LOG_LINES_MAX = 1000  # that wait for the disk
LOG_CHARS_MAX = 10000  # of one: a traceback, with what a peer made of it
LOG_BYTES_MAX = 10 << 20  # then the log begins anew; log.old has what it was
STOP_S = 1.9  # CONTRACT: exit 0 within 2 s of a signal
CLOSE_S = 0.5  # a disk that hangs doesn't keep the process from ending
VERSION = "1.0"  # of the program; the protocol's is in net.py
SEARCH_S = 0.02  # of a user's regex on one command; then it counts as matching

OnReady = Callable[[], object]
T = TypeVar("T")
Then = Callable[..., object]  # (result=None, error=None)
Start = Callable[[Then], object]
Steps = Generator[Start, Any, T]  # see `follow`


class Quit(Exception):
    """The program can't go on: the text tells the user why, `code` is its exit."""

    code = 111  # the port is taken, the disk is full, ...


class Misuse(Quit):
    """It was started in a wrong way, or runs already."""

    code = 100


def clock() -> float:
    """Give the seconds since boot, suspend included (D4)."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


class Thread:
    """Does jobs one after the other, beside the loop. It starts with the first."""

    def __init__(self, call_soon: Callable[[OnReady], object]) -> None:
        self.jobs: SimpleQueue[tuple[OnReady, Then | None] | None] = SimpleQueue()
        self._call_soon = call_soon
        self._thread: threading.Thread | None = None

    def do(self, job: OnReady, then: Then | None = None) -> None:
        """Have a job done; `then` gets its result and None, or None and its error."""
        self.jobs.put((job, then))
        if self._thread is None:
            thread = threading.Thread(target=self._work, daemon=True)
            thread.start()  # If no process is left, the next job tries again.
            self._thread = thread

    def aside(self, job: Callable[..., Any], *args: Any) -> Start:
        """Do a job in its turn: `result = yield thread.aside(job)`."""
        return partial(self.do, partial(job, *args))

    def close(self, wait_s: float) -> None:
        """Wait until all is done, for so long: a disk that hangs keeps nobody here."""
        if self._thread is not None:
            self.jobs.put(None)
            self._thread.join(wait_s)

    def _work(self) -> None:
        for job, then in iter(self.jobs.get, None):
            try:
                answer: Any = (job(), None)
            except Exception as problem:  # it is for whoever asked for the job
                answer = (None, problem)
            if then is not None:
                self._call_soon(partial(then, *answer))
            del job, then, answer  # the next may come much later


class Loop:
    """A selector with timers, signals, threads and a way to wake it.

    `timers` has functions, and when each is to be called, once: to set it again moves
    it, to take it out cancels it.
    """

    clock = staticmethod(clock)

    def __init__(
        self, tick: Callable[[], float | None], log: Callable[[str], None]
    ) -> None:
        self.is_over = False
        self.log = log
        self.on_wake: OnReady = lambda: None  # called after each wait, before all else
        self.timers: dict[OnReady, float] = {}
        self._tick = tick
        self._selector = selectors.DefaultSelector()
        self._watched: dict[int, tuple[OnReady, OnReady | None]] = {}  # by descriptor
        self._soon: SimpleQueue[OnReady] = SimpleQueue()
        self._in, self._out = socket.socketpair()
        self._out.setblocking(False)
        self.watch(self._in.fileno(), self._on_wake)

    def run(self) -> None:
        """Turn until `is_over`."""
        while not self.is_over:
            self.turn()

    def turn(self, until: float = NEVER) -> None:
        """Do what is due, wait for what comes next, at most until then, and take it."""
        now = self.clock()
        for function in [one for one, at in self.timers.items() if at <= now]:
            if self.timers.get(function, now + 1) <= now:  # else one before it moved it
                del self.timers[function]
                self._call(function)
        try:
            due = self._tick()
        except Exception:
            self.log(traced())
            due = now + RETRY_S
        if self.is_over:
            return
        now = self.clock()
        first = min(until, now + NAP_S, *self.timers.values())
        first = first if due is None else min(first, due)
        ready = self._selector.select(max(first - now, 0))
        self.on_wake()
        for key, mask in ready:
            both = self._watched.get(key.fd, ())  # none: one before it has unwatched it
            for call, event in zip(both, (1, 2)):  # EVENT_READ, EVENT_WRITE
                if mask & event and call is not None:
                    self._call(call)

    def _call(self, function: OnReady) -> None:
        try:
            function()
        except Exception:
            self.log(traced())
            owner: Any = getattr(function, "__self__", None)
            if getattr(owner, "is_expendable", False):
                owner.close()

    def watch(self, fd: int, on_read: OnReady, on_write: OnReady | None = None) -> None:
        """Call functions when a file is ready; watching again replaces them."""
        events = selectors.EVENT_READ | (selectors.EVENT_WRITE if on_write else 0)
        if fd not in self._watched:
            self._selector.register(fd, events)
        elif self._watched[fd][1] != on_write:
            self._selector.modify(fd, events)
        self._watched[fd] = on_read, on_write

    def unwatch(self, fd: int) -> None:
        """Watch a file no longer."""
        if self._watched.pop(fd, None):
            self._selector.unregister(fd)

    def thread(self) -> Thread:
        """Make a thread for what may block; what it answers is taken in the loop."""
        return Thread(self.call_soon)

    def aside(self, job: Callable[..., Any], *args: Any) -> Start:
        """Do a job in a thread of its own: if it hangs, it holds up no other."""

        def start(then: Then) -> None:
            thread = self.thread()
            try:
                thread.do(partial(job, *args), then)
            except RuntimeError:  # Tasks have used up all processes.
                self.timers[partial(start, then)] = self.clock() + RETRY_S
            thread.close(0)

        return start

    def wait(self, start: Start) -> Any:
        """In a thread: have something done in the loop, and wait for its answer."""
        answers: SimpleQueue[Any] = SimpleQueue()
        self.call_soon(partial(start, lambda answer=None: answers.put(answer)))
        return answers.get()

    def call_soon(self, function: OnReady) -> None:
        """Call a function in the loop (from any thread)."""
        self._soon.put(function)
        with contextlib.suppress(OSError):  # Full: it is awake. Closed: it is over.
            self._out.send(b"\0")

    def on_signals(self, numbers: Iterable[int], function: OnReady) -> None:
        """Call a function, in the loop, after any of these signals."""
        signal.set_wakeup_fd(self._out.fileno(), warn_on_full_buffer=False)
        for number in numbers:
            signal.signal(number, lambda number, frame: self._soon.put(function))

    def _on_wake(self) -> None:
        self._in.recv(4096)
        for _ in range(self._soon.qsize()):
            self._call(self._soon.get())


class Event:
    """Something that steps wait for: `yield event.wait()`."""

    def __init__(self, timers: dict[OnReady, float]) -> None:
        self._timers = timers
        self._waiting: dict[OnReady, None] = {}

    def wait(self, until: float = NEVER) -> Start:
        """Wait until it happens, or for that time."""

        def start(then: Then) -> None:
            def go_on() -> None:
                self._timers.pop(go_on, None)
                del self._waiting[go_on]
                then()

            self._waiting[go_on], self._timers[go_on] = None, until

        return start

    def set(self, *answer: Any) -> None:
        """Let all go on who wait."""
        for go_on in list(self._waiting):
            go_on()


def follow(steps: Any) -> Then:
    """Carry `Steps` on, which read from top to bottom though they wait in between.

    They yield functions that are given `then`, and go on with what it is called with.
    Gives that `then`: to call it with an error breaks off what they wait for.
    """

    def go_on(result: Any = None, error: Exception | None = None) -> None:
        if steps.gi_frame and not steps.gi_running:  # else they are being broken off
            with contextlib.suppress(StopIteration):
                (steps.send(result) if error is None else steps.throw(error))(go_on)

    go_on()
    return go_on


# --- the log, and words on a terminal -------------------------------------------------


class LogFile:
    """The node's log: a line with a date each, written by a thread of its own."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._thread = Thread(bool)  # nobody waits for an answer

    def write(self, text: str) -> None:
        """Have a line appended; too many that a hanging disk doesn't take are lost."""
        if self._thread.jobs.qsize() < LOG_LINES_MAX:
            at = time.strftime("%Y-%m-%d %H:%M:%S")
            line = "%s %s\n" % (at, harmless(text[:LOG_CHARS_MAX]))
            self._thread.do(lambda: self._append(line.encode("utf-8", "replace")))

    def close(self, wait_s: float) -> None:
        """Wait until all is written, for so long; after it nothing more is."""
        self._thread.close(wait_s)

    def _append(self, line: bytes) -> None:
        with open(open_log(self.path), "ab", 0) as file:
            file.write(line)
            if file.tell() > LOG_BYTES_MAX:
                from shutil import copyfile

                with contextlib.suppress(OSError):
                    copyfile(self.path, self.path + ".old")
                file.truncate(0)  # Not a new one: this may be our stderr, too.


def open_log(path: str) -> int:
    """Open a log to append to it, through no link."""
    return os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NOFOLLOW, 0o600)


def traced() -> str:
    """Give the traceback of the exception that is being handled."""
    try:
        from traceback import format_exc  # 0.3 MiB, for a bug only
    except (ImportError, OSError) as problem:  # no descriptor is left
        return repr(problem.__context__)
    return format_exc()


def words(problem: Exception) -> str:
    """Say what is wrong, for a user."""
    return getattr(problem, "strerror", None) or str(problem) or repr(problem)


def printable(text: str) -> str:
    """Show a text on one line, without what would disturb a terminal."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else ascii(c)[1:-1] for c in text)


def harmless(text: str) -> str:
    """Show a text of several lines."""
    return "\n".join(map(printable, text.split("\n")))


def say(text: str) -> None:
    """Tell the user something on stderr; one that takes nothing more stops nobody."""
    with contextlib.suppress(OSError):
        if select.select((), (2,), (), 0)[1]:  # else Ctrl-S, or `| less`, holds us up
            print("leoronic: " + harmless(text), file=sys.stderr, flush=True)


def show(text: str) -> int:
    """Write what was asked for to stdout; give the exit code of a program that does.

    Not by `print`: what stays in its buffer fails again, with a traceback, at the end.
    """
    try:
        os.write(1, text.encode("utf-8", "replace"))
    except BrokenPipeError:  # Whoever reads it has seen enough.
        return Quit.code
    except OSError as problem:
        say("can't write to stdout: %s" % problem.strerror)
        return Quit.code
    return 0


# --- a user's regex -------------------------------------------------------------------


def _on_alarm(number: int, frame: Any) -> None:
    raise TimeoutError("it takes too long")


signal.signal(signal.SIGVTALRM, _on_alarm)  # once: that is half of a quick search


def search(regex: str, text: str) -> bool:
    """Do Python's `re.search`; TimeoutError after SEARCH_S of the processor's time.

    Not of the clock's: a busy machine may take that from us. In the main thread only.
    """
    signal.setitimer(signal.ITIMER_VIRTUAL, SEARCH_S)
    try:
        return re.search(regex, text) is not None
    except (re.error, RecursionError, OverflowError):
        return True  # From a peer of another Python version; undecided.
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
