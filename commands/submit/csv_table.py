"""Reading the table of leoronic_map --csv. Pure.

Two things are not written in a CSV file: its separator, and whether it has a header.
The options say them best, and the names of columns that the command uses next best.
Otherwise the rows must show them, or the table is refused.

A comma as in `0,5` or `Doe, Jo` gives way to any other separator. A first row is
clearly a header if one of its words stands above numbers, dates or file names, and
clearly values if it begins with such a cell instead. --no-header also skips no title.

A cell that is probably a mistake, such as #N/A, is refused unless it is in quotes.
"""

from __future__ import annotations

import io
import os
import re
from collections import Counter
from typing import Collection, Iterator, Sequence

from commands.adding.delimited import (
    ERROR_VALUE,
    SEPARATORS,
    column_key,
    read_lines,
    repeats_header,
)
from commands.inputs.piece_header import NO_VALUE
from commands.port.wording import counted, listed, quoted
from node.text import COLOUR_CODE, SAMPLE_BYTES, TextError, Warn, decode_exactly, plain
from records.compat import NamedTuple

SAMPLE_ROWS = 200  # enough to recognize a separator, and to pass any title
NO_SEPARATOR = "\ud800"  # No decoded text contains it.
SEPARATOR_NAMES = {"\t": "tab", NO_SEPARATOR: "none"}
TOTALS = ("total", "totals", "grand total", "sum")
# A shorter number in braces is more often a position, or a count as in [0-9]{10}.
NAME_DIGITS_MIN = 3
CELLS_SHOWN = 5
EXTENSION_CHARS_MAX = 4  # as in .jpeg

_NUMBER = re.compile(r"[-+]?[\d.,]+(?:[eE][-+]?\d+)?")
_YEAR = re.compile("(?:19|20)[0-9]{2}")
_DATE_OR_PATH = re.compile(r"\d+[-/:]\d+[-/:]\d|\d+:\d\d|[.~]{0,2}/|\w+://")
_DECIMAL_COMMA = re.compile(r"(?<![\w.,])\d[\d.]*,\d+(?![\d.,])")
_QUOTED = '"(?:[^"]|"")*"'
_QUOTED_CELL = re.compile(f"(?<![^{SEPARATORS} ]){_QUOTED}(?![^{SEPARATORS}])")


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


class _Row(NamedTuple):
    """One row of a table, with its line number in the file."""

    line: int
    cells: list[str]
    text: str = ""  # that line, as it is written


def read_table(data: bytes, wanted: TableSpec, say: Warn) -> CsvTable:
    """Read a table, and `say` which rows were no values. Raises TextError."""
    lines, declared = read_lines(decode_exactly(data))
    separator = wanted.separator or declared or _find_separator(lines, wanted)
    rows = _parse(lines, separator)
    if not rows:
        raise TextError("is empty; it needs a row for each task")
    start, has_header = _find_start(rows[:SAMPLE_ROWS], wanted)
    first = rows[start]
    body = rows[start + has_header :]
    if start:
        role = "the header" if has_header else "the first row"
        say(f"line {first.line} is {role}; the lines above it were skipped")
    columns = [plain(cell) for cell in first.cells]
    if wanted.has_header is False:
        columns += [""] * (max(len(row.cells) for row in body) - len(columns))
    while not columns[-1] and not any(row.cells[len(columns) - 1 :] for row in body):
        columns.pop()
    is_named = any(column_key(column) in wanted.names for column in columns)
    is_certain = has_header and (is_named or wanted.has_header)
    names = _find_names(columns, wanted) if is_certain else {}
    doubt = ""
    if not is_named and wanted.has_header is not False:
        doubt = _doubt_about_first_row(rows[:SAMPLE_ROWS], start, has_header, wanted)
    if has_header:
        body = _without_repeats(body, columns, say)
    cells = [_fill(row, first.line, len(columns)) for row in body]
    table = CsvTable(columns, cells, names, has_header, doubt)
    if separator == NO_SEPARATOR != wanted.separator and has_header and body:
        _check_unsplit([row.text for row in body[:SAMPLE_ROWS]])
    _check_cells(table, [row.line for row in body], wanted, lines)
    return table


