"""Read text as people save it: any common encoding, line end or separator.

Task files, value lists, CSV tables, sizes, settings and the cookie all pass through
here. The functions do no I/O. Clean UTF-8 keeps its meaning; a guess is reported
through `warn`, and unreadable input raises `TextError` with the cause and the fix.
"""

from __future__ import annotations

import codecs
import io
import re
from collections import Counter
from typing import Callable, Collection, NamedTuple

Warn = Callable[[str], object]

# UTF-32 comes first, because its little-endian mark starts with UTF-16's.
BYTE_ORDER_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
UNMARKED_ENCODINGS = ("utf-32-le", "utf-32-be", "utf-16-le", "utf-16-be")
SAMPLE_BYTES = 65536  # enough to recognize an encoding
SAMPLE_ROWS = 200  # enough to recognize a separator, and to pass any title
FORMATS = {
    b"PK\x03\x04": "a spreadsheet, document or zip archive",
    b"\xd0\xcf\x11\xe0": "an Excel or Word file",
    b"\x1f\x8b": "compressed with gzip",
    b"%PDF-": "a PDF file",
    b"{\\rtf1": "rich text (RTF)",
}
SEPARATORS = ",;\t|"
TOTALS = ("total", "totals", "grand total", "sum")
COLOUR_CODE = "\x1b["
DOS_END_OF_FILE = "\x1a"

INVISIBLE = dict.fromkeys("\ufeff\u200b\u200e\u200f\u2060\u00ad", "")
SPACES = dict.fromkeys("\u00a0\u2002\u2003\u2007\u2009\u202f\u3000", " ")
QUOTES = {
    **dict.fromkeys("\u2018\u2019\u201a", "'"),
    **dict.fromkeys("\u201c\u201d\u201e", '"'),
}
_TYPOGRAPHY = str.maketrans({**INVISIBLE, **SPACES, **QUOTES})
_TRUE, _FALSE = ("true", "yes", "y", "on", "1"), ("false", "no", "n", "off", "0")


class TextError(ValueError):
    """The input cannot be read. The message continues a sentence about the input."""


class Table(NamedTuple):
    """The contents of a CSV file. Every row has one cell for each column."""

    columns: list[str]
    rows: list[list[str]]

    def find(self, name: str) -> int | None:
        """Find a column by its exact name, or else regardless of case and spacing."""
        if name in self.columns:
            return self.columns.index(name)
        keys = [_column_key(column) for column in self.columns]
        return keys.index(_column_key(name)) if _column_key(name) in keys else None


def _ignore(message: str) -> None:
    pass


# --- encodings and lines --------------------------------------------------------------


def decode(data: bytes, warn: Warn = _ignore) -> str:
    """Decode UTF-8, UTF-16, UTF-32 or, failing those, Windows-1252."""
    encoding = _wide_encoding(data)
    if encoding:
        try:
            return _without_marks(data.decode(encoding))
        except UnicodeDecodeError:
            name = encoding[:6].upper()
            raise TextError(f"is damaged {name} text; save it as UTF-8") from None
    for magic, description in FORMATS.items():
        if data.startswith(magic):
            raise TextError(f"is {description}; save it as plain text or CSV")
    if b"\0" in data:
        raise TextError("contains NUL bytes, so it is not text; save it as UTF-8")
    try:
        return _without_marks(data.decode("utf-8"))
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        warn(f"line {line} is not UTF-8; it was read as Windows-1252 (Latin-1)")
    # Only the offending bytes are reinterpreted: a file may have been edited with both.
    text = data.decode("utf-8", "surrogateescape")
    legacy = bytes(range(0x80, 0x100)).decode("cp1252", "surrogateescape")
    return _without_marks(text.translate(dict(enumerate(legacy, 0xDC80))))


def _wide_encoding(data: bytes) -> str:
    """Name the UTF-16 or UTF-32 variant that the data is in, or return ''."""
    for mark, encoding in BYTE_ORDER_MARKS:
        if data.startswith(mark):
            return encoding
    sample = data[:SAMPLE_BYTES]
    if b"\0" not in sample:
        return ""
    # Without a mark, the right variant is the one that yields the most ASCII.
    best, best_share = "", 0.5
    for encoding in UNMARKED_ENCODINGS:
        text = sample.decode(encoding, "replace")
        share = len(re.findall("[\t\n\r -~]", text)) / len(text)
        is_whole = len(data) % len(" ".encode(encoding)) == 0
        if is_whole and "\0" not in text and share > best_share:
            best, best_share = encoding, share
    return best


