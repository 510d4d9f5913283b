"""The screens of leoronic_top and leoronic_jobs.

Lines go first to the unfinished jobs and the machines, then to running tasks, and only
what is left to finished work. Whatever is left out is counted, with the command that
shows it.
"""

from __future__ import annotations

import time
from itertools import islice
from typing import Mapping

from commands.following import fetches, lookup, reasons
from commands.overview import job_tables
from commands.overview.job_tables import folded, job_lines, job_rows, lines_needed
from commands.overview.machine_table import MachineTable
from commands.overview.tally import Tally, current_labels, tally_jobs
from commands.port.call import ANY_NUMBER, Call
from commands.port.columns import TextTable, cut
from commands.port.short_names import ShortNames
from commands.port.wording import counted
from commands.tasks import get_queue, output_files
from node.terminal import printable
from records.record import Label, Record
from records.units import format_duration, format_size

TASK_HEADINGS = ("TASK", "ID", "MACHINE", "TIME", "")
TASK_ELASTIC = {"TASK": 20, "MACHINE": 10, "": 10}
NEIGHBOURS = 50  # unfinished tasks from which the names of running ones are to differ
TABLE_LINES_MIN = 3  # the headings, a row, and a count of the others
TASK_LINES_KEPT = 5  # Machines become a grid rather than leave fewer to running tasks.
JOB_LINES_KEPT = 7  # however many machines there are
PROMPT_LINES = 2  # the command as typed, and the next prompt
FINISHED_IN_TOP, FINISHED_IN_JOBS = 3, 8
FILES_SHOWN = 2  # that lack output
RECENT_S = 600.0  # how long top shows the failure of a task that belongs to no job


class Screen:
    """Blocks of lines with a blank line between them, up to some height."""

    def __init__(self, first: str, height: int) -> None:
        self.lines = [first]
        self._height = height

    @property
    def room(self) -> int:
        """The lines that the next block may have."""
        return max(self._height - len(self.lines) - 1, 0)

    def add(self, block: list[str]) -> None:
        """Append a block, unless it is empty."""
        if block and self.room:
            self.lines += ["", *block[: self.room]]


async def job_screen(call: Call, labels: set[str], is_complete: bool) -> list[str]:
    """Return the lines of leoronic_jobs NAME."""
    tallies = await tally_jobs(call, labels)
    rows = await job_rows(call, tallies, is_full=True)
    lines = job_lines(call, rows, call.width, ANY_NUMBER)
    return lines + await _warnings(call, tallies, is_complete)


async def jobs_screen(call: Call, labels: set[str], is_complete: bool) -> list[str]:
    """Return the lines of leoronic_jobs."""
    active, finished = await job_tables.census(call, labels)
    height = ANY_NUMBER if is_complete else call.caller.lines - PROMPT_LINES - 1
    warnings = await _warnings(call, active + finished, is_complete)
    height -= sum(map(call.height_of, warnings))
    screen, machines = await _begin(call, active, call.width, height, is_full=True)
    screen.add(machines.grid(screen.room))
    most = ANY_NUMBER if is_complete else FINISHED_IN_JOBS
    footer = await _add_finished(call, screen, finished, call.width, most, is_full=True)
    if not (active or finished) and call.core.queue.records:
        footer = get_queue.totals(call.core.queue.counts) + ". See: leoronic_get_queue"
    lines = [cut(line, call.width) for line in screen.lines]
    return lines + list(filter(None, [footer, *warnings]))


async def _warnings(call: Call, jobs: list[Tally], is_complete: bool) -> list[str]:
    """Say which outputs and results have not arrived, latest first."""
    ranks = {tally.label: rank for rank, tally in enumerate(jobs)}
    files = sorted(
        await output_files.incomplete(call, ranks), key=lambda x: ranks[x.job]
    )
    shown = files if is_complete else files[:FILES_SHOWN]
    lines = [printable(each.notice(call)) for each in shown]
    if files[len(shown) :]:
        more = counted(len(files) - len(shown), "more such file")
        lines.append(f".. and {more}: leoronic_jobs --all")
    lacking = [tally for tally in jobs if tally.undelivered]
    if lacking:
        count = counted(sum(tally.undelivered for tally in lacking))
        word = lookup.word_for(call.core, Label(lacking[0].label))
        advice = f"See: leoronic_why {word}"
        lines.append(f"The results of {count} were not delivered. {advice}")
    return lines


