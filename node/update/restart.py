"""Between two versions: a stopped node's process tries the new one, then restarts.

    restart HOME TICKET ROLE [ARGUMENT...]

The program's folder is changed only after the new version has run with this node's real
state. Otherwise the state is put back as it was, because a migration may have made it
unreadable for the old version, and the old version starts again. The pid stays the same
throughout, so a terminal or systemd keeps its node.
"""

from __future__ import annotations

import os
import shutil
import signal
import sys
from typing import Callable, NoReturn, Sequence

from node import program
from node.cookie import cookie_places
from node.disk import write_atomically
from node.errors import words
from node.settings import read_settings
from node.terminal import say
from node.update import trial
from node.update.receiving import ARCHIVE, FOLDER, OUTCOME
from node.update.replacing import UpdateError, replace

# What a migration may change, and how it is saved. Contents are named by their digest
# and never edited, so a hard link is as good as a copy.
STATE: dict[str, Callable[[str, str], object]] = {
    "format": shutil.copy2,
    "queue": shutil.copy2,
    "files": os.link,
}
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def main(arguments: Sequence[str]) -> NoReturn:
    """Update if possible, record the outcome, and become the node again."""
    home, ticket, *role = arguments
    for number in STOP_SIGNALS:
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda number, frame: sys.exit(0))  # ends a trial too
    problem = ""
    try:
        _update(home, ticket, role)
    except (OSError, UpdateError) as error:
        problem = words(error) if isinstance(error, OSError) else str(error)
    say(f"staying on the old version: {problem}" if problem else "updated; restarting")
    try:
        write_atomically(
            f"{home}/{FOLDER}/{OUTCOME}", os.fsencode(f"{ticket}\n{problem}")
        )
    except OSError as error:
        say(f"cannot record the update's outcome: {words(error)}")
    if role[0] == "ghost":  # It would take the first free state directory otherwise.
        os.environ["LEORONIC_HOME"] = home
    os.execv(sys.executable, trial.start_command(program.FOLDER, role))


def _update(home: str, ticket: str, role: list[str]) -> None:
    archive = f"{home}/{FOLDER}/{ticket}-{ARCHIVE}"
    staged, saved, previous = (
        f"{home}/{FOLDER}/{name}" for name in ("new", "state", "previous")
    )
    settings = read_settings(os.environ, program.FOLDER, role[0])
    places = cookie_places(settings)
    cookie = next(filter(os.path.exists, places), places[0])
    in_foreground = [word for word in role if word != "--background"]
    _discard(staged, saved)
    try:
        trial.unpack(program.read(archive), staged)
        trial.try_alone(staged, role[0])
        _save_state(home, saved)
        try:
            trial.try_in_place(staged, in_foreground, home, cookie)
            signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
            _discard(previous)
            replace(staged, program.FOLDER, previous)
        except BaseException:
            signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
            _restore_state(home, saved)
            raise
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)
    finally:
        _discard(staged, saved, archive)


def _save_state(home: str, saved: str) -> None:
    os.mkdir(saved)
    for name, copy in STATE.items():
        source, target = f"{home}/{name}", f"{saved}/{name}"
        if os.path.isdir(source):
            shutil.copytree(source, target, symlinks=True, copy_function=copy)
        elif os.path.exists(source):
            copy(source, target)


def _restore_state(home: str, saved: str) -> None:
    for name in os.listdir(saved):
        if os.path.lexists(f"{home}/{name}"):
            os.rename(f"{home}/{name}", f"{saved}/{name}.tried")
        os.rename(f"{saved}/{name}", f"{home}/{name}")


def _discard(*paths: str) -> None:
    for path in paths:
        if os.path.isdir(path) and not os.path.islink(path):
            shutil.rmtree(path)
        elif os.path.lexists(path):
            os.unlink(path)