def _parse(lines: list[str], separator: str) -> list[_Row]:
    """Return the rows that are not blank. All but the first end with a filled cell."""
    import csv

    text = "\n".join(lines)
    csv.field_size_limit(max(csv.field_size_limit(), len(text)))
    source = io.StringIO(text, newline="").readlines()  # A lone CR ends a line too.
    reader = csv.reader(source, delimiter=separator, skipinitialspace=True, strict=True)
    rows: list[_Row] = []
    number = 1
    try:
        for cells in reader:
            if any(map(plain, cells)):
                while rows and not cells[-1]:
                    cells.pop()
                rows.append(_Row(number, cells, source[number - 1].rstrip("\r\n")))
            number = reader.line_num + 1
    except csv.Error:
        fix = 'enclose the whole cell in quotes, and write each " inside it as ""'
        raise TextError(f"has an unbalanced quote in line {number}; {fix}") from None
    return rows


def _fill(row: _Row, first_line: int, width: int) -> list[str]:
    cells = row.cells
    if any(map(plain, cells[width:])):
        raise TextError(
            f"has {len(cells)} cells in line {row.line}, but {width} in line "
            f"{first_line}. Put quotes around a cell that contains the separator, or "
            "name the right one with --separator"
        )
    return cells[:width] + [""] * (width - len(cells))


# --- the separator --------------------------------------------------------------------


class _Reading:
    """The first rows of a table, if it has a certain separator."""

    def __init__(self, sample: list[str], separator: str) -> None:
        import csv

        self.separator = separator
        reader = csv.reader(sample, delimiter=separator, skipinitialspace=True)
        try:
            rows = [_Row(reader.line_num, cells) for cells in reader]
        except csv.Error:
            rows = []
        self.rows = [row for row in rows if any(map(plain, row.cells))]
        widths = Counter(len(row.cells) for row in self.rows if row.cells[1:])
        self.split_rows = sum(widths.values())
        self.even_rows, self.width = max(
            ((count, width) for width, count in widths.items()), default=(0, 1)
        )
        end = re.escape(separator)
        beside_quotes = re.compile(f"^{_QUOTED}{end}|{end}{_QUOTED}(?:{end}|$)")
        # Values rarely contain a tab, or a separator next to a quoted text.
        self.is_evident = separator == "\t" or any(map(beside_quotes.search, sample))
        bare = "\n".join(_QUOTED_CELL.sub("", line) for line in sample)
        bare = _DECIMAL_COMMA.sub("", bare)
        self.is_decimal = separator not in bare  # as in 0,5
        # As in "Smith, John" or "make; ls".
        self.is_punctuation = not (self.is_evident or re.search(f"{end}(?! )", bare))

    def header(self, names: set[str]) -> tuple[int, int]:
        """Return the most names that one row has, and that row's width."""
        return max((_naming(row, names) for row in self.rows), default=(0, 0))

    def rank(self) -> tuple[bool, bool, int, bool]:
        """Return how likely the separator is, by the rows alone."""
        is_bare = not self.is_punctuation
        return not self.is_decimal, is_bare, self.even_rows, self.is_evident

    @property
    def option(self) -> str:
        """The option that asks for this reading, and its result."""
        word = SEPARATOR_NAMES.get(self.separator, repr(self.separator))
        return f"--separator {word} for {counted(self.width, 'column')}"


def _naming(row: _Row, names: set[str]) -> tuple[int, int]:
    found = len(names.intersection(map(column_key, row.cells)))
    return found, sum(map(bool, row.cells)) if found else 0


