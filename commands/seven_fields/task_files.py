"""Splitting a task file into the words of each task. No I/O.

A task is one line in shell quoting, without any expansion. A line that is valid in that
form means exactly that, unless its tabs or a header show that it is a spreadsheet's
row. These are understood too: a comment after the fields, a line continued by a
backslash, a header with a title above it, the fence of a Markdown block, and the curly
quotes of a word processor.
"""

from __future__ import annotations

import re
from itertools import islice
from typing import Callable, Iterator, TypeVar

from commands.adding import fields
from commands.inputs import delimited
from commands.port.errors import UsageError, reading_text
from commands.seven_fields import sheets
from commands.seven_fields.sheets import Header
from conditions import IS_FIRST
from node import text

LINE_CHARS_MAX = 1_000_000  # room for the longest command and the most FILES
TITLE_LINES_MAX = 10  # a header is looked for only this far down
FIELDS_MIN = 7
FILLED_CELLS_MIN = 4  # in what is taken for a row, although it begins with #

T = TypeVar("T")

_QUOTED = r"""'[^']*'|"[^"\\]*(?:\\.[^"\\]*)*"|\\."""
_PIECE = re.compile(rf"""[ \t\r]+|[^ \t\r'"\\]+|{_QUOTED}|(?P<open>.)""", re.DOTALL)
_SIMPLE_WORD = re.compile(r"""'[^']*'|"[^"\\]*"|[^ \t\r'"\\#]+""")
_SIMPLE_LINE = re.compile(rf"[ \t\r]*(?:(?:{_SIMPLE_WORD.pattern})(?:[ \t\r]+|$))*")
_WHOLE_LINE = re.compile(r'[0-9][^"\\]*')  # the usual: not empty, and not continued
_CONDITIONS = re.compile(rf"|\s*(?:{IS_FIRST}|\w+:\w+\s).*", re.DOTALL)
_EMPTY_ROW = re.compile(r"[\s,;]*(?:#.*)?|sep=.|```\w*", re.DOTALL)
_NUMBERED_HEADER = re.compile(f"#[{delimited.SEPARATORS}]")  # with a column called #
_TIGHT_COMMENT = re.compile(r"[\s,;]*(#+[^# ].*)")  # without a blank after the #
_DOUBLED_QUOTE = re.compile(r'"[^"]*(?:""[^"]*)+"')
_ROW = re.compile(r"""(?:"[^"]*"|[^\t;]*?)([\t;,]) *"?\d+(?:\.0+)?"? *\1""")


def read_list(
    data: bytes, warn: text.Warn, encoding: str = ""
) -> Iterator[tuple[int, list[str]]]:
    """Yield the line number and the words of each task."""
    with reading_text("the list of tasks", encoding):
        lines, _ = delimited.read_lines(data, encoding)
    start = _first_task_line(lines, warn)
    header = sheets.read_header(lines[start - 1]) if start else None
    if len(lines) > fields.TASKS_MAX:  # Counting is far quicker than parsing.
        ends = (line for line in islice(lines, start, None) if line[-1:] != "\\")
        fields.check_count(sum(not _is_empty(line) for line in ends), "the list")
    is_checked = False
    for number, line in _logical_lines(lines, start, header, warn):
        words, is_row = _in_line(number, _words_of, number, line, header, warn)
        if not is_row:
            yield number, words
        elif not header:
            yield number, _in_line(number, sheets.checked, words)
        elif delimited.repeats_header(words, header.names):
            warn(f"line {number} repeats the header; it was skipped")
        else:
            if not is_checked:  # Above lines in shell quoting, it is only a label.
                _in_line(start, header.check, warn)
                is_checked = True
            yield number, _in_line(number, header.words_of, words, warn)


def _in_line(number: int, read: Callable[..., T], *arguments: object) -> T:
    """Call a function; put a line's number before its error."""
    try:
        return read(*arguments)
    except UsageError as error:
        raise UsageError(f"line {number}: {error}") from None


def _first_task_line(lines: list[str], warn: text.Warn) -> int:
    """Return the index of the line after the header; 0 if there is no header."""
    has_title = False
    for index, line in enumerate(lines[:TITLE_LINES_MAX]):
        start = text.plain(line[:100])
        is_numbered = _NUMBERED_HEADER.match(start)
        if _EMPTY_ROW.fullmatch(start) and not is_numbered:
            continue
        if sheets.is_header(line):
            if has_title:
                warn(f"line {index + 1} is a header; the lines above it were skipped")
            return index + 1
        if re.match(r"""--[a-z]|["']?[\d.,]+\s*[a-zA-Z]{0,3}\W+\d""", start):
            break  # a task, which must not be taken for a title
        has_title = has_title or not is_numbered
    return 0