def _without_marks(text: str) -> str:
    # `cat a.txt b.txt` leaves a byte order mark at the start of a later line.
    return text.lstrip("\ufeff").replace("\n\ufeff", "\n").rstrip(DOS_END_OF_FILE)


def split_lines(text: str) -> list[str]:
    """Split at LF or CRLF, or at CR if the text has no other line ends.

    Blank lines are kept, so that a list index gives the line number.
    """
    if "\n" not in text.rstrip("\n"):
        text = text.replace("\r\n", "\n").replace("\r", "\n")
    lines = [line.rstrip("\r") for line in text.split("\n")]
    return lines if lines[-1] else lines[:-1]


# --- single words ---------------------------------------------------------------------


def straighten(text: str) -> str:
    """Undo a word processor's curly quotes, no-break spaces and invisible marks."""
    return text if text.isascii() else text.translate(_TYPOGRAPHY)


def find_typography(text: str) -> str:
    """Name the first character that `straighten` would change, or return ''."""
    kinds = (
        (QUOTES, "a curly quote"),
        (SPACES, "a no-break or wide space"),
        (INVISIBLE, "an invisible character"),
    )
    for character in "" if text.isascii() else text:
        for characters, name in kinds:
            if character in characters:
                return f"{name} (U+{ord(character):04X})"
    return ""


def plain(text: str) -> str:
    """Clean up a size, a setting or a cookie that may have been pasted."""
    return straighten(text).strip()


def parse_bool(text: str) -> bool:
    """Read true/false, yes/no, on/off or 1/0 in any letter case."""
    word = plain(text).lower()
    if word not in _TRUE + _FALSE:
        raise ValueError(text)
    return word in _TRUE


# --- lists of values ------------------------------------------------------------------


def read_values(data: bytes, nul: bool = False, warn: Warn = _ignore) -> list[str]:
    """Read one value a line, skipping blank lines; `nul` means that NUL ends a value.

    The output of `find -print0` is recognized even without `nul`. Values may be file
    names, so their characters are never straightened or trimmed.
    """
    if nul or _is_nul_separated(data):
        values = data.decode("utf-8", "surrogateescape").split("\0")
        if not nul:
            return [value for value in values if value]
        return values if values[-1] else values[:-1]
    lines = split_lines(_decode_values(data, warn))
    values = [line for line in lines if plain(line)]
    padded = [value for value in values if value != value.rstrip()]
    if padded:
        others = f" (so do {len(padded) - 1} more)" if padded[1:] else ""
        warn(f'the value "{padded[0]}" ends with a blank{others}; it was kept')
    if any(COLOUR_CODE in value for value in values):
        warn("some values contain colour codes, which were kept; try --color=never")
    return values


def _is_nul_separated(data: bytes) -> bool:
    if b"\0" not in data or data.startswith(tuple(FORMATS)):
        return False
    if any(data.startswith(mark) for mark, _ in BYTE_ORDER_MARKS):
        return False
    # "a", "b" with NULs is also "ab" in UTF-16; only a line end settles it.
    encoding = _wide_encoding(data)
    sample = data[:SAMPLE_BYTES].decode(encoding, "replace") if encoding else ""
    return "\n" not in sample and "\r" not in sample


def _decode_values(data: bytes, warn: Warn) -> str:
    guesses: list[str] = []
    text = decode(data, guesses.append)
    if guesses and b"\r" not in data:
        # Probably from `ls` or `find`, where a name must keep its exact bytes.
        warn("some values are not UTF-8; their bytes were passed on unchanged")
        return _without_marks(data.decode("utf-8", "surrogateescape"))
    for guess in guesses:
        warn(guess)
    return text


# --- tables ---------------------------------------------------------------------------


