"""Putting the task options of task_options.py into the help of verbs."""

from __future__ import annotations

import re
import textwrap
from typing import Callable, TypeVar

from leoronic.task_options import SEVEN_FIELDS, options_of

COLUMNS = 79
MARKER = re.compile(r"^( *)OPTIONS$", re.MULTILINE)

Function = TypeVar("Function")


def lists_options(verb: str, besides: str = "") -> Callable[[Function], Function]:
    """Replace the line OPTIONS of a docstring by a list of the verb's options.

    Those of the verb `besides` are left out, because the docstring refers to them.
    """

    def fill(function: Function) -> Function:
        function.__doc__ = MARKER.sub(
            lambda marker: textwrap.indent(_listing(verb, besides), marker[1]),
            str(function.__doc__),
        )
        return function

    return fill


def _listing(verb: str, besides: str) -> str:
    options = [o for o in options_of(verb) if o.help and besides not in o.takers]
    has_fields = verb in SEVEN_FIELDS
    width = max(len(option.term) for option in options) + (3 if has_fields else 2)
    return "\n".join(
        textwrap.fill(
            (option.seven_field_help if has_fields else "") or option.help,
            COLUMNS,
            initial_indent=option.term.ljust(width),
            subsequent_indent=" " * width,
        )
        for option in options
    )
