"""Clean up after an update that was killed, or that has left former files.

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
from node.update import FOLDER, FORMER_FILES, PREVIOUS, switching
from node.update.replacing import journal_of


def main(arguments: Sequence[str]) -> None:
    """Remove these names, and a journal that was not committed."""
    home, *names = arguments
    previous = f"{home}/{FOLDER}/{PREVIOUS}"
    _move_out([name for name in names if name in FORMER_FILES], previous)
    switching.drop(journal_of(program.FOLDER, previous))
    for path in (f"{home}/{FOLDER}/{name}" for name in names):
        if os.path.isdir(path):
            shutil.rmtree(path)
        else:
            discard(path)


def _move_out(paths: Sequence[str], previous: str) -> None:
    """Move former files of the program aside, since the user may have edited one."""
    for path in paths:
        with suppress(OSError):
            os.makedirs(os.path.dirname(f"{previous}/{path}"), exist_ok=True)
            shutil.move(f"{program.FOLDER}/{path}", f"{previous}/{path}")
