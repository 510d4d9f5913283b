"""The separator and the first rows of a file that --pipepart cuts. Pure.

Unlike the table of --csv, this file may be anything, and is never decoded or refused.
"""

from __future__ import annotations

import re
from codecs import BOM_UTF8
from collections import Counter
from typing import NamedTuple

CELL_SEPARATORS = b"\t", b";", b"|", b","  # Of two that fit, a comma is a decimal one.
BLANKS = b" "  # as a separator: any number of them
ROWS_MAX = 200  # besides comments; enough to pass any title
CELLS_MAX = 20_000  # No further row is begun, so that a wide table costs little.
# A quote in a cell is doubled, or escaped as by MySQL.
QUOTED_TEXT = rb'"(?:[^"]*(?:""[^"]*)*|[^"\\]*(?:\\[\s\S][^"\\]*)*)'
# The digits of a number, an amount, a date or a time.
FIGURE = re.compile(rb"[^A-Za-z\d]{0,5}\d(?:[^A-Za-z]|[eET][-+\d])*Z?")
_COMMENT = re.compile(rb" *(?:#+|//|%+ |-- ) *")


class SampleRow(NamedTuple):
    """A row of the file, or a line above its table."""

    text: bytes
    cells: list[bytes]  # without their quotes, or the mark of a comment
    is_comment: bool

    @property
    def extent(self) -> int:
        """The number of cells up to the last that is filled."""
        return max((n for n, cell in enumerate(self.cells, 1) if cell), default=0)


class TableShape(NamedTuple):
    """How a file begins, if it is read with one separator."""

    separator: bytes  # empty for a single column
    rows: list[SampleRow]
    width: int  # the cells of most rows
    even_rows: int  # how many have that width; 0 if they are too few for a table


def shape_of(sample: bytes) -> TableShape:
    """Return the likeliest reading of the start of a file."""
    shapes = [_read_with(each, sample) for each in CELL_SEPARATORS if each in sample]
    if any(shape.even_rows for shape in shapes):
        return max(shapes, key=lambda shape: shape.even_rows)
    shape = _read_with(BLANKS, sample)
    rows = [row for row in shape.rows if len(row.cells) == shape.width]
    if shape.even_rows and any(map(FIGURE.fullmatch, rows[-1].cells)):
        return shape
    return _read_with(b"", sample)


def _read_with(separator: bytes, sample: bytes) -> TableShape:
    rows = _rows_of(separator, sample)
    widths = [len(row.cells) for row in rows if any(row.cells) and not row.is_comment]
    counts = Counter(width for width in widths if width > 1)
    count, width = max(((n, width) for width, n in counts.items()), default=(0, 1))
    below = widths[widths.index(width) :] if count else []
    is_table = count > (len(widths) > 2) and 2 * below.count(1) < len(below)
    return TableShape(separator, rows, width, count if is_table else 0)


def _rows_of(separator: bytes, sample: bytes) -> list[SampleRow]:
    ends = re.escape(separator) + rb"\n"
    cell = re.compile(rb' *(%s" *?\r?|[^%s]*)([%s]|\Z)' % (QUOTED_TEXT, ends, ends))
    at = len(BOM_UTF8) if sample.startswith(BOM_UTF8) else 0
    rows = []
    row_count = cell_count = 0
    while at < len(sample) and row_count < ROWS_MAX and cell_count < CELLS_MAX:
        mark = _COMMENT.match(sample, at)
        cells = []
        for found in cell.finditer(sample, mark.end() if mark else at):
            cells.append(found[1].strip().strip(b'"'))
            if found[2] in (b"\n", b""):
                break
        rows.append(SampleRow(sample[at : found.end()], cells, bool(mark)))
        at = found.end()
        row_count += not mark
        cell_count += len(cells)
    return rows
