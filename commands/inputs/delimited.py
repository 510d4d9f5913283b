"""The one reader of tables: for map --csv, map --pipepart and task files. Pure.

A table arrives as a spreadsheet, a script or a chat saved it. Two things are not
written in it: its separator, and where its header is. So its first rows are read with
each separator, and the caller chooses among those readings, or refuses.

In a reading, the table begins with the first row that is as wide as most. The narrower
rows above are its title, and so are comments and sentences above a row of names. A row
clearly has names if it has no data, and a word above numbers, dates or file names.
"""

from __future__ import annotations

import re
import sys
from collections import Counter
from itertools import islice
from typing import Iterable, Iterator, Sequence

from node import text
from records.compat import NamedTuple

SEPARATORS = ",;\t|"
NO_SEPARATOR = "\ud800"  # No decoded text contains it.
SEPARATOR_NAMES = {"\t": "tab", NO_SEPARATOR: "none"}
SAMPLE_ROWS = 200  # besides comments; enough to pass any title
SAMPLE_CHARS = 1 << 18  # No further row is begun, so that a wide table costs little.
QUOTING = 'enclose the whole cell in quotes, and write each " inside it as ""'
NAME_CHARS_MAX = 100  # Comparing two names takes quadratic time.
SIMILARITY_MIN = 0.75  # two letters exchanged in a name of four

# Excel in English, German and the Romance languages: #N/A, #REF!, #NV, #¡DIV/0!, ####
ERROR_VALUE = re.compile(r"#(?:N/[AD]|NV|[¡¿]?[A-Z][A-Z/0]+[!?]|#{3,})")
_HINT = re.compile(r'"?sep=(.)"?', re.IGNORECASE)
_NO_VALUE = re.compile(
    r"(?i)[-.?*]*|#.*[!?]|#?n[./]?[ad]\.?|\\N|[-+]?(?:nan|inf|infinity)"
    r"|nat|nil|null|none|unknown|missing|absent|pending|tbd|undefined"
)
# The digits of a number, an amount, a date or a time.
_FIGURE = re.compile(r"[^A-Za-z\d]{0,5}\d(?:[^A-Za-z]|[eET][-+\d])*Z?")
_PATH = re.compile(r"(?:[.~]{0,2}/|\w+://).*|.+\.[^\W_]+", re.DOTALL)
_DOTTED_NAME = re.compile(r".*\.[^\W_]{5,}")  # as Sepal.Length, unlike a.jpeg
_COMMENT = re.compile(r"#(?!\w)|//|% |-- ")  # Names may be marked, as in #CHROM.
_DECIMAL_COMMA = re.compile(r"(?<![\w.,])\d[\d.]*,\d+(?![\d.,])")


class TableRow(NamedTuple):
    """A row that is not blank. Lines are counted from 1."""

    line: int
    last_line: int
    cells: list[str]

    @property
    def extent(self) -> int:
        """The number of cells up to the last that is filled."""
        return max(n for n, cell in enumerate(self.cells, 1) if text.plain(cell))

    @property
    def is_comment(self) -> bool:
        """Whether it begins as a comment would."""
        return bool(_COMMENT.match(self.cells[0]))


class TableReading:
    """The first rows of some lines, which keep their ends, under one separator."""

    def __init__(self, lines: Sequence[str], separator: str) -> None:
        self.lines = lines
        self.separator = separator
        self.rows = list(_sample(read_rows(lines, separator, is_strict=False)))
        extents = (row.extent for row in self.rows if not row.is_comment)
        usual = _commonest(extents)
        wide = [n for n, row in enumerate(self.rows) if row.extent >= usual]
        first = next((n for n in wide if not self._is_prose(self.rows[n])), 0)
        # The number of rows in the title.
        self.start = first if has_names(self.rows[first:]) else min(wide, default=0)
        self.table = self.rows[self.start :]
        self.width = _commonest(len(row.cells) for row in self.table)
        widths = [len(row.cells) for row in self.table if row.cells[1:]]
        self.even_rows = widths.count(self.width)
        last_line = self.rows[-1].last_line if self.rows else 0
        bare = re.sub('"[^"]*"', "x", "".join(islice(lines, last_line)))
        bare = _DECIMAL_COMMA.sub("", bare)
        self.is_decimal = separator not in bare  # It is only in numbers such as 0,5.
        # It may be a part of the values, as also in "Smith, John" or "make; ls".
        self.is_weak = not re.search(re.escape(separator) + "(?! )", bare)

    @property
    def has_gap(self) -> bool:
        """Whether the table begins at the top, or below a blank row."""
        above = self.rows[: self.start][-1:]
        return not above or self.table[0].line > above[0].last_line + 1

    @property
    def has_clear_start(self) -> bool:
        """Whether the row above the table cannot be a header that lacks a name."""
        if self.has_gap:
            return True
        above = self.rows[self.start - 1]
        return above.extent < 2 or self._is_prose(above)

    def _is_prose(self, row: TableRow) -> bool:
        """Return whether a row is a comment, or reads like "Sales, 2024"."""
        own, last = (self.lines[each.line - 1] for each in (row, self.rows[-1]))
        spaced = self.separator + " "
        is_sentence = self.separator != " " and spaced in own and spaced not in last
        return row.is_comment or is_sentence


