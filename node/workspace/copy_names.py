"""The names that the FILES of a seven-field task get on its node. Nothing does I/O."""

from __future__ import annotations

import os
import re
from collections import Counter
from typing import Callable, Sequence

EXTENSION = re.compile(r"(?<=[^.])(\.tar)?\.[\w+-]{1,16}$")
CONTEXT_CHARS = 20  # of the command, on each side of a name in a warning


def kept_name(name: str) -> str:
    """Return a file's path under --keep-names. Raises ValueError if it has none."""
    parts = [part for part in name.split("/") if part not in ("", ".")]
    if name.startswith("/") or ".." in parts:
        parts = parts[-1:]
    if not parts or parts == [".."] or "\0" in name:
        raise ValueError(f"{name!r} is not the name of a file")
    return "/".join(parts)


def unique_name(run: str, index: int, name: str) -> str:
    """Return the name of a run's copy of one file. It keeps the extension."""
    extension = EXTENSION.search(os.path.basename(name))
    return f"{run}-{index}{extension.group() if extension else ''}"


def renames(
    command: str, files: Sequence[str], unique: Callable[[int], str]
) -> tuple[str, list[str]]:
    """Put unique names into a command. Return it, and warnings for the user.

    Names are replaced literally, longest first and in one pass. A file is recognised
    by its name as given, and by its last part if no other file has the same.
    """
    index_of: dict[str, int] = {}
    for index, name in enumerate(files):
        index_of.setdefault(name, index)
    uses = Counter(map(os.path.basename, index_of))
    for name, index in list(index_of.items()):
        if uses[os.path.basename(name)] == 1:
            index_of.setdefault(os.path.basename(name), index)
    index_of.pop("", None)
    if not index_of:
        return command, []
    warnings = []

    def replace(match: re.Match[str]) -> str:
        name, (start, end) = match.group(), match.span()
        before = re.split(r"\s", command[max(start - CONTEXT_CHARS, 0) : start])[-1]
        after = re.split(r"\s", command[end : end + CONTEXT_CHARS])[0]
        if re.search(r"\w$", before) or re.match(r"\w", after):
            warnings.append(f"{name} is also replaced inside {before}{name}{after}")
        return unique(index_of[name])

    longest_first = sorted(index_of, key=len, reverse=True)
    renamed = re.sub("|".join(map(re.escape, longest_first)), replace, command)
    return renamed, list(dict.fromkeys(warnings))
