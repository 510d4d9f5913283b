"""Finding the cells of a table that contain line breaks. Everything here may block.

A quote opens a cell only at the start of one, and only if another closes it at the end
of one. Any other quote is text. That can be told only by reading on from the start of a
row, so `row_before` finds one near a cut, and most of a large table is never read.
"""

from __future__ import annotations

import io
import re
from codecs import BOM_UTF8
from itertools import islice
from typing import NamedTuple

from commands.inputs.delimited import NO_SEPARATOR, SEPARATORS, TableReading
from commands.inputs.piece_header import BLANKS

CELL_BYTES_MAX = 8 << 20  # A quote that stays open for longer is text.
SCAN_BYTES = 8 << 10  # at once
PROOF_BYTES = 64 << 10  # So many regular rows are taken for no part of a cell.
STARTS_MAX = 20  # lines that are tried as the first of those rows
# A quote in a cell is doubled, or escaped as by MySQL.
QUOTED_TEXT = rb'"(?:[^"]*(?:""[^"]*)*|[^"\\]*(?:\\[\s\S][^"\\]*)*)'
_TABLE_NAME = re.compile(r"(?i)\.[cpt]sv$")
_LOG_NAME = re.compile(r"(?i)log(?:[-.]\d+)*$")


class BrokenCell(NamedTuple):
    """A quoted cell with line breaks."""

    end: int  # in the file, after its quote
    breaks: int


class QuotedCells:
    """Reads the rows of an open table. Each method moves the file's position."""

    def __init__(self, file: io.BufferedReader, shape: TableReading) -> None:
        self._file = file
        self._shape = shape
        self._has_columns = shape.separator != NO_SEPARATOR
        between = re.escape(
            shape.separator if self._has_columns else SEPARATORS
        ).encode()
        closing = rb'"(?= *[%s\r\n])' % between
        self._cell = re.compile(rb"%s(?:(%s)|\\?\Z|\" *\Z)" % (QUOTED_TEXT, closing))
        before_blank = rb"\s\S" if shape.separator == BLANKS else between + rb"\n "
        harmless = (
            rb'(?<=[^%s\n ])"|(?<=[^%s] )"' % (between, before_blank),  # within a cell
            rb'"[^"\n]*(?:""[^"\n]*)*' + closing,  # a cell in one line
            rb'"(?=[^"\\\n]*"[^"])',  # closed in the middle of a cell
        )
        self._unbroken = re.compile(rb'[^"]*(?:(?:%s)[^"]*)*' % b"|".join(harmless))
        cell = rb'(?:"[^"]*(?:""[^"]*)*"\r?|[^"%s\n]*)' % between
        self._regular = re.compile(
            rb"(?:%s(?:[%s]%s){%d}\n)*" % (cell, between, cell, shape.width - 1)
        )

    def is_table(self, name: str, has_header: bool) -> bool:
        """Return whether the file's quotes enclose cells, unlike those of a log."""
        if _TABLE_NAME.search(name):
            return True
        if has_header and not _LOG_NAME.search(name):
            return True
        rows, lines = self._shape.rows, self._shape.lines
        texts = ("".join(lines[row.line - 1 : row.last_line]) for row in rows)
        regular = sum(bool(self._regular.fullmatch(t.encode("latin-1"))) for t in texts)
        is_separated = self._shape.separator in SEPARATORS
        return is_separated and 2 * regular >= len(rows)

    def row_before(self, start: int, stop: int) -> int:
        """Return the start of a row near `stop`, or else `start`, which must be one."""
        begin = stop - 2 * PROOF_BYTES
        if begin <= start:
            return start
        self._file.seek(begin)
        data = self._file.read(stop - begin)
        tries = STARTS_MAX if self._has_columns else 0  # Any text is one column.
        for line in islice(re.finditer(b"\n", data), tries):
            rows = self._regular.match(data, line.end())
            if rows and rows.end() - rows.start() >= PROOF_BYTES:
                return begin + rows.end()
        begin = self._file.seek(max(start, stop - CELL_BYTES_MAX))
        return start if b'"' in self._file.read(stop - begin) else stop

    def next_broken(self, at: int, stop: int) -> BrokenCell | None:
        """Return the first such cell that opens before `stop`. No cell is open `at`."""
        while at < stop:
            self._file.seek(at)
            data = self._file.read(min(SCAN_BYTES, stop - at) - 1)
            data += self._file.readline(CELL_BYTES_MAX)
            if not data:
                break
            if data.startswith(BOM_UTF8):
                at += len(BOM_UTF8)
                continue
            unbroken = self._unbroken.match(data) if b'"' in data else None
            at += unbroken.end() if unbroken else len(data)
            if unbroken and unbroken.end() < len(data):
                cell = self._cell_at(at)
                at += len(cell)
                if b"\n" in cell:
                    return BrokenCell(at, cell.count(b"\n"))
        return None

    def _cell_at(self, at: int) -> bytes:
        """Return the cell that a quote opens, or only the quote."""
        size = SCAN_BYTES
        while size <= CELL_BYTES_MAX:
            self._file.seek(at)
            data = self._file.read(size)
            is_last = len(data) < size
            found = self._cell.match(data + b"\n" * is_last)
            if found and found[1]:
                return found[0]
            if is_last or not found:
                break
            size *= 4
        return b'"'
