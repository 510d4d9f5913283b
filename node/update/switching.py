"""Move the files of a committed change into the program's folder, or take them back.

A change is a *journal* in that folder, which replacing.py writes:

    .leoronic_update/NAME/new/PATH    the files to install; renamed to `failed` to undo
    .leoronic_update/NAME/old/PATH    the files that they replace, or PATH.absent
    .leoronic_update/NAME/plan        the paths to install, and those to remove
    .leoronic_update/NAME/finish.py   a copy of this module; it commits the change

After a crash the folder is a mixture of two versions, so node/__init__.py runs that
copy before it imports anything. This module therefore uses only the standard library.
Every step may be repeated, also by several processes at once.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from typing import Iterable

JOURNALS, SCRIPT, PLAN = ".leoronic_update", "finish.py", "plan"
NEW, OLD, FAILED = "new", "old", "failed"
ABSENT = ".absent"


def finish(journal: str) -> OSError | None:
    """Complete a change and drop its journal. If it was undone instead, return why.

    Raises OSError if neither is possible; the journal then stays.
    """
    target = os.path.dirname(os.path.dirname(journal))
    problem = None
    try:
        with open(f"{journal}/{PLAN}") as file:
            changed, obsolete = json.load(file)
    except FileNotFoundError:  # Another process has just finished it.
        return None
    if not os.path.exists(f"{journal}/{FAILED}"):
        try:
            _install(journal, target, changed, obsolete)
        except OSError as error:
            problem = error
            os.rename(f"{journal}/{NEW}", f"{journal}/{FAILED}")
            sync_folders(journal, [FAILED])
    if os.path.exists(f"{journal}/{FAILED}"):
        _undo(journal, target, changed)
    sync_folders(target, changed + obsolete)
    drop(journal)
    return problem


def _install(
    journal: str, target: str, changed: list[str], obsolete: list[str]
) -> None:
    for path in changed:
        os.makedirs(os.path.dirname(f"{target}/{path}"), exist_ok=True)
        with suppress(FileNotFoundError):
            os.replace(f"{journal}/{NEW}/{path}", f"{target}/{path}")
    for path in obsolete:
        with suppress(OSError):
            os.unlink(f"{target}/{path}")


def _undo(journal: str, target: str, changed: list[str]) -> None:
    for path in changed:
        old = f"{journal}/{OLD}/{path}"
        unused = f"{journal}/{FAILED}/{path}"
        if os.path.lexists(unused):
            continue
        if os.path.lexists(old + ABSENT):
            with suppress(FileNotFoundError):
                os.unlink(f"{target}/{path}")
        else:
            with suppress(FileNotFoundError):
                os.replace(old, f"{target}/{path}")


def sync_folders(top: str, paths: Iterable[str]) -> None:
    """Flush to the disk every folder between `top` and these paths in it."""
    parts = [path.split("/") for path in paths]
    folders = {"/".join(each[:depth]) for each in parts for depth in range(len(each))}
    for folder in sorted(folders):
        with suppress(OSError):  # FAT cannot sync a folder.
            descriptor = os.open(f"{top}/{folder}", os.O_RDONLY)
            try:
                os.fsync(descriptor)
            finally:
                os.close(descriptor)


def drop(journal: str) -> None:
    """Remove a journal that is finished, or was never committed."""
    import shutil

    with suppress(FileNotFoundError):
        os.unlink(f"{journal}/{SCRIPT}")
        sync_folders(journal, [SCRIPT])
    shutil.rmtree(journal, ignore_errors=True)
    with suppress(OSError):  # Another node of this folder may have one, too.
        os.rmdir(os.path.dirname(journal))


if __name__ == "__main__":
    finish(os.path.dirname(__file__))
