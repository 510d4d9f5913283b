"""Read text as people save it: any common encoding or line end.

Task files, value lists, CSV tables, sizes, settings and the cookie all pass through
here. The functions do no I/O. Clean UTF-8 keeps its meaning; a guess is reported
through `warn`, and unreadable input raises `TextError` with the cause and the fix.

The decoder itself is in the Python package, which needs it for .leoronicignore.
"""

from __future__ import annotations

from leoronic.shared.decoding import (
    BYTE_ORDER_MARKS,
    FORMATS,
    ignore_warning,
    wide_encoding,
    without_marks,
)
from leoronic.shared.decoding import SAMPLE_BYTES as SAMPLE_BYTES
from leoronic.shared.decoding import TextError as TextError
from leoronic.shared.decoding import Warn as Warn
from leoronic.shared.decoding import decode as decode
from leoronic.shared.decoding import split_lines as split_lines

COLOUR_CODE = "\x1b["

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


def read_values(
    data: bytes, nul: bool = False, warn: Warn = ignore_warning
) -> list[str]:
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
    encoding = wide_encoding(data)
    sample = data[:SAMPLE_BYTES].decode(encoding, "replace") if encoding else ""
    return "\n" not in sample and "\r" not in sample


def _decode_values(data: bytes, warn: Warn) -> str:
    guesses: list[str] = []
    text = decode(data, guesses.append)
    if guesses and b"\r" not in data:
        # Probably from `ls` or `find`, where a name must keep its exact bytes.
        warn("some values are not UTF-8; their bytes were passed on unchanged")
        return without_marks(data.decode("utf-8", "surrogateescape"))
    for guess in guesses:
        warn(guess)
    return text
