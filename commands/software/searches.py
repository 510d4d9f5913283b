"""Searching code with regular expressions, once for each version of a text."""

from __future__ import annotations

from functools import wraps
from typing import Callable, TypeVar

from node.remembered import Remembered

CHARS_MAX = 3 << 20  # that are remembered; one call searches up to 2 MiB
ENTRY_CHARS = 1000  # what a text counts besides its length

Finding = TypeVar("Finding")


def once_per_text(
    search: Callable[[str, str], Finding],
) -> Callable[[str, str], Finding]:
    """Decorate a pure function of a file's path and its text."""
    known: Remembered[Finding] = Remembered(CHARS_MAX)

    @wraps(search)
    def remembering(path: str, text: str) -> Finding:
        found = known.get(path, text)
        if found is None:
            found = known.put(path, text, search(path, text), len(text) + ENTRY_CHARS)
        return found

    return remembering