def _find_separator(lines: list[str], wanted: TableSpec) -> str:
    start = next((index for index, line in enumerate(lines) if plain(line)), 0)
    sample = [line[:SAMPLE_BYTES] for line in lines[start : start + SAMPLE_ROWS]]
    whole = _Reading(sample, NO_SEPARATOR)
    readings = [
        _Reading(sample, separator)
        for separator in SEPARATORS
        if any(separator in line for line in sample)
    ]
    headers = {each: each.header(wanted.names) for each in [whole, *readings]}
    found, width = max(headers.values())
    if found:
        named = [each for each in headers if headers[each][0] == found]
        best = _by_header(named, whole, width)
    else:
        best = _by_rows(readings, whole, wanted)
    if best[1:]:
        options = ", or ".join(each.option for each in best)
        raise TextError(f"can be read in more than one way. Add {options}")
    return best[0].separator


def _by_header(named: list[_Reading], whole: _Reading, width: int) -> list[_Reading]:
    """Choose among the readings that have the columns which the command names."""
    if whole not in named:
        return _likeliest(named)
    split = [each for each in named if each.split_rows]
    if split and width > 1:  # The name is in a row of several cells too.
        return [*_likeliest(split), whole]
    for reading in split:
        body = [row.cells for row in reading.rows[1:]]
        if all(cells[1:] and not any(cells[1:]) for cells in body):
            return [reading]  # Each row ends with the separator.
    return [whole]


def _by_rows(
    readings: list[_Reading], whole: _Reading, wanted: TableSpec
) -> list[_Reading]:
    """Choose among the readings of a table whose columns the command does not name."""
    split = [each for each in readings if each.split_rows]
    usual = [each for each in split if 2 * each.split_rows >= len(each.rows)]
    widest = max((each.width for each in split), default=1)
    most = max((each for each in wanted.positions if each <= widest), default=1)
    if most > 1:
        wide = [each for each in split if each.width >= most]
        return _likeliest([each for each in wide if each in usual] or wide)
    best = _likeliest(usual or split or [whole])
    if whole in best or not (best[1:] or _may_be_one_column(best[0], wanted)):
        return best
    if not usual and not any(each.rows[0].cells[1:] for each in best):
        return [whole]  # The first row has one cell, like most of the others.
    return [*best, whole]


def _likeliest(readings: list[_Reading]) -> list[_Reading]:
    """Return the best readings, and any that fits every row where they do not."""
    best = max(readings, key=_Reading.rank)
    return [
        each
        for each in readings
        if each.rank() == best.rank()
        or len(each.rows) == each.even_rows > best.split_rows
    ]


def _may_be_one_column(reading: _Reading, wanted: TableSpec) -> bool:
    """Return whether the separator may as well be a part of the values."""
    if reading.is_decimal:
        return True
    if reading.is_evident or reading.even_rows == len(reading.rows):
        return False
    rows = reading.rows[_after_title(reading.rows) :]
    has_data = any(_looks_like_data(cell) for row in rows[1:] for cell in row.cells)
    has_header = wanted.has_header or (has_data and not _is_values(rows))
    is_split = bool(rows[0].cells[1:]) and 2 * reading.split_rows > len(rows)
    has_gap = rows[0].line - reading.rows[0].line > len(reading.rows) - len(rows)
    return not (is_split and (has_header or has_gap))


# --- the header -----------------------------------------------------------------------


def _find_start(rows: list[_Row], wanted: TableSpec) -> tuple[int, bool]:
    """Return the index of the row after the title, and whether it is a header."""
    if wanted.has_header is False:
        return 0, False
    namings = [_naming(row, wanted.names) for row in rows]
    most = max(namings)[0]
    if most:
        # A title may consist of a column's name.
        ranks = [(found, width > 1) for found, width in namings]
        return ranks.index(max(ranks)), True
    start = _after_title(rows)
    if wanted.has_header or not _is_values(rows[start:]):
        return start, True
    # A first row of values may lack some, and must not be lost as a title.
    while start and _is_short_row(rows[start - 1], rows[start]):
        start -= 1
    return start, False


def _is_short_row(row: _Row, following: _Row) -> bool:
    is_adjacent = row.line + 1 == following.line
    return is_adjacent and any(
        _looks_like_data(cell) and _looks_like_data(below)
        for cell, below in zip(row.cells, following.cells)
    )


