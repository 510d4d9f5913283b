"""Tasks as a table of text. In a pipe, scripts read it, so it keeps its columns."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Iterator

from commands.following import lookup
from commands.port.columns import GAP, TextTable, cut, width_of
from commands.port.short_names import ShortNames
from commands.tasks.task_rows import Row, rows
from node.terminal import printable
from records.units import format_duration, format_precisely

if TYPE_CHECKING:
    from cluster.core import Core

HEADINGS = ("ID", "STATE", "NODE", "TIME", "TRY", "EXIT", "COMMAND", "REASON")
JOB_HEADINGS = ("STATE", "EXIT", "NODE", "START", "TIME", "ID")
ELASTIC = {"COMMAND": 14, "REASON": 30}
JOB_ELASTIC = {"VALUE": 14, "COMMAND": 14, "NODE": 10, "REASON": 20, "": 0}
WIDE_COLUMNS = 100  # a narrower terminal gets fewer columns
TASK_COLUMNS = 28  # of a job's name and a value together
SAMPLE_ROWS = 200  # at each end of a table; they decide the widths of its columns


def as_table(core: Core, keys: list[str], width: int, is_job: bool) -> Iterator[str]:
    """Yield the lines for some tasks, which may all be of one job."""
    sample = keys[:SAMPLE_ROWS] + keys[SAMPLE_ROWS:][-SAMPLE_ROWS:]
    table = TaskTable(list(rows(core, sample)), width, is_job)
    yield table.heading + "\n"
    for row in rows(core, keys):
        for line in table.lines(row):
            yield line + "\n"


def _naming(row: Row) -> tuple[str, str]:
    return row["name"] or "", row["value"] or ""


def _headings(sample: list[Row], width: int) -> list[str]:
    headings = list(HEADINGS)
    has_jobs = any(row["name"] for row in sample)
    if 0 < width < WIDE_COLUMNS:
        dropped = ("TRY", "EXIT", "COMMAND") if has_jobs else ("TRY", "EXIT")
        headings = [heading for heading in headings if heading not in dropped]
    if width and has_jobs:
        headings.insert(0, "NAME" if "COMMAND" in headings else "TASK")
    return headings


def _job_headings(sample: list[Row], width: int) -> list[str]:
    has_values = not sample or any(row["value"] for row in sample)
    reason = "" if 0 < width < WIDE_COLUMNS else "REASON"  # It gets the next line.
    return ["VALUE" if has_values else "COMMAND", *JOB_HEADINGS, reason]


class TaskTable:
    """Formats tasks for a terminal of some width, or for a pipe (width 0)."""

    def __init__(self, sample: list[Row], width: int, is_job: bool = False) -> None:
        headings = _job_headings(sample, width) if is_job else _headings(sample, width)
        self._headings = headings
        self._width = width
        self._is_job = is_job
        self._values = ShortNames(printable(row["value"] or "") for row in sample)
        self._nodes = ShortNames(row["node"] or "" for row in sample)
        self._titles = lookup.ShortTitles(list(map(_naming, sample)))
        elastic = JOB_ELASTIC if is_job else ELASTIC
        self._table = TextTable(
            headings, list(map(self._cells, sample)), width, elastic
        )
        self._previous_reason = ""
        self.heading = self._table.heading

    def lines(self, row: Row) -> list[str]:
        """Return a task's line. On a terminal, a long reason gets a second one."""
        *cells, reason = self._cells(row)
        for heading, names in ("VALUE", self._values), ("NODE", self._nodes):
            if self._width and self._is_job and heading in self._headings:
                at = self._headings.index(heading)
                cells[at] = names.fit(cells[at], self._table.room_under(heading))
        if self._width:
            is_repeated = row["state"] == "waiting" and reason == self._previous_reason
            self._previous_reason = reason
            if is_repeated:
                reason = ""
            elif reason and width_of(reason) > self._table.last_column_width:
                return [self._table.line([*cells, ""]), cut(GAP + reason, self._width)]
        return [self._table.line([*cells, reason])]

    def _cells(self, row: Row) -> list[str]:
        name = self._titles.fit(*_naming(row), TASK_COLUMNS) if self._width else ""
        cells = {
            "NAME": name or "-",
            "TASK": name or row["command"],
            "ID": row["id"],
            "STATE": row["state"],
            "NODE": row["node"] or "-",
            "VALUE": row["value"] or "-",
            "START": self._start(row["started"]) if self._is_job else "",
            "TIME": self._time(row),
            "TRY": str(row["attempt"] or "-"),
            "EXIT": "-" if row["exit"] is None else str(row["exit"]),
            "COMMAND": row["command"],
            "REASON": row["reason"],
        }
        texts = [printable(cells[heading or "REASON"]) for heading in self._headings]
        if self._headings[0] in ("NAME", "TASK"):
            texts[0] = cut(texts[0], TASK_COLUMNS)
        return texts

    def _start(self, moment: float | None) -> str:
        if moment is None:
            return "-"
        start = time.localtime(moment)
        if not self._width:
            return time.strftime("%Y-%m-%dT%H:%M:%S", start)
        is_today = start[:3] == time.localtime()[:3]
        return time.strftime("%H:%M:%S" if is_today else "%-d %b %H:%M", start)

    def _time(self, row: Row) -> str:
        seconds = row["duration"]
        if row["state"] == "running" and row["started"] is not None:
            return format_duration(time.time() - row["started"])
        if seconds is None:
            return "-"
        return (
            format_precisely(seconds, 2) if self._is_job else format_duration(seconds)
        )
