"""Turning the bytes of a user's file into lines of text. Pure. Nothing is guessed."""

from __future__ import annotations


class TextError(ValueError):
    """The input cannot be read. The message continues a sentence about the input."""


class NotText(TextError):
    """The input is not in the encoding in which it was read."""


def decode(data: bytes, encoding: str = "") -> str:
    """Decode UTF-8, or a named encoding. Raises NotText, or LookupError for a name."""
    try:
        text = data.decode(encoding or "utf-8")
        valid = text.partition("\0")[0]
    except UnicodeDecodeError as error:
        text, valid = "", data[: error.start].decode(encoding or "utf-8", "replace")
    else:
        if valid == text:  # `cat a b` leaves a byte order mark at a later line's start.
            return text.lstrip("\ufeff").replace("\n\ufeff", "\n")
    line = valid.count("\n") + 1
    name = encoding or "UTF-8"
    raise NotText(f"is not {name} text in line {line}. Save it as plain text in UTF-8")


def split_lines(text: str) -> list[str]:
    """Split at LF or CRLF, or at CR if the text has no other line ends.

    Blank lines are kept, so that a list index gives the line number.
    """
    if "\n" not in text.rstrip("\n"):
        text = text.replace("\r\n", "\n").replace("\r", "\n")
    lines = [line.rstrip("\r") for line in text.split("\n")]
    return lines if lines[-1] else lines[:-1]
