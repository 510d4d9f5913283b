"""Applying a caller's spelling (node/advice.py) to an answer, within its terminal."""

from __future__ import annotations

import re
from enum import Enum
from itertools import islice
from typing import Container, Match, Sequence

from commands.port.columns import GAP, cut, width_of
from node import advice

OBSTACLE = "  not yet  "  # begins a sentence of leoronic_why that looks like a row
ARGUMENTS_EXAMINED = 1000  # A map may have a million.
FOR_PROGRAMS = ("--json", "--csv")


class Stdout(Enum):
    """What a verb prints on stdout."""

    DATA = "nothing is respelled"
    REPORT = "tables, which are data, and sentences, which may give advice"
    REMEDIES = "like REPORT, and a line may consist of a command"
    HELP = "only our own text"


class Respeller:
    """Respells the lines of one call."""

    def __init__(self, spelling: str) -> None:
        self.spelling = spelling
        self.stdout = Stdout.DATA
        self._verbs: Container[str] = ()
        self._given: list[str] = []

    def begin(self, verbs: Container[str], stdout: Stdout, args: Sequence[str]) -> None:
        """Take note of the verbs that exist, and of what has been called."""
        examined = list(islice(args, ARGUMENTS_EXAMINED))
        self._verbs = verbs
        self._given = [word for word in examined if "leoronic" in word]
        if self.spelling and not any(word in FOR_PROGRAMS for word in examined):
            self.stdout = stdout

    def _find(self, line: str, may_lead: bool = False) -> list[Match[str]]:
        """Find advice, except where the line repeats one of the call's arguments."""
        return [
            name
            for name in advice.find(line, self._verbs, may_lead)
            if not any(_is_within(name, word) for word in self._given)
        ]

    def message(self, line: str, width: int = 0) -> list[str]:
        """Respell a line, and wrap it if there is a width."""
        return advice.wrap(line, self._find(line), self.spelling, width, width_of)

    def padded(self, line: str, width: int) -> str:
        """Like `message`, where the protocol has one line: spaces fill up each row."""
        *rows, last = self.message(line, width)
        return "".join(row + " " * (-width_of(row) % width) for row in rows) + last

    def redrawn(self, line: str, width: int) -> str:
        """Respell a line that must not wrap. Half a command would be of no use."""
        names = self._find(line)
        spelled = advice.replace(line, names, self.spelling)
        if not names or spelled == line or width_of(spelled) <= width:
            return cut(spelled, width)
        head = line[: names[0].start()]
        command = spelled[len(head) :]
        room = width - width_of(command) - 1
        if room < width // 3:
            return cut(head.rpartition(". ")[0] or head.rstrip(": "), width)
        return f"{cut(head.rstrip(), room)} {command}"

    def output(self, text: str, width: int) -> str:
        """Respell whole lines of stdout, or a screen with escape sequences."""
        if self.stdout is Stdout.DATA or not (width or "leoronic" in text):
            return text
        if self.stdout is Stdout.HELP:
            return advice.in_help(text, self.spelling)
        parts = re.split(r"(\n|\x1b\[[0-9;]*[A-Za-z])", text)
        for index, line in enumerate(parts):
            names = self._find(line, self.stdout is Stdout.REMEDIES)
            start = len(OBSTACLE) if line.startswith(OBSTACLE) else 0
            end = names[0].start() if names else len(line)
            if GAP in line[start:end].strip():  # a table
                continue
            if width and "\x1b" in text:
                parts[index] = self.redrawn(line, width) if names else line
            elif names or not line.startswith(2 * GAP):  # That would be a command.
                rows = advice.wrap(line, names, self.spelling, width, width_of)
                parts[index] = "\n".join(rows)
        return "".join(parts)


def _is_within(name: Match[str], word: str) -> bool:
    """Return whether a name is a part of some occurrence of a word in its line."""
    return (
        word in name.string[max(name.end() - len(word), 0) : name.start() + len(word)]
    )
