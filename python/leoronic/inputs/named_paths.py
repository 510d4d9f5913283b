"""Finds the paths that go with a call: those it names, and a tree's small files.

The small files are those that leoronic_run would choose. This package is installed and
sent without the node's code, so it has its own search; a test keeps the two alike.
"""

from __future__ import annotations

import codecs
import glob
import itertools
import os
import re
import stat
import warnings
from collections import deque
from typing import Iterator, Sequence

from ..messages import Root
from ..modules import place_of
from ..pickling.pickler import is_under
from .ignore import FILE_NAME, IgnoreRules

SMALL_BYTES, TREE_BYTES, TREE_FILES = 1 << 20, 20 << 20, 1000
NAMED_BYTES, NAMED_ENTRIES = 100 << 20, 10_000  # of a path that a string names
CACHES = frozenset(["__pycache__", "node_modules", "site-packages", "lost+found"])
CACHE_MARKS = frozenset(["pyvenv.cfg", "conda-meta", "CACHEDIR.TAG"])
TREE_LOOKS = 20_000  # entries that are examined in search of small files
CHEAP_ENTRIES = 200  # a smaller tree is scanned at every submit


def named_paths(
    strings: set[str], roots: Sequence[Root], with_directories: bool
) -> dict[str, str]:
    """Return the files, directories and parent directories that strings name."""
    if not strings:
        return {}
    tops = [root.path for root in roots]
    here = set(os.listdir(".")) if len(strings) > CHEAP_ENTRIES else None
    named = {}
    for text in strings:
        first = text.partition("/")[0]
        if text in ("", ".", "..") or "\0" in text:
            continue
        if here is not None and first not in here and first not in ("", ".", ".."):
            continue
        if first == text and not _exists(text):
            continue
        if os.path.isdir(text):
            is_named = with_directories or "/" in text
        else:
            is_named = _is_file(text) or os.path.isdir(os.path.dirname(text))
        if is_named and is_under(os.path.abspath(text), tops):
            if first != "..":  # A workspace has nothing above it.
                named[place_of(text)] = text
    return named


def matches_of(strings: set[str]) -> set[str]:
    """Return the files of this directory's tree that patterns such as *.csv match."""
    found: set[str] = set()
    for text in strings:
        is_pattern = "*" in text and text.strip("*/.") and "\0" not in text
        if is_pattern and is_under(os.path.abspath(text), [os.getcwd()]):
            matches = glob.iglob(text, recursive=True)
            found.update(filter(_is_file, itertools.islice(matches, TREE_FILES)))
    return found


def _exists(text: str) -> bool:
    try:
        return os.access(text, os.F_OK)  # much faster than a failing stat
    except ValueError:  # It cannot be encoded as a file's name.
        return False


def _status(path: str) -> os.stat_result | None:
    """Return a path's status. Warn if it has none although it exists."""
    try:
        return os.stat(path)
    except ValueError:
        return None
    except OSError as error:  # as for a date after 2038, on a 32-bit system
        if _exists(path):
            text = f"calls will not see {os.path.relpath(path)}: {error.strerror}"
            warnings.warn(text, stacklevel=1)
        return None


def _is_file(path: str) -> bool:
    status = _status(path)
    return status is not None and stat.S_ISREG(status.st_mode)


def named_entries(text: str) -> list[str]:
    """Return what to send for a path that a string names."""
    path = os.path.abspath(text)
    if not os.path.exists(path):
        return [os.path.dirname(path)]
    if path == os.getcwd() or os.path.isfile(path):
        return [path]  # Of the script's directory, only the small files go.
    entries, size = [], 0
    for entry in walk(path, skips_hidden=True):
        entries.append(entry)
        size += os.path.getsize(entry) if os.path.isfile(entry) else 0
        if size > NAMED_BYTES or len(entries) > NAMED_ENTRIES:
            remedy = f"If calls read it, add send=[{os.path.relpath(path)!r}]"
            warnings.warn(f"{text} is too large to go along. {remedy}", stacklevel=1)
            return [path]
    return entries


def walk(top: str, skips_hidden: bool = False) -> Iterator[str]:
    """Yield a path and everything under it, following links that make no loop."""
    yield top
    for folder, directories, files in os.walk(top, followlinks=True):
        real = os.path.realpath(folder)
        directories[:] = [
            name
            for name in sorted(directories)
            if not (skips_hidden and (name[0] == "." or name in CACHES))
            and not is_under(real, [os.path.realpath(os.path.join(folder, name))])
        ]
        for name in [*directories, *sorted(files)]:
            path = os.path.join(folder, name)
            if _status(path) and not (skips_hidden and name[0] == "."):
                yield path


def _ignore_rules(top: str) -> IgnoreRules:
    try:
        with open(os.path.join(top, FILE_NAME), "rb") as file:
            data = file.read()
    except OSError:
        return IgnoreRules()
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        text = data.decode("utf-16", "replace")
    else:
        text = data.decode("utf-8-sig", "surrogateescape")
    return IgnoreRules(re.split("[\r\n]", text))


def _is_ignored(path: str, top: str, rules: IgnoreRules) -> bool:
    """Return whether a path is ignored, or is a link to one that is."""
    if not rules:
        return False
    names = [path[len(top) + 1 :]]
    if os.path.islink(path):
        names.append(os.path.relpath(os.path.realpath(path), os.path.realpath(top)))
    inside = (name for name in names if not name.startswith("../"))
    return any(rules.matches(name, os.path.isdir(path)) for name in inside)


def _visible_entries(folder: str, top: str, ignored: IgnoreRules) -> Iterator[str]:
    for name in _names_in(folder):
        path = os.path.join(folder, name)
        if not (name[0] == "." or name in CACHES or _is_ignored(path, top, ignored)):
            yield path


def _names_in(folder: str) -> list[str]:
    try:
        return sorted(os.listdir(folder))
    except OSError:
        return []


def small_files(top: str, too_large: list[str]) -> Iterator[str]:
    """Yield the directories and the small, public files of a tree, nearest first.

    Files that are left out for their size are appended to `too_large`.
    """
    if top in ("/", os.path.expanduser("~")):
        return
    ignored, folders = _ignore_rules(top), deque([top])
    count, room, looks = 0, TREE_BYTES, TREE_LOOKS
    while folders:
        for path in _visible_entries(folders.popleft(), top, ignored):
            looks -= 1
            if count >= TREE_FILES or looks < 0:
                return
            status = _status(path)
            if status is None:
                continue
            if stat.S_ISDIR(status.st_mode) and not os.path.islink(path):
                if any(os.path.exists(f"{path}/{mark}") for mark in CACHE_MARKS):
                    continue
                folders.append(path)
            elif not stat.S_ISREG(status.st_mode) or not status.st_mode & 0o044:
                continue
            elif status.st_size > min(SMALL_BYTES, room):
                too_large.append(path)
                continue
            else:
                room -= status.st_size
            count += 1
            yield path
