"""leoronic_run --everywhere: one copy of a task for each machine, output labelled."""

from __future__ import annotations

from commands.adding.enqueue import add_to_queue
from commands.following import lookup, reasons
from commands.following.awaited_disks import DiskAwaited, cancel_run
from commands.following.gaps import Gaps, OutputUnavailable
from commands.following.printing import BOTH, read_piece
from commands.following.task_list import TaskList
from commands.following.unread_outputs import UnreadOutputs
from commands.machines.nodes import node_rows
from commands.port.call import Call
from commands.port.errors import Refused
from commands.submit.notifying import Notification
from commands.tasks import wait
from conditions import ConditionKind
from node.futures import Cancelled
from records.node_properties import is_permanent
from records.record import NewTask, Record

LINE_BYTES_MAX = 1 << 20  # A longer line is split, so that memory stays bounded.


async def run_everywhere(call: Call, task: NewTask, notification: Notification) -> int:
    """Run a task once on each machine. Return 0 only if it succeeded on all of them."""
    places, problems = _places(call)
    copies = [
        task._replace(
            value=name,
            needs=task.needs._replace(
                conditions=(*task.needs.conditions, ConditionKind.IS.of(place))
            ),
        )
        for place, name in places.items()
    ]
    with notification:
        await notification.arrange(copies, task.label)
        records = await add_to_queue(call, copies, wait_for_files=False, is_tied=True)
    return await _collect(call, records, problems)


async def resume(
    call: Call, current: TaskList, later: list[str], problems: list[str]
) -> int:
    """Continue after an update."""
    return await _collect(call, list(current.add_keys(later)), problems)


async def _collect(call: Call, records: list[Record], problems: list[str]) -> int:
    keys = [record.key for record in records]
    gaps = Gaps()
    later = list(keys)
    call.bookmark.ends_as(
        "everywhere",
        lambda: {"later": later, "problems": [*gaps.messages(), *problems]},
    )
    try:
        with UnreadOutputs(call, BOTH) as reading:
            await reading.expect(lookup.listing(call, records))
            for record in records:
                del later[0]
                problems += await _problems_of(call, record)
                ended = call.core.queue.records.get(record.key, record)
                gaps.note(ended, await _print_labelled(call, ended))
                reading.on_printed(ended.key)
    except (Cancelled, Refused):  # The caller has left, or a task can never start.
        call.core.delete(keys)
        raise
    call.forget(keys)
    return max(gaps.report(call), reasons.report(call, problems))


async def _problems_of(call: Call, record: Record) -> list[str]:
    """Wait for a task, and say how it has ended unless it has succeeded."""
    try:
        unsuccessful = await wait.attend(call, lookup.listing(call, [record]), ())
    except DiskAwaited as awaited:
        return [await cancel_run(call, record.key, awaited.obstacle)]
    return list(map(reasons.ending, unsuccessful))


def _places(call: Call) -> tuple[dict[str, str], list[str]]:
    """Return the shown name of each available NAME@ADDRESS, and who is left out."""
    places: dict[str, str] = {}
    absent: dict[str, str] = {}
    for node_id, row in node_rows(call.core).items():
        facts = call.core.members.facts_of(node_id)
        place = f"{facts['name']}@{facts['address']}"
        if not is_permanent(facts):
            continue
        if row["state"] == "ready":
            places.setdefault(place, row["name"])
        else:
            absent[place] = f"it did not run on {row['name']}, which is {row['state']}"
    return places, [text for place, text in absent.items() if place not in places]


async def _print_labelled(call: Call, record: Record) -> list[OutputUnavailable]:
    """Print an output with its node's name before each line; return what is missing."""
    missing = []
    label = record.value.encode() + b": "
    run_key = record.telling_run() or ""
    for which, kind in BOTH:
        offset = 0
        rest = b""
        while True:
            try:
                data, _ = await read_piece(call, record, run_key, which, offset)
            except OutputUnavailable as problem:
                missing.append(problem)
                data = b""
            offset += len(data)
            *lines, rest = (rest + data).split(b"\n")
            if rest and (not data or len(rest) > LINE_BYTES_MAX):
                lines = [*lines, rest]
                rest = b""
            call.raw(b"".join(label + line + b"\n" for line in lines), kind)
            await call.wait_for_room()
            if not data:
                break
    return missing
