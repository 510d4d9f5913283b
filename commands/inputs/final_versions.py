"""Having the versions of a map's outside files noted again when its job has ended.

A later change is then known to be the user's, whatever the workers' clocks say (D4).
This goes on if the call is interrupted. After a restart, the next map makes up for it.
"""

from __future__ import annotations

from contextlib import suppress

from commands.following import lookup
from commands.port import remote_work
from commands.port.call import Call
from commands.port.errors import CommandError
from node.futures import Event, spawn
from records.record import Record

_watched: dict[tuple[str, int], Event] = {}  # by label and the time of an add


def listed_us(record: Record) -> int:
    """Return the time of a task's add, by which its notes are named."""
    submitter = record.needs.submitter
    return (submitter and submitter.listed_us) or int(record.added * 1e6)


def watch(call: Call, record: Record) -> None:
    """Take a task that has been added; one of each add is enough."""
    submitter = record.needs.submitter
    if not (record.label and record.value and submitter):
        return
    add = record.label, listed_us(record)
    if (submitter.above or submitter.home or submitter.paths) and add not in _watched:
        _watched[add] = Event(call.role.loop.timers)
        spawn(_note_at_end(call, record))


async def await_noted(call: Call, label: str) -> None:
    """If a job has ended, wait until an edit can no longer be taken for its output."""
    for add in [add for add in _watched if add[0] == label]:
        if add in _watched and not _open_keys(call, label):
            await _watched[add].wait()


def _open_keys(call: Call, label: str) -> list[str]:
    keys = call.core.queue.labels.get(label, ())
    return [key for key in keys if lookup.is_open(call.core, key)]


async def _note_at_end(call: Call, record: Record) -> None:
    from commands.inputs.outside_versions import note_final_versions

    core = call.core
    label = record.label
    try:
        keys = _open_keys(call, label)
        while keys or label.name in core.deliveries.growing_jobs():
            await call.wait_for_change()
            while keys and not lookup.is_open(core, keys[-1]):
                keys.pop()
            keys = keys or _open_keys(call, label)
        node = "" if record.home.node == core.me.node_id else record.home.node
        with suppress(CommandError):
            await remote_work.run_on(call, node, note_final_versions, listed_us(record))
    finally:
        _watched.pop((label, listed_us(record))).set()
