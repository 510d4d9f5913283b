"""Jobs as a terminal shows them: a table of unfinished ones, and one of the others.

A job has one row. Notes below it say why it waits or has failed, and are the first
thing to go when room is short. Only the jobs that are shown have records unpacked.
"""

from __future__ import annotations

import time
from typing import Iterable, Sequence

from commands.following import causes, fetches, reasons
from commands.following.job_period import period_of
from commands.overview.job_explanation import one_line
from commands.overview.tally import (
    Tally,
    count_safe,
    tally_jobs,
    tally_unnamed,
    time_left,
)
from commands.port.call import Call
from commands.port.columns import GAP, cut, table_lines, width_of
from commands.port.short_names import ShortNames
from commands.port.wording import counted, listed
from node.terminal import printable
from records.compat import NamedTuple
from records.record import Record, State
from records.units import format_duration

ELASTIC = ("JOB", "FINISHED", "OWNER", "DIRECTORY", "RESULT")
ELASTIC_COLUMNS_MIN = 9
RESULT_COLUMNS_MIN = 24  # for a count of failures and two machines
EXAMINED_MAX = 100  # of a job's failures, to find machines and causes
MACHINES_SHOWN = 3


class JobRow(NamedTuple):
    """The cells of a job by their headings, and its notes."""

    cells: dict[str, str]
    notes: list[str]
    command: str = ""  # It gets the room that all notes leave.


async def census(call: Call, labels: Iterable[str]) -> tuple[list[Tally], list[Tally]]:
    """Return the unfinished jobs, running first, and the finished ones, latest first.

    The unfinished tasks without a name form one job for each owner and directory.
    """
    named = await tally_jobs(call, labels)
    active = [tally for tally in (*named, *tally_unnamed(call)) if tally.is_active]
    active.sort(key=lambda tally: (not tally.count(State.RUNNING), tally.age))
    finished = [tally for tally in named if not tally.is_active]
    return active, sorted(finished, key=lambda tally: (-tally.end, -tally.age))


def activity(active: list[Tally]) -> str:
    """Return "2 jobs running, 1 waiting"."""
    running = sum(bool(tally.count(State.RUNNING)) for tally in active)
    text = f"{counted(running, 'job') if running else 'no job'} running"
    return f"{text}, {len(active) - running} waiting" if active[running:] else text


def folded(tallies: list[Tally], noun: str) -> str:
    """Count jobs that are not shown, and say how to see them."""
    failed = sum(bool(tally.count(State.FAILED)) for tally in tallies)
    failures = f", {failed} with failures" if failed else ""
    return f"{counted(len(tallies), noun)}{failures}: leoronic_jobs --all"


async def job_rows(
    call: Call, tallies: list[Tally], is_full: bool = False
) -> list[JobRow]:
    """Describe some jobs. `is_full` adds commands, and SAFE, which is costly."""
    rows = []
    for tally in tallies:
        first = call.core.queue.records.get(tally.first)
        if first is not None:
            describe = _active_row if tally.is_active else _finished_row
            rows.append(describe(call, tally, first))
            if is_full and tally.label:
                rows[-1] = rows[-1]._replace(command=first.template or first.command)
            if is_full and tally.is_active:
                safe = count_safe(call.core, tally)
                rows[-1].cells["SAFE"] = "all" if safe == tally.total else str(safe)
        await call.checkpoint()
    return rows


def _active_row(call: Call, tally: Tally, first: Record) -> JobRow:
    now = time.time()
    notes = []
    left = time_left(call, tally, now)
    fetchers = fetches.fetchers_for(call.core, tally.samples)
    if fetchers:
        notes.append(fetches.sentence(fetchers))
    if not tally.count(State.RUNNING):
        waiting = tally.first_waiting
        reason = reasons.reason(call.core, waiting, is_plain=True) if waiting else ""
        notes += ["waiting: " + reason] if reason else []
    if tally.count(State.FAILED):
        notes.append(": ".join(_failures(call, tally)))
    name = first.label.name
    done = f"{tally.count(State.DONE)}/{tally.total}"
    if not name:
        name = f"({first.command if tally.total == 1 else counted(tally.total)})"
        done = "-"
    cells = {
        "JOB": name,
        **_source(first),
        "DONE": done,
        "RUNNING": str(tally.count(State.RUNNING)),
        "FAILED": str(tally.count(State.FAILED) or "-"),
        "TIME": format_duration(now - first.added),
        "LEFT": "?" if left is None else format_duration(left),
    }
    return JobRow(cells, notes)


