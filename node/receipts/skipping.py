"""What becomes of a value when its map is continued. Pure.

Attaching, --resume and retry all ask `decide`. The first row that matches counts.

since the receipt                                     verdict
----------------------------------------------------  ---------
a run has failed after changing its own input, and    SPOILED
  the user has not restored that
the task has replaced, moved or removed its own
  input, and what it left there is unchanged:
    another file of its own has changed or is gone    STUCK
    otherwise, whatever else has changed              CONVERTED
no task has succeeded                                 UNKNOWN
an input or an option has changed                     CHANGED
a result is missing, or another line has written      MISSING
  over it without reading it
nothing has changed, except for edits of results      CURRENT

A value that is STUCK would have to run, but that would convert a file twice.
"""

from __future__ import annotations

from enum import Enum
from typing import Sequence

from records.compat import NamedTuple

OPTIONS = "//options"  # stands for a changed option or variable; no path is like it


class RowVerdict(Enum):
    """The outcomes of the table."""

    SPOILED = "spoiled"
    STUCK = "stuck"
    CONVERTED = "converted"
    UNKNOWN = "unknown"
    CHANGED = "changed"
    MISSING = "missing"
    CURRENT = "current"

    __hash__ = object.__hash__  # Enum's own is written in Python, and slow


RUNS = RowVerdict.UNKNOWN, RowVerdict.CHANGED, RowVerdict.MISSING
REFUSED = (
    RowVerdict.SPOILED,
    RowVerdict.STUCK,
)  # The value does not run, and the call fails.
REPLACING = RowVerdict.CONVERTED, *REFUSED  # Its files are results of its line.


class RowFacts(NamedTuple):
    """What the receipts and the disk say about one value. Most are paths."""

    has_succeeded: bool = False
    spoiled: Sequence[str] = ()  # as a failed run has left its own inputs
    converted: Sequence[str] = ()  # as a successful one has left them
    own_change: str = ""  # an input that only this value has
    shared_change: str = ""  # any other input, or OPTIONS
    missing: Sequence[str] = ()
    overwritten: Sequence[str] = ()


def decide(facts: RowFacts, skips_missing: bool) -> tuple[RowVerdict, Sequence[str]]:
    """Return the verdict, and the paths that have led to it."""
    lost = [*facts.overwritten, *(() if skips_missing else facts.missing)]
    if facts.spoiled:
        return RowVerdict.SPOILED, facts.spoiled
    if facts.converted and (facts.own_change or lost):
        return RowVerdict.STUCK, lost or [facts.own_change]
    if facts.converted:
        return RowVerdict.CONVERTED, facts.converted
    if not facts.has_succeeded:
        return RowVerdict.UNKNOWN, ()
    if facts.own_change or facts.shared_change:
        return RowVerdict.CHANGED, [facts.own_change or facts.shared_change]
    return (RowVerdict.MISSING, lost) if lost else (RowVerdict.CURRENT, ())
