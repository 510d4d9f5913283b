"""Reading lists of values, and words that people have pasted. Pure.

Unreadable input raises `TextError` with the cause and the fix. The decoder itself is in
the Python package, which needs it for .leoronicignore.
"""

from __future__ import annotations

import re
from codecs import BOM_UTF8, BOM_UTF16_LE
from typing import Callable

from leoronic.shared.decoding import NotText as NotText
from leoronic.shared.decoding import TextError as TextError
from leoronic.shared.decoding import decode as decode
from leoronic.shared.decoding import split_lines as split_lines

Warn = Callable[[str], object]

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


def read_values(data: bytes, encoding: str = "", nul: bool = False) -> list[str]:
    """Read one value a line, skipping blank lines; `nul` means that NUL ends a value.

    The output of `find -print0` is recognized even without `nul`. Values may be file
    names, so they keep their bytes, and a carriage return too. The exception is a list
    from Windows, which has a byte order mark or CRLF after every line.
    """
    if nul or (not encoding and _is_from_print0(data)):
        if not nul and (b"\n\0" in data or data.count(b"\n") >= data.count(b"\0")):
            raise TextError(
                "has both line ends and NUL bytes. If NUL ends each value, add -0. "
                "If each line is a value, pipe it through: tr -d '\\0'"
            )
        errors = "strict" if encoding else "surrogateescape"
        values = data.decode(encoding or "utf-8", errors).split("\0")
        return values if values[-1] else values[:-1]
    if b"\0" in data and not encoding:
        line = data.partition(b"\0")[0].count(b"\n") + 1
        raise NotText(
            f"is not UTF-8 text in line {line}, which has a NUL byte. If NUL ends each "
            "value, add -0. Otherwise, save it as plain text in UTF-8"
        )
    is_text = encoding or data.startswith(BOM_UTF8)
    text = (
        decode(data, encoding) if is_text else data.decode("utf-8", "surrogateescape")
    )
    if _has_windows_ends(text):
        text = re.sub(r"\r(?=\n|\Z)", "", decode(data, encoding))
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


def _is_from_print0(data: bytes) -> bool:
    """Each value ends in NUL, and none is empty or a line end, as in other files."""
    is_other = data.startswith(BOM_UTF16_LE) or re.search(rb"(?:^|\0)[\r\n]?\0", data)
    return data.endswith(b"\0") and not is_other
