"""Shortening names so that they still differ, and recognizing one that is typed back.

Names of one kind share long parts, and may differ anywhere: `2023/trip/IMG_07_raw.jpg`.
So a short form keeps the places where its name parts from the others, with as much
around them as fits. Each gap is marked with `..`, which a shell leaves alone.
"""

from __future__ import annotations

from os.path import commonprefix
from typing import Iterable, Sequence

from commands.port.columns import width_of
from node.terminal import printable

GAP_MARK = ".."


class ShortNames:
    """Shortens names that the reader must tell from these."""

    def __init__(self, names: Iterable[str] = ()) -> None:
        ordered = sorted(set(names))
        self._forks = {commonprefix(pair) for pair in zip(ordered, ordered[1:])}
        self._depths = sorted(set(map(len, self._forks)))

    def fit(self, name: str, width: int) -> str:
        """Return a name within a width. One that resembles no other keeps its end."""
        if width_of(name) <= width:
            return name
        places = [depth for depth in self._depths if name[:depth] in self._forks]
        places = places[-width:] or [len(name)]
        for skipped in range(len(places)):  # The last tells it from its nearest.
            for size in range(width, 0, -1):
                short = _around(name, places[skipped:], size)
                if width_of(short) <= width:
                    return short
        return GAP_MARK[:width]


def _around(name: str, places: Sequence[int], size: int) -> str:
    """Keep `size` characters at each place, and the gaps too short to mark."""

    def gap(text: str) -> str:
        return text if len(text) <= len(GAP_MARK) else GAP_MARK

    short = ""
    end = 0
    for place in places:
        start = max(min(place - size // 2, len(name) - size), 0)
        short += gap(name[end:start]) + name[max(start, end) : start + size]
        end = start + size
    return short + gap(name[end:])


def is_shown_as(name: str, word: str) -> bool:
    """Return whether a word could be a name's escaped or shortened form."""
    name = printable(name)
    if GAP_MARK not in word or len(word) >= len(name) or not word.strip("."):
        return name == word
    # A dot beside a mark may belong to either side, so it is not compared.
    first, *middle, last = word.split(GAP_MARK)
    last = last.lstrip(".")
    position = len(first)
    for part in (each.lstrip(".") for each in middle):
        position = name.find(part, position)
        if position < 0:
            return False
        position += len(part)
    return name.startswith(first) and name[position:].endswith(last)