class LiveScreen:
    """Draws the frames of leoronic_top. It counts again only after a change."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self._version = -1
        self._census: tuple[list[Tally], list[Tally]] = ([], [])

    async def frame(
        self, width: int, height: int, memory: Mapping[str, int]
    ) -> list[str]:
        """Return the lines of one frame, given the memory in use by task id."""
        call = self._call
        if self._version != call.core.queue.version:
            self._version = call.core.queue.version
            self._census = await job_tables.census(call, current_labels(call))
        active, finished = self._census
        screen, machines = await _begin(call, active, width, height - bool(finished))
        running = _running(active)
        kept = min(len(running) + 2, TASK_LINES_KEPT) if running else 0
        screen.add(machines.lines(screen.room - kept, screen.room))
        screen.add(_task_lines(call, running, memory, width, screen.room))
        screen.add(_lone_failures(call))
        footer = await _add_finished(call, screen, finished, width, FINISHED_IN_TOP)
        lines = screen.lines + ([footer] if footer else [])
        return [cut(line, width) for line in lines[:height]]


async def _begin(
    call: Call, active: list[Tally], width: int, height: int, is_full: bool = False
) -> tuple[Screen, MachineTable]:
    """Start a screen with the totals and unfinished jobs, leaving room for nodes."""
    machines = MachineTable(call.core, width)
    screen = Screen(f"{job_tables.activity(active)}; {machines.summary()}", height)
    room = screen.room - 1
    room -= len(machines.grid(room - JOB_LINES_KEPT))
    count = len(active) if len(active) < room else max(room - 2, 0)
    more = [".. and " + folded(active[count:], "more job")] if active[count:] else []
    rows = await job_rows(call, active[:count], is_full)
    screen.add(job_lines(call, rows, width, room - len(more)) + more)
    return screen, machines


async def _add_finished(
    call: Call,
    screen: Screen,
    finished: list[Tally],
    width: int,
    most: int,
    is_full: bool = False,
) -> str:
    """Add the jobs that finished last, and return a line about the others, or ""."""
    rows = await job_rows(call, finished[: min(most, max(screen.room - 1, 0))], is_full)
    while rows[1:] and lines_needed(rows) > screen.room:
        rows.pop()
    screen.add(job_lines(call, rows, width, screen.room))
    hidden = finished[len(rows) :]
    if not hidden:
        return ""
    return ".. and " + folded(hidden, "older job" if rows else "finished job")


def _running(active: list[Tally]) -> list[Record]:
    """Return the running tasks: the oldest of each job, then the second, and so on."""
    turns = (turn for tally in active for turn in enumerate(tally.running))
    return [record for _, record in sorted(turns)]


def _task_lines(
    call: Call, running: list[Record], memory: Mapping[str, int], width: int, room: int
) -> list[str]:
    if not running or room < min(len(running) + 1, TABLE_LINES_MIN):
        return []
    count = len(running) if len(running) < room else room - 2
    rows = []
    now = time.time()
    shown = sorted(running[:count])
    for record in shown:
        run = reasons.detail(record)
        size = memory.get(record.shown)
        name = lookup.short_title(record.label.name, record.value)
        use = f"uses {format_size(size)}" if size else ""
        fetcher = fetches.fetcher_of(call.core, record)
        notes = [use, reasons.reason(call.core, record)]
        if fetcher is not None:
            notes = [fetches.activity([fetcher], is_brief=True)]
        cells = [name or record.command[:width], record.shown, run.get("node", "-")]
        cells += [
            format_duration(now - run.get("at", now)),
            "; ".join(filter(None, notes)),
        ]
        rows.append(list(map(printable, cells)))
    table = TextTable(TASK_HEADINGS, rows, width, TASK_ELASTIC)
    sample = [*shown, *islice(call.core.scheduler.unfinished, NEIGHBOURS)]
    titles = lookup.ShortTitles([(each.label.name, each.value) for each in sample])
    machines = ShortNames(call.core.members.names().values())
    lines = [table.heading]
    for record, (name, task_id, machine, *rest) in zip(shown, rows):
        if record.label:
            name = titles.fit(record.label.name, record.value, table.room_under("TASK"))
        machine = machines.fit(machine, table.room_under("MACHINE"))
        lines.append(table.line([name, task_id, machine, *rest]))
    if running[count:]:
        hidden = counted(len(running) - count, "more task")
        lines.append(f".. and {hidden}: leoronic_get_queue running")
    return lines


def _lone_failures(call: Call) -> list[str]:
    """Describe the recent failures of tasks that belong to no job, latest first."""
    lines = []
    for record in reversed(get_queue.last_failed(call.core, ANY_NUMBER)):
        end = reasons.detail(record).get("end", record.added)
        if not record.label and time.time() - end < RECENT_S:
            lines.append(printable(f"{job_tables.ago(end)}: {reasons.ending(record)}"))
    return lines[:FINISHED_IN_TOP]