def _sample(rows: Iterable[TableRow]) -> Iterator[TableRow]:
    count = size = 0
    for row in rows:
        yield row
        count += not row.is_comment
        size += sum(map(len, row.cells)) + len(row.cells)
        if count == SAMPLE_ROWS or size > SAMPLE_CHARS:
            return


def _commonest(widths: Iterable[int]) -> int:
    """Return the commonest width over 1, and the greater one in a tie; or else 1."""
    counts = Counter(width for width in widths if width > 1)
    return max(counts, key=lambda width: (counts[width], width), default=1)


def readings_of(lines: Sequence[str]) -> list[TableReading]:
    """Return the readings with those SEPARATORS that split any of the first rows."""
    readings = (TableReading(lines, separator) for separator in SEPARATORS)
    return [each for each in readings if each.width > 1]


def read_rows(
    lines: Iterable[str], separator: str, is_strict: bool = True
) -> Iterator[TableRow]:
    """Yield the rows that are not blank. If `is_strict`, it may raise TextError."""
    import csv  # Few nodes ever need it.

    csv.field_size_limit(min(sys.maxsize, (1 << 31) - 1))
    lines = (line.replace("\0", " ") for line in lines)  # Python 3.10 would refuse it.
    reader = csv.reader(
        lines, delimiter=separator, skipinitialspace=True, strict=is_strict
    )
    number = 1
    try:
        for cells in reader:
            if any(map(text.plain, cells)):
                yield TableRow(number, reader.line_num, cells)
            number = reader.line_num + 1
    except csv.Error:
        problem = f"has an unbalanced quote in line {number}; {QUOTING}"
        raise text.TextError(problem) from None


def is_data(cell: str) -> bool:
    """Return whether a cell is a number, a date or a file, and so hardly a name."""
    cell = text.plain(cell)
    return bool(_FIGURE.fullmatch(cell) or _PATH.fullmatch(cell))


def named_columns(rows: Sequence[TableRow]) -> set[int]:
    """Return the columns in which a word of the first row stands above data."""
    first, *below = rows
    body = [row for row in below if row.extent > 1 or first.extent == 1]  # no footer
    found = set()
    for index, name in enumerate(map(text.plain, first.cells)):
        cells = (text.plain(c) for row in body for c in row.cells[index : index + 1])
        values = [cell for cell in cells if not _NO_VALUE.fullmatch(cell)]
        if values and not (_NO_VALUE.fullmatch(name) or name[:1].isdigit()):
            if not is_data(name) and all(map(is_data, values)):
                found.add(index)
            elif _DOTTED_NAME.fullmatch(name) and all(map(_FIGURE.fullmatch, values)):
                found.add(index)
    return found


def has_names(rows: Sequence[TableRow]) -> bool:
    """Return whether the first of some rows clearly names the columns of the others."""
    named = named_columns(rows) if rows else ()
    cells = enumerate(rows[0].cells) if named else ()
    return bool(named) and not any(is_data(c) for n, c in cells if n not in named)


def read_lines(data: bytes, encoding: str) -> tuple[list[str], str]:
    """Return the lines of a file, and the separator that its first line declares.

    That line and the fence of a Markdown block become blank.
    """
    lines = text.split_lines(text.decode(data, encoding))
    if lines[1:] and lines[0].startswith("```") and lines[-1].strip() == "```":
        lines[0] = lines[-1] = ""
    hint = _HINT.fullmatch(lines[0]) if lines else None
    if hint:
        lines[0] = ""
    return lines, hint[1] if hint else ""


def column_key(name: str) -> str:
    """Return a column's name without the differences of case and spacing."""
    return " ".join(text.plain(name).replace("_", " ").lower().split())


def nearest(name: str, names: Iterable[str]) -> str:
    """Return the one of `names` that a name is probably a misspelling of, or ''."""
    from difflib import get_close_matches

    by_key = {column_key(each[:NAME_CHARS_MAX]): each for each in names}
    key = column_key(name[:NAME_CHARS_MAX])
    found = get_close_matches(key, by_key, 1, SIMILARITY_MIN)
    return by_key[found[0]] if found else ""


def repeats_header(cells: Sequence[str], header: Sequence[str]) -> bool:
    """Return whether a row is the header again, as after `cat a.csv b.csv`."""
    if any(text.plain(cell) != text.plain(name) for cell, name in zip(cells, header)):
        return False
    return not any(map(text.plain, [*cells[len(header) :], *header[len(cells) :]]))
