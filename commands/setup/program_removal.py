"""Removing a copy of the program from a folder that may also have the user's files.

A file is ours only if this version or the last release has the same bytes at that path.
A folder is ours only if one of them has files in it. All else stays (D17).
"""

from __future__ import annotations

import os
from contextlib import suppress
from hashlib import sha256

from node import program
from node.update import UpdateError
from node.update.replacing import with_marked_lines

RELEASED = os.path.join(os.path.dirname(__file__), "released_files.txt")
FINGERPRINT_CHARS = 12  # An edited file matches one of 10,000 once in 10^10 times.
BYTECODE = "__pycache__"


def fingerprints_of(folder: str) -> set[str]:
    """Return those of the files and folders of one version."""
    found = set()
    for path in program.list_files(folder):
        found.add(_fingerprint(path, program.read(f"{folder}/{path}")))
        while "/" in path:
            path = os.path.dirname(path)
            found.add(_fingerprint(path + "/"))
    return found


def released_fingerprints() -> set[str]:
    """Return those of the last release."""
    lines = program.read(RELEASED).decode().splitlines()
    return {word for line in lines if not line.startswith("#") for word in line.split()}


def _fingerprint(path: str, data: bytes = b"") -> str:
    if path == program.LAUNCHER:  # Its marked lines are saved separately.
        with suppress(UpdateError):
            data = with_marked_lines(data, b"")
    return sha256(os.fsencode(path) + b"\0" + data).hexdigest()[:FINGERPRINT_CHARS]


def remove_program(top: str) -> None:
    """Remove our files from a folder, and our folders that are then empty."""
    _remove_in(top, "", fingerprints_of(program.FOLDER) | released_fingerprints())


def _remove_in(folder: str, prefix: str, ours: set[str]) -> None:
    for entry in list(os.scandir(folder)):
        path = prefix + entry.name
        if entry.is_dir(follow_symlinks=False):
            if entry.name == BYTECODE or _fingerprint(path + "/") in ours:
                _remove_in(entry.path, path + "/", ours)
        elif entry.is_file(follow_symlinks=False) and _is_ours(entry.path, path, ours):
            os.unlink(entry.path)
    if not os.listdir(folder):
        with suppress(OSError):  # It is a mount point.
            os.rmdir(folder)


def _is_ours(full: str, path: str, ours: set[str]) -> bool:
    if os.path.dirname(path).endswith(BYTECODE):
        return ".pyc" in os.path.basename(path)  # A partial one has a further suffix.
    if os.path.getsize(full) > program.BYTES_MAX or not os.access(full, os.R_OK):
        return False
    return _fingerprint(path, program.read(full)) in ours