def read_table(
    data: bytes, wanted: Collection[str] = (), warn: Warn = _ignore
) -> Table:
    """Read a CSV file with a header row, separated by commas, semicolons or tabs.

    Blank rows and a title above the header are skipped. `wanted` lists the column names
    that the caller expects, which is the surest way to recognize the header.
    """
    lines = split_lines(decode(data, warn))
    if lines[1:] and lines[0].startswith("```") and lines[-1].strip() == "```":
        lines[0] = lines[-1] = ""  # copied from Markdown
    separators = SEPARATORS
    if lines and re.fullmatch('"?sep=."?', lines[0], re.IGNORECASE):  # Excel's hint
        separators, lines[0] = lines[0].strip('"')[-1], ""
    keys = {_column_key(name) for name in wanted}
    separator = max(separators, key=lambda each: _fit(lines, each, keys))
    rows = _parse(lines, separator)
    if not rows:
        raise TextError("is empty; it needs a header row and a row for each task")
    start = _find_header(rows[:SAMPLE_ROWS], keys)
    (header_line, header), body = rows[start], rows[start + 1 :]
    if start:
        warn(f"line {header_line} is the header; the lines above it were skipped")
    columns = [plain(name) for name in header]
    while not columns[-1] and not any(row[len(columns) - 1 :] for _, row in body):
        columns.pop()
    for name, count in Counter(columns).items():
        if count > 1 and _column_key(name) in keys:
            raise TextError(f'has {count} columns named "{name}"; rename one')
    table = Table(columns, [_fill(number, row, len(columns)) for number, row in body])
    _warn_of_odd_cells(table, [number for number, _ in body], keys, warn)
    return table


def _warn_of_odd_cells(
    table: Table, numbers: list[int], keys: set[str], warn: Warn
) -> None:
    """Report cells that are probably not meant as they are; they stay unchanged."""
    used = [i for i, name in enumerate(table.columns) if _column_key(name) in keys]
    reported = set()
    for number, row in zip(numbers, table.rows):
        for index in used or range(len(row)):
            cell, oddity = row[index], ""
            if not cell and used:
                oddity = "is empty"
            elif cell != cell.rstrip():
                oddity = "ends with a blank"
            elif "\u00a0" in cell:
                oddity = "contains a no-break space"
            elif COLOUR_CODE in cell:
                oddity = "contains a terminal's colour codes"
            if oddity and oddity not in reported:
                reported.add(oddity)
                warn(f'in line {number}, the column "{table.columns[index]}" {oddity}')
    if table.rows and _column_key(table.rows[-1][0]).rstrip(":") in TOTALS:
        warn(f"line {numbers[-1]} looks like a total, but was read as a row")


def _parse(lines: list[str], separator: str) -> list[tuple[int, list[str]]]:
    """Return the rows that are not blank, each with its line number."""
    import csv  # only `map --csv` needs it

    text = "\n".join(lines)
    csv.field_size_limit(max(csv.field_size_limit(), len(text)))
    source = io.StringIO(text, newline="")
    reader = csv.reader(source, delimiter=separator, skipinitialspace=True, strict=True)
    rows: list[tuple[int, list[str]]] = []
    number = 1
    try:
        for row in reader:
            if any(map(plain, row)):
                while rows and not row[-1]:
                    row.pop()
                rows.append((number, row))
            number = reader.line_num + 1
    except csv.Error:
        fix = 'enclose the whole cell in quotes, and write each " inside it as ""'
        raise TextError(f"has an unbalanced quote in line {number}; {fix}") from None
    return rows


def _fit(lines: list[str], separator: str, keys: set[str]) -> tuple[int, int, int]:
    """Score a separator: wanted names found, rows of equal width, and that width."""
    import csv

    sample = [line[:SAMPLE_BYTES] for line in lines[:SAMPLE_ROWS] if plain(line)]
    try:
        rows = list(csv.reader(sample, delimiter=separator, skipinitialspace=True))
    except csv.Error:
        return 0, 0, 0
    found = max((len(keys & set(map(_column_key, row))) for row in rows), default=0)
    widths = Counter(len(row) for row in rows if len(row) > 1)
    width, count = max(widths.items(), key=lambda item: item[::-1], default=(0, 0))
    return found, count, width


def _find_header(rows: list[tuple[int, list[str]]], keys: set[str]) -> int:
    found = [len(keys & set(map(_column_key, row))) for _, row in rows]
    if max(found):
        return found.index(max(found))
    # A title fills one cell, or is narrower than the table and has a gap below it.
    filled = [sum(1 for cell in row if cell) for _, row in rows]
    usual = max(Counter(filled).items(), key=lambda item: item[::-1])[0]
    start = next(index for index, count in enumerate(filled) if count >= usual)
    if start and rows[start][0] > rows[start - 1][0] + 1:
        return start
    return next((i for i, (_, row) in enumerate(rows[:start]) if any(row[1:])), start)


def _fill(number: int, row: list[str], width: int) -> list[str]:
    if any(map(plain, row[width:])):
        raise TextError(
            f"has {len(row)} cells in line {number}, but {width} in its header; "
            "put quotes around a cell that contains the separator"
        )
    return row[:width] + [""] * (width - len(row))


def _column_key(name: str) -> str:
    return " ".join(plain(name).replace("_", " ").lower().split())
