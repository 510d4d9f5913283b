"""Splitting a task file into the words of each task. No I/O.

A task is one line in shell quoting, without any expansion. A line that is valid in that
form always means exactly that. Beyond it, these are understood too: a comment after the
fields, a line continued by a backslash, a header with a title above it, the rows of a
spreadsheet, the fence of a Markdown block, and the curly quotes of a word processor.
"""

from __future__ import annotations

import re
from itertools import islice
from typing import Iterator, NamedTuple

from commands.adding import fields
from commands.errors import UsageError
from node import text

LINE_CHARS_MAX = 1_000_000  # room for the longest command and the most FILES
TITLE_LINES_MAX = 10  # a header is looked for only this far down
HEADER_CHARS_MAX = 1000
FIELDS_MIN = 7
COLUMNS = "memory core storage concurrency condition file command id".split()

_QUOTED = r"""'[^']*'|"[^"\\]*(?:\\.[^"\\]*)*"|\\."""
_PIECE = re.compile(rf"""[ \t\r]+|[^ \t\r'"\\]+|{_QUOTED}|(?P<open>.)""", re.DOTALL)
_SIMPLE_WORD = re.compile(r"""'[^']*'|"[^"\\]*"|[^ \t\r'"\\#]+""")
_SIMPLE_LINE = re.compile(rf"[ \t\r]*(?:(?:{_SIMPLE_WORD.pattern})(?:[ \t\r]+|$))*")
_WHOLE_LINE = re.compile(r'[0-9][^"\\]*')  # the usual: not empty, and not continued
_CONDITIONS = re.compile(r"|\s*(?:queue:is_first|\w+:\w+\s).*", re.DOTALL)
_HEADER = re.compile(r"\W*mem(?:ory)?\W+(?:cores?|cpus?)\W+(?:storage|disk)\b", re.I)
_EMPTY_ROW = re.compile(r"[\s,;]*(?:#.*)?|sep=.|```\w*", re.DOTALL)
_ROW = re.compile(r"""(?:"[^"]*"|[^\t;]*?)([\t;,]) *"?\d+(?:\.0+)?"? *\1""")


class _Header(NamedTuple):
    """The first row of a spreadsheet. Names are lower case, without a plural s."""

    separator: str
    names: list[str]

    def fields_of(self, cells: list[str]) -> list[str]:
        """Put the cells of a row into the order of a task's fields."""
        if "command" not in self.names:
            raise UsageError("the header has no column named COMMANDS")
        if any(cells[len(self.names) :]):
            raise UsageError("this row has more cells than the header")
        by_name = dict(zip(self.names, cells))
        return [by_name.get(name, "") for name in COLUMNS]


def read_list(data: bytes, warn: text.Warn) -> Iterator[tuple[int, list[str]]]:
    """Yield the line number and the words of each task."""
    try:
        lines = text.split_lines(text.decode(data, warn))
    except text.TextError as error:
        raise UsageError(f"the list of tasks {error}") from None
    start = _first_task_line(lines, warn)
    header = _read_header(lines[start - 1]) if start else None
    if len(lines) > fields.TASKS_MAX:  # Counting is far quicker than parsing.
        ends = (line for line in islice(lines, start, None) if line[-1:] != "\\")
        fields.check_count(sum(not _is_empty(line) for line in ends), "the list")
    for number, line in _logical_lines(lines, start, header):
        try:
            yield number, _words_of(number, line, header, warn)
        except UsageError as error:
            raise UsageError(f"line {number}: {error}") from None


def _read_header(line: str) -> _Header | None:
    """Return the columns of a spreadsheet's header, or None if the line is not one."""
    for separator in "\t;,":
        cells = line[:HEADER_CHARS_MAX].split(separator)
        names = [text.plain(cell).strip('"').lower().rstrip("s") for cell in cells]
        if {"memory", "core", "storage"} <= set(names):
            return _Header(separator, names)
    return None


def _first_task_line(lines: list[str], warn: text.Warn) -> int:
    """Return the index of the line after the header; 0 if there is no header."""
    has_title = False
    for index, line in enumerate(lines[:TITLE_LINES_MAX]):
        start = text.plain(line[:100])
        if _EMPTY_ROW.fullmatch(start):
            continue
        if _HEADER.match(start) or _read_header(line):
            if has_title:
                warn(f"line {index + 1} is a header; the lines above it were skipped")
            return index + 1
        if re.match(r"""--[a-z]|["']?[\d.,]+\s*[a-zA-Z]{0,3}\W+\d""", start):
            break  # a task, which must not be taken for a title
        has_title = True
    return 0


def _logical_lines(
    lines: list[str], start: int, header: _Header | None
) -> Iterator[tuple[int, str]]:
    """Yield the lines that hold tasks, with continued lines joined."""
    numbered = enumerate(islice(lines, start, None), start + 1)
    for number, line in numbered:
        if len(line) <= LINE_CHARS_MAX and _WHOLE_LINE.fullmatch(line):
            yield number, line
            continue
        if _is_empty(line):
            continue
        parts, length = [line], len(line)
        is_in_cell = length <= LINE_CHARS_MAX and _ends_in_cell(line, header)
        while is_in_cell and length <= LINE_CHARS_MAX:
            following = next(numbered, None)
            if following is None:
                raise UsageError(f"line {number}: a quote is not closed")
            parts.append(following[1])
            length += len(following[1]) + 1
            is_in_cell = following[1].count('"') % 2 == 0
        while length <= LINE_CHARS_MAX and _is_continued(parts):
            following = next(numbered, None)
            if following is None:
                break
            parts.append(following[1])
            length += len(following[1])
        if length > LINE_CHARS_MAX:
            limit = f"{LINE_CHARS_MAX:,} characters"
            raise UsageError(f"line {number} is too long: the limit is {limit}")
        yield number, "\n".join(parts)


