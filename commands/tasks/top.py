"""leoronic_top: a live view that fits the terminal.

A frame has up to five sections: nodes, unfinished jobs, and failed, running and waiting
tasks. The screen's lines are dealt out to them in turn, so that a long section cannot
push another one off the screen.
"""

from __future__ import annotations

from itertools import islice
from typing import Mapping

from commands.machines import live, nodes
from commands.port.call import Call
from commands.port.columns import cut
from commands.tasks import get_queue, jobs
from node.units import format_size
from records.compat import NamedTuple
from records.record import State

REFRESH_S = 1.0
PAUSE_PER_WORK = 10  # A huge queue is redrawn less often, to leave the node its time.
FAILURES_SHOWN = 3
PIPED_ENTRIES = 24  # of each section, where there is no screen to fill
CURSOR_HOME, ERASE_LINE, ERASE_BELOW = "\033[H", "\033[K", "\033[J"


class Section(NamedTuple):
    """A part of a frame."""

    heading: list[str]  # lines that precede it
    entries: list[list[str]]  # each has one or two lines
    total: int  # of entries, including those that were not fetched


async def top(call: Call) -> None:
    """leoronic_top: watch nodes, jobs and tasks; q or Ctrl-C quits.

    The view is redrawn every second. Without a terminal, it is printed once.
    Running tasks show the memory that they use now.
    """
    call.parse(0, 0)
    if not call.width:
        lines = await _frame(call, 0, 0, await live.task_memory(call))
        await call.print_all(line + "\n" for line in lines)
        return
    while True:
        memory = await live.task_memory(call)
        began = call.core.now
        lines = await _frame(call, call.width, call.caller.lines - 1, memory)
        pause = max(REFRESH_S, (call.core.now - began) * PAUSE_PER_WORK)
        screen = CURSOR_HOME + f"{ERASE_LINE}\n".join(lines) + f"{ERASE_BELOW}\n"
        await call.print_all([screen])
        if await _quits_within(call, pause):
            return
        await call.wait_for_room()


async def _quits_within(call: Call, seconds: float) -> bool:
    if call.caller.can_ask and call.caller.is_terminal(0):
        key = await call.caller.key(seconds)
        if key is not None:
            return key in ("q", "Q")
    await call.sleep(seconds)
    return False


async def top_frame(call: Call) -> None:
    """leoronic_top_frame COLUMNS LINES STATE: print one frame of leoronic_top.

    The first release's functions call this every second and draw the frame.
    """
    _, words = call.parse(3, 3)
    if not all(word.isdecimal() and 0 < int(word[:6]) < 10000 for word in words[:2]):
        raise call.usage_error("COLUMNS and LINES must be positive numbers")
    memory = await live.task_memory(call)
    lines = await _frame(call, int(words[0]), int(words[1]), memory)
    frame = f"{ERASE_LINE}\n".join(lines) + f"{ERASE_BELOW}\n"
    await call.print_all(["\n", frame])  # The first line is STATE, which is not used.


async def _frame(
    call: Call, width: int, height: int, memory: Mapping[str, int]
) -> list[str]:
    """Return the lines of a frame. A width and height of 0 mean no limits."""
    core = call.core
    most = height or PIPED_ENTRIES
    active = jobs.active_labels(call)
    shown_jobs = await jobs.summarize(call, set(active[:most]))
    job_heading, *job_lines = jobs.table(shown_jobs, width)
    node_heading, node_entries = nodes.table(core, width)
    sections = [
        Section(["", node_heading], node_entries, len(node_entries)),
        Section(["", job_heading], [[line] for line in job_lines], len(active)),
        *_task_sections(call, width, most, memory),
    ]
    sections = [section for section in sections if section.total]
    lines = [get_queue.totals(core)]
    room = height - len(lines) - sum(len(section.heading) for section in sections)
    shares = _deal(sections, room) if height else list(map(_lines_needed, sections))
    for section, share in zip(sections, shares):
        lines += section.heading + _fit(section, share)
    return [cut(line, width) for line in lines[:height]] if height else lines


def _task_sections(
    call: Call, width: int, most: int, memory: Mapping[str, int]
) -> list[Section]:
    core = call.core
    failed = get_queue.last_failed(core, FAILURES_SHOWN)
    groups = [
        (list(get_queue.rows(core, [record.key for record in failed])), len(failed))
    ]
    for state in (State.RUNNING, State.WAITING):
        keys = (x.key for x in core.scheduler.unfinished if x.state is state)
        count = core.queue.counts[state]
        groups.append(
            (list(get_queue.rows(core, islice(keys, min(most, count)))), count)
        )
    shown = [row for rows, _ in groups for row in rows]
    for row in shown:
        if row["state"] == "running" and row["id"] in memory:
            use = f"uses {format_size(memory[row['id']])}"
            row["reason"] = "; ".join(filter(None, [use, row["reason"]]))
    table = get_queue.TaskTable(shown, width)
    sections: list[Section] = []
    for rows, total in groups:
        if total:
            heading = [] if sections else ["", table.heading]
            sections.append(Section(heading, list(map(table.lines, rows)), total))
    return sections


def _lines_needed(section: Section) -> int:
    is_partial = section.total > len(section.entries)
    return sum(map(len, section.entries)) + is_partial


def _deal(sections: list[Section], room: int) -> list[int]:
    """Deal lines out to the sections that need more, enough for one entry each time."""
    needs = list(map(_lines_needed, sections))
    shares = [0] * len(sections)
    while room > 0 and shares != needs:
        for index, section in enumerate(sections):
            entry_lines = max(map(len, section.entries), default=1)
            step = min(entry_lines, needs[index] - shares[index], room)
            shares[index] += step
            room -= step
    return shares


def _fit(section: Section, share: int) -> list[str]:
    """Return the entries that fit into some lines, and a count of the others."""
    entries = list(section.entries)
    if share < _lines_needed(section):
        while entries and sum(map(len, entries)) > share - 1:
            entries.pop()
    lines = [line for entry in entries for line in entry]
    if len(entries) < section.total and share:
        lines.append(f".. and {section.total - len(entries)} more")
    return lines
