"""The paths outside its directory at which a task may leave a result. Pure (D6).

A line names its outputs just like its inputs, so every such path that it spells out is
a *target*. The add lists them (commands/inputs/outside_targets.py). A run that writes
there directly reports what it has done to each (node/runs/direct_writes.py).
"""

from __future__ import annotations

from enum import Enum

from records.compat import NamedTuple

TARGETS_MAX = 1000  # of one task
TOUCHED_MAX = 1000  # likewise


class Sharing(str, Enum):
    """Who else may write to a target; changes on two machines cannot be merged."""

    OWN = "o"  # It follows from the task's value, and no other task of its map has it.
    UNKNOWN = "u"  # Other calls may have it, or its map's tasks all copy a file there.
    COMMON = "c"  # Several tasks of its map have it.


class OutsideTarget(NamedTuple):
    """One such path. It is absolute, and its folders are not links."""

    path: str
    sharing: Sharing
    is_result: bool  # At the add, a file was there as an earlier task had left it.


class DirectWrite(str, Enum):
    """What has happened to a target during a run. `Detail.wrote` has these letters."""

    NONE = "-"
    CREATED = "n"
    REWRITTEN = "r"


class Touched(NamedTuple):
    """A file inside its directory that a direct run has made, changed or removed."""

    path: str
    version: str  # its name in place (digests.py) after the run; '' if it is gone
    was_there: bool
