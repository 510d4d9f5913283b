"""Between two versions: a stopped node's process tries the new one, then restarts.

    restart HOME TICKET ROLE [ARGUMENT...]

The program's folder is changed only after the new version has run with a copy of this
node's state. The state itself stays locked and untouched, so a kill at any point leaves
it readable for either version. The pid stays the same throughout, so a terminal or
systemd keeps its node.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import sys
from typing import NoReturn, Sequence

from node import program
from node.config.cookie import cookie_places
from node.config.node_settings import read_settings
from node.disk import discard, free_bytes, write_atomically
from node.errors import Quit, words
from node.state import state_directory
from node.terminal import say
from node.update import (
    ARCHIVE,
    FOLDER,
    OUTCOME,
    PREVIOUS,
    STAGED,
    TRIAL_STATE,
    UpdateError,
    pulse,
    trial,
)
from node.update.replacing import replace

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
NEARLY_FULL_BYTES = 8 << 20  # A trial node frees a few megabytes when it ends.
INTERRUPTED = "it was stopped meanwhile. For its version, see: leoronic nodes --json"


def main(arguments: Sequence[str]) -> NoReturn:
    """Update if possible, record the outcome, and become the node again."""
    if not arguments:  # receiving.py checks that this module can be started.
        sys.exit(0)
    home, ticket, *role = arguments
    for number in STOP_SIGNALS:
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda number, frame: sys.exit(0))  # ends a trial too
    problem = ""
    try:
        state_directory.lock(home)  # until the exec
        _record(home, ticket, INTERRUPTED)
        _update(home, ticket, role)
    except (Quit, UpdateError) as error:
        problem = str(error)
    except OSError as error:
        problem = f"it cannot write the new version: {words(error)}"
    except Exception as error:  # Whatever goes wrong, the node must start again.
        problem = repr(error)
    say(f"staying on the old version: {problem}" if problem else "updated; restarting")
    _record(home, ticket, problem)
    if role[0] == "ghost":  # It would take the first free state directory otherwise.
        os.environ["LEORONIC_HOME"] = home
    os.execv(sys.executable, trial.start_command(program.FOLDER, role))


def _record(home: str, ticket: str, problem: str) -> None:
    outcome = os.fsencode(f"{ticket}\n{problem}")
    with contextlib.suppress(OSError):  # `update` then refers to this node's messages.
        write_atomically(f"{home}/{FOLDER}/{OUTCOME}", outcome)


def _update(home: str, ticket: str, role: list[str]) -> None:
    names = f"{ticket}-{ARCHIVE}", STAGED, TRIAL_STATE, PREVIOUS
    archive, staged, copy, previous = (f"{home}/{FOLDER}/{name}" for name in names)
    settings = read_settings(os.environ, program.FOLDER, role[0])
    pulse.start_echoing(settings.address, settings.port, ticket)
    places = cookie_places(settings)
    cookie = next(filter(os.path.exists, places), places[0])
    in_foreground = [word for word in role if word != "--background"]
    _remove(staged, copy)
    try:
        paths = trial.unpack(program.read(archive), staged)
        trial.copy_state(home, copy)
        with trial.isolation(copy, settings.address, cookie) as apart:
            _try(home, staged, in_foreground, apart)
        _remove(copy)
        signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
        replace(staged, program.FOLDER, previous, paths)
    finally:
        _remove(staged, copy)
        with contextlib.suppress(OSError):
            discard(archive)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)


def _try(home: str, staged: str, role: list[str], settings: dict[str, str]) -> None:
    """A start that lacks room may end with any message, so look at the disk too."""
    try:
        trial.try_with(staged, role, settings)
    except UpdateError as error:
        if free_bytes(home) < NEARLY_FULL_BYTES:
            raise UpdateError(f"{error} (its disk is nearly full)") from error
        raise


def _remove(*folders: str) -> None:
    for folder in folders:
        shutil.rmtree(folder, ignore_errors=True)
