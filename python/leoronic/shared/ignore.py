"""The patterns of a .leoronicignore file, which mean what they mean to git. Pure.

A pattern without a slash matches a name at any depth; one with a slash matches from the
top. A trailing slash matches only directories, ** crosses directories, and a leading !
takes a path back in. The last pattern that matches decides, but nothing below an
ignored directory is taken back in. As in git, names are compared as bytes.
"""

from __future__ import annotations

import re
import string
from itertools import groupby
from typing import Iterable, NamedTuple, Pattern, Sequence

FILE_NAME = ".leoronicignore"

_NAMED = r"\[:[^\]]{0,40}:\]"
_CHARACTER = r"\\.|[^\\\]]"
# A set's first member may be ]. The lookaheads leave only one way to read any text.
_MEMBER = rf"({_NAMED})|(?!{_NAMED})(\\.|[^\\])(?:-({_CHARACTER})|(?!-[^\]]))"
_SET = rf"\[(?:[!^]|(?![!^]))(?:{_MEMBER})(?:(?!\])(?:{_MEMBER}))*\]"
_TOKEN = re.compile(rf"{_SET}|(?P<unclosed>\[).*|\*+|\\.|.", re.DOTALL)
_VISIBLE = string.ascii_letters + string.digits + string.punctuation
_CLASSES = {
    "[:alnum:]": string.ascii_letters + string.digits,
    "[:alpha:]": string.ascii_letters,
    "[:blank:]": " \t",
    "[:cntrl:]": "".join(map(chr, [*range(32), 127])),
    "[:digit:]": string.digits,
    "[:graph:]": _VISIBLE,
    "[:lower:]": string.ascii_lowercase,
    "[:print:]": _VISIBLE + " ",
    "[:punct:]": string.punctuation,
    "[:space:]": " \t\n\r",
    "[:upper:]": string.ascii_uppercase,
    "[:xdigit:]": string.hexdigits,
}
_NOTHING = "(?!)"  # what a malformed pattern matches
_ANY_NAME = re.compile(".*", re.DOTALL)


class _Rule(NamedTuple):
    parts: Sequence[Pattern[str] | None]  # None: any number of directories
    last: Pattern[str]
    is_negated: bool
    needs_directory: bool

    def matches(self, directories: Sequence[str], name: str) -> bool:
        """Return whether the pattern fits a name below these directories."""
        if not self.last.fullmatch(name):
            return False
        reached = {0}  # how many directories the parts so far can have consumed
        for part in self.parts:
            if part is None:
                reached = set(range(min(reached), len(directories) + 1))
            else:
                left = (index for index in reached if index < len(directories))
                reached = {i + 1 for i in left if part.fullmatch(directories[i])}
            if not reached:
                return False
        return len(directories) in reached


class IgnoreRules:
    """The rules of one file."""

    def __init__(self, lines: Iterable[str] = ()) -> None:
        patterns = (_as_bytes(line) for line in lines if line.strip(" "))
        self._rules = [_rule(text) for text in patterns if not text.startswith("#")]
        self._directories: dict[str, bool] = {}  # whether each is ignored

    def __bool__(self) -> bool:
        return bool(self._rules)

    def matches(self, path: str, is_directory: bool) -> bool:
        """Return whether a relative path, or a directory above it, is ignored."""
        if not self._rules or not path:
            return False
        names = _as_bytes(path).split("/")
        for count in range(1, len(names)):
            above = "/".join(names[:count])
            if above not in self._directories:
                self._directories[above] = self._decide(names[:count], True)
            if self._directories[above]:
                return True
        return self._decide(names, is_directory)

    def _decide(self, names: Sequence[str], is_directory: bool) -> bool:
        *directories, name = names
        for rule in reversed(self._rules):
            applies = is_directory or not rule.needs_directory
            if applies and rule.matches(directories, name):
                return not rule.is_negated
        return False


def _as_bytes(text: str) -> str:
    """Return a text with one character for each of its bytes."""
    return text.encode("utf-8", "surrogateescape").decode("latin-1")


def _rule(line: str) -> _Rule:
    is_negated = line.startswith("!")
    pattern = line[1:] if is_negated else line
    tokens = [each["unclosed"] or each[0] for each in _TOKEN.finditer(pattern)]
    while tokens[-1:] == [" "]:
        tokens.pop()
    needs_directory = tokens[-1:] == ["/"]
    if needs_directory:
        tokens.pop()
    if "/" not in "".join(tokens):
        tokens = ["**", "/", *tokens]
    elif tokens[0] == "/":
        del tokens[0]
    names: list[list[str]] = [[]]
    for token in tokens:
        if token in ("/", "\\/"):
            names.append([])
        else:
            names[-1].append(token)
    parts = [_part(name) for name in names]
    if parts[-1] is None:  # a/** is everything inside a, but not a itself.
        return _Rule(parts, _ANY_NAME, is_negated, needs_directory)
    return _Rule(parts[:-1], parts[-1], is_negated, needs_directory)


def _part(tokens: Sequence[str]) -> Pattern[str] | None:
    """Compile the pattern for one name."""
    if len(tokens) == 1 and tokens[0].startswith("**"):
        return None
    runs = [""]  # what lies between the stars
    for is_star, run in groupby(tokens, lambda token: token[0] == "*"):
        if is_star:
            runs.append("")
        else:
            runs[-1] = "".join(map(_one_character, run))
    # A lookahead is never re-entered, so many stars cannot take exponential time.
    middle = (f"(?=(?P<r{i}>.*?{run}))(?P=r{i})" for i, run in enumerate(runs[1:-1]))
    end = ".*" + runs[-1] if runs[1:] else ""
    return re.compile(runs[0] + "".join(middle) + end, re.DOTALL)


def _one_character(token: str) -> str:
    """Translate any token but a star into a regular expression."""
    if token in ("[", "\\"):  # It is not closed, or nothing follows it.
        return _NOTHING
    if token[0] != "[":
        return "." if token == "?" else re.escape(token[-1])
    is_negated = token[1] in "!^"
    members = ""
    for named, first, last in re.findall(_MEMBER, token[1 + is_negated : -1]):
        if named and named not in _CLASSES:
            return _NOTHING
        members += re.escape(_CLASSES[named] if named else first[-1])
        if last and first[-1] < last[-1]:
            members += "-" + re.escape(last[-1])
    return f"[{'^' * is_negated}{members}]"
