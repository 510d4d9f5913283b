"""Finding all options of other tools in a call, so that one correction is enough."""

from __future__ import annotations

from collections import deque
from typing import Iterator, Sequence

from commands.adding import option_parser
from commands.port.other_tools import (
    ON_EACH,
    WORDS_MAX,
    Counterpart,
    Topic,
    find_counterpart,
)
from commands.port.wording import quoted
from leoronic.shared.task_options import TaskOption


def advice_on_options(verb: str, args: Sequence[str]) -> list[str]:
    """Return a message for each option of a call that is another tool's or verb's."""
    advice = dict(_advice_by_name(verb, args))
    # That advice replaces the whole line, so the rest would mislead.
    on_each = [advice[name] for name in ON_EACH.split() if name in advice]
    return on_each or list(advice.values())


def _advice_by_name(verb: str, args: Sequence[str]) -> Iterator[tuple[str, str]]:
    words = deque(args[:WORDS_MAX])
    while words and words[0].startswith("-") and words[0].strip("-"):
        word = words.popleft()
        is_long = word.startswith("--") or word == "-i{}"
        name, attached = word.partition("=")[::2] if is_long else (word[:2], word[2:])
        value = attached or (words[0] if words else "")
        own = option_parser.meaning_of(verb, name)
        row = _counterpart(verb, name, value, own)
        if row is not None and own and name in own.spellings:
            yield name, f"{name} {quoted(value)}: {row.advice_for(value)}"
        elif row is not None:
            yield name, f"option {name} not recognized; {row.advice_for(value)}"
        elif own is None:
            yield from _of_other_verb(name)
            return
        meant = row or own
        if meant and meant.metavar:
            if words and not attached and not (row and value.startswith("--")):
                words.popleft()
            if row and value == "-a" and words:  # --pipepart -a FILE
                words.popleft()
        elif attached and not is_long:
            words.appendleft("-" + attached)


def _counterpart(
    verb: str, name: str, value: str, own: TaskOption | None
) -> Counterpart | None:
    topics = Topic.PARALLEL, Topic.SLURM
    if own is not None and own.spelling in ("-m", "-d") and verb != "map":
        return None
    if own is not None and own.spelling == "-a":  # Any name may be a file's.
        return None
    row = find_counterpart(name, value, *(topics if verb == "map" else topics[::-1]))
    is_ours = own is not None and name in own.spellings
    return None if row is None or (is_ours and row.values == ".*") else row


def _of_other_verb(name: str) -> Iterator[tuple[str, str]]:
    for verb in ("map", "run"):
        option = option_parser.meaning_of(verb, name)
        if option is not None and option.spelling == name:
            yield name, f"option {name} not recognized; it belongs to: leoronic_{verb}"
