"""leoronic_get_output: print what tasks have printed."""

from __future__ import annotations

from commands.following import lookup, printing, reasons
from commands.following.awaited_disks import DiskAwaited
from commands.following.gaps import Gaps
from commands.following.lookup import title
from commands.following.printing import Streams
from commands.following.task_list import TaskList
from commands.following.unread_outputs import UnreadOutputs, catch_up
from commands.port.call import Call
from commands.port.errors import Refused, WrongOutput
from commands.port.wording import counted
from commands.tasks import output_files
from commands.tasks.wait import attend
from records.record import NO_CONTENT, State
from records.units import format_size


async def get_output(call: Call) -> int:
    """leoronic_get_output [--stderr] [--follow] [--complete] [--tag|--csv|--json]
    ID|NAME: print what a task or a job has printed.

    The output is exact, byte for byte, and is available while the task runs. For a
    job, the outputs follow each other in the order of its tasks. If an output
    or a part of one is gone, it prints the rest, names those tasks and returns 1.

    --stderr     print its standard error instead of its standard output. After
                 `map ... 2>&1` the two are one, which only a terminal is shown
    --follow     keep printing until the task has finished
    --complete   wait for the job, and add what is missing to the FILE of its
                 `map ... >FILE`. If you have changed that, write FILE.1 instead
    --tag        put a map's value and a tab before each line
    --csv        print a table: the rows of leoronic_get_queue --csv NAME, and a
                 last column with each output, without its last line end
    --json       the same as a JSON list, with each output whole
    """
    forms = "tag", "csv", "json"
    options, words = call.parse(1, 1, "stderr", "follow", "complete", *forms)
    is_table = "csv" in options or "json" in options
    if is_table and len(options.keys() & {"complete", *forms}) > 1:
        raise call.usage_error("give only one of --csv, --json, --tag and --complete")
    call.tags_lines = "tag" in options
    if "complete" in options:
        from commands.tasks.output_completion import complete

        if "stderr" in options:
            raise call.usage_error("--complete is only for standard output")
        return await complete(call, words[0])
    records, job = await lookup.match(call, words[0])
    is_whole = "follow" in options or not lookup.awaited(call.core, records)
    streams = (
        await _errors_of(call, records) if "stderr" in options else printing.STDOUT
    )
    unusual = records
    if is_table:
        from commands.tasks.output_table import OutputTable

        if "follow" in options:
            await _print_to_the_end(call, records, ())
        code = await OutputTable(call, streams, "json" in options).print(records)
    elif "follow" in options:
        code = await _print_to_the_end(call, records, streams)
    else:
        code, unusual = await _print_all_so_far(call, records, streams)
    name = _name_of(call, records) if "stderr" not in options else ""
    code = await _report_flaws(call, unusual, streams, name) or code
    if "stderr" in options and code == 0 and call.width:
        await _explain_silence(call, records)
    if is_whole and code == 0 and "stderr" not in options and not is_table:
        await output_files.on_printed(call, job)
    return code


async def _report_flaws(
    call: Call, records: TaskList, streams: Streams, name: str
) -> int:
    """Name the outputs that have a gap, and return the code.

    With a `name` for the advice, also count the tasks that have printed only errors.
    """
    code = only_errors = 0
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
    if only_errors and name:
        what = f"{counted(only_errors)} wrote only to standard error"
        call.err(f"{what}. See: leoronic_get_output --stderr {name}")
    return code


async def _errors_of(call: Call, records: TaskList) -> Streams:
    """Return the streams with the tasks' errors, and say so if they were merged.

    A script that reads both streams must not get the same bytes twice.
    """
    merged = 0
    for record in records:
        merged += record.needs.merges_output
        await call.checkpoint()
    if merged == len(records) and call.width:
        call.err("2>&1 has merged the errors with the output, so both are shown")
        return printing.STDOUT
    if merged and call.caller.is_terminal(2):
        what = f"2>&1 has merged the errors of {counted(merged)} with the output"
        call.err(f"{what}. See: leoronic_get_output {_name_of(call, records)}")
    return printing.STDERR_AS_DATA


async def _explain_silence(call: Call, records: TaskList) -> None:
    """Say that there were no errors to show, and where those before a retry are."""
    if len(records) == 1 and records[0].root != records[0].key:
        first = call.core.queue.records.get(records[0].root)
        if first is not None:
            command = f"leoronic_get_output --stderr {first.shown}"
            call.err(f"this task is a retry. For the first try: {command}")
    for record in records:
        run = reasons.detail(printing.newest(call.core, record))
        is_silent = "exit" in run and not run.get("err", NO_CONTENT).size
        if record.needs.merges_output or not is_silent:
            return
        await call.checkpoint()
    call.err(f"{_name_of(call, records)} wrote nothing to standard error")


def _name_of(call: Call, records: TaskList) -> str:
    first = records[0]
    return lookup.word_for(call.core, first.label) if len(records) > 1 else first.shown


async def _print_to_the_end(call: Call, records: TaskList, streams: Streams) -> int:
    try:
        await attend(call, lookup.listing(call).add_from(records), streams)
    except DiskAwaited:  # The output is complete even if the results have to wait.
        if any(lookup.is_open(call.core, key) for key in records.keys):
            raise
    except WrongOutput as error:
        call.err(str(error))
        return error.code
    record = printing.newest(call.core, records[0]) if len(records) == 1 else None
    if record and record.state is State.FAILED and call.caller.is_terminal(2):
        call.err(reasons.ending(record))
    return 0


async def _print_all_so_far(
    call: Call, records: TaskList, streams: Streams
) -> tuple[int, TaskList]:
    """Return the exit code, and the tasks whose outputs may have flaws.

    Unpacking a record takes longer than printing a small output, so that is avoided.
    """
    gaps = Gaps()
    unusual = lookup.listing(call)
    with UnreadOutputs(call, streams) as reading:
        await reading.expect(records)
        behind = await catch_up(call, records.keys)
        try:
            for index, key in enumerate(records.keys):
                await reading.read_ahead(key)
                whole = b"" if call.tags_lines else reading.of_success(key)
                if whole:
                    call.raw(whole, "O")
                    gaps.note_whole()
                else:
                    unusual.add_from(records, [index])
                    record = printing.newest(call.core, records[index])
                    if key in behind and record.living():
                        what = "has ended, but this node has not heard how"
                        raise Refused(f"{title(record)} {what}. Try again later")
                    missing = await printing.print_so_far(call, record, streams)
                    gaps.note(record, missing)
                reading.on_printed(key)
                await call.checkpoint()
        finally:
            code = gaps.report(call)
    return code, unusual
