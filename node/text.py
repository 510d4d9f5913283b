"""Read text as people save it: any common encoding or line end.

Task files, value lists, CSV tables, sizes, settings and the cookie all pass through
here. The functions do no I/O. Clean UTF-8 keeps its meaning; a guess is reported
through `warn`, and unreadable input raises `TextError` with the cause and the fix.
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
    if text.isascii():
        return ""
    for character in text:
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
