"""Read text as people save it: any common encoding or line end.

Task files, value lists, CSV tables, sizes, settings and the cookie all pass through
here. The functions do no I/O. Clean UTF-8 keeps its meaning, and unreadable input
raises `TextError` with the cause and the fix. `decode` reports a guess through `warn`;
the values and tables of a map are never guessed at.

The decoder itself is in the Python package, which needs it for .leoronicignore.
"""

from __future__ import annotations

import re

from leoronic.shared.decoding import BYTE_ORDER_MARKS, FORMATS, wide_encoding
from leoronic.shared.decoding import SAMPLE_BYTES as SAMPLE_BYTES
from leoronic.shared.decoding import TextError as TextError
from leoronic.shared.decoding import Warn as Warn
from leoronic.shared.decoding import decode as decode
from leoronic.shared.decoding import split_lines as split_lines

COLOUR_CODE = "\x1b["
KEEPING_RETURNS = "To keep them, add -0 to the map and pipe it through: tr '\\n' '\\0'"
ABOUT_RETURNS = (
    f"To drop the carriage returns, pipe it through: tr -d '\\r'. {KEEPING_RETURNS}"
)

INVISIBLE = dict.fromkeys("\ufeff\u200b\u200e\u200f\u2060\u00ad", "")
SPACES = dict.fromkeys("\u00a0\u2002\u2003\u2007\u2009\u202f\u3000", " ")
QUOTES = {
    **dict.fromkeys("\u2018\u2019\u201a", "'"),
    **dict.fromkeys("\u201c\u201d\u201e", '"'),
}
_TYPOGRAPHY = str.maketrans({**INVISIBLE, **SPACES, **QUOTES})
_TRUE, _FALSE = ("true", "yes", "y", "on", "1"), ("false", "no", "n", "off", "0")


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


def decode_exactly(data: bytes) -> str:
    """Like `decode`, but refuse a text whose encoding would have to be guessed."""
    guesses: list[str] = []
    text = decode(data, guesses.append)
    if guesses:
        valid = re.split(
            "[\udc80-\udcff]", data.decode("utf-8", "surrogateescape"), maxsplit=1
        )
        line = valid[0].count("\n") + 1
        raise TextError(
            f"is not UTF-8 in line {line}. Save it as UTF-8, or give the map its "
            "encoding, as in: --encoding cp1252"
        )
    return text


def read_values(data: bytes, nul: bool = False) -> list[str]:
    """Read one value a line, skipping blank lines; `nul` means that NUL ends a value.

    The output of `find -print0` is recognized even without `nul`. Values may be file
    names, so they keep their bytes, and a carriage return too. The exception is a list
    from Windows, which has a byte order mark or CRLF after every line.
    """
    raw = data.decode("utf-8", "surrogateescape")
    if nul or _is_nul_separated(data):
        values = raw.split("\0")
        if not nul:
            return [value for value in values if value]
        return values if values[-1] else values[:-1]
    is_marked = raw.startswith("\ufeff") or bool(wide_encoding(data))
    text = decode_exactly(data) if is_marked else raw
    if _has_windows_ends(text):
        text = re.sub(r"\r(?=\n|\Z)", "", decode_exactly(data))
    elif not is_marked:
        decode(data[:SAMPLE_BYTES])  # This refuses a spreadsheet or an archive.
    return [line for line in text.split("\n") if plain(line)]


def _has_windows_ends(text: str) -> bool:
    """Return whether all lines end in CRLF; refuse line ends that are unclear."""
    if "\r" not in text:
        return False
    *ended, last = text.split("\n")
    lines = list(filter(None, ended))
    count = sum(line.endswith("\r") for line in lines)
    if len(lines) + bool(last) == 1 and "\r" in "".join(lines)[:-1] + last:
        raise TextError(
            "is one line with carriage returns. If they separate the values, pipe it "
            f"through: tr '\\r' '\\n'. {KEEPING_RETURNS}"
        )
    is_every_line = 0 < count == len(lines)
    is_common = count > 1 and 2 * count >= len(lines) + bool(last)
    if "\r\r\n" in text if is_every_line else is_common:
        number = next(
            number
            for number, line in enumerate(ended, 1)
            if line and (line.endswith("\r\r") or not line.endswith("\r"))
        )
        raise TextError(
            f"has Windows line ends, but another end in line {number}. {ABOUT_RETURNS}"
        )
    return is_every_line


def _is_nul_separated(data: bytes) -> bool:
    if b"\0" not in data or data.startswith(tuple(FORMATS)):
        return False
    if any(data.startswith(mark) for mark, _ in BYTE_ORDER_MARKS):
        return False
    # "a", "b" with NULs is also "ab" in UTF-16; only a line end settles it.
    encoding = wide_encoding(data)
    sample = data[:SAMPLE_BYTES].decode(encoding, "replace") if encoding else ""
    return "\n" not in sample and "\r" not in sample
