"""Warnings about variables that a command reads and only the caller's shell has.

A task would expand them to nothing, and might still succeed.
"""

from __future__ import annotations

import re
from functools import partial
from typing import Container

from commands.call import Call
from commands.short import syntax
from commands.short.values import parse_aside
from commands.short.words import variables_in

ASKED_MAX = 10  # each is a round trip to the caller's shell
# Bash, a login or the node sets these for every task.
_PROVIDED = re.compile(
    r"[0-9_].*|BASH.*|LEORONIC_.*|LC_.*|LANG|HOME|PATH|PWD|OLDPWD|USER|LOGNAME|SHELL"
    r"|HOSTNAME|HOSTTYPE|OSTYPE|MACHTYPE|E?UID|GROUPS|PPID|S?RANDOM|SECONDS|EPOCH.*"
    r"|LINENO|PIPESTATUS|FUNCNAME|SHLVL|SHELLOPTS|IFS|REPLY|MAPFILE|OPTARG|OPTIND"
    r"|TERM|TMPDIR|OMP_NUM_THREADS"
)
_SETTERS = frozenset(
    "declare export getopts let local mapfile printf read readarray readonly".split()
)


def _read_but_never_set(line: str) -> list[str]:
    """Return the variables that a line expands and does not seem to set itself."""
    read: list[str] = []
    assigned: set[str] = set()
    for command in syntax.parse(line).commands:
        read += (name for word in command.all_words for name in variables_in(word))
        assigned.update(name for name, _ in command.assignments)
        if _SETTERS.intersection(command.words[:1]):
            assigned.update(word.partition("=")[0] for word in command.words[1:])
    names = (name for name in dict.fromkeys(read) if name not in assigned)
    return [name for name in names if not _PROVIDED.fullmatch(name)]


async def warn_of_unsent(call: Call, command: str, sent: Container[str]) -> None:
    """Say which of the caller's variables the command reads without being given."""
    if "$" not in command or not call.caller.can_ask:
        return
    names = await parse_aside(call, command, partial(_read_but_never_set, command))
    names = [name for name in names if name.isascii() and name not in sent][:ASKED_MAX]
    for name in names:
        if await call.caller.has_variable(name):
            call.err(f"${name} is set here, but is not sent. Add: --env {name}")
