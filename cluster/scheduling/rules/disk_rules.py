"""Which tasks wait while a disk of their caller is away or full (D25). Pure (D6).

Another machine goes on with tasks whose inputs were copied, until one of them turns out
to need the disk. Their results wait where they were made, for as long as there is room.

eligibility.py makes rules of these functions.
"""

from __future__ import annotations

from cluster.scheduling.rules.pairing import DISK_MARGIN_BYTES, Pairing
from records.noted_disks import FULL, REACHABLE, WRITTEN
from records.record import DISK


def awaited_disk(pairing: Pairing) -> str:
    """Say which disk a task has to wait for before it runs on a worker, or ''."""
    worker = pairing.worker
    record = pairing.record
    submitter = pairing.needs.submitter
    caller = pairing.context.caller_of(record)
    faults = caller.disk_faults if caller else {}
    if submitter is None or not (faults or worker.disk_faults):
        return ""
    is_local = submitter.is_at(worker.lasting_id, worker.site)
    faults = {**faults, **worker.disk_faults}  # It may have mounted the same disk.
    needs_all = pairing.needs.reads_in_place or not submitter.may_repeat
    for disk in filter(faults.__contains__, record.disks):
        is_direct = is_local or disk in worker.disk_faults
        if faults[disk] == FULL:
            writes = disk.use == WRITTEN or DISK in pairing.restrictions.awaits
            must_wait = is_direct and writes
        else:
            must_wait = (is_direct or needs_all) and disk.use > REACHABLE
            must_wait |= pairing.context.disks.was_missed(record)
        if must_wait:
            return disk.shown(faults[disk])
    return ""


def lacks_room_for_result(pairing: Pairing) -> bool:
    """Return whether a worker should make no further result that would have to wait.

    Its report may not reflect those that it has yet, so they are counted again. They
    then take at most half of its room, and other jobs can still run there.
    """
    worker = pairing.worker
    demand = pairing.context.disks
    results = demand.results.get(pairing.record.label)
    if results is None or not pairing.record.label:
        return False
    # A result is in its workspace and in the store for a moment.
    coming = 2 * results.largest * (len(worker.runs.each()) + 1)
    needed = demand.waiting_bytes[worker.writer] + coming + DISK_MARGIN_BYTES
    return needed > min(worker.free().disk - pairing.disk, worker.free_state)
