"""How a node that starts without the cluster's cookie gets one.

                          at a terminal        otherwise
    the first comrade     creates it           creates it
    a later comrade       asks for its code    exits, and says how to get it
    a ghost               asks for its code    exits, and says how to get it

The question comes before the state directory is opened and before a node detaches. So
a start that ends there leaves nothing behind, and does not block `join` meanwhile.
A typed code is never printed or logged.
"""

from __future__ import annotations

import os
import select
import signal
import socket
from contextlib import suppress
from typing import Sequence

from node.config import cookie
from node.config.cookie import COOKIE_NAME, Tell, cookie_places, has_cookie
from node.config.cookie_code import cookie_from
from node.config.node_settings import Settings
from node.errors import Misuse
from node.links import beacons
from node.links.cookie_probe import comrades_nearby, refusers
from node.loop import clock
from node.software import system
from node.terminal import MESSAGE_MARK, say

PATIENCE_S = 300.0  # A machine that starts it on its console at boot must go on.
LOOK_S = 1.0  # between two looks for a cookie file that has been copied meanwhile
LINE_BYTES_MAX = 4096  # a terminal's own limit
ADDRESSES_SHOWN = 3
# "there:" keeps this from being respelled with this machine's path to the program.
SEE_CODE = "type there: bash leoronic cookie"


def prepare_comrade(config: Settings) -> bool:
    """Ask for a cluster's code if need be. Return True if no cluster has answered."""
    if has_cookie(config) or not _is_in_foreground():
        return False
    found = comrades_nearby(config)
    if found:
        _ask(
            config,
            f"there is a cluster already, at {_listed(found)}. Joining it takes its "
            f"code; to see that, {SEE_CODE}\n  For a cluster of your own, press "
            "Ctrl-C, and start once with LEORONIC_DISCOVERY=off.",
            config.peers,
        )
    return not found


def prepare_ghost(config: Settings, named: Sequence[str]) -> None:
    """Ask for a cluster's code if need be. `named` are comrades that it may ask."""
    if not has_cookie(config) and _is_in_foreground():
        text = "a ghost needs its cluster's code. To see that, go to a comrade and "
        _ask(config, text + SEE_CODE, named)


def of_comrade(config: Settings, tell: Tell, is_first: bool) -> bytes:
    """Read the cookie, or create one unless a cluster already answers on the LAN."""
    secret = cookie.find_cookie(config, tell)
    if secret:
        return secret
    found = [] if is_first else comrades_nearby(config)
    if found:
        raise Misuse(_how_to_join(config, found))
    secret = cookie.make_cookie(config, tell)
    if config.discovery and not beacons.networks():
        tell(
            "there is no network now. To join an existing cluster later, remove "
            "this cookie and start again"
        )
    return secret


def of_ghost(config: Settings, tell: Tell) -> bytes:
    """Read the cookie, or raise Misuse."""
    secret = cookie.find_cookie(config, tell)
    if not secret:
        raise Misuse(
            f"there is no cookie at {cookie_places(config)[0]}. Copy it from a "
            "comrade's folder, or start in a terminal to be asked for its code"
        )
    return secret


def _how_to_join(config: Settings, found: Sequence[str]) -> str:
    """Return the message that explains how to join a cluster found on the LAN.

    Who runs that cluster, and from which folder, is not known here.
    """
    with socket.socket(type=socket.SOCK_DGRAM) as probe:
        probe.connect((found[0], config.port))  # This sends nothing.
        own = f"{system.user_name()}@{probe.getsockname()[0]}"
    return (
        f"there is a cluster already, at {', '.join(found)}. To join it, do one of "
        "these:\n  - start in a terminal, to be asked for the cluster's code\n"
        f"  - have its owner type this there: leoronic join {own}\n"
        f"  - copy the owner's file {COOKIE_NAME} to {cookie_places(config)[0]},\n"
        "    and start again\n"
        "  For a cluster of your own, start once with LEORONIC_DISCOVERY=off."
    )


def _listed(addresses: Sequence[str]) -> str:
    more = " and others" if addresses[ADDRESSES_SHOWN:] else ""
    return ", ".join(addresses[:ADDRESSES_SHOWN]) + more


# --- the question ---------------------------------------------------------------------


def _is_in_foreground() -> bool:
    """Return whether a person can see a question, and type the answer."""
    try:
        return os.isatty(2) and os.tcgetpgrp(0) == os.getpgrp()
    except OSError:  # Standard input is not this process's terminal.
        return False


def _ask(config: Settings, opening: str, named: Sequence[str]) -> None:
    """Ask until the cookie is in its file. Raises Misuse if no answer comes."""
    say(opening)
    former = signal.getsignal(signal.SIGINT)
    if former != signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        while not has_cookie(config):
            typed = _read_code(config)
            if typed.strip():
                _try_code(config, typed, named)
    finally:
        signal.signal(signal.SIGINT, former)


def _read_code(config: Settings) -> str:
    """Return the next line, or '' if the cookie has arrived in another way."""
    _write(MESSAGE_MARK + "code: ")
    deadline = clock() + PATIENCE_S
    line = b""
    try:
        while not line.endswith((b"\n", b"\r")) and not has_cookie(config):
            if clock() >= deadline:
                raise _unanswered(f"no code was typed in {PATIENCE_S / 60:g} minutes")
            if select.select([0], [], [], LOOK_S)[0]:
                line += _read_some()
    finally:
        if not line.endswith(b"\n"):
            _write("\n")
    return "" if has_cookie(config) else line.decode("utf-8", "replace")


def _read_some() -> bytes:
    with suppress(OSError):  # The terminal has gone.
        data = os.read(0, LINE_BYTES_MAX)
        if data:
            return data
    raise _unanswered("no code was typed")


def _unanswered(what: str) -> Misuse:
    return Misuse(f"{what}, so nothing was started")


def _write(text: str) -> None:
    with suppress(OSError):
        os.write(2, text.encode("ascii"))


def _try_code(config: Settings, typed: str, named: Sequence[str]) -> None:
    """Store the cookie of a code, or say what is wrong with that."""
    secret = cookie_from(typed)
    if not secret:
        say("that code has a typing error. Compare it, and type it again")
        return
    refusing = refusers(config, secret, named)
    if refusing:
        say(
            f"that is the code of another cluster than the one at {_listed(refusing)}, "
            f"or a former code. To see the right one, {SEE_CODE}"
        )
    else:
        cookie.keep_cookie(config, secret, say)
