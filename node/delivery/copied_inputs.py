"""Recognising a result that is a mere copy of one of its task's inputs.

If each track's task copies the album's cover, a local loop leaves one file. Equal
contents alone do not show that, since two equal appends are two changes. This is asked
only when a result meets an equal file, and may block on the disk.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from typing import Iterator

from leoronic.shared.file_status import is_written_since
from node.delivery.arrival import Arrival
from node.delivery.destination import has_entry
from node.delivery.staging import StagedEntry

_APPENDS = re.compile(r">>|\btee\s+-\w*a|[-=,]append\b")
COPIES = re.compile(r"(?<![\w.-])(?:cp|cat|dd|install|rsync)\s")


def is_copied_input(arrival: Arrival, staged: StagedEntry, added_ns: int) -> bool:
    """Return whether a result is such a copy. `added_ns` is by its disk's clock."""
    origin = arrival.origin
    if _APPENDS.search(origin.line):
        return False
    for path in dict.fromkeys(_sources(arrival, staged.entry.path)):
        with suppress(OSError):
            real = os.path.realpath(path)
            if real == staged.destination or not has_entry(real, staged.entry):
                continue
            row = arrival.site.journal.at(real)
            if row is not None and row.time_ns > origin.added_ns:
                if row.task in origin.after:
                    return True
            elif not is_written_since(os.stat(real), added_ns):
                return True
    return False


def _sources(arrival: Arrival, result: str) -> Iterator[str]:
    """Yield the paths from which a result may have been copied.

    A script may append unseen, so another name counts only if the line itself copies.
    """
    line = arrival.origin.line
    names = result.split("/")
    for path in arrival.origin.named:
        if names[-1] in line and COPIES.search(line):
            yield path
        for folder in path, os.path.dirname(path):
            for start in range(len(names)):
                yield os.path.join(folder, *names[start:])
