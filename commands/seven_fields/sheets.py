"""The header and the rows of a task file that was saved from a spreadsheet. No I/O.

No cell is dropped in silence. A column is one of a task's fields or options; any other
is reported, or refused if its name is nearly that of one of the seven fields.
"""

from __future__ import annotations

import re
from typing import Sequence

from commands.adding import fields
from commands.inputs import delimited
from commands.port.errors import UsageError
from commands.port.wording import quoted
from leoronic.shared.task_options import options_of
from node import text

HEADER_CHARS_MAX = 1000
FIELDS = "MEMORY CORES STORAGE CONCURRENCY CONDITIONS FILES COMMANDS ID".split()
OPTIONS = {option.name.upper(): option for option in options_of("add_task")}
_OTHER_NAMES = {"mem": "MEMORY", "cpu": "CORES", "disk": "STORAGE", "retry": "RETRIES"}
_LOOSE_HEADER = re.compile(
    r"\W*mem(?:ory)?\W+(?:cores?|cpus?)\W+(?:storage|disk)\b", re.IGNORECASE
)


def _key(name: str) -> str:
    return re.sub("[ -]", "", delimited.column_key(name)).strip("[]").rstrip("s")


_COLUMNS = {_key(name): name for name in (*FIELDS, *OPTIONS)}


class Header:
    """The first row of a sheet. Without a separator, rows are in shell quoting."""

    def __init__(self, line: str, separator: str) -> None:
        cells = split_cells(line, separator) or [] if separator else line.split()
        self.separator = separator
        self.names = [text.plain(cell) for cell in cells]
        # What each name stands for: one of FIELDS or OPTIONS, or ''.
        keys = [_key(name) for name in self.names]
        known = {k: name for k, name in _OTHER_NAMES.items() if _key(name) not in keys}
        self.columns = [_COLUMNS.get(key) or known.get(key, "") for key in keys]
        self.is_complete = set(self.columns) >= set(FIELDS[:3])
        unknown = {n for n, column in zip(self.names, self.columns) if not column}
        meant = map(self._meant, unknown if self.is_complete else ())
        self.has_options = not {*self.columns, *meant}.isdisjoint(OPTIONS)
        # Whether a line in shell quoting means the same with and without the header.
        self.is_usual = not self.has_options and all(
            FIELDS[index:][:1] == [column]
            for index, column in enumerate(self.columns)
            if column
        )

    def check(self, warn: text.Warn) -> None:
        """Refuse a header that would lose a field, and report columns without a use."""
        for name, column in zip(self.names, self.columns):
            if column and self.columns.count(column) > 1:
                raise UsageError(f"two columns stand for {column}. Remove one")
            if column or name[:1] in ("", "#"):
                continue
            meant = self._meant(name)
            if meant in FIELDS[:-1]:
                raise UsageError(
                    f"a task has no field {quoted(name)}. Name the column {meant}, or "
                    f"#{quoted(name)} if it is a comment"
                )
            advice = f". To use it, name it {meant}" if meant else ""
            warn(f"the column {quoted(name)} was ignored: it is not a field{advice}")
        if "COMMANDS" not in self.columns:
            raise UsageError("the header has no column named COMMANDS")

    def _meant(self, name: str) -> str:
        """Return the missing column that a name is probably meant for, or ''."""
        missing = [each for each in (*FIELDS, *OPTIONS) if each not in self.columns]
        first_word = _COLUMNS.get(_key(re.split(r"\s*[(\[]", name)[0]))  # Timeout (s)
        return first_word if first_word in missing else delimited.nearest(name, missing)

    def words_of(self, cells: Sequence[str], warn: text.Warn) -> list[str]:
        """Return a row as the arguments of leoronic_add_task."""
        if any(cells[len(self.names) :]):
            raise UsageError("this row has more cells than the header")
        for number, (name, cell) in enumerate(zip(self.names, cells), 1):
            if cell and not name:
                warn(f"column {number} was ignored: it has no name")
        given = dict(zip(self.columns, cells))
        options = [_option(name, given[name]) for name in OPTIONS if given.get(name)]
        words = [given.get(name, "") for name in FIELDS]
        return [*filter(None, options), *checked(words)]


def _option(name: str, cell: str) -> str:
    option = OPTIONS[name]
    if option.metavar:
        return f"{option.spelling}={cell}"
    return option.spelling if fields.parse_truth(name, cell) else ""


def checked(cells: list[str]) -> list[str]:
    """Return the fields of a row, unless the spreadsheet could not compute one."""
    for name, cell in zip(FIELDS, cells):
        if cell[:1] == "#" and delimited.ERROR_VALUE.fullmatch(cell):
            raise UsageError(f"{name} is the error value {cell}. Correct that cell")
    return cells


def is_header(line: str) -> bool:
    """Return whether a line names the columns of the tasks."""
    return bool(_LOOSE_HEADER.match(text.plain(line[:100])) or read_header(line))


def read_header(line: str) -> Header | None:
    """Return the columns that a line names, or None if their order is all that counts.

    A header may abbreviate its names freely, if it keeps the order of the fields.
    """
    if "mem" not in _key(line[:HEADER_CHARS_MAX]):  # Each comment may come here.
        return None
    for separator in [*delimited.SEPARATORS, ""]:
        header = Header(line[:HEADER_CHARS_MAX], separator)
        if not header.is_complete:
            continue
        if not separator:  # Then a name of two words would shift the others.
            is_clear = header.has_options or all(header.columns)
            return header if is_clear and not header.is_usual else None
        is_spelt_out = {"memory", "core", "storage"} <= set(map(_key, header.names))
        return header if is_spelt_out or not header.is_usual else None
    return None


def split_cells(line: str, separator: str) -> list[str] | None:
    """Return the cells of a row, or None if its quotes are unbalanced."""
    try:
        rows = list(delimited.read_rows([line.rstrip(" ")], separator))
    except text.TextError:
        return None
    return [cell.strip() for row in rows for cell in row.cells]
