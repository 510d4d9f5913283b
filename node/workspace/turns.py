"""Threads that go through many files take turns.

Each system call releases the interpreter's lock. Two such threads pass it back and
forth for every file, and finish later than if one had waited for the other.
"""

from __future__ import annotations

import threading
from contextlib import contextmanager
from typing import Iterator

MANY_PATHS = 200
PATIENCE_S = 1.0  # The thread whose turn it is may be copying much, or may hang.

_turn = threading.Lock()


@contextmanager
def in_turn(paths: int) -> Iterator[None]:
    """In a thread: wait before work on this many paths. This is not a mutex."""
    has_turn = paths >= MANY_PATHS and _turn.acquire(timeout=PATIENCE_S)
    try:
        yield
    finally:
        if has_turn:
            _turn.release()
