"""Making an output again that was lost before it was printed.

A large output stays where its task ran until a command copies it. If that machine goes
first, or drops it to free its disk, the run is undone, like one whose results were
lost. Only a command that was asked to run the task does that; looking at a log never
starts one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Iterable

import conditions
from commands.port.call import Call
from node.contents.manifest import BadManifest, Kind
from node.legacy.loading import load_manifest
from node.links.services import Service
from node.workspace.cache_names import is_cache
from records.digests import is_in_place
from records.record import NO_CONTENT, SMALL_BYTES, Record, Run, State

if TYPE_CHECKING:
    from cluster.core import Core

ANSWER_S = 5.0  # a working node sends a piece within this time, even at 26 kbit/s


def current_writer(core: Core, run: Run) -> str:
    """Return the writer that a run's node has now, or '' if it is not present."""
    if run.worker in core.members.present:
        return run.worker
    for writer in core.members.present:
        facts = core.members.facts_of(core.members.present[writer])
        names = facts["name"], f"{facts['name']}@{facts['address']}"
        if run.detail.get("node") in names:
            return writer
    return ""


async def has_lost_output(call: Call, record: Record) -> bool:
    """Return whether a successful task's large stdout is on no machine."""
    if record.state is not State.DONE:
        return False
    run = record.runs[record.telling_run() or ""]
    size, digest = run.detail.get("out", NO_CONTENT)
    if size <= SMALL_BYTES or digest in call.role.store.contents.held:
        return False
    writer = current_writer(call.core, run)
    if call.core.holders(digest):
        return False
    if not writer:
        return True
    answer = await call.role.streams.ask(
        writer, Service.PIECE, ANSWER_S, digest=digest, offset=size - 1
    )
    return "body" not in answer


async def may_repeat(call: Call, record: Record) -> bool:
    """Return whether a successful task may run again just for its output."""
    submitter = record.needs.submitter
    if record.state is not State.DONE or submitter is None:
        return False
    if submitter.is_for_one_machine or not submitter.may_repeat:
        return False
    return _has_machine(call.core, record) and not await _has_left_files(call, record)


def _has_machine(core: Core, record: Record) -> bool:
    """Without one, the call would wait for ever."""
    needs = record.needs
    for worker in core.scheduler.workers.values():
        facts = core.members.facts_of(worker.node_id)
        fits = worker.cores >= needs.cores and worker.memory >= needs.memory
        if fits and not worker.lacking(needs):
            if all(conditions.may_hold(each, facts) for each in needs.conditions):
                return True
    return False


async def _has_left_files(call: Call, record: Record) -> bool:
    size, digest = record.result_manifest()
    run = record.runs[record.telling_run() or ""]
    if run.is_at_home or not digest:  # Its manifest must not be copied here (D26).
        return run.is_direct or bool(digest)
    source = await call.role.files.find(digest, size, "")
    if source is None:
        return True
    try:
        manifest = await call.in_thread(load_manifest, source)
    except (BadManifest, OSError):
        return True
    entries = *manifest.entries.values(), *manifest.outside.values()
    return any(e.kind is not Kind.DIRECTORY and not is_cache(e.path) for e in entries)


async def undo(call: Call, record: Record) -> bool:
    """Have a task run again for its output, if it can; return whether it does."""
    core = call.core
    if not all(is_in_place(file.digest) for file in core.missing_files(record)):
        return False
    if not await may_repeat(call, record):
        return False
    core.on_result_lost(record.key, record.telling_run() or "")
    return True


async def undo_all_of(call: Call, worker: str, records: Iterable[Record]) -> None:
    """Repeat those of some tasks that one machine has lost, so that none waits."""
    for record in records:
        run = record.runs.get(record.telling_run() or "")
        if run and run.worker == worker and await has_lost_output(call, record):
            await undo(call, record)
        await call.checkpoint()
