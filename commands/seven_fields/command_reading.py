"""What an add learns from a seven-field task's COMMANDS, without running them. Pure."""

from __future__ import annotations

import re
from functools import lru_cache

from commands.bash import syntax
from commands.port.wording import quoted
from commands.software.called import CalledPrograms, ignores_arguments
from records.compat import NamedTuple
from records.needs import PROGRAMS_MAX
from records.submitter import PROGRAM, requirement

NAME_CHARS_MAX = 255  # of a program or its path; each node reports on all of them
SHOWN_CHARS = 20  # on each side of an open quote

# Most lines are plain: programs with unquoted arguments, joined by |, && or ;
_PROGRAM = r"[\w./+-]+"
_COMMAND = rf"{_PROGRAM}(?: +(?:>>? ?|< ?)?[\w./%+:,@=-]+)*"
_OPERATOR = r"(?:\||&&|;) *"
_PLAIN_LINE = re.compile(rf"{_COMMAND}(?: *{_OPERATOR}{_COMMAND})*")
_STEP = re.compile(rf"(?:^|{_OPERATOR}){_PROGRAM}")


class Reading(NamedTuple):
    """What some COMMANDS say."""

    programs: tuple[str, ...] = ()  # requirements: those that it cannot do without
    warning: str = ""


def read_command(command: str) -> Reading:
    """Return a command's programs, and what is wrong with it.

    A list may have a million lines that differ only in their arguments. So a plain line
    is judged without them, which is done once.
    """
    is_plain = _PLAIN_LINE.fullmatch(command) and "PATH" not in command
    outline = tuple(_STEP.findall(command)) if is_plain else ()
    reading = _read_outline(outline) if outline else None
    return read_fully(command) if reading is None else reading


@lru_cache(maxsize=64)
def _read_outline(steps: tuple[str, ...]) -> Reading | None:
    """Read a line without its arguments, unless those may decide what it calls."""
    for step in steps:
        word = step.lstrip("|&; ")
        if word in syntax.RESERVED or not ignores_arguments(word):
            return None
    return read_fully(" ".join(steps))


def read_fully(command: str) -> Reading:
    """Like `read_command`, but always with the parser."""
    called = CalledPrograms(command, {})
    certain = (name for name, is_certain in called.names.items() if is_certain)
    names = [n for n in certain if n not in called.probed and _is_installed(n)]
    programs = (requirement(PROGRAM, name) for name in names[:PROGRAMS_MAX])
    return Reading(tuple(programs), _about_open_quote(command))


def _is_installed(name: str) -> bool:
    """Return whether a name is looked up outside the node's working directory."""
    is_relative = "/" in name and not name.startswith(("/", "~/"))
    return not is_relative and len(name) <= NAME_CHARS_MAX


def _about_open_quote(command: str) -> str:
    start = syntax.parse(command).open_quote
    if start is None:
        return ""
    mark = command[start]
    shown = quoted(command[max(start - SHOWN_CHARS, 0) : start + SHOWN_CHARS].strip())
    return (
        f"COMMANDS has an open quote ({mark}) in {shown}, so bash will fail there. "
        f"For the character itself, write \\{mark}"
    )
