"""The patterns of a .leoronicignore file, which work like those of .gitignore. Pure.

A pattern without a slash matches a name at any depth; one with a slash matches from the
top. A trailing slash matches only directories, ** crosses directories, and a leading !
takes a path back in. The last pattern that matches decides.
"""

from __future__ import annotations

from fnmatch import fnmatchcase
from typing import Iterable, NamedTuple, Sequence

FILE_NAME = ".leoronicignore"


class _Rule(NamedTuple):
    parts: Sequence[str]
    is_negated: bool
    needs_directory: bool


class IgnoreRules:
    """The rules of one file."""

    def __init__(self, lines: Iterable[str] = ()) -> None:
        patterns = (line.strip() for line in lines)
        self._rules = [_rule(text) for text in patterns if text[:1] not in ("", "#")]

    def matches(self, path: str, is_directory: bool) -> bool:
        """Return whether a relative path is to be ignored."""
        names = path.split("/")
        for rule in reversed(self._rules):
            if rule.needs_directory and not is_directory:
                continue
            if _matches(rule.parts, names):
                return not rule.is_negated
        return False


def _rule(text: str) -> _Rule:
    is_negated = text.startswith("!")
    pattern = text[1:] if is_negated else text
    parts = [part for part in pattern.split("/") if part not in ("", ".")]
    if "/" not in pattern.rstrip("/"):
        parts.insert(0, "**")
    return _Rule(parts, is_negated, pattern.endswith("/"))


def _matches(parts: Sequence[str], names: Sequence[str]) -> bool:
    reached = {0}  # how many names the parts so far can have consumed
    for part in parts:
        if part == "**":
            reached = set(range(min(reached), len(names) + 1))
        else:
            left = (index for index in reached if index < len(names))
            reached = {index + 1 for index in left if fnmatchcase(names[index], part)}
        if not reached:
            return False
    return len(names) in reached
