"""Leoronic's own files, which no command overwrites or collects."""

from __future__ import annotations

import os
import re
from typing import Sequence

from node.program import SUBFOLDERS, TOP_FILES
from records.compat import NamedTuple

PROGRAM_NAMES = frozenset([*TOP_FILES, *SUBFOLDERS, "tests", "__pycache__"])
# The cookie, and the files that Leoronic itself puts among the user's.
BOOKKEEPING = re.compile(
    r"\.leoronic_(?:cookie.*|(?:part|result)_[0-9a-f_]{2,}(?:[-_].*)?|settings\..*"
    r"|sent|collected|update|previous|ghost\.log)"
    r"|\.leoronic-(?:[0-9a-f]{12}.*|borrow-.*|trial-.*|pool)",
    re.DOTALL,
)


class Protected:
    """The program, the cookie and the state of one node. Every method may block."""

    def __init__(self, program: str, state: str, cookies: Sequence[str]) -> None:
        self._given = program, state, cookies
        self._resolved: _Paths | None = None

    def covers(self, path: str) -> bool:
        """Return whether a path without links must not be written to."""
        return (path + "/").startswith(self._paths().prefixes)

    def is_own(self, path: str) -> bool:
        """Like `covers`, and also for the state directory and for bookkeeping."""
        is_state = (path + "/").startswith(self._paths().state + "/")
        is_bookkeeping = any(map(BOOKKEEPING.fullmatch, path.split("/")))
        return is_state or is_bookkeeping or self.covers(path)

    def is_private(self, directory: str, name: str) -> bool:
        """Return whether a name in a directory without links must not be collected."""
        paths = self._paths()
        path = os.path.join(directory, name)
        if path in paths.files or path == paths.state:
            return True
        if BOOKKEEPING.fullmatch(name) or name == ".leoronic":
            return True
        # These hold keys, passwords and caches, or the program's own history.
        is_home = directory in paths.homes or os.path.dirname(directory) == "/home"
        return name.startswith(".") and (is_home or directory == paths.program)

    def _paths(self) -> _Paths:
        if self._resolved is None:
            program, state, cookies = self._given
            program = os.path.realpath(program)
            files = {os.path.join(program, name) for name in PROGRAM_NAMES}
            files.update(map(os.path.realpath, cookies))
            homes = {os.path.realpath(os.path.expanduser("~")), "/root"}
            prefixes = tuple(file + "/" for file in files)
            state = os.path.realpath(state)
            self._resolved = _Paths(program, state, files, prefixes, homes)
        return self._resolved


class _Paths(NamedTuple):
    """The paths that Protected compares with."""

    program: str
    state: str
    files: set[str]
    prefixes: tuple[str, ...]  # the same, each with a slash
    homes: set[str]
