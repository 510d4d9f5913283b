"""Which tasks of a long job go to another machine out of turn. Pure (D6).

Programs load other parts for other types of files. So the caller's machine may be
switched off only once a task of each type has succeeded elsewhere (departure.py).
"""

from __future__ import annotations

import re
from collections import Counter

from records.record import Record

TYPES_MAX = 4  # a success is awaited for this many of a job's commonest types
COUNTED_MAX = 64  # types of one job
_EXTENSION = re.compile(r"\.(\d?[a-z][a-z\d]{0,7})(?= |$)")


def type_of(record: Record) -> str:
    """Return the extensions in a task's value."""
    return " ".join(_EXTENSION.findall(record.value.lower()))


class EarlyTasks:
    """The first waiting task of each common type in one job."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._first: dict[str, Record] = {}

    def add(self, record: Record) -> None:
        """Count a new task."""
        kind = type_of(record)
        if kind in self._first or len(self._first) < COUNTED_MAX:
            self._counts[kind] += 1
            self._first.setdefault(kind, record)

    def waiting(self) -> list[Record]:
        """Return those that have yet to start."""
        if len(self._first) < 2:
            return []
        first = (self._first[kind] for kind, _ in self._counts.most_common(TYPES_MAX))
        return [record for record in first if record.group_shape]
