"""Sets of tasks, as ranges of their serials. Pure (D6).

A process numbers the tasks that it adds, so a few ranges describe a job of any size.
keys.py says what a serial is.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from typing import Iterable, Iterator, Sequence, Tuple

from records.keys import KEY, NUMBER_MAX

Span = Tuple[str, int, int]  # a writer, and its lowest and highest number

_SPAN = f"[0-9]{{1,16}}:{KEY.pattern}"
SPANS = re.compile(f"(?:{_SPAN}(?: {_SPAN})*)?")


class Spans(str):
    """Some spans as a record stores them: LOW:HIGH-WRITER, separated by blanks."""

    __slots__ = ()

    @classmethod
    def of(cls, spans: Iterable[Span]) -> Spans:
        """Return the union of some spans."""
        by_writer: dict[str, list[Sequence[int]]] = {}
        for writer, low, high in spans:
            by_writer.setdefault(writer, []).append((low, high))
        return cls(
            " ".join(
                f"{low}:{high}-{writer}"
                for writer in sorted(by_writer)
                for low, high in united(by_writer[writer])
            )
        )

    def each(self) -> Iterator[Span]:
        """Yield the spans."""
        for word in self.split():
            low, _, last = word.partition(":")
            high, _, writer = last.partition("-")
            yield writer, int(low), int(high)


NO_SPANS = Spans()


def united(intervals: Iterable[Sequence[int]]) -> list[list[int]]:
    """Sort some intervals; those that touch become one."""
    whole: list[list[int]] = []
    for low, high in sorted(map(tuple, intervals)):
        if whole and low <= whole[-1][1] + 1:
            whole[-1][1] = max(high, whole[-1][1])
        else:
            whole.append([low, high])
    return whole


def outside(
    known: list[list[int]], some: Iterable[Sequence[int]]
) -> list[tuple[int, int]]:
    """Return the parts of some intervals that are not in the sorted, disjoint ones."""
    gaps = []
    for low, high in some:
        place = max(bisect_right(known, [low, NUMBER_MAX]) - 1, 0)
        while place < len(known) and known[place][0] <= high:
            start, end = known[place]
            gaps += [(low, start - 1)] if low < start else []
            low = max(low, end + 1)
            place += 1
        gaps += [(low, high)] if low <= high else []
    return gaps


def include(known: list[list[int]], number: int) -> None:
    """Add one number to sorted, disjoint intervals."""
    place = bisect_right(known, [number, NUMBER_MAX])
    start = max(place - 1, 0)
    known[start : place + 1] = united([*known[start : place + 1], [number, number]])
