"""The verbs with which a warm worker's files come and go while it lives."""

from __future__ import annotations

import json

from commands.following import lookup
from commands.pool.pool_terms import POOL_TERMS
from commands.port.call import ANY_NUMBER, Call
from commands.port.errors import Refused
from node.contents.delivery_notes import UNLESS_MIRRORED, split_outside, split_report
from node.delivery.delivery import DeliveryStatus
from node.futures import NEVER
from node.links.services import Service


async def pool_collect(call: Call) -> None:
    """leoronic_pool_collect ID RUN: deliver what an idle warm worker has written.

    Prints the paths and the notes as JSON, or the problem if a part is missing.
    If this is refused, the files come home at the worker's end, or are void.
    """
    _, (name, run_key) = call.parse(2, 2)
    record = lookup.find_task(call.core, name)
    node = call.ghost or call.core.me.node_id
    found = None
    if run_key in record.runs:
        found = await call.role.task_files.bring_interim(record, run_key, node)
    if found is None:
        raise Refused(f"the files of {name} can be collected only at its end")
    paths, (status, report) = found
    if status is not DeliveryStatus.DELIVERED:
        return call.put("L", json.dumps({"problem": report or status.value}))
    notes, removal = split_report(report)
    removal = removal.replace(UNLESS_MIRRORED, "")
    texts = filter(None, map(POOL_TERMS.of_stored, [split_outside(notes)[0], removal]))
    call.put("L", json.dumps({"paths": list(paths), "notes": list(texts)}))


async def pool_step(call: Call) -> None:
    """leoronic_pool_step RUN STEP ./WORD...: from a task; see roles/interims.py."""
    _, (run_key, name, *words) = call.parse(2, ANY_NUMBER)
    step = {"run": run_key, "step": name, "words": [word[2:] for word in words]}
    if not await call.role.streams.ask(
        call.core.me.node_id, Service.INTERIM, NEVER, **step
    ):
        raise Refused("the step was not accepted")
