"""Turns the bytes of a text file into lines, whatever its encoding and line ends. Pure.

Clean UTF-8 keeps its meaning. A guess is reported through `warn`, and unreadable input
raises `TextError` with the cause and the fix.
"""

from __future__ import annotations

import codecs
import re
from typing import Callable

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
FORMATS = {
    b"PK\x03\x04": "a spreadsheet, document or zip archive",
    b"\xd0\xcf\x11\xe0": "an Excel or Word file",
    b"\x1f\x8b": "compressed with gzip",
    b"%PDF-": "a PDF file",
    b"{\\rtf1": "rich text (RTF)",
}
DOS_END_OF_FILE = "\x1a"


class TextError(ValueError):
    """The input cannot be read. The message continues a sentence about the input."""


def ignore_warning(message: str) -> None:
    pass


def decode(data: bytes, warn: Warn = ignore_warning) -> str:
    """Decode UTF-8, UTF-16, UTF-32 or, failing those, Windows-1252."""
    encoding = wide_encoding(data)
    if encoding:
        try:
            return without_marks(data.decode(encoding))
        except UnicodeDecodeError:
            name = encoding[:6].upper()
            raise TextError(f"is damaged {name} text; save it as UTF-8") from None
    for magic, description in FORMATS.items():
        if data.startswith(magic):
            raise TextError(f"is {description}; save it as plain text or CSV")
    if b"\0" in data:
        raise TextError("contains NUL bytes, so it is not text; save it as UTF-8")
    try:
        return without_marks(data.decode("utf-8"))
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        warn(f"line {line} is not UTF-8; it was read as Windows-1252 (Latin-1)")
    # Only the offending bytes are reinterpreted: a file may have been edited with both.
    text = data.decode("utf-8", "surrogateescape")
    legacy = bytes(range(0x80, 0x100)).decode("cp1252", "surrogateescape")
    return without_marks(text.translate(dict(enumerate(legacy, 0xDC80))))


def wide_encoding(data: bytes) -> str:
    """Name the UTF-16 or UTF-32 variant that the data is in, or return ''."""
    for mark, encoding in BYTE_ORDER_MARKS:
        if data.startswith(mark):
            return encoding
    sample = data[:SAMPLE_BYTES]
    if b"\0" not in sample:
        return ""
    # Without a mark, the right variant is the one that yields the most ASCII.
    best = ""
    best_share = 0.5
    for encoding in UNMARKED_ENCODINGS:
        text = sample.decode(encoding, "replace")
        share = len(re.findall("[\t\n\r -~]", text)) / len(text)
        is_whole = len(data) % len(" ".encode(encoding)) == 0
        if is_whole and "\0" not in text and share > best_share:
            best = encoding
            best_share = share
    return best


def without_marks(text: str) -> str:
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
