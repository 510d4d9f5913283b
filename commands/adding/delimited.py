"""What task sheets and the tables of leoronic_map --csv have in common. Pure.

Both arrive as a spreadsheet, a script or a chat saved them. The rules for their lines,
their separators and the names of their columns are defined here.
"""

from __future__ import annotations

import re
from typing import Iterable, Sequence

from node import text

SEPARATORS = ",;\t|"
NAME_CHARS_MAX = 100  # Comparing two names takes quadratic time.
SIMILARITY_MIN = 0.75  # two letters exchanged in a name of four

# Excel in English, German and the Romance languages: #N/A, #REF!, #NV, #¡DIV/0!, ####
ERROR_VALUE = re.compile(r"#(?:N/[AD]|NV|[¡¿]?[A-Z][A-Z/0]+[!?]|#{3,})")
_HINT = re.compile(r'"?sep=(.)"?', re.IGNORECASE)


def read_lines(content: str) -> tuple[list[str], str]:
    """Return the lines of a file, and the separator that its first line declares.

    That line and the fence of a Markdown block become blank.
    """
    lines = text.split_lines(content)
    if lines[1:] and lines[0].startswith("```") and lines[-1].strip() == "```":
        lines[0] = lines[-1] = ""
    hint = _HINT.fullmatch(lines[0]) if lines else None
    if hint:
        lines[0] = ""
    return lines, hint[1] if hint else ""


def column_key(name: str) -> str:
    """Return a column's name without the differences of case and spacing."""
    return " ".join(text.plain(name).replace("_", " ").lower().split())


def nearest(name: str, names: Iterable[str]) -> str:
    """Return the one of `names` that a name is probably a misspelling of, or ''."""
    from difflib import get_close_matches

    by_key = {column_key(each[:NAME_CHARS_MAX]): each for each in names}
    key = column_key(name[:NAME_CHARS_MAX])
    found = get_close_matches(key, by_key, 1, SIMILARITY_MIN)
    return by_key[found[0]] if found else ""


def repeats_header(cells: Sequence[str], header: Sequence[str]) -> bool:
    """Return whether a row is the header again, as after `cat a.csv b.csv`."""
    if any(text.plain(cell) != text.plain(name) for cell, name in zip(cells, header)):
        return False
    return not any(map(text.plain, [*cells[len(header) :], *header[len(cells) :]]))
