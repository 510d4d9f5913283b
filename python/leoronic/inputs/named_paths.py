"""Finds the paths that go with a call: those it names, and a tree's small files.

small_files.py chooses the small files, as it does for leoronic_run. Files are listed
under all their names, and the node restores the links.
"""

from __future__ import annotations

import glob
import itertools
import os
import re
import stat
from collections import defaultdict, deque
from typing import Collection, Iterable, Iterator, Sequence

from ..messages import Root
from ..modules import place_of
from ..pickling.pickler import is_under
from ..shared.file_choice import FileChoice
from ..shared.privacy import PrivacyFilter
from ..shared.small_files import (
    CACHES,
    SMALL_FILES_MAX,
    SMALL_LOOKS_MAX,
    add_small_files,
)
from ..shared.tree import Tree, directories_above, join

NAMED_BYTES, NAMED_ENTRIES = 100 << 20, 10_000  # of a path that a string names
CHEAP_ENTRIES = 200  # a smaller tree is scanned at every submit
_VARYING = re.compile(r"[*?%{]")  # begins the rest of a pattern or a format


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


def outside_paths(strings: Iterable[str]) -> dict[str, str]:
    """Return the strings that name something outside this directory, with its path."""
    found: dict[str, str] = {}
    here = os.getcwd()
    for text in strings:
        if (
            text.startswith(("/", "~/", "../"))
            and text.strip("./~")
            and "\0" not in text
        ):
            start, *rest = _VARYING.split(os.path.expanduser(text), 1)
            path = os.path.abspath(os.path.dirname(start) if rest else start)
            if is_under(path, [here]) or len(found) >= NAMED_ENTRIES:
                continue
            if path.strip("/") and (_exists(path) or _exists(path.rpartition("/")[0])):
                found[text] = path
    return found


def matches_of(strings: set[str]) -> set[str]:
    """Return the files of this directory's tree that patterns such as *.csv match."""
    found: set[str] = set()
    for text in strings:
        is_pattern = "*" in text and text.strip("*/.") and "\0" not in text
        if is_pattern and is_under(os.path.abspath(text), [os.getcwd()]):
            matches = glob.iglob(text, recursive=True)
            found.update(filter(_is_file, itertools.islice(matches, SMALL_FILES_MAX)))
    return found


def _exists(text: str) -> bool:
    try:
        return os.access(text, os.F_OK)  # much faster than a failing stat
    except ValueError:  # It cannot be encoded as a file's name.
        return False


def _status(path: str) -> os.stat_result | None:
    try:
        return os.stat(path)
    except (OSError, ValueError):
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
    entries = []
    size = 0
    for entry in walk(path, skips_caches=True):
        entries.append(entry)
        size += os.path.getsize(entry) if os.path.isfile(entry) else 0
        if size > NAMED_BYTES or len(entries) > NAMED_ENTRIES:
            return [path]
    return entries


def walk(top: str, skips_caches: bool = False) -> Iterator[str]:
    """Yield a path and everything under it, following links that make no loop."""
    yield top
    for folder, directories, files in os.walk(top, followlinks=True):
        real = os.path.realpath(folder)
        directories[:] = [
            name
            for name in sorted(directories)
            if not (skips_caches and name in CACHES)
            and not is_under(real, [os.path.realpath(os.path.join(folder, name))])
        ]
        for name in [*directories, *sorted(files)]:
            path = os.path.join(folder, name)
            if _status(path):
                yield path


def small_files_in(top: str, privacy: PrivacyFilter | None = None) -> list[str]:
    """Return the absolute paths to send from a tree, nearest the top first.

    Raises OSError if its .leoronicignore cannot be read.
    """
    try:
        tree = Tree(top, is_protected=lambda path: False)
    except OSError:  # It has been removed.
        return []
    choice = FileChoice()
    prefix = os.path.join(top, "")
    add_small_files(tree, choice, (), privacy)
    return [prefix + path for path in _with_copies(tree, choice.paths)]


def _with_copies(tree: Tree, chosen: Collection[str]) -> list[str]:
    """Return the chosen paths, and their other names through links to directories.

    A link that leads round in a circle is left out, since no copy can replace it.
    """
    links = (path for path in chosen if path in tree.inner_links)
    located = ((link, tree.locate("./" + link)) for link in links)
    targets = {link: found.path for link, found in located if found.is_directory}
    if not targets:
        return list(chosen)
    contents = defaultdict(list)
    for path in chosen:
        for directory in directories_above(path):
            contents[directory].append(path)
    entries: list[str] = []
    # A directory, the name of its copy, and the directories passed on the way to it.
    pending: deque[tuple[str, str, set[str]]] = deque([("", "", set())])
    while pending and len(entries) < SMALL_LOOKS_MAX:
        directory, copy, passed = pending.popleft()
        for path in contents[directory]:
            name = join(copy, path[len(join(directory, "")) :])
            if path in targets:
                above = {*passed, *directories_above(path)}
                if targets[path] in above:
                    continue
                pending.append((targets[path], name, above))
            entries.append(name)
    return entries
