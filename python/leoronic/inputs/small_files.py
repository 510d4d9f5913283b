"""The small files of a tree, which go with any code: a command's or a pool's.

Code opens files that nobody has named. It gets those nearest the top, up to the limits
below, except hidden, private and ignored files and the contents of caches. Everything
here blocks on the disk.
"""

from __future__ import annotations

import os
from collections import deque
from contextlib import suppress
from typing import Container

from .decoding import TextError, decode, split_lines
from .file_choice import FileChoice, Reason
from .ignore import FILE_NAME, IgnoreRules
from .tree import Location, Outside, Tree, join

SMALL_FILE_BYTES_MAX, SMALL_BYTES_MAX, SMALL_FILES_MAX = 1 << 20, 20 << 20, 1000
SMALL_LOOKS_MAX = 20_000  # entries examined in search of small files
RULES_BYTES_MAX = 1 << 20  # of a .leoronicignore; the rest is not read

CACHES = frozenset(["__pycache__", "node_modules", "site-packages", "lost+found"])
_CACHE_MARKS = ("pyvenv.cfg", "conda-meta", "CACHEDIR.TAG")


def add_small_files(
    tree: Tree, choice: FileChoice, skipped: Container[str] = ()
) -> None:
    """Add the small files of a tree, nearest the top first.

    Raises OSError if the tree's .leoronicignore cannot be read.
    """
    if tree.is_home:
        choice.omit("", Reason.HOME, is_named=False)
        return
    rules = ignore_rules(tree)
    budget = _Budget()
    directories = deque([""])
    while directories:
        directory = directories.popleft()
        for name in choice.list_directory(tree, directory, is_named=False):
            path = join(directory, name)
            if name.startswith(".") or path in skipped:
                continue
            if rules.matches(path, False) and rules.matches(path, True):
                continue  # It costs no look, however many there are.
            if not budget.may_look():
                choice.omit(directory, Reason.MANY_FILES, is_named=False)
                return
            with suppress(Outside):
                location = tree.locate("./" + path)
                names = {path, location.path}  # A link would bring its target.
                if any(rules.matches(n, location.is_directory) for n in names):
                    continue
                if _add_if_small(tree, choice, location, path, budget):
                    directories.append(path)


def _add_if_small(
    tree: Tree, choice: FileChoice, location: Location, path: str, budget: _Budget
) -> bool:
    """Add one entry; return whether it is a directory to descend into."""
    if location.path in tree.unexamined:
        choice.omit(path, Reason.UNEXAMINED, is_named=False)
    if location.status is None or "/." in "/" + location.path:
        return False
    is_private = not location.status.st_mode & 0o044
    if location.is_directory:
        if _is_cache(tree, location.path) or tree.leads_back(location.path):
            return False
        choice.add([*location.via, location.path])
        return location.path == path  # A link's target is visited by its own name.
    if not location.is_file or location.path in choice.paths:
        choice.add(location.via)
    elif is_private:
        choice.omit(path, Reason.PRIVATE, is_named=False)
    elif location.size > SMALL_FILE_BYTES_MAX:
        choice.omit(path, Reason.LARGE_FILE, is_named=False)
    elif not os.access(tree.full(location.path), os.R_OK):
        choice.omit(path, Reason.UNREADABLE, is_named=False)
    elif budget.take(location.size):
        choice.add([*location.via, location.path])
    else:
        choice.omit(path, Reason.MANY_FILES, is_named=False)
    return False


def _is_cache(tree: Tree, directory: str) -> bool:
    marks = (tree.full(join(directory, mark)) for mark in _CACHE_MARKS)
    return os.path.basename(directory) in CACHES or any(map(os.path.exists, marks))


def ignore_rules(tree: Tree) -> IgnoreRules:
    """Return the rules of a tree's .leoronicignore. Raises OSError."""
    path = tree.full(FILE_NAME)
    if not os.path.isfile(path):
        return IgnoreRules()
    try:
        with open(path, "rb") as file:
            return IgnoreRules(split_lines(decode(file.read(RULES_BYTES_MAX))))
    except TextError as error:
        raise OSError(0, f"it {error}", FILE_NAME) from None


class _Budget:
    """What is left of the limits for small files."""

    def __init__(self) -> None:
        self._bytes, self._files = SMALL_BYTES_MAX, SMALL_FILES_MAX
        self._looks = SMALL_LOOKS_MAX

    def may_look(self) -> bool:
        self._looks -= 1
        return self._looks >= 0

    def take(self, size: int) -> bool:
        if not self._files or size > self._bytes:
            return False
        self._bytes -= size
        self._files -= 1
        return True
