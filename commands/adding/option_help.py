"""Putting the task options of task_options.py into the help of verbs."""

from __future__ import annotations

import re
from typing import Callable, Iterator, TypeVar

from leoronic.shared.task_options import SEVEN_FIELDS, options_of

MARKER = re.compile(r"^( *)OPTIONS$", re.MULTILINE)

# These are listed for every verb that takes them, to save a second look-up.
MOST_NEEDED = "-c -m --at-most --on --name --timeout --retries --dry-run".split()

Function = TypeVar("Function")


def lists_options(verb: str, besides: str = "") -> Callable[[Function], Function]:
    """Replace the line OPTIONS of a docstring by a list of the verb's options.

    Most of those of the verb `besides` are left out, as the docstring refers to them.
    """

    def fill(function: Function) -> Function:
        function.__doc__ = MARKER.sub(
            lambda marker: "\n".join(marker[1] + x for x in _lines(verb, besides)),
            str(function.__doc__),
        )
        return function

    return fill


def _lines(verb: str, besides: str) -> Iterator[str]:
    options = [
        o
        for o in options_of(verb)
        if o.help and (besides not in o.takers or o.spelling in MOST_NEEDED)
    ]
    has_fields = verb in SEVEN_FIELDS
    width = max(len(option.term) for option in options) + (3 if has_fields else 2)
    for option in options:
        text = (option.seven_field_help if has_fields else "") or option.help
        for number, line in enumerate(text.split("\n")):
            yield ("" if number else option.term).ljust(width) + line
