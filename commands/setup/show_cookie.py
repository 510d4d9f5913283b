"""leoronic_cookie: the cluster's cookie as a code, with or without a running node."""

from __future__ import annotations

import os
from typing import Sequence

from commands.port.errors import Refused, Unreachable, UsageError
from commands.setup import client
from node import program
from node.config import node_settings
from node.config.cookie import cookie_places, find_cookie
from node.config.cookie_code import code_of
from node.links.keyring import newest_saved
from node.terminal import say, show


def cookie(arguments: Sequence[str]) -> int:
    """leoronic_cookie: print the cluster's cookie as a code that can be typed.

    A machine that has the folder, but not the cookie, asks for this code when it
    is started in a terminal. Case, dashes and blanks do not matter.

    The code is as secret as the cookie: whoever has it can run commands on all
    your machines. It changes with leoronic_new_cookie.
    """
    if arguments:
        raise UsageError("too many arguments. Usage: leoronic_cookie")
    try:
        code = client.ask("cookie_code")  # The node may have other settings.
    except Unreachable:
        code = code_of(_stored()) + "\n"
    failure = show(code)
    if os.isatty(1):
        say("whoever has this code can run commands on all your machines")
    return failure


def _stored() -> bytes:
    """Return the cookie that a comrade would use if it started now."""
    config = node_settings.read_settings(os.environ, program.FOLDER)
    secret = find_cookie(config, say)
    if not secret:
        raise Refused(
            f"there is no cookie at {cookie_places(config)[0]} yet. The first machine "
            "makes it when it starts. Start it with: leoronic --background"
        )
    return newest_saved(config.home, secret)


def main(arguments: Sequence[str]) -> int:
    """Run as a program."""
    return client.run(cookie, arguments)
