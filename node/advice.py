"""Spelling the commands in our messages as their reader can type them.

The source writes `leoronic_VERB`, and `bash leoronic` for the launcher. A reader's
spelling is the text before a verb: "leoronic_", "leoronic " or "bash DIR/leoronic ".
Whoever has the functions also has `leoronic`. An empty spelling changes nothing.

Messages also quote users' commands and file names, so a name counts as advice only if
it is a whole word, and comes

1. after a word and a colon ("See: "), or after a word such as "use" or "with"; or
2. after a semicolon that follows other advice.

Advice for a reader who types `leoronic VERB` has the guide's names for the verbs. On a
terminal, a message is wrapped between words. A command is never broken, since a newline
would be copied with it.
"""

from __future__ import annotations

import re
from typing import Callable, Container, Iterator, Match

FUNCTIONS, COMMAND = "leoronic_", "leoronic "
VARIABLE = "leoronic__spelling"  # by which one of our programs tells the next
EVERYDAY_NAMES = {"del_task": "cancel", "get_output": "logs"}
INDENT = "  "  # of the lines that continue a message
_GLUE = "\0"  # stands for a space at which a line must not break

# These are compiled at their first use, which an idle node never reaches.
_NAME = (
    r"(?<![^\s`(])(?:leoronic_(?!utilities)([a-z][a-z_]*|VERB)"
    r"|bash leoronic|leoronic(?= [a-zV\[-]))(?=[.,;:`)]*(?:[\s\x1b]|$))"
)
_LEAD = (
    r"(?i)(?:[^\s)](?<!command)(?<!^leoronic): +(?:LEORONIC_\w+=\S+ )*"
    r"|\b(?:as|run|see|type|until|use|with) )$"
)
_LEAD_CHARS_MAX = 80
# From here on, a line is for the shell of another machine, or quotes a task's error.
_FOREIGN = r"\bthere: .*|\(exit \d+\): .*?(?=; its results |$)"
_QUOTED = r"""(?<!\w)(?:'[^']*'|"[^"]*"|`[^`]*`)"""
# A command after a colon ends with its sentence; any other, or options, with a clause.
_SENTENCE = rf"(?s)(?:{_QUOTED}|.)*?(?=(?<=[^\s.])\. [A-Z]|, (?:or|and|then) |$)"
_CLAUSE = rf"(?s)(?:{_QUOTED}|.)*?(?=(?<=[^\s.])[.,;] | (?:or|and|to) |$)"
_COMMAND_START = (
    r"(?:(?<=: )|(?<=^  ))(?<!^leoronic: )(?=\w+=\S|(?:leoronic\w*|apt|bash|chmod"
    r"|cp|export|kill|loginctl|mv|python3|rm|scancel|source|ssh\S*|sudo|systemctl) )"
    r"|(?<=\b[Tt]ype: )|(?<=\bwith: )|(?<=\bthere: )|(?<=\b[Ww]rite: )|(?<=\bfirst: )"
    r"|(?<=\bthrough: )|(?:(?<=\b[Aa]dd: )|(?<=\b[Tt]ry: )|(?<=\badd ))(?=-)"
)
# A quotation, a question's end, a few words in brackets, or an option with its value.
_PHRASE = _QUOTED + r"| \[y/N\]|\[[^][]{1,30}\]|\([^()]{1,30}\)|--[a-z-]+ [^\s'\"-]+"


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


def replace(
    text: str, names: list[Match[str]], spelling: str, is_help: bool = False
) -> str:
    """Respell the commands that were found in a text. Help keeps the verbs' names."""
    renamed = {} if is_help or spelling == FUNCTIONS else EVERYDAY_NAMES
    for name in reversed(names if spelling else []):
        command = spelling + renamed.get(name[1], name[1]) if name[1] else spelling[:-1]
        text = text[: name.start()] + command + text[name.end() :]
    return text


def wrap(
    line: str,
    names: list[Match[str]],
    spelling: str,
    width: int,
    measure: Callable[[str], int] = len,
) -> list[str]:
    """Respell a line, and break it to fit a width, unless that is 0."""
    spelled = replace(line, names, spelling)
    if not width or measure(spelled) <= width:
        return [spelled]
    indent = " " * (len(line) - len(line.lstrip(" "))) + INDENT
    for start, end in _unbreakable(line, names):
        line = line[:start] + line[start:end].replace(" ", _GLUE) + line[end:]
    spelled = replace(line, names, spelling.replace(" ", _GLUE))
    lines = [""]
    for word in re.findall(" *[^ ]+", spelled):
        if lines[-1] and measure(lines[-1] + word) > width:
            lines.append(indent + word.lstrip(" "))
        else:
            lines[-1] += word
    return [each.replace(_GLUE, " ") for each in lines]


def _unbreakable(line: str, names: list[Match[str]]) -> Iterator[tuple[int, int]]:
    """Yield the spans of a line's commands and phrases."""
    yield from (phrase.span() for phrase in re.finditer(_PHRASE, line))
    for start in (x.start() for x in [*names, *re.finditer(_COMMAND_START, line)]):
        before = line[:start].rstrip().lower()
        is_sentence = before[-1:] in ("", ":") and not line.startswith("-", start)
        pattern = _SENTENCE if is_sentence else _CLAUSE
        command = re.compile(pattern).match(line, start)
        if command and not before.endswith("usage:"):
            yield command.span()


def in_message(text: str, spelling: str, width: int = 0) -> str:
    """Respell and wrap a message. A line that is indented twice is a command."""
    lines = []
    for line in text.split("\n"):
        is_command = line.startswith(2 * INDENT)
        lines += wrap(line, find(line), spelling, 0 if is_command else width)
    return "\n".join(lines)


def in_help(text: str, spelling: str) -> str:
    """Respell every command in a text that quotes nothing of a user's."""
    return replace(text, list(_names(text, None)), spelling, is_help=True)
