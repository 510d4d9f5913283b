"""Reading the table of leoronic_map --csv. Pure.

The options say best which separator it has, and whether it has a header. The names of
the columns that the command uses say it next best. Otherwise the separator is the only
one that gives all rows the same width, and the first row must clearly be names or begin
with data. Any other table is refused. --no-header also skips no title.

A comma as in `0,5` or `Doe, Jo` gives way to any other separator.
A cell that is probably a mistake, such as #N/A, is refused unless it is in quotes.
"""

from __future__ import annotations

import io
import re
from typing import Collection, Iterator, Sequence

from commands.inputs import delimited
from commands.inputs.delimited import (
    NO_SEPARATOR,
    SEPARATOR_NAMES,
    TableReading,
    TableRow,
    column_key,
    is_data,
)
from commands.port.wording import counted, listed, quoted
from node.text import COLOUR_CODE, TextError, Warn, plain
from records.compat import NamedTuple

TOTALS = ("total", "totals", "grand total", "sum")
# A shorter number in braces is more often a position, or a count as in [0-9]{10}.
NAME_DIGITS_MIN = 3
CELLS_SHOWN = 5

_YEAR = re.compile("(?:19|20)[0-9]{2}")
_QUOTED = '"(?:[^"]|"")*"'


class TableSpec(NamedTuple):
    """What the command line says about its table."""

    keys: Collection[str] = ()  # what the command has in braces: names and numbers
    separator: str = ""
    has_header: bool | None = None

    @property
    def names(self) -> set[str]:
        """The keys that show which row is the header."""
        return {
            column_key(key)
            for key in self.keys
            if not key.isdecimal() or len(key) >= NAME_DIGITS_MIN
        }

    @property
    def positions(self) -> set[int]:
        """The numbers of the columns that the command may use."""
        return {int(key) for key in self.keys if re.fullmatch("[1-9][0-9]{0,5}", key)}


class CsvTable(NamedTuple):
    """The contents of a CSV file. Every row has one cell for each column."""

    columns: list[str]  # without a header, the cells of the first row
    rows: list[list[str]]
    names: dict[str, int]  # the column of each key that is a name
    has_header: bool = True
    doubt: str = ""  # why it is to be refused, unless a misspelt column explains that


def read_table(data: bytes, encoding: str, wanted: TableSpec, say: Warn) -> CsvTable:
    """Read a table, and `say` which rows were no values. Raises TextError."""
    unended, declared = delimited.read_lines(data, encoding)
    # A lone CR ends a line too.
    lines = io.StringIO("\n".join(unended), newline="").readlines()
    separator = wanted.separator or declared
    reading = TableReading(lines, separator) if separator else _choose(lines, wanted)
    rows = list(delimited.read_rows(lines, reading.separator))
    if not rows:
        raise TextError("is empty; it needs a row for each task")
    start, has_header, doubt = _find_start(reading, wanted)
    first = rows[start]
    body = rows[start + has_header :]
    if start:
        role = "the header" if has_header else "the first row"
        say(f"line {first.line} is {role}; the lines above it were skipped")
    columns = [plain(cell) for cell in first.cells]
    if wanted.has_header is False:
        columns += [""] * (max(len(row.cells) for row in body) - len(columns))
    while not columns[-1] and not any(any(r.cells[len(columns) - 1 :]) for r in body):
        columns.pop()
    is_certain = has_header and (wanted.has_header or _naming(first, wanted))
    names = _find_names(columns, wanted) if is_certain else {}
    if has_header:
        body = _without_repeats(body, columns, say)
    cells = [_fill(row, first.line, len(columns)) for row in body]
    table = CsvTable(columns, cells, names, has_header, doubt)
    _check_cells(table, [row.line for row in body], wanted, lines)
    return table


def _fill(row: TableRow, first_line: int, width: int) -> list[str]:
    cells = row.cells
    if any(map(plain, cells[width:])):
        raise TextError(
            f"has {len(cells)} cells in line {row.line}, but {width} in line "
            f"{first_line}. Put quotes around a cell that contains the separator, or "
            "name the right one with --separator"
        )
    return cells[:width] + [""] * (width - len(cells))


# --- the separator --------------------------------------------------------------------


def _choose(lines: Sequence[str], wanted: TableSpec) -> TableReading:
    whole = TableReading(lines, NO_SEPARATOR)
    split = delimited.readings_of(lines)
    namings = {each: _best_naming(each, wanted) for each in [whole, *split]}
    most = max(namings.values())[0]
    if most:
        named = [each for each in split if namings[each][:2] == (most, True)]
        best = [each for each in named if namings[each] == max(namings.values())]
        if namings[whole][0] == most:  # A header of one name, or a title.
            best = [*(best or filter(_splits_all_but_first, split)), whole]
    else:
        best = _by_rows(split, wanted) or [*split, whole]
    if best[1:]:
        options = ", or ".join(map(_option_for, best))
        raise TextError(f"can be read in more than one way. Add {options}")
    return best[0]


def _splits_all_but_first(reading: TableReading) -> bool:
    return not reading.is_weak and all(row.cells[1:] for row in reading.rows[1:])


def _by_rows(split: list[TableReading], wanted: TableSpec) -> list[TableReading]:
    """Return the readings whose rows have equal widths, unless they may be numbers."""
    widest = max((each.width for each in split), default=1)
    needed = max((each for each in wanted.positions if each <= widest), default=1)
    strong = [each for each in split if not each.is_weak]
    return [
        each
        for each in strong or [each for each in split if not each.is_decimal] or split
        if each.even_rows == len(each.table) and each.width >= needed
        if each.has_gap or each.even_rows > each.start
        if needed > 1 or not each.is_decimal
    ]


