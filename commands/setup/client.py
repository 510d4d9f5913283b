"""For commands that run as programs of their own: call this machine's node."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from typing import TYPE_CHECKING, Callable, Mapping, Sequence, cast

from commands.port import usage
from commands.port.errors import CommandError, Refused, Unreachable
from node import advice, program
from node.terminal import SPELLING, say, show

if TYPE_CHECKING:
    from commands.machines.identity import NodeIdentity

# The functions are read anew for each call, so they match the node after an update.
ASK = 'source "$0" && leoronic__ask "$@"'
BASH = ("bash", "--norc", "-pc")  # What ~/.bashrc or BASH_ENV prints is not an answer.


def ask(*words: str, home: str = "") -> str:
    """Call a verb and return its output. Raise its message as a CommandError.

    `home` is the state directory of the node to ask, if this machine has several.
    """
    utilities = os.path.join(program.FOLDER, "leoronic_utilities")
    command = [*BASH, ASK, utilities, *words]
    environ = {**os.environ, advice.VARIABLE: SPELLING}
    environ.update({"LEORONIC_HOME": home} if home else {})
    done = subprocess.run(command, input=b"", capture_output=True, env=environ)
    if done.returncode == 0:
        return os.fsdecode(done.stdout)
    message = os.fsdecode(done.stderr).strip().replace("leoronic: ", "")
    raise (Unreachable if done.returncode == Unreachable.code else Refused)(message)


def ask_rows(*words: str) -> list[Mapping[str, str]]:
    """Call a verb that prints a JSON list of objects."""
    return cast("list[Mapping[str, str]]", json.loads(ask(*words)))


def present_nodes(home: str = "") -> list[Mapping[str, str]]:
    """Return the rows of `leoronic nodes` for the nodes that are connected."""
    rows = json.loads(ask("nodes", "--json", home=home))
    return [row for row in rows if row["state"] not in ("suspect", "lost")]


def running_settings(home: str = "") -> dict[str, str]:
    """Return the settings of this machine's node, as `leoronic config` shows them."""
    rows = json.loads(ask("config", "--json", home=home))
    return {row["name"]: row["value"] for row in rows}


def identity(home: str = "") -> NodeIdentity:
    """Ask this machine's node who it is."""
    return cast("NodeIdentity", json.loads(ask("identity", home=home)))


def run(command: Callable[[Sequence[str]], int], arguments: Sequence[str]) -> int:
    """Run a command as a program: handle --help, errors and signals."""
    if list(arguments) in (["--help"], ["-h"]):
        return show(usage.spelled(usage.text_of(command), SPELLING))
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda number, frame: sys.exit(128 + number))
    try:
        return command(arguments)
    except CommandError as error:
        say(str(error))
        return error.code
