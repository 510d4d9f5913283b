"""The progress bar of Cluster(progress=True)."""

from __future__ import annotations

import time

from ..calls import show_output

WIDTH = 20
REDRAW_S = 0.2


class ProgressBar:
    """Counts finished calls on stderr. It starts again whenever all have finished."""

    def __init__(self) -> None:
        self._total = self._done = self._failed = 0
        self._began = self._drawn_at = 0.0
        self._length = 0  # of the line that is showing

    def add(self, count: int) -> None:
        """Count new calls."""
        if not self._total:
            self._began = time.monotonic()
        self._total += count
        self._draw()

    def advance(self, has_failed: bool) -> None:
        """Count a finished call."""
        self._done += 1
        self._failed += has_failed
        self._draw()

    def _draw(self) -> None:
        now = time.monotonic()
        is_complete = self._done == self._total
        if not self._total or (now < self._drawn_at + REDRAW_S and not is_complete):
            return
        bar = "#" * (WIDTH * self._done // self._total)
        line = f"[{bar:.<{WIDTH}}] {self._done}/{self._total} finished"
        if self._failed:
            line += f", {self._failed} failed"
        if self._done and not is_complete:
            left = (now - self._began) / self._done * (self._total - self._done)
            line += ", %d:%02d left" % divmod(left, 60)
        ending = "\n" if is_complete else ""
        show_output(b"", f"\r{line:<{self._length}}{ending}".encode())
        self._length = len(line)
        self._drawn_at = now
        if is_complete:
            self._total = self._done = self._failed = self._length = 0
