"""Checking the words of --on against the known machines.

A name that nobody has may be that of a machine which has yet to join, so its tasks
wait. A word that cannot have been meant as one name or tag is refused.
"""

from __future__ import annotations

import re
from typing import Sequence

from commands.port.call import Call
from commands.port.errors import UsageError, invalid_argument
from conditions import Condition, ConditionKind, is_called, may_hold

_FOR_ALL = "To run it once on each machine, type: leoronic_run --everywhere 'COMMAND'"
_FOR_SEVERAL = (
    "To allow several machines, write --on TAG, after typing on each: "
    "leoronic_add_tag TAG"
)


def conditions_for(call: Call, words: Sequence[str]) -> list[Condition]:
    """Return the conditions for the words of --on, all of which must hold."""
    known = list(call.core.members.everyone().values()) if words else []
    wanted = [ConditionKind.ON.of(word) for word in words]
    unknown = [c.argument for c in wanted if not any(may_hold(c, n) for n in known)]
    for word in unknown:
        _check_unknown(word)
        host = word.partition("@")[2]
        if any(node["name"] == host for node in known):
            raise invalid_argument("--on", word, f"Write --on {host}")
        if call.caller.is_terminal(2):
            call.err(f"no machine has the name or tag {word}. See: leoronic_nodes")
    if wanted[1:] and not any(all(may_hold(c, n) for c in wanted) for n in known):
        names = [w for w in words if any(is_called(w, node) for node in known)]
        problem = (
            f"each --on must hold, and no machine is {' and '.join(words)} at once"
        )
        if not any(all(is_called(name, node) for name in names) for node in known):
            raise UsageError(f"{problem}. {_FOR_SEVERAL}")
        call.err(f"{problem}. See: leoronic_nodes")
    return wanted


def _check_unknown(word: str) -> None:
    if word.split() != [word]:
        raise invalid_argument("--on", word, "Write a node's name or address, or a tag")
    if word.lower() in ("all", "everywhere", "*"):
        raise invalid_argument(
            "--on", word, f"For any machine, leave it out. {_FOR_ALL}"
        )
    if re.search(r"[,|*?\[]", word):
        raise invalid_argument("--on", word, _FOR_SEVERAL)
