"""The words in which a delivery is reported, as a task's record keeps them."""

from __future__ import annotations

import re
from typing import Sequence

DELIVERED = "home"  # the results are where they belong, and there is nothing to report
REMOVAL = "the task removed "  # begins the last note, which a call prints only once
WROTE_OUTSIDE = "outside the directory, it wrote "  # begins the first note
COLLISION = "{path} was written by another task; this result is in {other}"
BACKED_UP = "{path} was replaced; the previous version is in {other}"
# `wait` knows only bash's own children. Descriptor 9 reaches all that they start too.
TO_WAIT_FOR_THEM = "To wait for them, write: set -o pipefail; ( COMMAND ) 9>&1 | cat"
LEFT_RUNNING = (
    "background processes were stopped, so their results may be incomplete. "
    + TO_WAIT_FOR_THEM
)
UNLESS_MIRRORED = ", unless you add --mirror"  # ends the note about removals
SEPARATOR = "; "
LISTED_MAX = 3  # names in one note
PATH_CHARS = 120
NOTES_CHARS = 310  # a record keeps 500 characters, and the removal comes last


def listed(names: Sequence[str]) -> str:
    """Return the first few names, and how many more there are."""
    more = len(names) - LISTED_MAX
    return ", ".join(names[:LISTED_MAX]) + (f" and {more} more" if more > 0 else "")


def abridged(path: str) -> str:
    """Return a path without its middle if it would crowd the rest out of a note."""
    half = PATH_CHARS // 2
    return path if len(path) <= PATH_CHARS else f"{path[:half]}...{path[-half:]}"


def join_notes(notes: Sequence[str]) -> str:
    """Return as many notes as a record has room for, and the number of the others."""
    shown = list(notes[:1])
    for note in notes[1:]:
        if len(SEPARATOR.join([*shown, note])) > NOTES_CHARS:
            shown.append(f"and {len(notes) - len(shown)} more")
            break
        shown.append(note)
    return SEPARATOR.join(shown)


def make_report(notes: Sequence[str], not_removed: Sequence[str]) -> str:
    """Return the text for `Record.brought`."""
    parts = [join_notes(notes)] if notes else []
    if not_removed:
        rule = "Files that tasks remove stay here with these options"
        parts.append(f"{REMOVAL}{listed(not_removed)}. {rule}{UNLESS_MIRRORED}")
    return SEPARATOR.join(parts) or DELIVERED


def split_report(brought: str) -> tuple[str, str]:
    """Return the notes of a report and, apart from them, the one about removals.

    Records store a report as one text, and this is the only function that parses it.
    """
    if brought == DELIVERED:
        return "", ""
    notes, found, removal = (SEPARATOR + brought).partition(SEPARATOR + REMOVAL)
    return notes[len(SEPARATOR) :], REMOVAL + removal if found else ""


def split_outside(notes: str) -> tuple[str, list[str], int]:
    """Return the other notes, the paths outside that are listed, and how many more."""
    if not notes.startswith(WROTE_OUTSIDE):
        return notes, [], 0
    first, _, others = notes[len(WROTE_OUTSIDE) :].partition(SEPARATOR)
    more = re.search(" and ([0-9]+) more$", first)
    paths = first[: more.start() if more else None].split(", ")
    return others, paths, int(more[1]) if more else 0


def backup_in(notes: str, path: str) -> str:
    """Return the backup of a path that some notes name, or else a pattern for it."""
    note = BACKED_UP.format(path=re.escape(abridged(path)), other=r"(.+?\.~[0-9]+~)")
    found = re.search(f"(?:^|{SEPARATOR}){note}", notes)
    return found[1] if found else path + ".~*~"


def has_other_name(problem: str) -> bool:
    """Return whether a delivery's problem is a file that has arrived as NAME.1."""
    return re.search(r"; (?:this|the) (?:result|version) is in ", problem) is not None


def collisions_in(notes: str) -> list[tuple[str, str]]:
    """Return each note about a file that another task has written, and its path."""
    note = COLLISION.format(path="(.+?)", other=r"\2\.[0-9]+")
    return re.findall(f"(?:^|{SEPARATOR})({note})(?={SEPARATOR}|$)", notes)
