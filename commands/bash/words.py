"""What a word in the scanner's normal form can expand to. Pure.

Expansion here only decides which files to send; the real one happens on the node. So
where the exact result is unknown or too large, a wildcard takes its place.
"""

from __future__ import annotations

import re
from typing import Mapping, Sequence

from commands.bash.scanner import MARKER, UNKNOWN

EXPANDED_CHARS_MAX = 4096  # no path is longer
BRACES_MAX = 16  # brace groups that are expanded in one word

_TOKEN = re.compile(r"\\.|\$\{\w*\}|\[[!^]?\]?(?:\[:\w+:\]|[^]/]){0,80}\]|.", re.DOTALL)
_ESCAPED = re.compile(r"\\(.)", re.DOTALL)
_WILDCARD = re.compile(r"[*?[$]")
_VARIABLE = re.compile(r"\\.|\$\{(\w+)\}", re.DOTALL)
_BRACE_TOKEN = re.compile(r"\\.|\$\{\w*\}|[{},]", re.DOTALL)
_NUMBERS = re.compile(r"(-?\d{1,15})\.\.(-?\d{1,15})(?:\.\.-?(\d{1,15}))?")
_LETTERS = re.compile(r"([A-Za-z])\.\.([A-Za-z])")


def literal(word: str) -> str:
    """Return a word's text without the escapes."""
    return "".join(_ESCAPED.split(word)) if "\\" in word else word


def without_wildcards(word: str) -> str:
    """Return a word as if its wildcards were quoted."""
    return re.sub(
        r"\\.|[*?[]", lambda found: "\\" + found[0][-1], word, flags=re.DOTALL
    )


def is_known(word: str) -> bool:
    """Return whether a word contains nothing that is known only at run time."""
    return "${" not in word or "${" not in _ESCAPED.sub("_", word)


def glob_of(word: str) -> str | None:
    """Return a word as an fnmatch pattern, or None if it has no wildcard.

    Unknown text counts as a wildcard, but only where the rest of the name says
    something: part$i.txt is a pattern, while $file and $dir/$file are not.
    """
    if len(word) > EXPANDED_CHARS_MAX or not _WILDCARD.search(word):
        return None
    tokens = _TOKEN.findall(word)
    pattern = "".join(map(_as_glob, tokens))
    if any(token in "*?" or token[0] == "[" != token for token in tokens):
        is_anchored = not word.startswith("${") or _says_something(tokens)
        return pattern if is_anchored else None
    if not is_known(word) and _says_something(tokens):
        return pattern
    return None


def _says_something(tokens: Sequence[str]) -> bool:
    text = "".join(token for token in tokens if not token.startswith("${"))
    return bool(re.search(r"\w", text) or MARKER.search(text))


def _as_glob(token: str) -> str:
    if token.startswith("${"):
        return "*"
    if token[0] == "[" and len(token) > 1:
        is_simple = re.fullmatch(r"\[[!^]?(?:[^\\\[\]&~|-]|a-z|A-Z|0-9)+\]", token)
        if not is_simple or MARKER.search(token):
            return "?"
        return token.replace("[^", "[!")
    if token[0] == "\\" or token == "[":
        return "[%s]" % token[-1] if token[-1] in "*?[" else token[-1]
    return token


def _variables_in(word: str) -> list[str]:
    """Return the names of the variables that a word expands."""
    return [name for name in _VARIABLE.findall(word) if name]


def expand(word: str, variables: Mapping[str, Sequence[str]], most: int) -> list[str]:
    """Expand braces and known variables into at most `most` alternatives."""
    if len(word) > EXPANDED_CHARS_MAX or "{" not in word:
        return [word]
    alternatives = [word]
    for _ in range(BRACES_MAX):
        expanded = _expand_one_level(alternatives, most)
        if expanded == alternatives:
            break
        alternatives = expanded
    for name in dict.fromkeys(_variables_in(word)):
        values = variables.get(name, ())
        is_few = len(alternatives) * len(values) <= most
        alternatives = _substitute(alternatives, name, values if is_few else ())
    return alternatives


def _substitute(words: list[str], name: str, values: Sequence[str]) -> list[str]:
    reference = "${%s}" % name
    longest = max(map(len, values), default=0) * words[0].count(reference)
    if not values or len(words[0]) + longest > EXPANDED_CHARS_MAX:
        values = [UNKNOWN]
    replaced = (word.replace(reference, value) for word in words for value in values)
    return list(dict.fromkeys(replaced))


def _expand_one_level(words: list[str], most: int) -> list[str]:
    expanded = []
    for word in words:
        start, end, choices = _first_group(word, most)
        if len(words) * len(choices) > max(most, len(words)):
            choices = ["*"]
        expanded += [word[:start] + choice + word[end:] for choice in choices]
    return list(dict.fromkeys(expanded))


def _first_group(word: str, most: int) -> tuple[int, int, list[str]]:
    """Return the span and the choices of the first brace group that closes."""
    open_groups: list[list[int]] = []  # of each, the offsets of its { and its commas
    for token in _BRACE_TOKEN.finditer(word):
        if token[0] == "{":
            open_groups.append([token.start()])
        elif token[0] == "," and open_groups:
            open_groups[-1].append(token.start())
        elif token[0] == "}" and open_groups:
            borders = [*open_groups.pop(), token.start()]
            choices = [word[a + 1 : b] for a, b in zip(borders, borders[1:])]
            if len(choices) == 1:
                choices = _sequence(choices[0], most)
            if choices:
                return borders[0], token.end(), choices
    return 0, 0, [""]


def _sequence(text: str, most: int) -> list[str]:
    """Return the items of 1..5 or a..e; nothing if the text is not a sequence."""
    letters = _LETTERS.fullmatch(text)
    if letters:
        low, high = sorted(map(ord, letters.groups()))
        return [chr(code) for code in range(low, high + 1) if chr(code).isalpha()]
    numbers = _NUMBERS.fullmatch(text)
    if not numbers:
        return ["*"] if ".." in text and MARKER.search(text) else []
    first = int(numbers[1])
    last = int(numbers[2])
    step = int(numbers[3] or 1) or 1
    items = range(first, last + 1, step) or range(first, last - 1, -step)
    if len(items) > most:
        return ["*"]
    is_padded = re.search(r"(?:^|\.\.)-?0\d", text)
    width = max(len(numbers[1]), len(numbers[2])) if is_padded else 0
    return [str(item).zfill(width) for item in items]
