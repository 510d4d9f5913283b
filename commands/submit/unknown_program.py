"""Refusing a line that calls a program which no task would find."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Iterable, Sequence

from commands.port import remote_work
from commands.port.call import Call
from commands.port.errors import CommandError, NoSuchProgram
from commands.port.remote_work import Json, WorkSite
from commands.port.wording import listed, quoted, typed, typed_path

EXECUTABLE = "executable"


async def refuse_functions(call: Call, absent: Iterable[str]) -> None:
    """Raise NoSuchProgram if a name is a function that the shell has not exported."""
    names = list(absent)
    functions = await call.caller.functions() if names and call.caller.can_ask else ()
    for name in filter(functions.__contains__, names):
        line = f'"$(declare -f {name}); {name} ..."'
        raise NoSuchProgram(
            f"{name} is a function of this shell. To send it, write: {line}"
        )


async def refusal(
    call: Call, names: Sequence[str], machines: Sequence[str]
) -> NoSuchProgram:
    """Return the error for some programs, which the `machines` were asked about."""
    if names[1:]:
        return NoSuchProgram(
            f"no machine has all of {listed(names)}. Install them on one"
        )
    where = "any machine"
    if len(machines) < len(call.core.members.everyone()):
        where = listed(sorted(machines), 3)
    advice = await _advice(call, names[0])
    return NoSuchProgram(f"{quoted(names[0])}: command not found on {where}. {advice}")


async def _advice(call: Call, name: str) -> str:
    path = os.path.join(call.cwd, name)
    with suppress(CommandError):  # The caller's ghost has left.
        kind = "/" not in name and await remote_work.run_on(
            call, call.ghost, is_file, path
        )
        if kind == EXECUTABLE:
            return f"For this directory's program, write: {typed('./' + name)}"
        if kind:
            program = "python3" if name.endswith(".py") else "bash"
            return f"For this directory's script, write: {program} {typed_path(name)}"
    return "Check the spelling, or install it"


def is_file(site: WorkSite, path: Json) -> Json:
    """A remote function: return whether a path is a file, or even EXECUTABLE."""
    return os.path.isfile(path) and (EXECUTABLE if os.access(path, os.X_OK) else True)
