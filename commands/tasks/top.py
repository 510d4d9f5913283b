"""leoronic_top: a live view that fits the terminal.

commands/overview/screens.py lays out its frames. Without a terminal, it prints the
tables of leoronic_nodes, leoronic_jobs and leoronic_get_queue once, for scripts.
"""

from __future__ import annotations

from itertools import chain, islice
from typing import Mapping

from commands.machines import live, nodes
from commands.port.call import Call
from commands.tasks import get_queue
from commands.tasks.task_rows import rows
from commands.tasks.task_table import TaskTable
from records.record import State
from records.units import format_size

REFRESH_S = 1.0
PAUSE_PER_WORK = 10  # A huge queue is redrawn less often, to leave the node its time.
SIZE_DIGITS_MAX = 4  # of the columns or lines of a terminal
FAILURES_SHOWN = 3
PIPED_ENTRIES = 24  # of each section, where there is no screen to fill
CURSOR_HOME, ERASE_LINE, ERASE_BELOW = "\033[H", "\033[K", "\033[J"


async def top(call: Call) -> None:
    """leoronic_top: watch nodes, jobs and tasks; q or Ctrl-C quits.

    Unfinished jobs and all machines come first, then running tasks with the memory
    that they use now. Finished jobs get the room that is left.
    The view is redrawn every second. Without a terminal, it is printed once.
    """
    call.parse(0, 0)
    if not call.width:
        lines = await _piped(call, await live.task_memory(call))
        await call.print_all(line + "\n" for line in lines)
        return
    from commands.overview.screens import LiveScreen

    view = LiveScreen(call)
    while True:
        memory = await live.task_memory(call)
        width, height = await _terminal_size(call)
        began = call.core.now
        lines = await view.frame(width, max(height - 1, 1), memory)
        pause = max(REFRESH_S, (call.core.now - began) * PAUSE_PER_WORK)
        screen = CURSOR_HOME + f"{ERASE_LINE}\n".join(lines) + f"{ERASE_BELOW}\n"
        await call.print_all([screen])
        if await _quits_within(call, pause):
            return
        await call.wait_for_room()


async def _terminal_size(call: Call) -> tuple[int, int]:
    """Return the columns and lines, which bash updates when the window is resized."""
    if call.caller.is_interactive:
        columns = await call.caller.variable("COLUMNS") or ""
        lines = await call.caller.variable("LINES") or ""
        if _is_size(columns) and _is_size(lines):
            return int(columns), int(lines)
    return call.width, call.caller.lines


def _is_size(word: str) -> bool:
    return word.isdecimal() and len(word) <= SIZE_DIGITS_MAX and int(word) > 0


async def _quits_within(call: Call, seconds: float) -> bool:
    if call.caller.can_ask and call.caller.is_terminal(0):
        key = await call.caller.key(seconds)
        if key is not None:
            return key in ("q", "Q")
    await call.sleep(seconds)
    return False


async def _piped(call: Call, memory: Mapping[str, int]) -> list[str]:
    from commands.tasks import jobs

    active = jobs.active_labels(call)
    shown = await jobs.summarize(call, set(active[:PIPED_ENTRIES]))
    heading, entries = nodes.table(call.core, 0)
    lines = [get_queue.totals(call.core.queue.counts), "", heading, *chain(*entries)]
    if active:
        lines += ["", *jobs.table(shown), *_more(len(active))]
    return lines + _piped_tasks(call, memory)


def _piped_tasks(call: Call, memory: Mapping[str, int]) -> list[str]:
    core = call.core
    failed = [record.key for record in get_queue.last_failed(core, FAILURES_SHOWN)]
    groups = [(list(rows(core, failed)), len(failed))]
    running = core.scheduler.jobs.running()
    waiting = (x for x in core.scheduler.unfinished if x.state is State.WAITING)
    for state, tasks in (State.RUNNING, running), (State.WAITING, waiting):
        count = core.queue.counts[state]
        first = (x.key for x in islice(tasks, min(PIPED_ENTRIES, count)))
        groups.append((list(rows(core, first)), count))
    shown = [row for rows, _ in groups for row in rows]
    for row in shown:
        if row["state"] == "running" and row["id"] in memory:
            use = f"uses {format_size(memory[row['id']])}"
            row["reason"] = "; ".join(filter(None, [use, row["reason"]]))
    table = TaskTable(shown, 0)
    lines = ["", table.heading] if shown else []
    for group, total in groups:
        lines += chain(*map(table.lines, group), _more(total))
    return lines


def _more(total: int) -> list[str]:
    return [f".. and {total - PIPED_ENTRIES} more"] if total > PIPED_ENTRIES else []
