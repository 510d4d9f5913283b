"""Small phrases that messages are built from."""

from __future__ import annotations

import os
import shlex
from typing import Mapping, Sequence

from commands.port.columns import cut
from node.terminal import printable
from records.units import format_size

QUOTED_CHARS_MAX = 200  # of a user's text, within a message


def quoted(text: str) -> str:
    """Show a user's text safely, in quotes if it is empty or has blanks at an end."""
    shown = cut(printable(text[: QUOTED_CHARS_MAX + 1]), QUOTED_CHARS_MAX)
    return shown if shown and shown == shown.strip() else f'"{shown}"'


def typed(word: str) -> str:
    """Quote a word of an advised command, in a form that `printable` leaves alone."""
    if word.isprintable():
        return shlex.quote(word)
    parts = (c if c.isprintable() and c not in "'\\" else _escaped(c) for c in word)
    return f"$'{''.join(parts)}'"


def _escaped(character: str) -> str:
    return "".join(f"\\x{byte:02x}" for byte in os.fsencode(character))


def typed_path(path: str) -> str:
    """Quote a path, which may begin with ~/, so that it cannot pass for an option."""
    if path.startswith("~/"):
        return "~/" + typed(path[2:])
    return typed("./" + path if path.startswith("-") else path)


def counted(count: int, noun: str = "task") -> str:
    """Return "1 task", "2 tasks" and so on."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def listed(names: Sequence[str], most: int = 5) -> str:
    """Join the first few names, and count the rest."""
    text = ", ".join(names[:most])
    if len(names) > most:
        text += f" and {len(names) - most} more"
    return text


def lacking(machines: Mapping[str, Sequence[str]]) -> str:
    """Return "old1, old2 lack convert; old3 lacks R", given the machines by lack."""
    clauses = [
        f"{listed(names, 4)} {'lacks' if len(names) == 1 else 'lack'} {what}"
        for what, names in machines.items()
    ]
    return "; ".join(clauses[:4]) + (", and others lack more" if clauses[4:] else "")


def amount(size: int) -> str:
    """Return "12 bytes" or "1.5M"."""
    return format_size(size) if size >= 1024 else counted(size, "byte")
