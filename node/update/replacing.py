"""Copy a version of the program over an existing folder, keeping what is the user's.

The marked lines in `leoronic`, the cookie and the user's other files stay. Each file is
replaced atomically, so several nodes that share a folder may do this at the same time.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import subprocess

from node import program

LAUNCHER = "leoronic"
MARKED_START = re.compile(rb"^(?:leoronic_)?when_up\(\) \{\r?\n", re.MULTILINE)
MARKED_END = re.compile(rb"^\}", re.MULTILINE)
CODE_FOLDERS = ("cluster/", "commands/", "node/", "records/", "roles/")


class UpdateError(Exception):
    """A version cannot be used; the text says why."""


def replace(source: str, target: str, backup: str) -> None:
    """Make `target` the version in `source`; keep what it had before in `backup`."""
    new = {
        path: program.read(f"{source}/{path}") for path in program.list_files(source)
    }
    with contextlib.suppress(FileNotFoundError):
        own_lines = marked_lines(program.read(f"{target}/{LAUNCHER}"))
        new[LAUNCHER] = with_marked_lines(new[LAUNCHER], own_lines)
    # A leftover package would hide a new module of the same name.
    obsolete = [
        path
        for path in program.list_files(target)
        if path not in new and path.startswith(CODE_FOLDERS) and path.endswith(".py")
    ]
    changed = [path for path in new if _contents(f"{target}/{path}") != new[path]]
    for path in changed + obsolete:
        with contextlib.suppress(FileNotFoundError):
            os.makedirs(os.path.dirname(f"{backup}/{path}"), exist_ok=True)
            shutil.copy(f"{target}/{path}", f"{backup}/{path}")

    # Write everything before renaming anything: a full disk must not leave a mixture.
    partial = {path: f"{target}/{path}.{os.urandom(4).hex()}" for path in changed}
    try:
        for path in changed:
            write_file(partial[path], new[path])
        for path in changed:
            os.replace(partial[path], f"{target}/{path}")
    finally:
        _remove(list(partial.values()))
    _remove([f"{target}/{path}" for path in obsolete])


def write_file(path: str, data: bytes) -> None:
    """Write one of the program's files, and any missing directories above it."""
    os.makedirs(os.path.dirname(path), exist_ok=True)
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
    with open(os.open(path, flags, program.mode_for(data)), "wb") as file:
        file.write(data)
        file.flush()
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


def _contents(path: str) -> bytes | None:
    try:
        return program.read(path)
    except FileNotFoundError:
        return None


def _remove(paths: list[str]) -> None:
    for path in paths:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)
