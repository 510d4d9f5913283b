"""Remembering, across shells and restarts, that a waiting map was interrupted.

A job is *uncollected* from the start of a waiting map until some call has followed it
to its end. `Record.waits` of its first task counts both events, so it is odd meanwhile.
"""

from __future__ import annotations

from typing import AbstractSet, Iterable

from commands.following import lookup
from commands.port.call import Call
from records.record import Record


def _first_task(call: Call, label: str) -> Record | None:
    return call.core.queue.records.get(label.partition("/")[2])


def is_uncollected(call: Call, label: str) -> bool:
    """Return whether a map has waited for a job, and no call has seen its end."""
    first = _first_task(call, label)
    return first is not None and first.waits % 2 == 1


def has_been_followed(call: Call, label: str) -> bool:
    """Return whether a map has waited for a job, and a call has seen its end."""
    first = _first_task(call, label)
    return first is not None and first.waits > 0 and first.waits % 2 == 0


def set_collected(call: Call, labels: Iterable[str], is_collected: bool) -> None:
    """Note that a call has seen the end of some jobs, or that a map waits for it."""
    for label in labels:
        first = _first_task(call, label)
        if first is not None and is_uncollected(call, label) == is_collected:
            call.core.queue.change(first.key, "waits", first.waits + 1)


def collect_covered(call: Call, keys: AbstractSet[str]) -> None:
    """Collect the jobs whose tasks are all among those that a call has waited for."""
    for label, members in list(call.core.queue.labels.items()):
        has_some = members[0] in keys or members[-1] in keys
        if has_some and is_uncollected(call, label):
            if all(key in keys for key in lookup.newest_tries(call, members).keys):
                set_collected(call, [label], True)
