"""Whether a call asks for a part of a file's status that no copy keeps. Pure.

A task's files have the caller's contents, modes and modification times. Their access,
change and birth times, inode numbers and counts of links are those of a new copy. No
run can reveal that a program has looked at these, so its text is searched instead.
"""

from __future__ import annotations

import re
from typing import Iterable

# By a word that the line of code must have. Looking for that first is much quicker.
_USES = {
    "find": r"(?<=[\s\"'])-(?:[acB](?:time|min|newer)|newer(?:[acB]\w|m[acB])"
    r"|used|links|inum|samefile)\b|-printf\b[^|;]{0,80}?%[ACB]@",
    "stat ": r"\bstat -[^|;)]{0,80}?%[XxZzWw]",
    "ls -": r"\bls(?: -\w+){0,5}? (?:-\w{0,9}[uc]\w*|--time=[abcsu]\w+)",
    "time": r"\b(?:st_|get)(?:a|c|birth)time(?:_ns)?\b|[.$>]atime\b",
    "-A ": r"(?:\b(?:if|unless) |[({] ?)-A [$_<>]",
}
# A comment, or code that merely keeps a file's times.
_HARMLESS = re.compile(r"^\s*(?:#|//)|utime")


def first_use(texts: Iterable[str]) -> str:
    """Return the words with which one of some lines or scripts asks for it, or ''."""
    for text in texts:
        words = [word for word in _USES if word in text]
        for line in text.replace("\\\n", " ").splitlines() if words else ():
            for word in words:
                found = re.search(_USES[word], line) if word in line else None
                if found and not _HARMLESS.search(line):
                    return found[0]
    return ""