def _after_title(rows: list[_Row]) -> int:
    """Return the index of the first row after any title above the table.

    A title fills one cell, or is narrower than the table and has a gap below it.
    """
    filled = [sum(map(bool, row.cells)) for row in rows]
    usual = max(Counter(filled).items(), key=lambda item: item[::-1])[0]
    start = next(index for index, count in enumerate(filled) if count >= usual)
    if start and rows[start].line > rows[start - 1].line + 1:
        return start
    return next((i for i, row in enumerate(rows[:start]) if any(row.cells[1:])), start)


def _is_values(rows: Sequence[_Row]) -> bool:
    """Return whether the first row looks like values, and not like a header."""
    for index, cell in enumerate(map(plain, rows[0].cells)):
        below = [plain(each) for row in rows[1:] for each in row.cells[index:][:1]]
        # Sepal.Length above numbers is not the name of a file.
        is_word = len(os.path.splitext(cell)[1][1:]) > EXTENSION_CHARS_MAX
        names_numbers = is_word and below and all(map(_NUMBER.fullmatch, below))
        if _NUMBER.fullmatch(cell) or (_looks_like_data(cell) and not names_numbers):
            return True
    return False


def _looks_like_data(cell: str) -> bool:
    is_file = os.path.splitext(cell)[1][1:].isalnum()
    return bool(is_file or _NUMBER.fullmatch(cell) or _DATE_OR_PATH.match(cell))


def _doubt_about_first_row(
    rows: list[_Row], start: int, has_header: bool, wanted: TableSpec
) -> str:
    """Return the refusal of a table if nothing shows where its values begin, or ''."""
    first, *below = rows[start:]
    has_gap = not start or first.line > rows[start - 1].line + 1
    has_names = _has_name_above_data(first, below)
    if has_header:
        is_clear = has_names or bool(wanted.has_header and has_gap)
    else:
        begins_with_data = _looks_like_data(plain(first.cells[0]))
        has_years = _are_years(first) and not all(map(_are_years, below))
        is_clear = begins_with_data and not (has_names or has_years)
    if is_clear:
        return ""
    row = listed([quoted(cell) for cell in first.cells], CELLS_SHOWN)
    remedy = "Add --header or --no-header"
    if wanted.has_header:
        remedy = "Remove the lines above the header, or use a column's name"
    return f"has the row {row}, which may be a header or values. {remedy}"


def _has_name_above_data(first: _Row, below: list[_Row]) -> bool:
    def is_given(cell: str) -> bool:
        return not NO_VALUE.fullmatch(cell.encode())

    for index, name in enumerate(map(plain, first.cells)):
        cells = [plain(each) for row in below for each in row.cells[index:][:1]]
        values = list(filter(is_given, cells))
        is_word = is_given(name) and not name[0].isdigit()
        if is_word and values and all(map(_looks_like_data, values)):
            if not _is_values([_Row(0, [cell]) for cell in (name, *values)]):
                return True
    return False


def _are_years(row: _Row) -> bool:
    return len(row.cells) > 1 and all(map(_YEAR.fullmatch, map(plain, row.cells)))


def _check_unsplit(sample: list[str]) -> None:
    """Refuse rows that would make several columns, where only the header does not."""
    for separator in SEPARATORS:
        reading = _Reading(sample, separator)
        is_text = reading.is_decimal or reading.is_punctuation
        if reading.split_rows == len(sample) and not is_text:
            raise TextError(
                f"has one name in its header, but {separator!r} in every row. Name "
                "each column, or add --separator none"
            )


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


def _without_repeats(body: list[_Row], columns: list[str], say: Warn) -> list[_Row]:
    """Skip the header where it appears again, as in two files that were joined."""
    # In a single column, a value may well be the same word as the header.
    repeats = {
        row.line
        for row in (body if columns[1:] else ())
        if plain(row.cells[-1]) in columns and repeats_header(row.cells, columns)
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
            in_quotes = set(re.findall(_QUOTED, "\n".join(lines)))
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
    if cell[:1] == "#" and ERROR_VALUE.fullmatch(cell):
        return "a spreadsheet's error value"
    return ""