def _logical_lines(
    lines: list[str], start: int, header: Header | None, warn: text.Warn
) -> Iterator[tuple[int, str]]:
    """Yield the lines that hold tasks, with continued lines joined."""
    numbered = enumerate(islice(lines, start, None), start + 1)
    for number, line in numbered:
        if len(line) <= LINE_CHARS_MAX and _WHOLE_LINE.fullmatch(line):
            yield number, line
            continue
        if _is_empty(line) and not _is_hidden_row(number, line, header, warn):
            continue
        parts = [line]
        length = len(line)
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


def _is_hidden_row(
    number: int, line: str, header: Header | None, warn: text.Warn
) -> bool:
    """Return whether what looks like a comment is a row; report one that may be."""
    found = _TIGHT_COMMENT.match(line[:LINE_CHARS_MAX])
    if not found or sheets.is_header(found[1][1:]):
        return False
    filled = list(filter(None, _cells_of(line, header) or ()))
    is_full = len(filled) >= FILLED_CELLS_MIN
    if is_full and delimited.ERROR_VALUE.fullmatch(filled[0]):
        return True
    if is_full or (delimited.ERROR_VALUE.match(found[1]) and found[1][1] != "#"):
        warn(f"line {number} begins with #, so it was skipped")
    return False


def _ends_in_cell(line: str, header: Header | None) -> bool:
    """Return whether a spreadsheet's row ends at a line break inside a quoted cell."""
    if line.count('"') % 2 == 0 or line.endswith("\\"):
        return False
    separator = _separator_of(line, header)
    if not separator or _looks_like_a_task(split_words(line), line):
        return False
    before = line.replace('""', "").rpartition('"')[0]
    return before.endswith(separator)


def _separator_of(line: str, header: Header | None) -> str:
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
    number: int, line: str, header: Header | None, warn: text.Warn
) -> tuple[list[str], bool]:
    """Return the words of a line, and whether they are the cells of a row."""
    typography = text.find_typography(line)
    cells = None
    if typography and text.find_typography(re.sub(_QUOTED, "", line, flags=re.DOTALL)):
        cells = _cells_of(line, header)
        if cells is None:
            warn(f"line {number} has {typography}; it was read as plain text")
            line = text.straighten(line)
            typography = ""
    if typography:
        warn(f"line {number} has {typography}, which bash will take literally")
    words = split_words(line)
    is_task = _looks_like_a_task(words, line)
    if words and header and not header.separator:
        return words, not words[0].startswith("--")
    if words and is_task and header and _has_a_word_in_each_cell(words, line):
        return words, not (header.is_usual and re.search("['\"]", line))
    if not is_task or (header and not header.is_usual):
        cells = cells or _cells_of(line, header)
        if cells and (not is_task or len(cells) >= FIELDS_MIN):
            return cells, True
        separator = "" if is_task else _separator_of(line, header)
        if separator and sheets.split_cells(line, separator) is None:
            raise UsageError(f"a quote is unbalanced; {delimited.QUOTING}")
    if words is None:
        raise UsageError("a quote is not closed, or a backslash ends the line")
    return words, False


def _has_a_word_in_each_cell(words: list[str], line: str) -> bool:
    return len(words) == len(line.strip().split("\t")) and words[0][:2] != "--"


def _looks_like_a_task(words: list[str] | None, line: str) -> bool:
    """Return whether shell quoting gives a sensible reading of a line."""
    if words and words[0].startswith("--"):
        return True  # No cell of a spreadsheet begins like that.
    if words is None or len(words) not in (FIELDS_MIN, FIELDS_MIN + 1):
        return False
    if "\t" in line and _has_bare_cells(line):
        return False
    return bool(_CONDITIONS.fullmatch(words[4]))


def _has_bare_cells(line: str) -> bool:
    """Return whether there is text between tabs that shell quoting would not write."""
    if "\t\t" in line and not re.search("['\"]", line):
        return True  # an empty cell, where shell quoting would have ""
    cells = [cell.strip() for cell in line.split("\t") if cell.strip()]
    if len(cells) < FIELDS_MIN:
        return False
    if any(map(_DOUBLED_QUOTE.fullmatch, cells)):
        return True
    command = cells[FIELDS_MIN - 1]
    is_quoted = any(cell[0] in "'\"" or "\\ " in cell for cell in cells[:FIELDS_MIN])
    return not is_quoted and " " in command.partition(" #")[0].strip()


def _cells_of(line: str, header: Header | None) -> list[str] | None:
    """Return the cells of a spreadsheet's row, or None if the line is not one."""
    separator = _separator_of(line, header)
    if not separator:
        return None
    cells = sheets.split_cells(line, separator)
    if header or cells is None:
        return cells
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