def _finished_row(call: Call, tally: Tally, first: Record) -> JobRow:
    period = period_of(call.core, tally.label)
    states = filter(tally.count, (State.DONE, State.DELETED))
    result = ", ".join(f"{tally.count(state)} {state.value}" for state in states)
    notes = []
    if tally.count(State.FAILED):
        result, *notes = _failures(call, tally)
    cells = {
        "FINISHED": first.label.name,
        **_source(first),
        "TIME": period.text,
        "ENDED": ago(period.end),
        "RESULT": result,
    }
    return JobRow(cells, notes)


def ago(moment: float) -> str:
    """Return "4m ago"."""
    text = format_duration(time.time() - moment)
    unit = next(index for index, char in enumerate(text) if char.isalpha())
    return text[: unit + 1] + " ago"


def _source(record: Record) -> dict[str, str]:
    user = record.owner.partition("@")[0]
    directory = record.home.directory
    home = "/root" if user == "root" else "/home/" + user
    if (directory + "/").startswith(home + "/"):
        directory = "~" + directory[len(home) :]
    return {"OWNER": record.owner, "DIRECTORY": directory or "-"}


def _failures(call: Call, tally: Tally) -> list[str]:
    """Say how many tasks failed and where, and then why, if that is known."""
    count = tally.count(State.FAILED)
    failed = tally.latest_failures(call.core, EXAMINED_MAX)
    text = f"{count} failed" if tally.is_active else f"{count}/{tally.total} failed"
    where = listed(causes.machines_of(failed), MACHINES_SHOWN)
    if where:
        text += f" on {where}" if len(failed) == count else f", lately on {where}"
    if not failed:
        return [text]
    why = reasons.reason(call.core, failed[-1])
    kinds = len(set(map(causes.cause_of, failed)))
    return [text, why if kinds == 1 else f"{kinds} causes, such as {why}"]


def lines_needed(rows: list[JobRow]) -> int:
    """Return the height of a table with all its notes."""
    return bool(rows) + sum(1 + len(row.notes) + bool(row.command) for row in rows)


def job_lines(call: Call, rows: list[JobRow], width: int, room: int) -> list[str]:
    """Format all rows, and as many notes as fit into `room` lines with them."""
    if not rows:
        return []
    for_commands = room - 1 - sum(1 + len(row.notes) for row in rows)
    are_failures_told = for_commands >= 0 or all(
        row.cells.get("FAILED") == "-" for row in rows
    )
    headings = [x for x in rows[0].cells if x != "FAILED" or not are_failures_told]
    columns = {x: [printable(row.cells[x]) for row in rows] for x in headings}
    for heading, size in _widths(columns, width).items():
        columns[heading] = _fitted(call, heading, columns[heading], size)
    heading, *texts = table_lines(headings, list(zip(*columns.values())), width)
    lines = [heading]
    spare = max(room - 1 - len(rows), 0)
    for text, row in zip(texts, rows):
        notes = [cut(GAP + printable(note), width) for note in row.notes[:spare]]
        lines.append(text)
        if row.command and for_commands > 0:
            for_commands -= 1
            lines.append(cut(f"{GAP}$ {one_line(row.command[: 2 * width])}", width))
        lines += notes
        spare -= len(notes)
    return lines


def _fitted(call: Call, heading: str, cells: list[str], size: int) -> list[str]:
    if heading in ("JOB", "FINISHED"):
        jobs = call.core.queue.jobs
        names = ShortNames(jobs)
        return [names.fit(x, size) if x in jobs else cut(x, size) for x in cells]
    if heading == "DIRECTORY":  # Its last part says most.
        names = ShortNames(cell[::-1] for cell in [*cells, ""])
        return [names.fit(cell[::-1], size)[::-1] for cell in cells]
    shorten = ShortNames([*cells, ""]).fit if heading == "OWNER" else cut
    return [shorten(cell, size) for cell in cells]


def _widths(columns: dict[str, list[str]], width: int) -> dict[str, int]:
    """Narrow the widest elastic column until the table fits."""
    sizes = {x: min(_widest([x, *cells]), width) for x, cells in columns.items()}

    def slack(heading: str) -> int:
        least = RESULT_COLUMNS_MIN if heading == "RESULT" else ELASTIC_COLUMNS_MIN
        return sizes.get(heading, 0) - least

    for _ in range(sum(sizes.values()) + len(GAP) * (len(sizes) - 1) - width):
        widest = max(ELASTIC, key=slack)
        if slack(widest) > 0:
            sizes[widest] -= 1
    return sizes


def _widest(texts: Sequence[str]) -> int:
    return max(map(width_of, texts))