def _option_for(reading: TableReading) -> str:
    word = SEPARATOR_NAMES.get(reading.separator, repr(reading.separator))
    return f"--separator {word} for {counted(reading.width, 'column')}"


# --- the header -----------------------------------------------------------------------


def _naming(row: TableRow, wanted: TableSpec) -> int:
    """Count the command's names in a row."""
    return len(wanted.names.intersection(map(column_key, row.cells)))


def _best_naming(reading: TableReading, wanted: TableSpec) -> tuple[int, bool, int]:
    """Rank a reading's best row. A title, or a later row, may have a name too."""
    ranks = ((_naming(r, wanted), len(r.cells) > 1, -r.line) for r in reading.rows)
    return max(ranks, default=(0, False, 0))


def _find_start(reading: TableReading, wanted: TableSpec) -> tuple[int, bool, str]:
    """Return the number of rows in the title, whether a header follows, and a doubt."""
    if wanted.has_header is False:
        return 0, False, ""
    if _best_naming(reading, wanted)[0]:
        ranks = [(_naming(row, wanted), row.extent > 1) for row in reading.rows]
        return ranks.index(max(ranks)), True, ""
    start, rows = reading.start, reading.table
    has_names = delimited.has_names(rows)
    if reading.has_clear_start if has_names else wanted.has_header and reading.has_gap:
        return start, True, ""
    has_years = _are_years(rows[0]) and not all(map(_are_years, rows))
    is_doubtful = wanted.has_header or has_years or delimited.named_columns(rows)
    first = rows[0]
    if is_data(first.cells[0]) and not is_doubtful:
        # A first row of values may lack some, and must not be lost as a title.
        while start and _is_short_row(*reading.rows[start - 1 : start + 1]):
            start -= 1
        return start, False, ""
    row = listed([quoted(cell) for cell in first.cells], CELLS_SHOWN)
    remedy = "Add --header or --no-header"
    if wanted.has_header:
        remedy = "Remove the lines above the header, or use a column's name"
    return start, True, f"has the row {row}, which may be a header or values. {remedy}"


def _is_short_row(row: TableRow, following: TableRow) -> bool:
    is_adjacent = row.last_line + 1 == following.line
    return is_adjacent and any(map(is_data, row.cells))


def _are_years(row: TableRow) -> bool:
    return len(row.cells) > 1 and all(map(_YEAR.fullmatch, map(plain, row.cells)))


def _find_names(columns: list[str], wanted: TableSpec) -> dict[str, int]:
    """Find each key by its exact name, or else regardless of case and spacing."""
    names = {}
    keys = [column_key(column) for column in columns]
    for key in sorted(wanted.keys):
        found = [index for index, name in enumerate(columns) if name == key]
        found = found or [i for i, each in enumerate(keys) if each == column_key(key)]
        if found and key in map(str, range(1, len(columns) + 1)):
            if found != [int(key) - 1]:
                raise TextError(
                    f"has a column named {key}, which is not column number {key}, so "
                    f"{{{key}}} is unclear. Rename it, and write the new name"
                )
        elif found[1:]:
            raise TextError(
                f'has {len(found)} columns named "{key}". Rename one, or write '
                + " or ".join(f"{{{index + 1}}}" for index in found)
            )
        elif found:
            names[key] = found[0]
    return names


def _without_repeats(
    body: list[TableRow], columns: list[str], say: Warn
) -> list[TableRow]:
    """Skip the header where it appears again, as in two files that were joined."""
    # In a single column, a value may well be the same word as the header.
    repeats = {
        row.line
        for row in (body if columns[1:] else ())
        if plain(row.cells[0]) in columns
        and delimited.repeats_header(row.cells, columns)
    }
    if repeats:
        others = f" (so do {len(repeats) - 1} more)" if len(repeats) > 1 else ""
        say(f"line {min(repeats)} repeats the header{others}; it was skipped")
    return [row for row in body if row.line not in repeats]


# --- the cells ------------------------------------------------------------------------


def _check_cells(
    table: CsvTable, numbers: list[int], wanted: TableSpec, lines: list[str]
) -> None:
    """Refuse a cell that is probably not meant as a value, unless it is in quotes."""
    in_quotes: set[str] | None = None
    for number, cell, oddity in _oddities(table, numbers, wanted):
        if in_quotes is None:
            in_quotes = set(re.findall(_QUOTED, "".join(lines)))
        if '"' + cell.replace('"', '""') + '"' not in in_quotes:
            raise TextError(
                f"has {oddity} in line {number}. Correct that, or put the cell "
                f"{quoted(cell)} in quotes if it is meant as it stands"
            )


def _oddities(
    table: CsvTable, numbers: list[int], wanted: TableSpec
) -> Iterator[tuple[int, str, str]]:
    """Yield the line, the cell and a description of each suspect value."""
    width = len(table.columns)
    numbered = (number - 1 for number in wanted.positions if number <= width)
    used = sorted({*table.names.values(), *numbered}) or range(width)
    names = set(filter(None, table.columns)) if table.has_header else set()
    for number, row in zip(numbers, table.rows):
        if plain(row[0]) in names and set(map(plain, row)) >= names:
            yield number, row[0], "a row that looks like a header"
        for index in used:
            oddity = _oddity(row[index])
            if oddity:
                yield number, row[index], oddity
    if table.rows and column_key(table.rows[-1][0]).rstrip(":") in TOTALS:
        yield numbers[-1], table.rows[-1][0], "a row that looks like a total"


def _oddity(cell: str) -> str:
    if cell != cell.strip():
        return "a blank at the edge of a cell"
    if COLOUR_CODE in cell:
        return "a terminal's colour codes"
    if cell[:1] == "#" and delimited.ERROR_VALUE.fullmatch(cell):
        return "a spreadsheet's error value"
    return ""
