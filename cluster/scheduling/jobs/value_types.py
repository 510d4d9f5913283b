"""The types of files in a task's value. Pure (D6).

Programs load other parts for other types of files. So the caller's machine may be
switched off only once a task of each type has succeeded elsewhere (departure.py).
"""

from __future__ import annotations

import re

from records.record import Record

TYPES_MAX = 4  # a success is awaited for this many of a job's commonest types
_EXTENSION = re.compile(r"\.(\d?[a-z][a-z\d]{0,7})(?= |$)")


def type_of(record: Record) -> str:
    """Return the extensions in a task's value."""
    return " ".join(_EXTENSION.findall(record.value.lower()))
