"""Fitting text and tables into a terminal.

Widths are in terminal columns, which differ from characters for combining marks and
East Asian scripts. A width of 0 means that the output is not a terminal, so nothing is
cut.
"""

from __future__ import annotations

from typing import Mapping, Sequence

GAP = "  "  # between two columns
CUT_MARK = ">"
WORD_BREAK_SHARE = 0.7  # a cut moves back to a blank if that keeps this much text
# In a pipe, longer cells overflow their column instead of widening it for every row.
PIPED_COLUMNS_MAX = 40


def width_of(text: str) -> int:
    """Return the number of terminal columns that a text takes."""
    if text.isascii():
        return len(text)
    from unicodedata import combining, east_asian_width  # 1 MiB that few nodes need

    visible = (char for char in text if not combining(char))
    return sum(2 if east_asian_width(char) in "WF" else 1 for char in visible)


def cut(text: str, width: int) -> str:
    """Shorten a text to a width, between words if possible, and mark the cut."""
    if width_of(text) <= width:
        return text
    if width <= 0:
        return ""
    room = width - len(CUT_MARK)
    text = text[:room]
    while width_of(text) > room:
        text = text[:-1]
    whole_words = text.rpartition(" ")[0]
    if len(whole_words) > len(text) * WORD_BREAK_SHARE:
        text = whole_words
    return text + CUT_MARK


class TextTable:
    """Aligns rows under headings. The widths come from a sample of the rows.

    `elastic` names the columns that may be cut when a line is too long for the
    terminal, each with the width that it keeps at least. The widest is cut first.
    """

    def __init__(
        self,
        headings: Sequence[str],
        sample: Sequence[Sequence[str]],
        width: int,
        elastic: Mapping[str, int] | None = None,
    ) -> None:
        self._headings = headings
        self._width = width
        self._sizes = [max(map(width_of, column)) for column in zip(headings, *sample)]
        least = {
            index: elastic[heading]
            for index, heading in enumerate(headings)
            if elastic and heading in elastic
        }
        for index in least:
            self._sizes[index] = min(self._sizes[index], width or PIPED_COLUMNS_MAX)
        if width:
            self._shrink(least)

    def _shrink(self, least: Mapping[int, int]) -> None:
        sizes = self._sizes
        excess = sum(sizes) + len(GAP) * (len(sizes) - 1) - self._width
        for _ in range(excess):
            candidates = [index for index in least if sizes[index] > least[index]]
            if not candidates:
                break
            sizes[max(candidates, key=sizes.__getitem__)] -= 1

    @property
    def heading(self) -> str:
        """The first line of the table."""
        return self.line(self._headings)

    def room_under(self, heading: str) -> int:
        """Return the width of a column, for cells that are shortened in another way."""
        return self._sizes[self._headings.index(heading)]

    @property
    def last_column_width(self) -> int:
        """The room that a terminal leaves for the last column."""
        return self._width - sum(size + len(GAP) for size in self._sizes[:-1])

    def line(self, cells: Sequence[str]) -> str:
        """Format a row. If its last cell is empty, the one before may use that room."""
        *padded, last = cells if cells[-1] else cells[:-1]
        parts = []
        for cell, size in zip(padded, self._sizes):
            text = cut(cell, size) if self._width else cell
            parts.append(text + " " * (size - width_of(text)))
        line = GAP.join([*parts, last])
        return cut(line, self._width) if self._width else line


def table_lines(
    headings: Sequence[str],
    rows: Sequence[Sequence[str]],
    width: int,
    elastic: Mapping[str, int] | None = None,
) -> list[str]:
    """Format a whole table."""
    table = TextTable(headings, rows, width, elastic)
    return [table.heading, *map(table.line, rows)]