def _is_empty(line: str) -> bool:
    return bool(_EMPTY_ROW.fullmatch(text.straighten(line[:LINE_CHARS_MAX])))


def _ends_in_cell(line: str, header: _Header | None) -> bool:
    """Return whether a spreadsheet's row ends at a line break inside a quoted cell."""
    if line.count('"') % 2 == 0 or line.endswith("\\"):
        return False
    separator = _separator_of(line, header)
    if not separator or _looks_like_a_task(split_words(line), line):
        return False
    before = line.replace('""', "").rpartition('"')[0]
    return before.endswith(separator)


def _separator_of(line: str, header: _Header | None) -> str:
    """Return what separates the cells of a row, or '' if the line is not one."""
    row = _ROW.match(line[:200])
    separator = header.separator if header else row[1] if row else ""
    return separator if separator in line else ""


def _is_continued(parts: list[str]) -> bool:
    last = parts[-1]
    if (len(last) - len(last.rstrip("\\"))) % 2 == 0:
        return False
    # A backslash that ends a comment continues nothing.
    return len(parts) > 1 or split_words(last) is None


def _words_of(
    number: int, line: str, header: _Header | None, warn: text.Warn
) -> list[str]:
    typography = text.find_typography(line)
    cells = None
    if typography and text.find_typography(re.sub(_QUOTED, "", line, flags=re.DOTALL)):
        cells = _cells_of(line, header)
        if cells is None:
            warn(f"line {number} has {typography}; it was read as plain text")
            line, typography = text.straighten(line), ""
    if typography:
        warn(f"line {number} has {typography}, which bash will take literally")
    words = split_words(line)
    if not _looks_like_a_task(words, line):
        words = cells or _cells_of(line, header) or words
    if words is None:
        raise UsageError("a quote is not closed, or a backslash ends the line")
    return words


def _looks_like_a_task(words: list[str] | None, line: str) -> bool:
    """Return whether shell quoting gives a sensible reading of a line."""
    if words and words[0].startswith("--"):
        return True  # A spreadsheet has no column for options.
    if words is None or len(words) not in (FIELDS_MIN, FIELDS_MIN + 1):
        return False
    if "\t\t" in line and not re.search("['\"]", line):
        return False  # an empty cell, where shell quoting would have ""
    return bool(_CONDITIONS.fullmatch(words[4]))


def _cells_of(line: str, header: _Header | None) -> list[str] | None:
    """Return the fields of a spreadsheet's row, or None if the line is not one."""
    import csv

    separator = _separator_of(line, header)
    if not separator:
        return None
    try:
        cells = [cell.strip() for cell in next(csv.reader([line], delimiter=separator))]
    except csv.Error:
        return None
    if header:
        return header.fields_of(cells)
    while len(cells) > FIELDS_MIN and not cells[-1]:
        cells.pop()
    return cells if len(cells) in (FIELDS_MIN, FIELDS_MIN + 1) else None


def split_words(line: str) -> list[str] | None:
    """Split a line in shell quoting; return None if a quote is not closed."""
    if _SIMPLE_LINE.fullmatch(line):
        words = _SIMPLE_WORD.findall(line)
        return [word[1:-1] if word[0] in "'\"" else word for word in words]
    pieces_by_word: list[list[str]] = []
    is_between_words = True
    for found in _PIECE.finditer(line):
        piece = found[0]
        if found["open"]:
            return None
        if piece[0] in " \t\r":
            is_between_words = True
        elif piece != "\\\n":
            if is_between_words:
                if piece[0] == "#" and _has_all_fields(pieces_by_word):
                    if "\n" in line[found.start() :]:
                        return None
                    break
                pieces_by_word.append([])
                is_between_words = False
            pieces_by_word[-1].append(_unquoted(piece))
    return ["".join(pieces) for pieces in pieces_by_word]


def _has_all_fields(pieces_by_word: list[list[str]]) -> bool:
    """Return whether the words so far are a task's options and its seven fields."""
    if len(pieces_by_word) > 100:
        return True
    words = ["".join(pieces) for pieces in pieces_by_word]
    index = 0
    while index < len(words) and words[index].startswith("--"):
        takes_value = words[index].startswith(("--t", "--r", "--p"))
        index += 2 if takes_value and "=" not in words[index] else 1
    return len(words) - index >= FIELDS_MIN


def _unquoted(piece: str) -> str:
    if piece[0] == "'":
        return piece[1:-1]
    if piece[0] == '"':
        return re.sub(r'\\(["\\])|\\\n', r"\1", piece[1:-1])
    return piece[1:] if piece[0] == "\\" else piece
