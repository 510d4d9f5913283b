"""Which lines --header repeats in every piece of a file. Pure.

A repeated row of data would be counted many times. So a line after the first is part of
the header only if the file's format says so, or if it is clearly a title, a comment or
the names of the columns. Names are clear if one of them stands above figures.
"""

from __future__ import annotations

import re
from collections import Counter
from typing import NamedTuple, Sequence

from commands.inputs.table_shape import BLANKS, FIGURE, SampleRow, TableShape

_MARKS = {  # by how a file begins: how each line of its header begins
    rb"(?:\xef\xbb\xbf)?##fileformat=VCF": b"#",
    rb"@(?:HD|SQ|RG|PG|CO)\t": b"@",  # SAM
}
NO_VALUE = re.compile(
    rb"(?i)[-.?*]*|#.*[!?]|#?n[./]?[ad]\.?|\\N|[-+]?(?:nan|inf|infinity)"
    rb"|nat|nil|null|none|unknown|missing|absent|pending|tbd|undefined"
)


class TableHeader(NamedTuple):
    """What the rows of a table show about its header."""

    lines: int = 1
    is_unclear: bool = False


def header_mark(sample: bytes) -> bytes:
    """Return how the lines of a header begin, if the file's format defines that."""
    return next((mark for sign, mark in _MARKS.items() if re.match(sign, sample)), b"")


def header_of(shape: TableShape) -> TableHeader:
    """Return the lines up to the names of the columns, or else the first row."""
    rows = shape.rows
    if len(rows) < 2:
        return TableHeader(_lines_in(rows))
    index = _first_full_row(shape)
    above, below = rows[:index], [row for row in rows[index:] if row.extent]
    if above and _begin_with_names(below) and _is_preamble(above, shape):
        has_more = _begin_with_names(below[1:])  # such as a row of units
        return TableHeader(_lines_in(rows[: index + 1]), has_more)
    has_title = bool(above) and (rows[0].is_comment or rows[0].extent < 2)
    later = (below[start:] for start in range(not above, 4))
    is_unclear = has_title or any(map(_begin_with_names, later))
    # A title such as "Sales, 2024" may be as wide as the table, or have a gap below.
    is_unclear |= not all(row.extent for row in above) or _is_prose(rows[0], shape)
    return TableHeader(_lines_in(rows[:1]), is_unclear)


def _lines_in(rows: Sequence[SampleRow]) -> int:
    return sum(row.text.count(b"\n", 0, -1) + 1 for row in rows)


def _first_full_row(shape: TableShape) -> int:
    """Return the index of the first row that is as wide as the table."""
    extents = Counter(row.extent for row in shape.rows if not row.is_comment)
    usual = max(((n, each) for each, n in extents.items() if each > 1), default=(0, 1))
    for index, row in enumerate(shape.rows):
        if row.is_comment or shape.separator == BLANKS:
            is_full = 1 < usual[1] <= row.extent <= shape.width
        else:
            is_full = row.extent >= usual[1]
        if is_full and not _is_prose(row, shape):
            return index
    return len(shape.rows)


def _is_prose(row: SampleRow, shape: TableShape) -> bool:
    """Return whether a row has a blank after each separator, unlike the table."""

    def is_spaced(text: bytes) -> bool:
        return text.count(shape.separator) == text.count(shape.separator + b" ") > 0

    return (
        shape.separator in (b",", b";")
        and is_spaced(row.text)
        and not any(is_spaced(each.text) for each in shape.rows[-2:] if each is not row)
    )


def _is_preamble(rows: Sequence[SampleRow], shape: TableShape) -> bool:
    """Return whether none of the lines above a table can be its header or its data."""
    gap = max((index for index, row in enumerate(rows) if not row.extent), default=0)
    return all(
        row.is_comment
        or _is_prose(row, shape)
        or (shape.separator == BLANKS and row is rows[0] and row.extent > shape.width)
        or (row.extent < 2 and (row is rows[0] or not FIGURE.fullmatch(row.cells[0])))
        for row in rows[gap:]
    )


def _begin_with_names(rows: Sequence[SampleRow]) -> bool:
    """Return whether the first of some rows clearly names the columns of the others."""
    if len(rows) < 2 or any(map(FIGURE.fullmatch, rows[0].cells)):
        return False
    first = rows[0]
    body = [row for row in rows[1:] if row.extent > 1 or first.extent == 1]  # no footer
    body = [row for row in body if not row.is_comment]
    for index, name in enumerate(first.cells):
        cells = [cell for row in body for cell in row.cells[index : index + 1]]
        values = [cell for cell in cells if not NO_VALUE.fullmatch(cell)]
        is_word = not NO_VALUE.fullmatch(name) and not name[:1].isdigit()
        if is_word and values and all(map(FIGURE.fullmatch, values)):
            return True
    return False
