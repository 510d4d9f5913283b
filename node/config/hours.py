"""LEORONIC_HOURS: the times of day, and the whole days, in which a node works."""

from __future__ import annotations

import re

from records.compat import NamedTuple

DAYS = "monday tuesday wednesday thursday friday saturday sunday".split()
DAY_MINUTES = 24 * 60


class Hours(NamedTuple):
    """A node works on any of `days`, and on other days within any of `spans`."""

    days: frozenset[int]  # 0 is Monday
    spans: tuple[tuple[int, int], ...]  # the first minute of the day, and the length

    def contains(self, weekday: int, minute: int) -> bool:
        """Return whether the node works at this minute of this day."""
        return weekday in self.days or any(
            (minute - start) % DAY_MINUTES < length for start, length in self.spans
        )


def parse_hours(text: str) -> Hours:
    """Parse "22-7 sat sun" or "12:30-13:15, fri-sun", or raise ValueError."""
    days: set[int] = set()
    spans = []
    for word in re.sub(r"\s*[-\u2013]\s*", "-", text.lower()).replace(",", " ").split():
        first, dash, last = word.partition("-")
        if word[0].isdigit():
            start = _minute(first)
            end = _minute(last)
            if start == end:
                raise ValueError(word)
            spans.append((start, (end - start) % DAY_MINUTES or DAY_MINUTES))
        else:
            start = _day(first)
            end = _day(last if dash else first)
            days.update((start + n) % 7 for n in range((end - start) % 7 + 1))
    if not (days or spans):
        raise ValueError(text)
    return Hours(frozenset(days), tuple(spans))


def _minute(text: str) -> int:
    match = re.fullmatch(r"([0-9]{1,2})(?::([0-5][0-9]))?", text)
    minute = int(match.group(1)) * 60 + int(match.group(2) or 0) if match else -1
    if not 0 <= minute <= DAY_MINUTES:
        raise ValueError(text)
    return minute


def _day(text: str) -> int:
    for number, name in enumerate(DAYS):
        if len(text) >= 3 and name.startswith(text):
            return number
    raise ValueError(text)
