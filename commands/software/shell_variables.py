"""Asking the caller's shell for its exported variables, on the caller's own machine.

The ones that stay there are stored at once. So the verb never sees their values, even
if a ghost's clairvoyant carries it out.
"""

from __future__ import annotations

import json
import re
from typing import Mapping, Sequence

from commands.bash import syntax
from commands.port.call import Call
from commands.port.errors import Refused
from node.errors import words
from node.software import exported
from node.store.home_variables import HomeVariables
from node.view.caller.indexing import signing_key
from records.compat import NamedTuple

SHELLS_MAX, KNOWN_CHARS_MAX = 8, 64 << 10  # for `_known_shells`
# These are meant for Leoronic's own command.
OURS = re.compile(r"LEORONIC_.*|COLUMNS|LINES")

_known_shells: dict[bytes, exported.Screened] = {}  # by `Caller.exported_digest`


class ShellVariables(NamedTuple):
    """What any node may know about the variables of a call."""

    travelling: Mapping[str, str] = {}
    staying: str = ""  # the name under which HomeVariables has the others
    staying_names: Sequence[str] = ()
    settings: Mapping[str, str] = {}  # see exported.Screened
    assigned: Sequence[str] = ()  # before the call, as in SEED=1 leoronic_run ./sim


async def shell_variables(call: Call) -> ShellVariables:
    """Return the variables of a call. The shell is asked only once."""
    caller = call.caller
    if not caller.has_variables:
        return ShellVariables()
    if caller.screened:
        return ShellVariables(*json.loads(caller.screened))
    typed, (travelling, staying, settings) = await _screened(call)
    state = call.role.config.home
    try:
        name = await call.in_thread(
            lambda: HomeVariables(state).keep(staying, signing_key(state))
        )
    except OSError as error:
        problem = f"cannot store this shell's variables: {words(error)}"
        raise Refused(problem, nothing_added=True) from None
    assigned = _assigned_before(typed) if caller.has_assignments else []
    found = ShellVariables(travelling, name, list(staying.values), settings, assigned)
    caller.screened = json.dumps(found)
    return found


async def _screened(call: Call) -> tuple[str, exported.Screened]:
    """Return the start of the call as it was typed, if needed, and the variables."""
    caller = call.caller
    digest = b"" if caller.has_assignments else await caller.exported_digest()
    if digest in _known_shells:
        return "", _known_shells[digest]
    typed, everything = await caller.exported() or ("", {})
    screened = exported.screen(everything)
    if digest and 0 < sum(map(len, everything.values())) <= KNOWN_CHARS_MAX:
        if len(_known_shells) >= SHELLS_MAX:
            _known_shells.clear()
        _known_shells[digest] = screened
    return typed, screened


def _assigned_before(typed: str) -> list[str]:
    commands = [each for each in syntax.parse(typed).commands if not each.subshells]
    # In a trap, bash gives the text of the command that was interrupted.
    calls = [each for each in commands[:1] if "leoronic" in "".join(each.words[:1])]
    names = (name for command in calls for name, _ in command.assignments)
    return [name for name in names if not OURS.fullmatch(name)]
