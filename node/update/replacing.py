"""Copy a version of the program over an existing folder: all of it, or nothing.

The marked lines in `leoronic`, the cookie and the user's other files stay. Everything
is first written to a journal in that folder, so a full disk changes nothing. One rename
commits the journal, and switching.py moves its files into place. Each node has its own
journal, so several nodes that share a folder may do this at the same time.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import subprocess
from hashlib import sha256
from typing import Mapping, Sequence

from node import program
from node.errors import words
from node.program import CODE_FOLDERS, LAUNCHER
from node.update import UpdateError as UpdateError
from node.update import switching
from node.update.sources import Sources

MARKED_START = re.compile(rb"^when_up\(\) \{\r?\n", re.MULTILINE)
MARKED_END = re.compile(rb"^\}", re.MULTILINE)
FINISH_SOURCE = program.read(switching.__file__)  # before another node replaces it


def replace(source: str, target: str, backup: str, paths: Sequence[str] = ()) -> None:
    """Make `target` the version in `source`; keep what it had before in `backup`.

    `paths` are that version's files, unless it is this version.
    """
    journal = journal_of(target, backup)
    if os.path.exists(f"{journal}/{switching.SCRIPT}"):
        switching.finish(journal)
    paths = paths or program.list_files(source)
    new = {path: program.read(f"{source}/{path}") for path in paths}
    with contextlib.suppress(FileNotFoundError):
        own_lines = marked_lines(program.read(f"{target}/{LAUNCHER}"))
        new[LAUNCHER] = with_marked_lines(new[LAUNCHER], own_lines)
    changed = {path: data for path, data in new.items() if _lacks(target, path, data)}
    obsolete = _obsolete(target, new)
    if not changed and not obsolete:
        return
    try:
        _back_up(target, [*changed, *obsolete], backup)
        _write_journal(journal, target, changed, obsolete)
    except BaseException:
        switching.drop(journal)
        raise
    try:
        problem = switching.finish(journal)
    except OSError as error:
        raise UpdateError(
            f"{target} is partly replaced: {words(error)}. The next start tries again"
        ) from None
    if problem is not None:
        place = problem.filename2 or problem.filename
        raise UpdateError(f"cannot replace {place}: {words(problem)}")


def journal_of(target: str, backup: str) -> str:
    """Return the journal of the node that has this backup folder."""
    name = sha256(os.fsencode(os.uname().nodename + backup)).hexdigest()[:16]
    return f"{target}/{switching.JOURNALS}/{name}"


def _lacks(target: str, path: str, data: bytes) -> bool:
    try:
        return program.read(f"{target}/{path}") != data
    except FileNotFoundError:
        return True
    except OSError as error:
        raise UpdateError(f"cannot replace {target}/{path}: {words(error)}") from None


def _obsolete(target: str, new: Mapping[str, bytes]) -> list[str]:
    """Return the modules that only the old version has, not the user's."""
    extra = [
        path
        for path in program.list_files(target)
        if path not in new and path.startswith(CODE_FOLDERS) and path.endswith(".py")
    ]
    needed = Sources(target).needed if extra else set()
    # A leftover package would hide a new module of the same name.
    hiding = {path[: -len(".py")] + "/__init__.py" for path in new}
    return [path for path in extra if path in needed or path in hiding]


def _back_up(target: str, paths: list[str], backup: str) -> None:
    shutil.rmtree(backup, ignore_errors=True)
    for path in paths:
        os.makedirs(os.path.dirname(f"{backup}/{path}"), exist_ok=True)
        with contextlib.suppress(FileNotFoundError):
            shutil.copy(f"{target}/{path}", f"{backup}/{path}")


def _write_journal(
    journal: str, target: str, changed: Mapping[str, bytes], obsolete: list[str]
) -> None:
    """Write a change to the disk, and commit it."""
    switching.drop(journal)
    written = []
    for path, data in changed.items():
        new = f"{switching.NEW}/{path}"
        old = f"{switching.OLD}/{path}"
        write_file(f"{journal}/{new}", data)
        try:
            link_or_copy(f"{target}/{path}", f"{journal}/{old}")
        except FileNotFoundError:
            write_file(f"{journal}/{old}{switching.ABSENT}", b"")
        written += [new, old]
    plan = json.dumps([list(changed), obsolete]).encode()
    write_file(f"{journal}/{switching.PLAN}", plan)
    script = f"{journal}/{switching.SCRIPT}"
    write_file(script + ".part", FINISH_SOURCE)
    inside = os.path.relpath(journal, target)
    switching.sync_folders(target, [f"{inside}/{path}" for path in written])
    os.replace(script + ".part", script)
    switching.sync_folders(journal, [switching.SCRIPT])


def link_or_copy(source: str, target: str) -> None:
    """Give a file a second name, or copy it where the file system has no links."""
    os.makedirs(os.path.dirname(target), exist_ok=True)
    try:
        os.link(source, target, follow_symlinks=False)
    except OSError:
        shutil.copy2(source, target)


def write_file(path: str, data: bytes, is_synced: bool = True) -> None:
    """Write one of the program's files, and any missing directories above it."""
    os.makedirs(os.path.dirname(path), exist_ok=True)
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
    with open(os.open(path, flags, program.mode_for(data)), "wb") as file:
        file.write(data)
        file.flush()
        if is_synced:
            os.fsync(file.fileno())


def marked_lines(launcher: bytes) -> bytes:
    """Return the body of the launcher's function `when_up`."""
    start, end = _find_marked_lines(launcher)
    return launcher[start:end]


def with_marked_lines(launcher: bytes, lines: bytes) -> bytes:
    """Return the launcher with another body of `when_up`."""
    start, end = _find_marked_lines(launcher)
    return launcher[:start] + lines.replace(b"\r\n", b"\n") + launcher[end:]


def _find_marked_lines(launcher: bytes) -> tuple[int, int]:
    opening = MARKED_START.search(launcher)
    if opening:
        # The user's lines may have braces of their own; bash knows which one is ours.
        for closing in MARKED_END.finditer(launcher, opening.end()):
            function = launcher[opening.start() : closing.end()].replace(b"\r", b"")
            check = subprocess.run(["bash", "-n"], input=function, capture_output=True)
            if check.returncode == 0:
                return opening.end(), closing.start()
    raise UpdateError("cannot find the function when_up in the file leoronic")
