"""Spelling the commands in our messages as their reader can type them.

The source writes `leoronic_VERB`, and `bash leoronic` for the launcher. A reader's
spelling is the text before a verb: "leoronic_", "leoronic " or "bash DIR/leoronic ".
Whoever has the functions also has `leoronic`. An empty spelling changes nothing.

Messages also quote users' commands and file names, so a name counts as advice only if
it is a whole word, and comes

1. after a word and a colon ("See: "), or after a word such as "use" or "with"; or
2. after a semicolon that follows other advice.
"""

from __future__ import annotations

import re
from typing import Container, Iterator, Match

FUNCTIONS, COMMAND = "leoronic_", "leoronic "
VARIABLE = "leoronic__spelling"  # by which one of our programs tells the next

# These are compiled at their first use, which an idle node never reaches.
_NAME = (
    r"(?<![^\s`(])(?:leoronic_(?!utilities)([a-z][a-z_]*|VERB)"
    r"|bash leoronic|leoronic(?= [a-zV\[-]))(?=[.,;:`)]*(?:[\s\x1b]|$))"
)
_LEAD = (
    r"(?i)(?:[^\s)](?<!command)(?<!^leoronic): +(?:LEORONIC_\w+=\S+ )*"
    r"|\b(?:as|run|see|type|until|use|with) |paused \()$"
)
_LEAD_CHARS_MAX = 80
# From here on, a line is for the shell of another machine, or quotes a task's error.
_FOREIGN = r"\bthere: .*|\(exit \d+\): .*?(?=; its results |$)"


def _names(text: str, verbs: Container[str] | None) -> Iterator[Match[str]]:
    for name in re.finditer(_NAME, text):
        if verbs is None or name[1] in (None, "VERB") or name[1] in verbs:
            yield name


def find(
    line: str, verbs: Container[str] | None = None, may_lead: bool = False
) -> list[Match[str]]:
    """Return the commands that a line advises. With `may_lead`, one may start it."""
    found: list[Match[str]] = []
    if "leoronic" not in line:
        return found
    foreign = [range(*each.span()) for each in re.finditer(_FOREIGN, line)]
    for name in _names(line, verbs):
        start = name.start()
        if line.startswith(":", name.end()) or any(start in x for x in foreign):
            continue  # A colon follows in "leoronic_run: command not found".
        before = line[max(start - _LEAD_CHARS_MAX, 0) : start]
        is_next = found and before.endswith("; ")
        if is_next or re.search(_LEAD, before) or (may_lead and not before.strip()):
            found.append(name)
    return found


def replace(text: str, names: list[Match[str]], spelling: str) -> str:
    """Respell the commands that were found in a text."""
    for name in reversed(names if spelling else []):
        command = spelling + name[1] if name[1] else spelling[:-1]
        text = text[: name.start()] + command + text[name.end() :]
    return text


def in_message(text: str, spelling: str) -> str:
    """Respell the advice in a message."""
    return "\n".join(replace(line, find(line), spelling) for line in text.split("\n"))


def in_help(text: str, spelling: str) -> str:
    """Respell every command in a text that quotes nothing of a user's."""
    return replace(text, list(_names(text, None)), spelling)
