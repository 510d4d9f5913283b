"""leoronic_why: explain why a task waits, or how it ended."""

from __future__ import annotations

from itertools import accumulate
from typing import Iterator

from commands.following import lookup
from commands.following.lookup import title
from commands.following.progress import reason_to_stay
from commands.following.reasons import explanation, headline, measurements
from commands.following.task_list import TaskList
from commands.port.call import Call
from records.record import UNFINISHED, Record

RESERVED_LINES = 3  # the command as typed, the pointer to the rest, and the next prompt


async def why(call: Call) -> None:
    """leoronic_why [--all] ID|NAME: explain why a task is waiting, or how it ended.

    For a waiting task, each condition and each node is listed with "ok" or
    "not yet". A finished task has its machine, time and peak memory.
    On a terminal, tasks and nodes with equal reasons are grouped into one screen.
    For an unfinished job, it also says why this machine must stay on.
    A finished job gets a report: its command, times and machines, what has failed
    or not arrived, and the line that completes it. In a pipe, that is on stderr.

    --all   list every task and every node, as without a terminal
    """
    options, words = call.parse(1, 1, "all")
    tasks, job = await lookup.match(call, words[0])
    stay = await reason_to_stay(call, job) if job else ""
    is_over = job and not any(state in UNFINISHED for state in tasks.states())
    room = max(call.caller.lines - RESERVED_LINES, 1)
    if "all" in options or not call.width:
        await _list_each(call, tasks, is_all="all" in options)
        call.err(stay)
        for line in await _report(call, job, 0, []) if is_over else ():
            call.err(line)
        return
    if is_over:
        details = [] if len(tasks) > 1 else _about(call, tasks[0])
        for line in await _report(call, job, room + 1, details):  # It has the pointer.
            call.line(line)
        return
    if len(tasks) > 1:
        from commands.overview.job_explanation import explain_job

        lines = await explain_job(call, tasks)
    else:
        lines = _about(call, tasks[0])
    if stay:
        lines.insert(1, "  " + stay)
    heights = map(call.height_of, lines)
    count = max(sum(total <= room for total in accumulate(heights)), 1)
    for line in lines[:count]:
        call.line(line)
    if lines[count:] or len(tasks) > 1:
        from shlex import quote

        rest = "the rest" if lines[count:] else "each task"
        call.line(f"For {rest}: leoronic_why --all {quote(words[0])}")


async def _report(call: Call, job: str, height: int, details: list[str]) -> list[str]:
    from commands.overview.job_outcome import JobOutcome
    from commands.overview.job_report import report_on

    return await report_on(call, await JobOutcome.read(call, job), height, details)


def _about(call: Call, record: Record) -> list[str]:
    return [*_explain_task(call, record, is_plain=True), *_measured(record)]


async def _list_each(call: Call, tasks: TaskList, is_all: bool) -> None:
    for record in tasks:
        for line in _explain_task(call, record, is_plain=False):
            call.line(line)
        for line in _measured(record):
            if is_all:
                call.line(line)
            elif len(tasks) == 1:  # Scripts read the cause from the last line.
                call.err(line.strip())
        await call.checkpoint()


def _explain_task(call: Call, record: Record, is_plain: bool) -> Iterator[str]:
    # Scripts read the id at the start of the first line.
    name = title(record) if call.width else record.shown
    yield headline(name, record)
    if name != title(record):
        yield "  job " + lookup.short_title(record.label.name, record.value)
    yield from ("  " + line for line in explanation(call.core, record, is_plain))


def _measured(record: Record) -> Iterator[str]:
    if record.state not in UNFINISHED:
        yield from ("  " + line for line in measurements([record]))
