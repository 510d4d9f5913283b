"""Reading task options from words, as the table in task_options.py defines them."""

from __future__ import annotations

import re
from functools import lru_cache, partial
from getopt import GetoptError, getopt, gnu_getopt
from typing import Sequence, Tuple

from commands.port.errors import invalid_argument, parse_argument, parse_seconds
from leoronic.shared.task_options import (
    TASK_OPTIONS,
    Duration,
    Integer,
    OneOf,
    Size,
    TaskOption,
    options_of,
)
from node import text
from records.compat import NamedTuple
from records.needs import NO_NEEDS, Needs
from records.units import parse_size

OPTION_WORDS_MAX = 4000  # getopt copies its words for each option that it finds
BY_FIELD = {option.field: option for option in TASK_OPTIONS if option.field}

Given = Tuple[Tuple[TaskOption, str], ...]  # in the order in which they were typed


class _Grammar(NamedTuple):
    """The options of one verb, as getopt wants them."""

    short: str
    long: list[str]
    meanings: dict[str, TaskOption]  # by spelling


def split(
    verb: str, words: Sequence[str], is_anywhere: bool = False
) -> tuple[Given, list[str]]:
    """Return a verb's options, which usually lead, and the rest. Raises GetoptError."""
    short, long, meanings = _grammar(verb)
    read = gnu_getopt if is_anywhere else getopt
    pairs, rest = read(list(words[:OPTION_WORDS_MAX]), short, long)
    if not rest and len(words) > OPTION_WORDS_MAX:
        raise GetoptError("there are too many options")
    given = tuple((meanings[spelling], value) for spelling, value in pairs)
    return given, [*rest, *words[OPTION_WORDS_MAX:]]


def meaning_of(verb: str, spelling: str) -> TaskOption | None:
    """Return the option that a verb takes a spelling or an abbreviation for."""
    try:
        return split(verb, [spelling, ""])[0][0][0]
    except (GetoptError, IndexError):
        return None


@lru_cache(maxsize=None)
def _grammar(verb: str) -> _Grammar:
    meanings = {
        spelling: option for option in options_of(verb) for spelling in option.spellings
    }
    short = ""
    long = []
    for spelling, option in meanings.items():
        if spelling.startswith("--"):
            long.append(spelling[2:] + ("=" if option.metavar else ""))
        else:
            short += spelling[1] + (":" if option.metavar else "")
    return _Grammar(short, long, meanings)


def with_options(needs: Needs, given: Given) -> Needs:
    """Return needs with the fields that some options set. The last value counts."""
    words = {option.field: word for option, word in given}
    return Needs._make(
        value_of(BY_FIELD[field], words[field]) if field in words else value
        for field, value in zip(Needs._fields, needs)
    )


def value_of(option: TaskOption, word: str) -> object:
    """Return what a word means as the value of an option, or raise UsageError."""
    name = option.called or option.spelling
    kind = option.value
    if not option.metavar:
        return not getattr(NO_NEEDS, option.field, False)
    if isinstance(kind, Size):
        remedy = "Write bytes, or 64K, 512M, 2G"
        return parse_argument(name, word, lambda size: parse_size(_whole(size)), remedy)
    if isinstance(kind, Duration):
        return parse_seconds(name, word)
    if isinstance(kind, Integer):
        remedy = f"Write a whole number from {kind.low} to {kind.high}"
        return parse_argument(name, word, partial(_parse_integer, kind), remedy)
    if isinstance(kind, OneOf) and word not in kind.words:
        raise invalid_argument(name, word, "Write " + " or ".join(kind.words))
    return word


def _whole(word: str) -> str:
    # Spreadsheets write 2.0. But 2.000 may mean two thousand, so it is refused.
    return re.sub(r"(?<=\d)[.,]00?$", "", text.plain(word))


def _parse_integer(allowed: Integer, word: str) -> int:
    number = int(_whole(word[:100]))
    if not allowed.low <= number <= allowed.high:
        raise ValueError(word)
    return number
