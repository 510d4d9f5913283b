"""Clean up after an update that was killed, or that version 1.2 or 1.3 has installed.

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
    BY_RELEASE_1_2,
    FOLDER,
    FORMER_MANUAL,
    FORMER_PAGES,
    PREVIOUS,
    switching,
)
from node.update.replacing import journal_of
from node.update.sources import Sources

# The installer of version 1.2 removes only obsolete Python files.
SCRIPTS_OF_1_2 = "commands/autostart.bash", "commands/demo", "commands/temporary.bash"


def main(arguments: Sequence[str]) -> None:
    """Remove these names, and a journal that was not committed."""
    home, *names = arguments
    previous = f"{home}/{FOLDER}/{PREVIOUS}"
    if BY_RELEASE_1_2 in names:
        _restore_users_modules(previous)
        for name in SCRIPTS_OF_1_2:
            discard(f"{program.FOLDER}/{name}")
    if FORMER_MANUAL in names:  # They are kept, since the user may have edited one.
        os.makedirs(f"{previous}/docs", exist_ok=True)
        for name in FORMER_PAGES:
            with suppress(OSError):
                shutil.move(f"{program.FOLDER}/{name}", f"{previous}/{name}")
    switching.drop(journal_of(program.FOLDER, previous))
    for path in (f"{home}/{FOLDER}/{name}" for name in names):
        if os.path.isdir(path):
            shutil.rmtree(path)
        else:
            discard(path)


def _restore_users_modules(previous: str) -> None:
    """Put back the user's Python files, which version 1.2 takes for obsolete ones."""
    removed = [
        path
        for path in program.list_files(previous)
        if not os.path.lexists(f"{program.FOLDER}/{path}")
    ]
    needed = Sources(program.FOLDER, earlier=previous).needed if removed else set()
    for path in set(removed) - needed:
        shutil.copy(f"{previous}/{path}", f"{program.FOLDER}/{path}")
