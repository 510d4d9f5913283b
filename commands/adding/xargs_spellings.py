"""The two options of xargs and GNU parallel that a map knows under other names.

`-n N` is --max-args N, although -n alone is a flag. `-j N` is --at-most N.
"""

from __future__ import annotations

import re
from typing import Callable, Sequence

from commands.adding.option_parser import BY_FIELD, Given, meaning_of, value_of
from commands.port.errors import UsageError
from commands.port.other_tools import WORDS_MAX
from commands.port.wording import counted

COUNT = re.compile("[1-9][0-9]*")
RELATIVE = re.compile(r"([0-9]{1,5})%|[+-][0-9]{1,5}")  # to the number of cores


def with_max_args(args: Sequence[str]) -> list[str]:
    """Return a map's arguments with -N in place of each -n that has a count."""
    words = list(args)
    index = 0
    while index < min(len(words), WORDS_MAX) and re.match("-.*[^-]", words[index]):
        word = words[index]
        following = "".join(words[index + 1 : index + 2])
        if word.startswith("--"):
            option = meaning_of("map", word)
            index += 2 if option and option.metavar and "=" not in word else 1
            continue
        flags = _leading_flags(word)
        before, n, after = word.partition("n")
        if n and len(before) < len(flags) and COUNT.fullmatch(after or following):
            words[index] = word = f"{before}N{after}"
            flags = before
        elif n and len(before) < len(flags) and after == "0":
            raise UsageError(
                "-n0 is not supported. To ignore the value, write 'COMMAND # {}'; "
                "for values that end with NUL, write -0"
            )
        index += 2 if len(word) == len(flags) + 1 else 1
    return words


def _leading_flags(word: str) -> str:
    """Return a word up to its first option that is not a flag of a map."""
    for index, letter in enumerate(word[1:], 1):
        option = meaning_of("map", "-" + letter)
        if option is None or option.metavar:
            return word[:index]
    return word


def with_at_most(given: Given, cores: int, warn: Callable[[str], None]) -> Given:
    """Return options with --at-most in place of -j. `cores` are the cluster's."""
    at_most = BY_FIELD["at_most"]
    limits = [(o, word) for o, word in given if o.spelling in ("-j", at_most.spelling)]
    others = tuple(each for each in given if each not in limits)
    if not limits or limits[-1][0] is at_most:
        return (*others, *limits[-1:])
    option, word = limits[-1]
    _refuse_relative(word, cores)
    count = value_of(option, word)
    if not count:
        return others
    warn(
        f"the limit of {count} counts for the whole cluster, not for each machine, and "
        "prevents second copies of slow tasks. To use every core, leave it out"
    )
    return (*others, (at_most, word))


def _refuse_relative(word: str, cores: int) -> None:
    found = RELATIVE.fullmatch(word)
    if found:
        count = -(-cores * int(found[1]) // 100) if found[1] else cores + int(word)
        advice = f"write --jobs {max(count, 1)}"
        if count >= cores:
            advice = "leave it out: every core gets one task"
        raise UsageError(
            f"-j {word} needs a plain number. The cluster has "
            f"{counted(cores, 'core')} now, so {advice}"
        )
