"""The small files of a tree, which go with any code: a command's or a pool's.

Code opens files that nobody has named. It gets those nearest the top, up to the limits
below, except hidden, private and ignored files and the contents of caches. Everything
here blocks on the disk.
"""

from __future__ import annotations

import os
from collections import deque
from contextlib import suppress
from typing import Container, Iterable, Iterator

from .credentials import NAMES
from .decoding import TextError, decode, split_lines
from .file_choice import FileChoice, Reason
from .ignore import FILE_NAME, IgnoreRules
from .privacy import READ_BY_OTHERS, PrivacyFilter
from .tree import Location, Outside, Tree, join

SMALL_FILE_BYTES_MAX, SMALL_BYTES_MAX, SMALL_FILES_MAX = 1 << 20, 20 << 20, 1000
SPARE_FILES = 100  # that are found besides, in case some are withheld
SMALL_LOOKS_MAX = 20_000  # entries examined in search of small files
# The search would reach only an arbitrary part of such a folder, so it ends sooner.
HUGE_NAMES, HUGE_LOOK_COST = 50_000, 20
RULES_BYTES_MAX = 1 << 20  # of a .leoronicignore; the rest is not read

CACHES = frozenset(["__pycache__", "node_modules", "site-packages", "lost+found"])
_CACHE_MARKS = ("pyvenv.cfg", "conda-meta", "CACHEDIR.TAG")


def add_small_files(
    tree: Tree,
    choice: FileChoice,
    skipped: Container[str] = (),
    privacy: PrivacyFilter | None = None,
) -> None:
    """Add the small files of a tree, nearest the top first.

    Raises OSError if the tree's .leoronicignore cannot be read.
    """
    if tree.is_home:
        choice.omit("", Reason.HOME, is_named=False)
        return
    if privacy:  # A pool also sends the files beside its script.
        privacy.guard(tree.top)
    budget = _Budget()
    # The files are judged last, when all links are known that lead to them.
    candidates = list(_candidates(tree, choice, skipped, privacy, budget))
    if privacy and candidates and budget.is_spent:  # The search ended within a folder.
        privacy.credentials.note_usual(os.path.dirname(tree.full(candidates[-1][0])))
    for path, location in candidates:
        is_new = location.is_file and location.path not in choice.paths
        reason = _reason_to_omit(tree, location, privacy, budget) if is_new else None
        if reason is None:
            choice.add([*location.via, location.path])
        else:
            choice.omit(path, reason, is_named=False)


def _candidates(
    tree: Tree,
    choice: FileChoice,
    skipped: Container[str],
    privacy: PrivacyFilter | None,
    budget: _Budget,
) -> Iterator[tuple[str, Location]]:
    """Yield files and directories, with the paths that lead to them."""
    rules = ignore_rules(tree)
    directories = deque([""])
    while directories:
        directory = directories.popleft()
        for name in _names_to_try(tree, choice, directory, budget):
            path = join(directory, name)
            if privacy and name in NAMES:
                privacy.credentials.note_links([tree.full(path)])
            if name.startswith(".") or path in skipped:
                continue
            if rules.matches(path, False) and rules.matches(path, True):
                continue  # It costs no look, however many there are.
            if not budget.may_look(tree.count_in(directory)):
                choice.omit(directory, Reason.MANY_FILES, is_named=False)
                return
            if tree.hangs(path):
                choice.omit(path, Reason.HANGING, is_named=False)
                continue
            with suppress(Outside):
                location = tree.locate("./" + path)
                names = {path, location.path}  # A link would bring its target.
                is_ignored = any(rules.matches(n, location.is_directory) for n in names)
                if not is_ignored and _is_candidate(tree, choice, location, path):
                    budget.count(location, choice)
                    yield path, location
                    # A link's target is visited by its own name.
                    if location.is_directory and location.path == path:
                        directories.append(path)


def _names_to_try(
    tree: Tree, choice: FileChoice, directory: str, budget: _Budget
) -> Iterable[str]:
    """Once there are enough files, only folders and links still matter."""
    if budget.has_enough:
        with suppress(OSError), os.scandir(tree.full(directory)) as listing:
            files = {e.name for e in listing if e.is_file(follow_symlinks=False)}
            if not choice.paths.keys() >= {join(directory, name) for name in files}:
                choice.omit(directory, Reason.MANY_FILES, is_named=False)
            budget.pass_over(len(files))
            return tree.names_in(directory, files)
    return choice.list_directory(tree, directory, is_named=False)


def _is_candidate(
    tree: Tree, choice: FileChoice, location: Location, path: str
) -> bool:
    if location.path in tree.unexamined:
        choice.omit(path, Reason.UNEXAMINED, is_named=False)
    if location.status is None or "/." in "/" + location.path:
        return False
    if location.is_directory:
        return not (_is_cache(tree, location.path) or tree.leads_back(location.path))
    if not location.is_file:
        choice.add(location.via)
    return location.is_file


def _reason_to_omit(
    tree: Tree, location: Location, privacy: PrivacyFilter | None, budget: _Budget
) -> Reason | None:
    """Return why a file is left out, or else charge the budget for it."""
    status = location.status
    assert status is not None
    # Nobody has asked for it, so even a private program is not sent ahead.
    if not (status.st_mode & READ_BY_OTHERS or (privacy and privacy.ignores_modes)):
        return Reason.PRIVATE
    if location.size > SMALL_FILE_BYTES_MAX:
        return Reason.LARGE_FILE
    if not os.access(tree.full(location.path), os.R_OK):
        return Reason.UNREADABLE
    names = tree.names_of(location.path)
    reason = privacy.reason_to_withhold(*names, status) if privacy else None
    return reason or (None if budget.take(location.size) else Reason.MANY_FILES)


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
        self._bytes = SMALL_BYTES_MAX
        self._files = SMALL_FILES_MAX
        self._looks = SMALL_LOOKS_MAX
        self._suitable = 0

    @property
    def has_enough(self) -> bool:
        return self._suitable >= SMALL_FILES_MAX + SPARE_FILES

    def count(self, candidate: Location, choice: FileChoice) -> None:
        status = candidate.status
        if status and candidate.is_file and candidate.path not in choice.paths:
            is_small = status.st_size <= SMALL_BYTES_MAX // SMALL_FILES_MAX
            self._suitable += is_small and bool(status.st_mode & READ_BY_OTHERS)

    def pass_over(self, count: int) -> None:
        self._looks -= count

    @property
    def is_spent(self) -> bool:
        return self._looks < 0

    def may_look(self, among: int) -> bool:
        self._looks -= HUGE_LOOK_COST if among > HUGE_NAMES else 1
        return not self.is_spent

    def take(self, size: int) -> bool:
        if not self._files or size > self._bytes:
            return False
        self._bytes -= size
        self._files -= 1
        return True
