"""Parsers for values that were decoded from JSON (D9). Pure (D6).

A parser takes a value of unknown type and returns it in the form in which it is kept,
or raises ValueError. Types are matched exactly: `true` is not 1, and neither is 1.0.
"""

from __future__ import annotations

import json
import re
from typing import Callable, Mapping, Sequence, TypeVar

from records.keys import NUMBER_MAX

T = TypeVar("T")
Parser = Callable[[object], T]

REAL_MAX = 1e12  # seconds: far beyond any time of day or duration

_encode = json.JSONEncoder(
    check_circular=False, separators=(",", ":"), sort_keys=True
).encode


def canonical(value: object) -> str:
    """Return the one JSON text of a value, the same on every version and machine."""
    return _encode(value)


def number_to(most: int, least: int = 0) -> Parser[int]:
    """Make a parser for integers in a range."""

    def parse(value: object) -> int:
        if type(value) is int and least <= value <= most:
            return value
        raise ValueError(f"not an integer from {least} to {most}")

    return parse


def text_to(most: int, least: int = 0) -> Parser[str]:
    """Make a parser for strings without NUL, whose length in bytes is in a range."""

    def parse(value: object) -> str:
        if isinstance(value, str) and "\0" not in value:
            size = len(value if value.isascii() else value.encode("utf-8", "replace"))
            if least <= size <= most:
                return value
        raise ValueError(f"not a string of {least} to {most} bytes")

    return parse


def matching(pattern: str | re.Pattern[str]) -> Parser[str]:
    """Make a parser for strings that match a regular expression completely."""
    fullmatch = re.compile(pattern).fullmatch

    def parse(value: object) -> str:
        if isinstance(value, str) and fullmatch(value):
            return value
        raise ValueError("not in the expected form")

    return parse


def many(parse_item: Parser[T], most: int) -> Parser[tuple[T, ...]]:
    """Make a parser for lists of at most `most` items."""

    def parse(value: object) -> tuple[T, ...]:
        items = value if type(value) is list else sequence(value)
        if not items:
            return ()
        if len(items) > most:
            raise ValueError(f"more than {most} items")
        return tuple(map(parse_item, items))

    return parse


def flag(value: object) -> bool:
    """Parse `true` or `false`."""
    if isinstance(value, bool):
        return value
    raise ValueError("not true or false")


def real(value: object) -> float:
    """Parse a finite number."""
    if type(value) is float and 0 < value <= REAL_MAX:
        return value
    if isinstance(value, (int, float)) and not isinstance(value, bool):
        if -REAL_MAX <= value <= REAL_MAX:
            return value + 0.0  # -0.0 becomes 0.0, so equal numbers encode equally
    raise ValueError("not a number in range")


def string(value: object) -> str:
    """Parse any string."""
    if isinstance(value, str):
        return value
    raise ValueError("not a string")


def sequence(value: object) -> Sequence[object]:
    """Parse a list, but not its items."""
    if isinstance(value, (list, tuple)):
        return value
    raise ValueError("not a list")


def mapping(value: object) -> Mapping[str, object]:
    """Parse a JSON object, but not its values."""
    if isinstance(value, dict):
        return value
    raise ValueError("not an object")


def field(fields: Mapping[str, object], name: str, parse: Parser[T]) -> T:
    """Parse one field of a JSON object; the error names the field."""
    if name not in fields:
        raise ValueError(f"{name} is missing")
    try:
        return parse(fields[name])
    except ValueError:
        raise ValueError("%s is %.40r" % (name, fields[name])) from None


NUMBER = number_to(NUMBER_MAX)
DIGEST = matching("[0-9a-f]{64}")
