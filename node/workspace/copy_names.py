"""The names that the FILES of a seven-field task get on its node. Nothing does I/O."""

from __future__ import annotations

import os
import re
from collections import Counter
from typing import Callable, Sequence

NAME_CHARS_MAX = 50  # of a file's own name in its copy's; each may take four bytes
CONTEXT_CHARS = 20  # of the command, on each side of a name in a warning
_CONTINUED = re.compile(r"\w$|(?:~|\$HOME|\$\{HOME\})\"?/")  # No copy is found there.


def kept_name(name: str) -> str:
    """Return a file's path under --keep-names. Raises ValueError if it has none."""
    parts = [part for part in name.split("/") if part not in ("", ".")]
    if name.startswith("/") or ".." in parts:
        parts = parts[-1:]
    if not parts or parts == [".."] or "\0" in name:
        raise ValueError(f"{name!r} is not the name of a file")
    return "/".join(parts)


def unique_name(run: str, index: int, name: str) -> str:
    """Return the name of a run's copy of one file. It needs no quotes.

    It ends like the file's own name, so programs find the extension, and the user
    recognises what a task has made of the file.
    """
    own = re.sub(r"[^\w.+-]", "_", os.path.basename(name))
    return f"{run}-{index}-{own[-NAME_CHARS_MAX:]}"


def renames(
    command: str, files: Sequence[str], unique: Callable[[int], str]
) -> tuple[str, list[str]]:
    """Put unique names into a command. Return it, and warnings for the user.

    Names are replaced literally, longest first and in one pass. A file is recognised
    by its name as given, with or without a leading ./, and by its last part if no other
    file has the same. A path stays a path, since bash looks other commands up on PATH.
    """
    index_of: dict[str, int] = {}
    for index, name in enumerate(files):
        index_of.setdefault(name, index)
    uses = Counter(map(os.path.basename, index_of))
    for name, index in list(index_of.items()):
        index_of.setdefault(os.path.normpath(name), index)
        if uses[os.path.basename(name)] == 1:
            index_of.setdefault(os.path.basename(name), index)
    index_of.pop("", None)
    index_of.pop(".", None)
    if not index_of:
        return command, []
    warnings = []

    def replace(match: re.Match[str]) -> str:
        name, (start, end) = match.group(), match.span()
        before = re.split(r"\s", command[max(start - CONTEXT_CHARS, 0) : start])[-1]
        after = re.split(r"\s", command[end : end + CONTEXT_CHARS])[0]
        if _CONTINUED.search(before) or re.match(r"\w", after):
            warnings.append(f"{name} is also replaced inside {before}{name}{after}")
        is_path = "/" in name and not re.search(r"[\w/]$", before)
        return ("./" if is_path else "") + unique(index_of[name])

    longest_first = sorted(index_of, key=len, reverse=True)
    renamed = re.sub("|".join(map(re.escape, longest_first)), replace, command)
    return renamed, list(dict.fromkeys(warnings))
