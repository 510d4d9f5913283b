"""Clean up after an update that was killed, or that an earlier release has installed.

    leftovers HOME NAME...

A starting node runs this as a process if it finds such names in HOME/update.
"""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from typing import Sequence

from node import program
from node.disk import discard
from node.update import (
    FOLDER,
    FORMER_LAYOUT,
    FORMER_MANUAL,
    FORMER_PAGES,
    FORMER_SCRIPTS,
    PREVIOUS,
    switching,
)
from node.update.replacing import journal_of


def main(arguments: Sequence[str]) -> None:
    """Remove these names, and a journal that was not committed."""
    home, *names = arguments
    previous = f"{home}/{FOLDER}/{PREVIOUS}"
    if FORMER_MANUAL in names:
        _move_out(FORMER_PAGES, previous)
    if FORMER_LAYOUT in names:
        _move_out(FORMER_SCRIPTS, previous)
    switching.drop(journal_of(program.FOLDER, previous))
    for path in (f"{home}/{FOLDER}/{name}" for name in names):
        if os.path.isdir(path):
            shutil.rmtree(path)
        else:
            discard(path)


def _move_out(paths: Sequence[str], previous: str) -> None:
    """Move former files of the program aside, since the user may have edited one."""
    for path in paths:
        if os.path.isfile(f"{program.FOLDER}/{path}"):
            with suppress(OSError):
                os.makedirs(os.path.dirname(f"{previous}/{path}"), exist_ok=True)
                shutil.move(f"{program.FOLDER}/{path}", f"{previous}/{path}")
