"""The table in a file that --pipepart cuts, and the lines that --header repeats. Pure.

Unlike the table of --csv, this file may be anything, and may have any encoding. A
repeated row of data would be counted many times. So a line after the first is part of
the header only if the file's format says so, or if it is a title or clearly has names.
"""

from __future__ import annotations

import io
import re
from codecs import BOM_UTF8

from commands.inputs.delimited import NO_SEPARATOR, TableReading, has_names, readings_of

BLANKS = " "  # as a separator: any number of them
NAMES_ROWS = 4  # Names further down are no sign of a longer header.
_MARKS = {  # by how a file begins: how each line of its header begins
    rb"(?:\xef\xbb\xbf)?##fileformat=VCF": b"#",
    rb"@(?:HD|SQ|RG|PG|CO)\t": b"@",  # SAM
}


def header_mark(sample: bytes) -> bytes:
    """Return how the lines of a header begin, if the file's format defines that."""
    return next((mark for sign, mark in _MARKS.items() if re.match(sign, sample)), b"")


def table_in(sample: bytes) -> TableReading:
    """Return the likeliest reading of the start of a file."""
    start = len(BOM_UTF8) if sample.startswith(BOM_UTF8) else 0
    lines = io.StringIO(sample[start:].decode("latin-1")).readlines()
    lines = [re.sub("\r(?!\n)", " ", line) for line in lines]  # Only LF ends a record.
    for readings in (readings_of(lines), [TableReading(lines, BLANKS)]):
        tables = [each for each in readings if 2 * each.even_rows > len(each.table)]
        if tables:
            return max(tables, key=lambda each: (not each.is_weak, each.even_rows))
    return TableReading(lines, NO_SEPARATOR)


def header_lines(reading: TableReading) -> int | None:
    """Return the number of lines up to the names of the columns; None if unclear."""
    table = reading.table
    if len(table) < 2 and not reading.start:
        return table[0].last_line if table else 1
    if any(has_names(table[n:]) for n in range(1, NAMES_ROWS)):
        return None
    if has_names(table):
        return table[0].last_line if reading.has_clear_start else None
    if reading.start == 1 and not reading.has_clear_start:  # The rows have names too.
        return reading.rows[0].last_line
    second = table[1] if table[1:] else table[0]
    is_marked = second.is_comment or second.cells[0].startswith("#")
    is_apart = is_marked or second.line > table[0].last_line + 1
    return None if reading.start or is_apart else table[0].last_line
