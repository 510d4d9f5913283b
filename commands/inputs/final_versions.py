"""Having the versions of a map's outside files noted again when its job has ended.

A later change is then known to be the user's, whatever the workers' clocks say (D4).
This goes on if the call is interrupted. After a restart, the next map makes up for it.
"""

from __future__ import annotations

from contextlib import suppress

from commands.port import remote_work
from commands.port.call import Call
from commands.port.errors import CommandError
from node.futures import Event, spawn
from records.compat import NamedTuple
from records.record import Label, Record


class _Watch(NamedTuple):
    """The adds of one unfinished job, and the event that follows their notes."""

    adds: dict[int, str]  # by their times: the node with the files, or '' for this one
    is_noted: Event


_watched: dict[str, _Watch] = {}  # by label


def listed_us(record: Record) -> int:
    """Return the time of a task's add, by which its notes are named."""
    submitter = record.needs.submitter
    return (submitter and submitter.listed_us) or int(record.added * 1e6)


def watch(call: Call, record: Record) -> None:
    """Take a task that has been added; one of each add is enough."""
    submitter = record.needs.submitter
    if not (record.label and record.value and submitter):
        return
    if not (submitter.above or submitter.home or submitter.paths):
        return
    is_new = record.label not in _watched
    if is_new:
        _watched[record.label] = _Watch({}, Event(call.role.loop.timers))
    node = "" if record.home.node == call.core.me.node_id else record.home.node
    _watched[record.label].adds[listed_us(record)] = node
    if is_new:
        spawn(_note_at_end(call, record.label))


async def await_noted(call: Call, label: str) -> None:
    """If a job has ended, wait until an edit can no longer be taken for its output."""
    if label in _watched and not _is_open(call, Label(label)):
        await _watched[label].is_noted.wait()


def _is_open(call: Call, label: Label) -> bool:
    is_growing = label.name in call.core.deliveries.growing_jobs()
    return is_growing or call.core.scheduler.jobs.open_of(label) is not None


async def _note_at_end(call: Call, label: Label) -> None:
    from commands.inputs.outside_versions import note_final_versions

    adds = _watched[label].adds
    try:
        while adds:
            while _is_open(call, label):
                await call.wait_for_change()
            at = next(iter(adds))
            with suppress(CommandError):
                await remote_work.run_on(call, adds.pop(at), note_final_versions, at)
    finally:
        _watched.pop(label).is_noted.set()
