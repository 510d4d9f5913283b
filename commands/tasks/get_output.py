"""leoronic_get_output: print what tasks have printed."""

from __future__ import annotations

from commands.following import lookup, printing, reasons
from commands.following.gaps import Gaps
from commands.following.lookup import title
from commands.following.printing import Streams
from commands.following.task_list import TaskList
from commands.following.unread_outputs import UnreadOutputs, catch_up
from commands.port.call import Call
from commands.port.errors import Refused, WrongOutput
from commands.port.wording import counted
from commands.tasks.wait import attend
from records.record import NO_CONTENT
from records.units import format_size


async def get_output(call: Call) -> int:
    """leoronic_get_output [--stderr] [--follow] ID|NAME: print a task's output.

    The output is exact, byte for byte, and is available while the task runs. For a
    job, the outputs follow each other in the order of its tasks. If an output
    or a part of one is gone, it prints the rest, names those tasks and returns 1.

    --stderr   print its standard error instead of its standard output
    --follow   keep printing until the task has finished
    """
    options, words = call.parse(1, 1, "stderr", "follow")
    streams = printing.STDERR_AS_DATA if "stderr" in options else printing.STDOUT
    records = await lookup.select(call, words[0])
    if "follow" in options:
        code = await _print_to_the_end(call, records, streams)
    else:
        code = await _print_all_so_far(call, records, streams)
    only_errors = 0
    for record in records:
        record = printing.newest(call.core, record)
        run = reasons.detail(record)
        if run.get("err", NO_CONTENT).size and not run.get("out", NO_CONTENT).size:
            only_errors += bool(record.label) or call.caller.is_terminal(2)
        dropped = await printing.dropped_bytes(call, record, streams[0][0])
        if dropped:
            lack = f"{format_size(dropped)} are missing from its middle"
            call.err(f"the output of {title(record)} filled its node's disk: {lack}")
            code = 1
        await call.checkpoint()
    if only_errors and "stderr" not in options:
        name = records[0].label.name if len(records) > 1 else records[0].shown
        what = f"{counted(only_errors)} wrote only to standard error"
        call.err(f"{what}. See: leoronic_get_output --stderr {name}")
    return code


async def _print_to_the_end(call: Call, records: TaskList, streams: Streams) -> int:
    try:
        await attend(call, lookup.listing(call).add_from(records), streams)
    except WrongOutput as error:
        call.err(str(error))
        return error.code
    return 0


async def _print_all_so_far(call: Call, records: TaskList, streams: Streams) -> int:
    gaps = Gaps()
    with UnreadOutputs(call, streams) as reading:
        await reading.expect(records)
        behind = await catch_up(call, records.keys)
        try:
            for record in records:
                record = printing.newest(call.core, record)
                if record.key in behind and record.living():
                    what = f"{title(record)} has ended, but this node has not heard how"
                    raise Refused(f"{what}. Try again later")
                gaps.note(record, await printing.print_so_far(call, record, streams))
                reading.on_printed(record)
                await call.checkpoint()
        finally:
            code = gaps.report(call)
    return code
