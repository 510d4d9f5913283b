"""Matching users' regular expressions without stalling the event loop.

Python's `re` can take exponential time, and can be interrupted only by a signal. So all
of this works in the main thread only. Limits are in processor time, which a busy
machine does not take away.
"""

from __future__ import annotations

import gc
import re
import signal
import time
from contextlib import contextmanager
from functools import lru_cache
from typing import Iterator, Pattern

SEARCH_S = 0.02  # for one regex on one command; after that it counts as matching
COMPILE_S = 0.25  # for compiling; a slower regex is refused when its task is added
TURN_S = 0.05  # for all searches of one turn of the loop
AGAIN_S = 0.5  # the alarm repeats, since Python ignores one that lands in a finalizer
CACHED = 1000  # compiled regexes


def _on_alarm(number: int, frame: object) -> None:
    raise TimeoutError("it takes too long")


signal.signal(signal.SIGVTALRM, _on_alarm)  # Once: it costs as much as a quick search.


@contextmanager
def time_limit(seconds: float = COMPILE_S) -> Iterator[None]:
    """Raise TimeoutError in the block once it has used this much processor time."""
    was_collecting = gc.isenabled()
    gc.disable()  # One collection of a large heap could use up the whole limit.
    signal.setitimer(signal.ITIMER_VIRTUAL, seconds, AGAIN_S)
    try:
        yield
    finally:
        try:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        finally:  # The alarm may land on the line above.
            if was_collecting:
                gc.enable()


@lru_cache(CACHED)
def _compile(regex: str) -> Pattern[str] | None:
    try:
        with time_limit(4 * COMPILE_S):  # This machine may be slower than the adder's.
            return re.compile(regex)
    except (re.error, RecursionError, OverflowError, TimeoutError):
        return None


def search(regex: str, text: str) -> bool:
    """Do `re.search`, or raise TimeoutError after SEARCH_S.

    A regex that does not compile here, but did on a peer, matches everything.
    """
    pattern = _compile(regex)
    if pattern is None:
        return True
    with time_limit(SEARCH_S):
        return pattern.search(text) is not None


class Searcher:
    """Shares the event loop between searches and everything else."""

    def __init__(self) -> None:
        self._spent_s = 0.0

    def begin_turn(self) -> None:
        """Allow another TURN_S of searches."""
        self._spent_s = 0.0

    def search(self, regex: str, text: str) -> bool:
        """Search, or raise BlockingIOError if that must wait for the next turn."""
        if self._spent_s >= TURN_S:
            raise BlockingIOError
        began = time.monotonic()
        try:
            return search(regex, text)
        finally:
            self._spent_s += time.monotonic() - began
